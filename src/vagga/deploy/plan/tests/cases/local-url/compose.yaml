services:
  web: {image: app, ports: ["9001:80"], environment: [PUBLIC_URI=http://localhost:9001/app, STATUS=http://localhost:8081, EMPTY=]}
