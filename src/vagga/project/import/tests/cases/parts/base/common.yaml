services:
  app:
    build: { dockerfile: app.Dockerfile }
    volumes: ["..:/src"]
