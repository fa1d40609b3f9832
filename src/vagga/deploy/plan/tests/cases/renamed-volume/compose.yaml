services:
  db: {image: app, volumes: ["new:/data"]}
volumes: {new: {}}
