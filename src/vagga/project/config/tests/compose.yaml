# A service with every key that reaches its spec. `0.17.0.json` is the output of that release's `vagga dump_config`.
name: stored
services:
  web:
    build:
      context: app
      dockerfile: docker/Dockerfile
      target: dev
      args: { B: "2", A: "1" }
      secrets: [token, { source: key, target: renamed }]
      ssh: [default]
      additional_contexts: { base: "service:tool" }
    entrypoint: [env]
    command: serve --title "two words"
    user: app
    working_dir: /srv/
    environment: [MODE=dev, EMPTY=, STORED_FORM_UNSET]
    hostname: front
    container_name: shop-web
    networks: { default: { aliases: [www] }, back: }
    extra_hosts: ["old:192.0.2.7", "host.docker.internal:host-gateway", "laptop:host-gateway"]
    dns: 192.0.2.53
    dns_search: [example.test]
    dns_opt: ["ndots:2"]
    ports: ["8080:80", "0.0.0.0:9001-9002:9001-9002", "0.0.0.0:5353:53/udp", "7000"]
    volumes:
      - ./app:/srv
      - ./conf:/etc/app:ro
      - /srv/node_modules
      - data:/data
      - { type: volume, source: data, target: /part, read_only: true, volume: { subpath: a/b } }
      - { type: tmpfs, target: /fast, tmpfs: { size: 1.5m } }
    tmpfs: [/scratch/, "/sized:size=64m"]
    shm_size: 256mb
    secrets: [key, inline]
    configs: [{ source: page, target: /srv/page.conf }]
    depends_on:
      db: { condition: service_healthy, restart: true }
      migrate: { condition: service_completed_successfully }
      cache: { condition: service_started }
    links: ["db:database"]
    healthcheck: { test: [CMD, check, now], interval: 1.5s, timeout: 1500us, retries: 7, start_period: 48h, start_interval: 0s }
    restart: on-failure:3
    stop_signal: SIGINT
    stop_grace_period: 1m30s
    cap_drop: [ALL]
    cap_add: [CHOWN, cap_kill]
    sysctls: { net.core.somaxconn: 777 }
    security_opt: ["no-new-privileges:true"]
    ulimits: { nofile: { soft: 2000, hard: 3000 }, core: -1 }
    tty: true
    stdin_open: true
    read_only: true
    mem_limit: 512m
    cpus: 1.5
    pids_limit: 100
    develop:
      watch:
        - { action: sync+restart, path: ., target: /srv, ignore: [tmp], initial_sync: true }
        - { action: sync+exec, path: conf, target: /etc/app, include: ["*.ini"], exec: { command: reload now } }
        - { action: rebuild, path: app/package.json }
  db:
    image: example.test/db:1
    platform: linux/arm64
    command: []
    networks: [back]
    cap_drop: [NET_RAW]
    healthcheck: { test: ready || exit 1 }
    restart: unless-stopped
  cache: { image: example.test/db:1, network_mode: none, healthcheck: { disable: true } }
  migrate: { image: example.test/db:1, network_mode: host, deploy: { restart_policy: { max_attempts: 2 } } }
  tool: { build: { dockerfile: tool/Dockerfile }, profiles: [tools] }
networks: { back: { internal: true } }
volumes: { data: }
secrets:
  token: { environment: STORED_FORM_UNSET }
  key: { file: ./key.txt }
  inline: { environment: COMPOSE_PROJECT_NAME }
configs:
  page: { content: "size = 1\n" }
