x-app: &app
  build: .
  environment:
    DATABASE_URL: postgresql://postgres:${DB_PASSWORD:-development}@db/postgres
    REDIS_URL: redis://redis
    SECRET_KEY: ${SECRET_KEY:-development}
  depends_on:
    migrate: {condition: service_completed_successfully}
    redis: {condition: service_started}

services:
  web:
    <<: *app
    command: gunicorn --bind :8000 --threads 4 shop.wsgi
    ports: ["8000:8000"]
    # gunicorn keeps its port open even if Django cannot start, so only a request shows that the shop works.
    healthcheck:
      test: python -c "import urllib.request; urllib.request.urlopen('http://127.0.0.1:8000/health')"
      timeout: 10s
  worker:
    <<: *app
    command: python manage.py worker
  migrate:
    <<: *app
    command: python manage.py migrate
    depends_on:
      db: {condition: service_healthy}
  db:
    image: postgres:17
    environment:
      POSTGRES_PASSWORD: ${DB_PASSWORD:-development}
    volumes: ["postgres:/var/lib/postgresql/data"]
    healthcheck: {test: pg_isready -h 127.0.0.1 -U postgres, interval: 2s, start_period: 1m}
  redis:
    image: redis:8

volumes:
  postgres:
