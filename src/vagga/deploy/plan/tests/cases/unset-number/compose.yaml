services:
  web:
    image: web:${TAG}
    ports: ["${PORT}:80"]
    healthcheck: {test: [CMD, "true"], retries: "${RETRIES}"}
