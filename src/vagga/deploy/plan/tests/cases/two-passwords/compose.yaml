services:
  web: {image: web, ports: ["80:80"]}
  first: {image: postgres, environment: {POSTGRES_PASSWORD: first-password}}
  second: {image: postgres, environment: {POSTGRES_PASSWORD: second-password}}
