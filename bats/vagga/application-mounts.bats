#!/usr/bin/env bats
# The mounts, ports and limits that `vagga --on APP _deploy` takes from a Compose file. bats/compose runs such releases.
# bats file_tags=ranges
load project
load application

# compose_project INSTRUCTION…: creates a project from the Compose file on standard input. Its application has a domain.
compose_project() {
    write_project <<< 'compose: {}'
    printf '%s\n' 'FROM scratch' 'ADD busybox.tar /' 'ENV PATH=/bin' 'CMD ["httpd", "-f"]' "$@" > Dockerfile
    cat > compose.yaml
    echo '{"domains": {"shop.example.com": ""}}' > "$RECORD/deployed.json"
}

# Makes the recorded release the running one.
activate() {
    python3 -c 'import json, sys; print(json.dumps({"version": "v1", **json.load(sys.stdin)["variables"]}))' \
        < "$RECORD/release.json" > "$RECORD/deployed.json"
}

container_file() { cat "$RECORD"/*/"$1.yaml"; }

# has TEXT PART…
has() {
    local part
    for part in "${@:2}"; do contains "$1" "$part" || return; done
}

@test "each service and its _run command get their own mounts" {
    compose_project 'RUN mkdir -p /state/seed /app/node_modules/a' 'VOLUME /state /app/uploads' <<'YAML'
services:
  admin:
    build: .
    entrypoint: start
    volumes: ["./admin:/app:ro", "./media/public:/media:ro", "./start:/bin/start:ro", "shared:/state:ro"]
    develop: { watch: [{ action: sync, path: site, target: /watched }] }
  web:
    build: .
    user: "7:8"
    ports: ["8080:80"]
    volumes: ["./site:/app", /app/node_modules, "./media:/media", "/srv/notes:/notes", "./start:/notes/settings:ro"]
volumes: { shared: }
YAML
    install -D /dev/null admin/users.csv
    install -D /dev/null site/index.html
    echo '#!/bin/sh' | install /dev/stdin start
    echo 'mounts: {site/: code}' > shop.deploy.yaml
    commit
    deploy
    for name in web run-web; do
        released "{point: volume.split('.')[0] for point, volume in p['$name']['volumes'].items()}" \
            '{"/app/uploads": "up", "/media": "work-media", "/notes": "host-srv-notes", "/state": "up"}'
        has "$(container_file $name)" '/app: !Image {path: "/.lithos/project/7.8/site", writable: true}' 'seed: "/state"' \
            '/app/node_modules: !Image {path: "/app/node_modules"' '/notes/settings: !Image {path: "/.lithos/project/0.0/start"'
    done
    has "$(container_file admin)" '/app: !Image {path: "/.lithos/project/0.0/admin", writable: false}' 'executable: "/bin/start"' \
        '{path: "/work-media/public", mkdir: true, mode: 0o755, user: 7, group: 8, read-only: true' 'seed: "/state", read-only: true'
    run -1 grep -E '/(run|tmp|watched):' "$RECORD/admin/admin.yaml"
    has "$(recorded admin/files)" '/.lithos/project/7.8/site/index.html 100755 7:8' '/.lithos/project/0.0/admin/uploads 40755'
    run -1 grep -E '^/(app/users.csv|config)' "$RECORD/admin/files"
    released 'p["web"]["stops_first"]' true
    for file in "$RECORD"/*/*.yaml; do lithos_check --check-container "$file"; done

    activate
    install -D /dev/null media/README
    git add media
    echo 'start-first: [web]' >> shop.deploy.yaml
    deploy
    released '[p["web"]["volumes"]["/media"], "stops_first" in p["web"]]' '["work-media", false]'
    lacks "$stderr" 'is stored in the volume'
}

