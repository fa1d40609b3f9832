x-app: &app
  build: ./app
  environment:
    DATABASE_URL: postgresql://notes:development@db/notes
  volumes:
    - ./app:/app
  restart: unless-stopped
  depends_on:
    db: { condition: service_healthy }

services:
  web:
    <<: *app
    ports: ["8000:8000"]

  worker:
    <<: *app
    command: python3 notes.py worker

  db:
    image: REGISTRY/app:postgres
    restart: unless-stopped
    environment:
      POSTGRES_USER: notes
      POSTGRES_PASSWORD: development
    volumes:
      - data:/var/lib/postgresql/data
      - ./schema.sql:/docker-entrypoint-initdb.d/schema.sql:ro
    healthcheck:
      test: [CMD-SHELL, "pg_isready -h 127.0.0.1 -U $${POSTGRES_USER}"]
      interval: 2s
      retries: 30

volumes:
  data:
