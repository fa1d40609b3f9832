# Everything that people write in one file.
name: shop

x-logging: &logging
  driver: json-file

x-app: &app
  build:
    context: ./app
    target: development
    args:
      GREETING: "${GREETING:-hello}"
      PASSWORD:
  env_file: [app.env]
  logging: *logging

services:
  web:
    <<: *app
    command: npm run dev -- --title "two words"
    ports:
      - "80:3000"
      - 127.0.0.1:9229:9229
      - "9090-9091:9090-9091"
      - "5353:53/udp"
    volumes:
      - ./app:/app
      - /app/node_modules
      - ~/.aws:/root/.aws:ro
      - uploads:/data/uploads:rw
    environment:
      DATABASE: postgres://shop:${PASSWORD}@db/shop
      PRICE: 5$$
      DEBUG:
      MISSING: ${NOWHERE}
    depends_on:
      proxy: { condition: service_started }
      db: { condition: service_healthy }
      migrate: { condition: service_completed_successfully }
    deploy: { replicas: 2 }
    x-frobnicate: true

  migrate:
    <<: *app
    image: shop:dev
    command: [npm, run, migrate]
    restart: on-failure:3
    depends_on: [db]

  db:
    image: postgres:16
    container_name: shop-db
    user: postgres
    shm_size: 256mb
    restart: unless-stopped
    stop_grace_period: 1m
    environment: [POSTGRES_USER=shop, "POSTGRES_PASSWORD=${PASSWORD:?has to be in .env}"]
    volumes:
      - type: volume
        source: data
        target: /var/lib/postgresql/data
      - ./db/init.sql:/docker-entrypoint-initdb.d/init.sql:ro
    secrets: [key]
    healthcheck:
      test: [CMD-SHELL, "pg_isready -U $${POSTGRES_USER}"]
      interval: 10s
      retries: 10

  worker:
    image: shop:dev
    command: npm run worker
    env_file: app.env

  adminer:
    image: registry.example/adminer:4
    profiles: [tools]
    ports: ["8080:8080"]
    depends_on: [db]

  proxy:
    image: traefik:3
    ports: ["8081:80"]
    volumes: [/var/run/docker.sock:/var/run/docker.sock:ro]

volumes:
  data:
  uploads: { external: true }

secrets:
  key: { file: ./db/key.txt }