@test "one refusal names every undecided mount, service and key with its line" {
    compose_project 'RUN mkdir -p /vendor/a' <<'YAML'
services:
  admin: { build: ., ports: ["8081:80"], cap_add: [NET_ADMIN], secrets: [key] }
  updater: { build: ., volumes: ["/var/run/docker.sock:/var/run/docker.sock"] }
  web:
    build: .
    ports: ["8080:80"]
    volumes:
    - ./site:/site
    - ./dist:/dist
    - /vendor
    - /srv/music:/music:ro
secrets: { key: { file: private/key } }
YAML
    install -D /dev/null site/index.html
    install -D /dev/null dist/app.js
    commit
    run -126 vagga --on shop _deploy
    has "$output" 'compose.yaml:8: web mounts ./site at /site' 'compose.yaml:9: web mounts ./dist' '"./site": CHOICE' \
        'compose.yaml:10: web has an anonymous volume' 'compose.yaml:11: web mounts /srv/music' 'public: admin' 'public: web' \
        'compose.yaml:2: cap_add' 'ignore: [cap_add]' 'updater: 0' './COPY:/music:ro' '_secret --file private/key'
    [ ! -e "$RECORD/release.json" ]
    cat > shop.deploy.yaml <<'YAML'
mounts: {./site: data, ./dist: code, /vendor: code, /srv/music: omit}
include: [dist]
public: web
ignore: [cap_add]
instances: {updater: 0}
secret-files: {private/key: "v2:00"}
YAML
    deploy
    has "$stderr" 'public service: web, port 80' 'port admin:80/tcp, route: none' 'ignored in production: cap_add (admin)'
    released '[p["web"]["volumes"], "secret_variables" in p["web"], p["admin"]["secret_variables"]]' \
        '[{"/site": "work-site"}, false, {"file.private-2fkey": "v2:00"}]'
    has "$(container_file admin)" '/run/secrets/key: !File {content: "@{secret:file.private-2fkey}"'
    has "$(container_file web)" 'seed: "/.lithos/project/0.0/site"'
    sed -i 's|./site:|./stie:|; s|private/key|key|' shop.deploy.yaml
    run -126 vagga --on shop _deploy
    has "$output" shop.deploy.yaml:1: 'no deployed service mounts "./stie"' 'no deployed service mounts the secret file "key"'
}

@test "a new application gets what its Compose file declares, and an application of 0.11 stays as it is" {
    compose_project 'EXPOSE 9000' 'HEALTHCHECK CMD test -e /healthy' <<'YAML'
services:
  proxy: { build: ., command: httpd -f, ports: ["8080:80"], volumes: ["./site:/site:ro"], extra_hosts: ["old:192.0.2.7", "laptop:host-gateway"] }
  seed: { build: ., command: "true", restart: "no" }
  api: { build: ., read_only: true }
  web:
    build: .
    command: httpd -f -p 8000
    environment: { ADMIN_LISTEN: "127.0.0.1:2019" }
    networks: { default: { aliases: [backend] } }
    deploy: { replicas: 2, resources: { limits: { memory: 0.5g, cpus: "1.5" } } }
    ulimits: { nofile: { soft: 2048, hard: 4096 } }
YAML
    install -D /dev/null site/index.html
    commit
    summary='[v["rules"], [n for n in p if "is_web" in p[n]], p["web"]["instances"], p["web"].get("memory"), p["seed"]["kind"]]'
    deploy
    released "$summary" '["0.14", ["proxy"], 2, 536870912, "job"]'
    released 'p["api"]["port"]' 9000
    has "$(container_file web)" 127.0.0.1:2019 'cpu-quota: 150' 'nofile: {soft: 2048, hard: 4096}'
    has "$(container_file proxy)" 'tcp: "80"' /healthy 'backend: "web"' 'old: "192.0.2.7"'
    lacks "$(container_file proxy)" host-gateway
    has "$(container_file api)" /healthy '/tmp: !Scratch'
    lacks "$(container_file api)" writable-root
    lacks "$(container_file web)" /healthy
    for file in "$RECORD"/*/*.yaml; do lithos_check --check-container "$file"; done

    echo '{"version": "v1"}' > "$RECORD/deployed.json"
    sed -i 's/site:ro/site/' compose.yaml
    deploy
    released "$summary" '["0.11", ["web"], 1, null, "service"]'
    has "$(container_file web)" 0.0.0.0:2019
    grep -q '^/site/index.html ' "$RECORD"/*/files
    activate
    sed -i 's/"8080:80"/&, "8443:443"/' compose.yaml
    printf '%s\n' 'rules: "0.12"' 'public: proxy' > shop.deploy.yaml
    run -126 vagga --on shop _deploy
    has "$output" '"./site": CHOICE' 'proxy publishes port 443'
}

