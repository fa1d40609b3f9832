services:
  web: { image: app, command: serve --port 8000, expose: [9000] }
  admin: { image: app, ports: ["8080:80"] }
