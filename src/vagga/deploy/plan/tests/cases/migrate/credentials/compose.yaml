services:
  web:
    image: app
    environment: { DB_PASSWORD: dev, COPY: "${DB_PASSWORD:-dev}", URL: "pg://a:dev@db", SEED: "${SEED}" }
  worker: { image: app, environment: { SEED: fixed } }
  db: { image: postgres, environment: { POSTGRES_PASSWORD: dev } }