@test "declared ports select the checks and the update order, and an application of 0.12 keeps both" {
    compose_project 'EXPOSE 9000' <<'YAML'
services:
  proxy: { build: ., ports: ["8080:80"] }
  app: { build: ., expose: [8000], healthcheck: { test: "true", interval: 7s } }
  cache: { build: ., expose: [6379], healthcheck: { test: "true" } }
  files: { build: ., expose: [8001], volumes: ["files:/files"] }
  single: { build: ., expose: [8002] }
  exposed: { build: . }
  worker: { build: ., command: sleep 900 }
volumes: { files: {} }
YAML
    echo 'once: [single]' > shop.deploy.yaml
    commit
    order='[[n for n in sorted(p) if key in p[n]] for key in ("starts_first", "drains", "on_unhealthy")]'
    actions='[p["app"]["on_unhealthy"], p["cache"]["on_unhealthy"], v.get("rollback_on_errors")]'
    deploy
    released "$order" '[["app"], ["files", "single"], ["app", "cache"]]'
    released "$actions" '["restart", "report", null]'
    has "$(container_file app)" 'tcp: "8000"' 'interval: 7' 'keep-running: true'
    has "$(container_file files)" 'tcp: "8001"'
    lacks "$(container_file exposed)" ready:
    has "$stderr" 'no readiness check: worker' 'ports: {exposed: 9000}'
    lithos_check --check-container "$RECORD"/*/app.yaml

    printf '%s\n' 'start-first: [files, worker]' 'restart-unhealthy: false' 'rollback-on-errors: false' >> shop.deploy.yaml
    deploy
    released "$order" '[["app", "files", "worker"], ["single"], ["app", "cache"]]'
    released "$actions" '["report", "report", false]'

    echo '{"version": "v1", "rules": "0.12"}' > "$RECORD/deployed.json"
    echo 'start-first: [files, proxy]' > shop.deploy.yaml
    deploy
    released "$order" '[["files"], [], []]'
    has "$(container_file files)" 'tcp: "8001"'
    lacks "$(container_file app)" health:
    lacks "$(container_file app)" tcp:
}

@test "an edited file that would not reach its volume stops the deployment, and an old checkout causes a warning" {
    compose_project <<< 'services: {web: {build: ., ports: ["8080:80"], volumes: ["./conf:/conf"]}}'
    mkdir conf
    echo 'access: all' > conf/rules.yaml
    echo 'mounts: {./conf: data}' > shop.deploy.yaml
    commit
    deploy
    activate
    echo 'services: {}' > docker-compose.override.yml
    git add .
    echo 'access: none' > conf/rules.yaml
    git commit -qam 'Close the site'
    run -126 vagga --on shop _deploy
    has "$output" 'conf/rules.yaml changed since the running release' './conf/rules.yaml:/conf/rules.yaml:ro' 'in docker-compose.override.yml'
    echo 'services: {web: {volumes: ["./conf/rules.yaml:/conf/rules.yaml:ro"]}}' > docker-compose.override.yml
    git commit -qam 'Deploy the rules'
    deploy
    [[ $stderr != *'older than'* ]]
    activate
    git checkout -q HEAD~1
    deploy
    has "$stderr" 'this checkout is older than the running release'
}

@test "one refusal names a port that is only local and a user that the image lacks" {
    compose_project <<'YAML'
services:
  web:
    build: .
    ports: ["127.0.0.1:8080:80"]
    user: UID:GID
YAML
    commit
    run -126 vagga --on shop _deploy
    has "$output" '2 problems' 'compose.yaml:4: web publishes its ports only on the loopback address' 'compose.yaml:5: ' 'no user "UID"'
    printf '%s\n' 'public: web' 'compose: {files: [compose.yaml, compose.override.yaml]}' > shop.deploy.yaml
    echo 'services: {web: {user: "1000:1000"}}' > compose.override.yaml
    commit
    deploy
}

@test "a mount becomes a volume only on request" {
    compose_project <<< 'services: {web: {build: ., ports: ["8080:80"], volumes: ["/var/log/shop:/logs", "./pages:/data"]}}'
    install -D <(echo notes) pages/index
    commit
    echo '{"version": "v1"}' > "$RECORD/deployed.json"
    deploy
    released '[p["web"].get("volumes"), v["mount_kinds"]]' '[null, {"host-var-log-shop": "omit", "work-pages": "code"}]'
    has "$stderr" 'at /logs, which the rules of 0.11 leave out' 'at /data, so whatever it writes there is lost'

    activate
    git rm -qr pages
    echo 'rules: "0.12"' > shop.deploy.yaml
    commit
    run -126 vagga --on shop _deploy
    has "$output" 'would change from `omit` to `data`' 'would change from `code` to `data`'
    echo 'mounts: {/var/log/shop: omit, ./pages: data}' >> shop.deploy.yaml
    deploy
    released '[p["web"]["volumes"], v["mount_kinds"]]' '[{"/data": "work-pages"}, {"host-var-log-shop": "omit"}]'
}

@test "a host directory keeps the anonymous volume that has its data" {
    compose_project 'VOLUME /data' <<< 'services: {web: {build: ., ports: ["8080:80"], volumes: ["/srv/data:/data"]}}'
    commit
    echo '{"version": "v1", "processes": {"web": {"volumes": {"/data": "up.web.data.0123abcd"}}}}' > "$RECORD/deployed.json"
    deploy
    released '[p[name]["volumes"]["/data"] for name in p]' '["up.web.data.0123abcd", "up.web.data.0123abcd"]'
}

@test "s6-overlay runs as PID 1 in development and in production" {
    compose_project 'RUN mkdir -p /package/admin/s6-overlay' 'COPY init /' 'ENTRYPOINT ["/init"]' 'HEALTHCHECK --interval=1s CMD grep -x 1 /pid' \
        <<< 'services: {web: {build: ., network_mode: host}}'
    printf '%s\n' '#!/bin/sh' 'trap exit TERM' 'echo $$ > /pid' 'sleep 60 & wait' | install /dev/stdin init
    printf '%s\n' 'ignore: [network_mode]' 'ports: {web: 80}' > shop.deploy.yaml
    commit
    run sh -c 'vagga up --wait && vagga _exec web cat /pid' 3>&-
    vagga _stop
    [ "${lines[-1]}" = 1 ]
    deploy
    has "$(container_file web)" 'pid1: true'
}

@test "an empty volume is seeded in development even if another service has created it" {
    compose_project 'RUN mkdir /static; echo red > /static/style' <<'YAML'
services:
  proxy: { build: ., network_mode: host, volumes: ["static:/served:ro"] }
  web: { build: ., network_mode: host, volumes: ["static:/static"] }
volumes: { static: }
YAML
    [ -z "$(vagga _run --service proxy ls /served)" ]
    vagga _run --service web mv /static/style /static/renamed
    [ "$(vagga _run --service web ls /static)" = renamed ]
    [ "$(vagga _run --service proxy cat /served/renamed)" = red ]
}

@test "a named volume that is stored in a project directory has that directory's files" {
    compose_project <<'YAML'
services:
  web: { build: ., ports: ["8080:80"], volumes: ["config:/etc/web"] }
volumes:
  config: { driver_opts: { type: none, o: bind, device: "${PWD}/config" } }
YAML
    install -D /dev/null config/users
    commit
    has "$(vagga _import --stdout)" '/etc/web: !BindRW /work/config'
    mkdir -p .vagga/.volumes/config
    has "$(vagga _import --stdout)" '/etc/web: !Persistent config'
    run -126 vagga --on shop _deploy
    has "$output" '"./config": CHOICE'
    echo '{"version": "v1", "processes": {"web": {"volumes": {"/etc/web": "config"}}}}' > "$RECORD/deployed.json"
    deploy
    released 'p["web"]["volumes"]' '{"/etc/web": "config"}'
    has "$(recorded web/files)" /config/users
}

@test "a service with the caller's ID writes to a host directory, and _deploy asks about its files" {
    host=$BATS_TEST_TMPDIR/host
    mkdir "$host"
    compose_project <<< "services: {web: {build: ., network_mode: host, user: '$(id -u)', volumes: ['$host:/data']}}"
    commit
    VAGGA_SETTINGS="external-volumes: {host: $host}" vagga _run --service web touch /data/settings
    [ -O "$host/settings" ]
    run -126 vagga --on shop _deploy
    has "$output" "\"$host\": CHOICE"
}

@test "an untracked file in a mounted directory and a published root password stop the deployment" {
    compose_project <<'YAML'
services:
  web: { build: ., ports: ["8080:80"], volumes: ["./config:/config:ro"] }
  db: { build: ., environment: { MYSQL_ROOT_PASSWORD: published } }
YAML
    install -D /dev/null config/settings
    commit
    echo admin | tee config/users config/notes
    run -126 vagga --on shop _deploy
    has "$output" 'config/notes, config/users' '_secret MYSQL_ROOT_PASSWORD'
    lacks "$output" '"published"'
    vagga --on shop _secret MYSQL_ROOT_PASSWORD --random
    echo admin | vagga --on shop _secret --file config/users
    echo 'ignore: [untracked-files]' >> shop.deploy.yaml
    deploy
    has "$stderr" $'are not deployed: config/notes\n'
    has "$(container_file web)" '/config/users: !File'
}

@test "a release has the current source although development has skipped the rebuild" {
    compose_project 'COPY site /app' 'RUN cp -r /app /built' <<'YAML'
services:
  web: { build: ., ports: ["8080:80"], volumes: ["./site:/app:ro", "./proxy.conf:/etc/nginx/nginx.conf:ro"] }
YAML
    echo 'resolver 127.0.0.11;' > proxy.conf
    install -D /dev/null site/old
    vagga --containers-only up
    mv site/old site/new
    vagga --containers-only up
    [ -e .vagga/web/built/old ]
    commit
    run -0 vagga --on shop _deploy
    contains "$output" 'web: proxy.conf uses the DNS server 127.0.0.11'
    contains "$(recorded web/files)" /built/new
    lacks "$(recorded web/files)" /old
}

@test "an untracked directory that holds only data mounts is not missing code" {
    compose_project <<< 'services: {web: {build: ., ports: ["8080:80"], volumes: [".:/app:ro", "./data/web/logs:/logs"]}}'
    echo 'mounts: {./data/web/logs: data}' > shop.deploy.yaml
    commit
    git add -f busybox.tar
    install -D /dev/null data/web/logs/today
    deploy
    touch data/web/users
    run -126 vagga --on shop _deploy
    has "$output" 'git does not track them: data/'
}

@test "Traefik's labels select ports and routes, and every port and ignored setting is named" {
    compose_project <<'YAML'
services:
  proxy:
    build: .
    volumes: ["/var/run/docker.sock:/var/run/docker.sock"]
    labels: [traefik.http.middlewares.secure.redirectScheme.scheme=https]
  site:
    build: .
    ports: ["8448:8448", "3478:3478/udp"]
    volumes: ["/etc/localtime:/etc/localtime:ro"]
    extra_hosts: ["laptop:host-gateway"]
    logging: { driver: syslog }
    labels:
      traefik.http.routers.site.rule: Host(`site.localhost`)
      traefik.http.routers.site.middlewares: secure@docker
      traefik.http.services.site.loadbalancer.server.port: 8008
  api:
    build: .
    expose: [9000]
    labels:
    - traefik.http.routers.api.rule=Host(`site.localhost`) && (PathPrefix(`/api`) || PathPrefix(`/docs/`))
    - traefik.http.routers.internal.rule=ClientIP(`10.0.0.0/8`)
  admin:
    build: .
    healthcheck: { test: "wget http://localhost:8081/health" }
    labels: ["traefik.http.routers.admin.rule=Host(`admin.${DOMAIN}`)", traefik.http.routers.admin.middlewares=login]
YAML
    echo '{"domains": {"shop.example.com": "", "shop.example.com/docs": "api"}}' > "$RECORD/deployed.json"
    echo 'ports: {proxy: 80}' > shop.deploy.yaml
    commit
    run -126 vagga --on shop _deploy
    has "$output" '3 problems' 'proxy cannot be deployed' 'public: site' 'port 8008' 'port 8081' 'compose.yaml:25: labels'
    [ "$(grep -c ': labels:' <<< "$output")" = 1 ]
    printf '%s\n' 'public: site' 'instances: {proxy: 0}' 'ignore: [labels]' >> shop.deploy.yaml
    deploy
    has "$stderr" 'site:8008/tcp, route: shop.example.com' 'site:8448/tcp, route: none' 'site:3478/udp, route: none' \
        'api:9000/tcp, route: shop.example.com/docs' 'logging (site)' 'host-gateway (site)' '/etc/localtime (site)' \
        'verwalter domains add shop shop.example.com/api=api' 'add shop admin.shop.example.com=admin' 'without its middlewares' \
        'compose.yaml:21: cannot translate'
    lacks "$stderr" /docs=api
    echo '{"version": "v1", "rules": "0.12"}' > "$RECORD/deployed.json"
    deploy
    released 'p["site"]["port"]' 8448
}

@test "setup, jobs and schedule run a service with other arguments" {
    compose_project 'VOLUME /state' <<'YAML'
services:
  db: { build: ., expose: [5432] }
  web: { build: ., entrypoint: env, command: httpd -f, ports: ["8080:80"], environment: [SECRET_KEY=x, MODE=web] }
  tools: { build: ., profiles: [tools], environment: [MODE=tools] }
  report: { build: ., command: date }
YAML
    cat > shop.deploy.yaml <<'YAML'
secrets: {SECRET_KEY: "v2:61"}
setup: [web init]
jobs: [web sh -c 'a && b', web sh ./second, tools true]
schedule: {web clean: "03:30", report: every 10m}
timeout: {web-clean: 1m}
YAML
    commit
    deploy
    released '[p[name]["after"] for name in ("web-init", "web-sh", "web-sh-2")]' '[["db"], ["web-init"], ["web-sh"]]'
    released '["web-sh-2" in p["web"]["after"], "tools" in p, [name for name in p if "is_setup" in p[name]]]' '[true, false, ["web-init"]]'
    released '[p["web-clean"]["schedule"], p["web-clean"]["timeout_secs"], p["report"]["kind"]]' '["03:30", 60, "command"]'
    for job in web-init web-sh web-clean; do
        sees $job 'SECRET_KEY: "a"' 'MODE: "web"' 'executable: "/bin/env"'
        released "p['$job']['volumes'] == p['web']['volumes']" true
    done
    sees web-sh '["sh", "-c", "a && b"]'
    sees tools-true 'MODE: "tools"'
    echo 'jobs: [web a && b]' > shop.deploy.yaml
    run -126 vagga --on shop _deploy
    has "$output" shop.deploy.yaml:1: 'needs a shell'
}

@test "a job can bypass the entry point, and a setup step can follow the migrations" {
    compose_project 'ENTRYPOINT ["env"]' <<'YAML'
services:
  web: { build: ., command: httpd -f, ports: ["8080:80"] }
  schema: { build: ., command: "true", restart: "no" }
YAML
    cat > shop.deploy.yaml <<'YAML'
jobs: ["--entrypoint '' web echo migrate"]
setup-after-jobs: [--entrypoint=echo web admin]
schedule: {--entrypoint date web: "03:30"}
YAML
    commit
    deploy
    sees web 'executable: "/bin/env"'
    sees web-echo-migrate 'executable: "/bin/echo"' '["migrate"]'
    sees web-echo-admin 'executable: "/bin/echo"' '["admin"]'
    sees web-date 'executable: "/bin/date"'
    lacks "$(seen_by web-date)" httpd
    released '[p["web-echo-admin"][key] for key in ("is_setup", "after")]' '[true, ["schema", "web-echo-migrate"]]'
    for pair in 'jobs: [--entrypoint web]|expected [--entrypoint PROGRAM]' 'jobs: [--entrypoint= web]|needs a command' \
        'jobs: [--entrypoint sh wbe]|Did you mean "web"?' '{jobs: [schema], setup-after-jobs: [schema]}|already runs'; do
        echo "${pair%|*}" > shop.deploy.yaml
        run -126 vagga --on shop _deploy
        contains "$output" "${pair#*|}"
    done
}

@test "a service with zero instances keeps its secret in the deploy file" {
    compose_project <<< 'services: {web: {build: ., ports: ["8080:80"]}, worker: {build: ., environment: [MAIL_TOKEN=x]}}'
    printf '%s\n' 'instances: {worker: 0}' 'secrets: {MAIL_TOKEN: "v2:61"}' > shop.deploy.yaml
    commit
    deploy
    released '"worker" in p' false
    lacks "$(cat "$RECORD/release.json")" MAIL_TOKEN
}

@test "a low host port is kept if the kernel lets every user bind it" {
    compose_project <<< 'services: {web: {build: ., ports: ["80:80", "25:25"]}}'
    run unshare -rn sh -c 'echo 80 > /proc/sys/net/ipv4/ip_unprivileged_port_start && vagga _check'
    has "$output" 'host port 25 was changed to 8025, because ports below 80'
    lacks "$output" 'host port 80'
}
