services:
  proxy:
    image: app
    volumes: ["/var/run/docker.sock:/var/run/docker.sock"]
    labels: [traefik.http.middlewares.secure.redirectScheme.scheme=https]
  site:
    image: app
    ports: ["8448:8448", "3478:3478/udp"]
    volumes: ["/etc/localtime:/etc/localtime:ro"]
    logging: { driver: syslog }
    labels:
      traefik.http.routers.site.rule: Host(`site.localhost`)
      traefik.http.routers.site.middlewares: secure@docker
      traefik.http.services.site.loadbalancer.server.port: 8008
  api:
    image: app
    expose: [9000]
    labels:
    - traefik.http.routers.api.rule=Host(`site.localhost`) && (PathPrefix(`/api`) || PathPrefix(`/docs/`))
    - traefik.http.routers.internal.rule=ClientIP(`10.0.0.0/8`)
  admin:
    image: app
    healthcheck: { test: "wget http://localhost:8081/health" }
    labels: ["traefik.http.routers.admin.rule=Host(`admin.${DOMAIN}`)", traefik.http.routers.admin.middlewares=login]
