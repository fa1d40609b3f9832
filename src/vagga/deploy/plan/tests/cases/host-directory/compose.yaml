services:
  web: { image: app, ports: ["8080:80"], volumes: ["/srv/shop-data:/data", /app/node_modules] }
