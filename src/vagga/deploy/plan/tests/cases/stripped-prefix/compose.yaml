services:
  web: {image: app, ports: ["80:80"]}
  api:
    image: app
    expose: [8000]
    labels:
    - traefik.http.routers.api.rule=PathPrefix(`/api`)
    - traefik.http.routers.api.middlewares=strip
    - traefik.http.middlewares.strip.stripprefix.prefixes=/api
