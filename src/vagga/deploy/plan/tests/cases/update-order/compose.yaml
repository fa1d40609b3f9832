services:
  proxy: { image: app, ports: ["8080:80"] }
  app: { image: app, expose: [8000], healthcheck: { test: "true", interval: 7s } }
  cache: { image: app, expose: [6379], healthcheck: { test: "true" } }
  files: { image: app, expose: [8001], volumes: ["files:/files"] }
  single: { image: app, expose: [8002] }
  exposed: { image: app }
  worker: { image: app, command: sleep 900 }
volumes: { files: {} }
