services:
  web:
    image: app
    ports: ["127.0.0.1:8080:80"]
    user: UID:GID
