version: "2"
services:
  app:
    build: .
    container_name: app
    links:
      - "cache:redis"
    ports: [3000]
    mem_limit: 512m
    cap_add: [NET_ADMIN]
    extra_hosts: ["host.docker.internal:host-gateway"]
    labels: { a: b }
    network_mode: host
  cache:
    image: registry.example/redis
    volumes_from: [app]
    tmpfs: /scratch
    read_only: true
    working_dir: /srv
    entrypoint: /bin/serve --fast
