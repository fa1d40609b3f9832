services:
  web: {image: app, ports: ["8000:8000"], volumes: ["static:/static"]}
  db: {image: postgres, environment: [POSTGRES_PASSWORD], volumes: ["db:/var/lib/postgresql/data"]}
volumes: {static: {}, db: {}}
