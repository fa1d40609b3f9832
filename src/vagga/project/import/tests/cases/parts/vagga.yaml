# A static translation of compose.yaml and dev/more.yaml by `vagga import --stdout`. You can edit this file freely.
# `vagga up` runs all services.
# .env:4: a single `$` in PRICE was kept as a literal character; Compose expects `$$` or single quotes
# compose.yaml:12: a single `$` was kept as a literal character; Compose expects `$$`
containers:
  db:
    setup:
    - !FromImage registry.example/db:3
    environ-file: /work/base/db.env
    auto-clean: true
  tools-image:
    setup:
    - !Dockerfile
    auto-clean: true
  web:
    setup:
    - !Dockerfile { path: base/app.Dockerfile, images: { "team/tools:1": tools-image } }
    - !Text { /srv/page.conf: "size = 1\n" }
    auto-clean: true
commands:
  up: !Supervise
    description: Run the services of compose.yaml and dev/more.yaml
    mode: keep-running
    children: &services
      db: !Command
        container: db
        run: !Image { hide-project: true, map-user: true }
        volumes:
          /data: !BindRW /work/base/data
        write-mode: transient-hard-link-copy
        network: { ip: 172.23.0.2 }
      # compose.yaml:9: secrets: the file key.txt does not exist; create it
      web: !Command
        container: web
        run: !Image { hide-project: true, map-user: true }
        environ: { HASH: "$2a$14" }
        volumes:
          /dev-files: !BindRW /work/dev
          /run/secrets: !Tmpfs { files: { key: "", token: "it is $ecret" } }
          /run/secrets/key: !BindRO /work/key.txt
          /src: !BindRW /work
        write-mode: transient-hard-link-copy
        network: { ip: 172.23.0.3, ports: { 8000: 80 } }
  up-never: !Supervise
    description: Also run the services of the profile never
    mode: keep-running
    children:
      <<: *services
      tools: !Command
        container: tools-image
        run: !Image { hide-project: true, map-user: true }
        write-mode: transient-hard-link-copy
        network: { ip: 172.23.0.4 }
