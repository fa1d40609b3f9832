# The services of examples/shop, made of busybox and the host's PostgreSQL so that they build offline.
x-app: &app
  build: .
  environment:
    DATABASE_URL: postgresql://postgres:${DB_PASSWORD:-development}@db/postgres
  depends_on:
    migrate: {condition: service_completed_successfully}

services:
  web:
    <<: *app
    command: httpd -f -p 8000 -h /www
    ports: ["8000:8000"]
    healthcheck: {test: "wget -qO- http://127.0.0.1:8000/cgi-bin/orders", interval: 5s, start_period: 1m}
  worker:
    <<: *app
    command: sleep 100000
  migrate:
    <<: *app
    command: sh -c 'psql "$$DATABASE_URL" -v ON_ERROR_STOP=1 -f /schema.sql'
    depends_on:
      db: {condition: service_healthy}
  db:
    build: postgres
    environment:
      POSTGRES_PASSWORD: ${DB_PASSWORD:-development}
    volumes: ["postgres:/var/lib/postgresql/data"]
    healthcheck: {test: pg_isready -h 127.0.0.1 -U postgres, interval: 2s, start_period: 2m}

volumes:
  postgres:
