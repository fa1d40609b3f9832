services:
  web:
    image: web
    ports: ["${HOST_PORT}:${PORT}"]
    environment: ["APP_HOST=${APP_HOST:?}"]
