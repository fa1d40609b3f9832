services:
  web:
    image: app
    environment: { DB_PASSWORD: dev, COPY: "${DB_PASSWORD:-dev}", URL: "pg://a:dev@db", SEED: "${SEED}", LEVEL: "${DEBUG:-1}" }
  worker: { image: app, environment: { SEED: fixed, DEBUG: "1" } }
  db: { image: postgres, environment: { POSTGRES_PASSWORD: dev } }
