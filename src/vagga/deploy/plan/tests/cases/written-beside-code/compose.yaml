services:
  web: {image: app, volumes: [".:/app"]}
