services:
  web:
    image: web
    ports: ["80:80"]
    env_file: .env.production
    environment: ["TITLE=${TITLE}"]
