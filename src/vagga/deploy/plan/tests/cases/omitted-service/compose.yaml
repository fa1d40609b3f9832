services:
  web: { image: app, ports: ["8080:80"] }
  worker: { image: app, environment: [MAIL_TOKEN=x] }
