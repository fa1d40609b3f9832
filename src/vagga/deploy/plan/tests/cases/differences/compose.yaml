services:
  web:
    image: web
    ports: ["80:80"]
    cap_add: [NET_ADMIN]
    labels: ["traefik.http.routers.web.middlewares=headers"]
    logging: {driver: json-file}
    cpu_shares: 512
    env_file: [{path: settings, format: raw}]
    volumes: ["files:/files"]
  api: {image: api, ports: ["8000:8000"], pull_policy: never}
  admin: {image: admin, ports: ["127.0.0.1:8001:8000"]}
  db: {image: db, ports: ["5432:5432"]}
  worker: {image: worker, expose: [9000]}
volumes:
  files: {driver: rclone}
