services:
  web: {image: web, ports: ["80:80", "443:443"]}
  api: {image: api, expose: [80], labels: ["traefik.http.routers.api.rule=Host(`${API_HOST}`)"]}
  admin: {image: admin, ports: ["8080:80"]}
