services:
  web: {image: app, ports: ["8000:8000"], volumes: ["./app:/code"]}
  files: {image: nginx, volumes: ["./app/public:/srv:ro"]}
