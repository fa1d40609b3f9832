# The recorded application. `record` adds the program `shop`; see ../shop.c.
services:
  db:
    build: {context: ., target: store}
    command: [/shop, serve, "5432"]
    restart: unless-stopped
    expose: [5432]
    environment: {POSTGRES_PASSWORD: "${DB_PASSWORD}"}
    volumes: ["db:/data", "postgres:/var/lib/postgresql"]
  migrate:
    build: {context: ., target: app}
    command: [/shop, migrate]
    depends_on: [db]
  web:
    build: {context: ., target: app}
    command: [/shop, serve, "8000"]
    restart: unless-stopped
    depends_on:
      migrate: {condition: service_completed_successfully}
    environment: {GREETING: development, SECRET_KEY: development}
    env_file: [.env]
    secrets: [token]
    ports: ["8000:8000"]
    volumes: ["./uploads:/uploads", /anonymous]

volumes:
  db:
  postgres:

secrets:
  token: {file: ./token.txt}
