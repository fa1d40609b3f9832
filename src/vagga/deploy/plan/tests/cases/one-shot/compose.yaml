services:
  web: {image: app, ports: ["80:80"]}
  seed: {image: app}
  retried: {image: app, restart: on-failure}
  worker: {image: app}
