services:
  db:
    image: registry.example/db:${VERSION}
    volumes: ["./data:/data"]
    env_file: db.env
    profiles: [""]
