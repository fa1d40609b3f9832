# Generated from compose.yaml by `vagga _import`. You can edit this file freely.
# `vagga up` runs all services. Changes to the source files take effect immediately.
# These values were copied from .env: PASSWORD, DEBUG.
# compose.yaml:35: the variable NOWHERE is not set and was replaced with an empty string; if it needs a value, edit vagga.yaml, or set it in .env and import again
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
  db:
    setup:
    - !FromImage postgres:16
  adminer:
    setup:
    - !FromImage registry.example/adminer:4
commands:
  up: !Supervise
    description: Run the services of compose.yaml
    mode: wait-all-successful
    kill-unresponsive-after: 60
    children: &services
      # compose.yaml:22: ports: host port 80 was changed to 8080, because ports below 1024 require root
      # compose.yaml:25: ports: "5353:53/udp" was skipped: only TCP ports can be forwarded
      # compose.yaml:29: volumes: ~/.aws is outside the project; add it to `external-volumes` in your settings, then write `/root/.aws: !BindRW /volumes/NAME`
      # compose.yaml:30: volumes: uploads: external volumes are not imported; this volume starts empty or with the image's files
      # compose.yaml:19: logging is not supported; the key was ignored, so check that the service works without it
      # compose.yaml:40: deploy: vagga runs one instance instead of 2
      # compose.yaml:41: unknown service key frobnicate; the key was ignored, so check its spelling and indentation
      web: !Command
        container: web
        run: !Image { command: [npm, run, dev, "--", "--title", "two words"] }
        write-mode: transient-hard-link-copy
        network: { ip: 172.23.0.2, ports: { 8080: 3000, 9229: 9229, 9090: 9090, 9091: 9091 } }
        environ:
          DATABASE: "postgres://shop:it is $ecret@db/shop"
          PRICE: "5$"
          DEBUG: "shop:*"
          MISSING: ""
        volumes:
          /app: !BindRW /work/app
          /app/node_modules: !Persistent up.web.app-node_modules.fa11bf5a
          /data/uploads: !Persistent uploads
        after: [db, migrate]
      # compose.yaml:44: logging is not supported; the key was ignored, so check that the service works without it
      migrate: !Command
        container: web
        run: !Image { command: [npm, run, migrate] }
        write-mode: transient-hard-link-copy
        network: { ip: 172.23.0.3 }
        after: [db]
        job: true
        restart: on-failure
      db: !Command
        container: db
        run: !Image { user: postgres }
        write-mode: transient-hard-link-copy
        network: { ip: 172.23.0.4, hostname: shop-db }
        environ: { POSTGRES_USER: shop, POSTGRES_PASSWORD: "it is $ecret" }
        volumes:
          /var/lib/postgresql/data: !Persistent data
          /docker-entrypoint-initdb.d/init.sql: !BindRO /work/db/init.sql
          /run/secrets/key: !BindRO /work/db/key.txt
          /dev/shm: !Tmpfs { size: 256Mi }
        ready: { command: "pg_isready -U ${POSTGRES_USER}", timeout: 400s }
        restart: always
      worker: !Command
        container: web
        run: !Image { command: [npm, run, worker] }
        write-mode: transient-hard-link-copy
        network: { ip: 172.23.0.5 }
  up-tools: !Supervise
    description: Also run the services of the profile tools
    mode: wait-all-successful
    kill-unresponsive-after: 60
    children:
      <<: *services
      # compose.yaml:77: ports: host port 8080 was changed to 8081, because another service uses 8080
      adminer: !Command
        container: adminer
        run: !Image
        write-mode: transient-hard-link-copy
        network: { ip: 172.23.0.6, ports: { 8081: 8080 } }
        after: [db]
