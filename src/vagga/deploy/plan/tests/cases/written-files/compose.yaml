services:
  web: {image: app, volumes: ["./settings.json:/app/settings.json"]}
