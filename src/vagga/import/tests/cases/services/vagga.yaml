# Made from compose.yaml by `vagga _import`. This file is yours now: change it as you like.
# `vagga up` runs everything, an edit of the sources is seen at once.
# Values of .env are written in here: PASSWORD, DEBUG.
# compose.yaml:35: the variable NOWHERE has no value: it is empty here
# The service proxy is not taken over:
#   compose.yaml:83: it talks to the engine of Docker, which is not there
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
      # compose.yaml:22: ports: 80 is 8080 here: ports below 1024 belong to root
      # compose.yaml:25: ports: "5353:53/udp" is left out: only ports of TCP lead to services
      # compose.yaml:29: volumes: ~/.aws is outside of the project: name it in `external-volumes` of your settings, then write `/root/.aws: !BindRW /volumes/NAME`
      # compose.yaml:30: volumes: uploads: it is made elsewhere; here it begins empty, or with what the image has
      # compose.yaml:19: logging has no counterpart
      # compose.yaml:40: deploy: one process runs here, not 2
      # compose.yaml:41: frobnicate is no key of a service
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
      # compose.yaml:44: logging has no counterpart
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
    description: The same with the profile tools
    mode: wait-all-successful
    kill-unresponsive-after: 60
    children:
      <<: *services
      # compose.yaml:77: ports: 8080 is 8081 here: another service has 8080
      adminer: !Command
        container: adminer
        run: !Image
        write-mode: transient-hard-link-copy
        network: { ip: 172.23.0.6, ports: { 8081: 8080 } }
        after: [db]
