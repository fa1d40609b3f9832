services:
  web: {image: app, ports: ["8000:8000"], environment: {DATABASE_URL: "postgres://app:tracked@db/app"}}
  worker: {image: app, environment: {DB_PASSWORD_FILE: /conf/password}, volumes: ["./conf:/conf:ro"]}
  db:
    image: postgres
    environment: {POSTGRES_PASSWORD_FILE: /run/secrets/password}
    secrets: [password]
    volumes: ["db:/var/lib/postgresql/data"]
secrets: {password: {file: password.txt}}
volumes: {db: {}}
