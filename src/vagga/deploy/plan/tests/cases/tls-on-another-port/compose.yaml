services:
  web: {image: web, ports: ["8443:443"]}
