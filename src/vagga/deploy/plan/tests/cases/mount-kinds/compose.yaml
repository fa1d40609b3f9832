services:
  web:
    image: app
    ports: ["8080:80"]
    volumes: ["/srv/shop-logs:/logs", "./pages:/data", "./removed:/removed"]
