services:
  web: {image: app, ports: ["8000:8000"], volumes: ["state:/state"]}
  other: {image: other}
volumes: {state: }
