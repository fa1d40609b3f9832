# A static translation of compose.yaml by `vagga import --stdout`. You can edit this file freely.
# `vagga up` runs all services.
# The service proxy was not imported:
#   compose.yaml:83: the service needs the Docker daemon's socket, which vagga does not provide; the service was not imported, so keep running it with Docker
containers:
  web:
    setup:
    - !Dockerfile
      path: app/Dockerfile
      target: development
      args: { GREETING: hello, PASSWORD: "it is $ecret" }
    environ-file: /work/app.env
    auto-clean: true
  db:
    setup:
    - !FromImage postgres:16
    auto-clean: true
  adminer:
    setup:
    - !FromImage registry.example/adminer:4
    auto-clean: true
commands:
  up: !Supervise
    description: Run the services of compose.yaml
    mode: keep-running
    children: &services
      # compose.yaml:22: ports: host port 80 was changed to 8082, because ports below 1024 require root
      # compose.yaml:29: volumes: ~/.aws is outside the project and is not mounted; to allow it, add `external-volumes: {NAME: ~/.aws}` to ~/.vagga.yaml
      # compose.yaml:30: volumes: uploads is not Docker's external volume, but a separate one that starts empty or with the image's files
      # compose.yaml:40: deploy.replicas has no effect in development
      web: !Command
        container: web
        run: !Image
          command: [npm, run, dev, "--", "--title", "two words"]
          hide-project: true
          map-user: true
        environ:
          DATABASE: "postgres://shop:it is $ecret@db/shop"
          DEBUG: "shop:*"
          MISSING: ""
          PRICE: "5$"
        volumes:
          /app: !BindRW /work/app
          /app/node_modules: !Persistent up.web.app-node_modules.fa11bf5a
          /data/uploads: !Persistent uploads
        write-mode: transient-hard-link-copy
        after: [db, migrate]
        network:
          ip: 172.23.0.2
          ports: { 8082: 3000, 9090: 9090, 9091: 9091, 9229: 9229 }
          udp-ports: { 5353: 53 }
      migrate: !Command
        container: web
        run: !Image { command: [npm, run, migrate], hide-project: true, map-user: true }
        write-mode: transient-hard-link-copy
        after-start: [db]
        job: true
        restart: on-failure
        max-restarts: 3
        network: { ip: 172.23.0.3 }
      # compose.yaml:63: secrets: the file ./db/key.txt does not exist; create it
      db: !Command
        container: db
        run: !Image { user: postgres, hide-project: true, map-user: true }
        environ: { POSTGRES_PASSWORD: "it is $ecret", POSTGRES_USER: shop }
        volumes:
          /dev/shm: !Tmpfs { size: 268435456 }
          /docker-entrypoint-initdb.d/init.sql: !BindRO /work/db/init.sql
          /run/secrets/key: !BindRO /work/db/key.txt
          /var/lib/postgresql/data: !Persistent data
        write-mode: transient-hard-link-copy
        healthcheck: { command: "pg_isready -U ${POSTGRES_USER}", interval: 10s, retries: 10 }
        restart: always
        stop-timeout: 60s
        network: { ip: 172.23.0.4, hosts: { shop-db: 172.23.0.4 } }
      worker: !Command
        container: web
        run: !Image { command: [npm, run, worker], hide-project: true, map-user: true }
        write-mode: transient-hard-link-copy
        network: { ip: 172.23.0.5 }
  up-tools: !Supervise
    description: Also run the services of the profile tools
    mode: keep-running
    children:
      <<: *services
      adminer: !Command
        container: adminer
        run: !Image { hide-project: true, map-user: true }
        write-mode: transient-hard-link-copy
        after-start: [db]
        network: { ip: 172.23.0.6, ports: { 8080: 8080 } }
