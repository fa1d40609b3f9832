services:
  proxy:
    build: {context: ., dockerfile: Dockerfile.proxy}
    command: nginx -e stderr -c /nginx.conf
    ports: ["8080:8080"]
    depends_on: [app]
  app:
    build: .
    command: python -m gunicorn --bind 0.0.0.0:8000 --access-logfile - shop
    expose: [8000]
    environment: &database
      DATABASE_URL: postgresql://postgres:${DB_PASSWORD:-development}@db/postgres
    depends_on:
      db: {condition: service_healthy}
  worker:
    build: .
    command: python -u -c "import shop; shop.work()"
    environment: *database
    depends_on:
      db: {condition: service_healthy}
  db:
    build: postgres
    environment:
      POSTGRES_PASSWORD: ${DB_PASSWORD:-development}
    volumes: ["postgres:/var/lib/postgresql/data"]
    healthcheck: {test: pg_isready -h 127.0.0.1 -U postgres, interval: 5s, start_period: 2m}

volumes:
  postgres:
