# The shop of ../procedures as it runs on a Docker server: with uploads, an unprivileged user and restart policies.
x-app: &app
  build: .
  user: "33:33"
  restart: unless-stopped
  init: true
  environment:
    DATABASE_URL: postgresql://postgres:${DB_PASSWORD:-development}@db/postgres
  depends_on:
    migrate: {condition: service_completed_successfully}

services:
  web:
    <<: *app
    command: httpd -f -p 8000 -h /www
    ports: ["127.0.0.1:8000:8000"]
    volumes: ["uploads:/app/uploads"]
    healthcheck: {test: "wget -qO- http://127.0.0.1:8000/cgi-bin/orders", interval: 5s, start_period: 1m}
  worker:
    <<: *app
    command: sleep 100000
  migrate:
    <<: *app
    restart: "no"
    command: sh -c 'psql "$$DATABASE_URL" -v ON_ERROR_STOP=1 -f /schema.sql'
    depends_on:
      db: {condition: service_healthy}
  db:
    build: postgres
    restart: unless-stopped
    environment:
      POSTGRES_PASSWORD: ${DB_PASSWORD:-development}
    volumes: ["postgres:/var/lib/postgresql/data"]
    healthcheck: {test: pg_isready -h 127.0.0.1 -U postgres, interval: 2s, start_period: 2m}

volumes:
  postgres:
  uploads:
