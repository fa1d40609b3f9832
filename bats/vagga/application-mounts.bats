#!/usr/bin/env bats
# The mounts, ports and limits that `vagga --on APP _deploy` takes from a Compose file. bats/compose runs such releases.
# A decision that needs no real image, git or export is tested in src/vagga/deploy/plan/tests/cases.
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
    echo 'mounts: {site/: code, /srv/notes: data}' > shop.deploy.yaml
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

@test "a directory of the image can be data" {
    compose_project 'RUN mkdir -p /app/public && echo 1 > /app/public/site.css' <<< 'services: {web: {build: ., ports: ["8080:80"]}}'
    commit
    deploy
    activate
    echo 'mounts: {/app/public: data}' > shop.deploy.yaml
    deploy
    for name in web run-web; do
        has "$(container_file $name)" 'path: "/up.web.app-public.' 'seed: "/app/public"'
    done
    activate
    echo 'RUN echo 2 > /app/public/site.css' >> Dockerfile
    run -126 vagga --on shop _deploy
    has "$output" "the image's files in /app/public have changed"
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
        'compose.yaml:2: production does not support `cap_add`' 'ignore: ["cap_add:admin=NET_ADMIN"]' 'updater: 0' './COPY:/music:ro' 'secret --on shop --file private/key'
    [ ! -e "$RECORD/release.json" ]
    cat > shop.deploy.yaml <<'YAML'
mounts: {./site: data, ./dist: code, /vendor: code, /srv/music: omit}
include: [dist]
public: web
ignore: ["cap_add:admin=NET_ADMIN"]
instances: {updater: 0}
secret-files: {private/key: "v2:00"}
YAML
    run -126 vagga --on shop _deploy
    has "$output" 'verwalter domains add shop admin.' '"no-route:admin"'
    sed -i 's/NET_ADMIN"/&, "no-route:admin"/' shop.deploy.yaml
    deploy
    has "$stderr" 'public service: web, port 80'
    released '[p["web"]["volumes"], "secret_variables" in p["web"], p["admin"]["secret_variables"]]' \
        '[{"/site": "work-site"}, false, {"file.private-2fkey": "v2:00"}]'
    has "$(container_file admin)" '/run/secrets/key: !File {content: "@{secret:file.private-2fkey}"'
    has "$(container_file web)" 'seed: "/.lithos/project/0.0/site"'
    sed -i 's|./site:|./stie:|; s|private/key|key|' shop.deploy.yaml
    run -126 vagga --on shop _deploy
    has "$output" shop.deploy.yaml:1: 'no deployed service mounts "./stie"' 'no deployed service mounts the secret file "key"'
}

@test "a new application gets what its Compose file declares" {
    compose_project 'EXPOSE 9000' 'HEALTHCHECK CMD test -e /healthy' <<'YAML'
services:
  proxy: { build: ., command: httpd -f, ports: ["8080:80"], volumes: ["./site:/site:ro"], extra_hosts: ["old:192.0.2.7"] }
  seed: { build: ., command: "true", restart: "no" }
  api: { build: ., read_only: true }
  web:
    build: .
    command: httpd -f -p 8000
    environment: { ADMIN_LISTEN: "127.0.0.1:2019" }
    networks: { default: { aliases: [backend] } }
    deploy: { replicas: 2, resources: { limits: { memory: 0.5g, cpus: "1.5" } } }
    ulimits: { nofile: { soft: 2048, hard: 4096 } }
    umask: 0027
    group_add: [4000]
    tmpfs: ["/scratch:mode=770,uid=7"]
    secrets: [{ source: token, uid: "7", mode: 0400 }]
    configs: [{ source: script, mode: 0755 }]
secrets: { token: { environment: COMPOSE_PROJECT_NAME } }
configs: { script: { content: exit } }
YAML
    install -D /dev/null site/index.html
    commit
    summary='[[n for n in p if "is_web" in p[n]], p["web"]["instances"], p["web"].get("memory"), p["seed"]["kind"]]'
    deploy
    released "$summary" '[["proxy"], 2, 536870912, "job"]'
    released '[p["api"]["port"], p["api"]["on_unhealthy"], v.get("rollback_on_errors")]' '[9000, "restart", null]'
    has "$(container_file web)" 127.0.0.1:2019 'cpu-quota: 150' 'nofile: {soft: 2048, hard: 4096}' 'umask: 0o27'
    has "$(container_file web)" 'supplementary-group-ids: [4000]' 'mode: 0o770, user: 7, group: 0' 'mode: 0o400, user: 7, group: 0' \
        '/script: !File {content: "exit", mode: 0o755, user: 0' 'files: {token: ""}'
    has "$(container_file proxy)" 'tcp: "80"' /healthy 'old: "192.0.2.7"'
    has "$(container_file api)" /healthy '/tmp: !Scratch' 'keep-running: true'
    lacks "$(container_file api)" writable-root
    lacks "$(container_file proxy)" backend
    released 'p["web"]["traits"]["aliases"]' '["backend"]'
    lacks "$(container_file web)" /healthy
    for file in "$RECORD"/*/*.yaml; do lithos_check --check-container "$file"; done

    released '[p[name]["image"] for name in ("api", "web", "run-web", "seed")]' '["proxy+api", "web", "web", "proxy+seed"]'

    # The running container files keep their alias, and the nodes get the new one.
    activate
    sed -i -E 's/"aliases": (\["backend"\])([^}]*"embedded_aliases": )\[\]/"aliases": []\2\1/' "$RECORD/deployed.json"
    deploy
    before=$(container_file proxy)
    has "$before" 'backend: "web"'
    activate
    sed -i 's/\[backend\]/[backend, www.test]/' compose.yaml
    echo 'rollback-on-errors: always' > shop.deploy.yaml
    deploy
    released 'p["web"]["traits"]["aliases"]' '["www.test"]'
    [ "$(container_file proxy)" = "$before" ]
    released 'v["rollback_on_errors"]' true
    echo 'rollback-on-errors: false' > shop.deploy.yaml
    deploy
    released 'v["rollback_on_errors"]' false
    activate
    sed -i -e 's/site:ro/site/' -e 's/"8080:80"/&, "8443:443"/' compose.yaml
    echo 'public: proxy' > shop.deploy.yaml
    run -126 vagga --on shop _deploy
    has "$output" '"./site": CHOICE' 'proxy publishes port 443'
}

@test "an edited file that would not reach its volume stops the deployment" {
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
}

@test "s6-overlay runs as PID 1 in development and in production" {
    compose_project 'RUN mkdir -p /package/admin/s6-overlay' 'COPY init /' 'ENTRYPOINT ["/init"]' 'HEALTHCHECK --interval=1s CMD grep -x 1 /pid' \
        <<< 'services: {web: {build: ., network_mode: host}}'
    printf '%s\n' '#!/bin/sh' 'trap exit TERM' 'echo $$ > /pid' 'sleep 60 & wait' | install /dev/stdin init
    printf '%s\n' 'ignore: ["network_mode:web=host"]' 'ports: {web: 80}' > shop.deploy.yaml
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
    echo '{"version": "v1", "rules": "0.14", "build_context": "tracked", "processes": {"web": {"volumes": {"/etc/web": "config"}}}}' > "$RECORD/deployed.json"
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
    has "$output" 'config/notes, config/users' 'secret --on shop MYSQL_ROOT_PASSWORD'
    lacks "$output" '"published"'
    vagga --on shop _secret MYSQL_ROOT_PASSWORD --random
    chmod 600 config/users
    echo admin | vagga --on shop _secret --file config/users
    echo 'ignore: ["untracked-files:config/notes"]' >> shop.deploy.yaml
    deploy
    has "$(container_file web)" '/config/users: !File {content: "@{secret:file.config-2fusers}", mode: 0o600}'
    git init -q config/theme
    echo .htpasswd > config/theme/.gitignore
    git -C config/theme add .
    git -C config/theme -c user.name=Ada -c user.email=ada@example.com commit -qm theme
    git submodule -q add ./config/theme config/theme
    touch config/theme/.htpasswd
    run -126 vagga --on shop _deploy
    has "$output" 'does not track them: config/theme/.htpasswd'
}

@test "a release has the current source although development has skipped the rebuild" {
    compose_project 'COPY site /app' 'RUN cp -r /app /built' <<'YAML'
services:
  web: { build: ., ports: ["8080:80"], volumes: ["./site:/app:ro"] }
YAML
    install -D /dev/null site/old
    vagga --containers-only up
    mv site/old site/new
    vagga --containers-only up
    [ -e .vagga/web/built/old ]
    commit
    run -0 vagga --on shop _deploy
    contains "$(recorded web/files)" /built/new
    lacks "$(recorded web/files)" /old
}

@test "an untracked directory that holds only data mounts is not missing code" {
    compose_project <<< 'services: {web: {build: ., ports: ["8080:80"], volumes: [".:/app:ro", "./data/web/logs:/logs"]}}'
    echo 'mounts: {./data/web/logs: data}' > shop.deploy.yaml
    commit
    install -D /dev/null data/web/logs/today
    deploy
    touch data/web/users
    run -126 vagga --on shop _deploy
    has "$output" 'git does not track them: data/'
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
}

@test "a low host port is kept if the kernel lets every user bind it" {
    compose_project <<< 'services: {web: {build: ., ports: ["80:80", "25:25"]}}'
    run unshare -rn sh -c 'echo 80 > /proc/sys/net/ipv4/ip_unprivileged_port_start && vagga _check'
    has "$output" 'host port 25 was changed to 8025, because ports below 80'
    lacks "$output" 'host port 80'
}

@test "a localhost URL of the site and a second port stop the deployment until they are decided" {
    compose_project 'COPY . /app' <<< 'services: {web: {build: ., ports: ["8080:80", "2222:22"], environment: [SITE=http://localhost:8080]}}'
    commit
    touch .DS_Store
    run -126 vagga --on shop _deploy
    has "$output" '2 problems' 'ports: {2222/tcp: "web:22"}' 'ignore: ["closed-port:web=22/tcp", "local-url:SITE"]'
    echo '{"domains": {"shop.example.com": ""}, "published_ports": {"web:22/tcp": 2222}}' > "$RECORD/deployed.json"
    echo 'environ: {SITE: "https://shop.example.com"}' > shop.deploy.yaml
    deploy
    has "$stderr" 'port web:22/tcp, route: port 2222 of the nodes'
    sees web https://shop.example.com
}

@test "a service name with a dot or a capital stays a host name and a key of the deploy file" {
    compose_project <<'YAML'
services:
  shop.test: {build: ., ports: ["8080:80"]}
  queueWorker: {build: ., depends_on: [shop.test]}
YAML
    printf '%s\n' 'instances: {queueWorker: 2}' 'public: shop.test' 'jobs: [shop.test true]' > shop.deploy.yaml
    commit
    deploy
    released '[p["shop-test"]["traits"]["aliases"], p["queueworker"]["after"], p["queueworker"]["instances"], p["shop-test-true"]["kind"]]' \
        '[["shop.test"], ["shop-test"], 2, "job"]'
}

@test "a mount of /etc/localtime gives a service the time zone of its host, unless it sets TZ" {
    [ -f /etc/localtime ] || skip "needs /etc/localtime"
    compose_project <<'YAML'
services:
  web: {build: ., ports: ["8080:80"], volumes: ["/etc/localtime:/etc/localtime:ro", "/etc/timezone:/etc/timezone:ro"]}
  cron: {build: ., environment: [TZ=UTC], volumes: ["/etc/localtime:/etc/localtime"]}
YAML
    commit
    [ "$(vagga run -T web md5sum /etc/localtime)" = "$(md5sum /etc/localtime)" ]
    deploy
    container_file web | grep -E '^timezone: "?host'
    [[ "$(container_file cron)" != *timezone* ]]
}

@test "the release creates the working directory of a read-only service" {
    compose_project <<< 'services: {web: {build: ., ports: ["8080:80"], read_only: true, working_dir: /new/dir}}'
    commit
    deploy
    recorded web/top | grep '^/new/dir 40755 '
}
