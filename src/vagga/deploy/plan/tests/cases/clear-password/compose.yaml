services:
  db: {image: postgres, environment: {POSTGRES_PASSWORD: "${DB_PASSWORD}"}, volumes: ["db:/var/lib/postgresql/data"]}
volumes: {db: {}}
