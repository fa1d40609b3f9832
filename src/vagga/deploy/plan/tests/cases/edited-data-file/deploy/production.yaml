services: { web: { image: app, ports: ["8080:80"], volumes: ["../conf:/conf"] } }
