services:
  web:
    image: shop
    command: python manage.py runserver 0.0.0.0:8000
    ports: ["8000:8000"]
    environment: { DATABASE_URL: "postgres://shop:${DB_PASSWORD:-laptop}@db/shop" }
    depends_on: [db]
  worker: { image: shop, command: celery worker }
  db:
    image: postgres:17
    environment: { POSTGRES_PASSWORD: "${DB_PASSWORD:-laptop}" }
    volumes: ["database:/var/lib/postgresql/data"]
  cache: { image: "redis:8" }
volumes: { database: }
