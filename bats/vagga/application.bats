#!/usr/bin/env bats
# `vagga --on APP`, with a stand-in for verwalter that records what it receives.
# bats file_tags=ranges
load project
load application

# bats test_tags=quick
@test "--on passes day-two commands to verwalter app" {
    shop
    passes() { vagga --on shop "${@:2}" && contains "$(recorded arguments)$" "app|$1$"; }
    passes "ps|$CLUSTER|--json|shop" _ps --json
    passes "logs|$CLUSTER|--follow|--tail|5|shop|web" _logs -f web -n 5
    passes "logs|$CLUSTER|--since|10m|shop" _logs --since 10m
    passes "run|$CLUSTER|--|shop|run--app|sh|-c|a b" _run app sh -c 'a b'
    passes "run|$CLUSTER|shop|run-app|sh" _run --entrypoint '' app sh
    passes "run|$CLUSTER|--|shop|manage|--help|--|-x" m --help -- -x
    passes "restart|$CLUSTER|shop|web" _restart web
    passes "releases|$CLUSTER|shop" _releases
    passes "rollback|$CLUSTER|--wait|1m|shop|v3" _rollback v3 --wait 1m
    passes "backup|$CLUSTER|--check|shop" _backup --check
    passes "backups|$CLUSTER|--json|shop" _backups --json
    passes "restore|$CLUSTER|--from|live|--yes|--allow-empty-volumes|shop|51b7" _restore 51b7 --from live --yes --allow-empty-volumes
    passes "restore|$CLUSTER|--undo|shop" _restore --undo
    EXIT_CODE=7 run -7 vagga --on shop manage
    [ "$(vagga _compgen --on -- s)" = shop ]
    [ "$(vagga _compgen --on shop -- _ro)" = _rollback ]
}

@test "--on refuses what cannot work, with a next step" {
    shop
    refuses() { run vagga "${@:2}"; [ "$status" -gt 120 ] && contains "$output" "$1" && contains "$output" hint:; }
    refuses '_clean cannot be used with --on' --on shop _clean
    refuses 'serve cannot be used with --on' --on shop serve
    refuses '-E cannot be used with --on' --on shop -E A=b manage
    refuses 'needs a command' --on shop
    refuses 'invalid application name' --on ../shop _deploy
    refuses 'vagga rollback --on APP' _rollback
    VAGGA_SETTINGS='' refuses 'needs the setting deploy-to' --on shop _ps
    VAGGA_SETTINGS='deploy-to: [a]' refuses 'needs the setting deploy-key' --on shop _ps
    [ ! -e "$RECORD/arguments" ]
    rm "$BATS_TEST_TMPDIR/bin/verwalter"
    run -121 env PATH="$BATS_TEST_TMPDIR/bin" vagga --on shop _ps
    contains "$output" 'install verwalter'
}

# bats test_tags=quick
@test "_deploy releases a group with its prerequisites, jobs and commands" {
    shop
    cat >> shop.deploy.yaml <<'YAML'
instances: {web: 3}
environ: {DEBUG: false}
memory: {web: 1Mi}
jobs: [manage collect --noinput]
schedule: {manage: 03:30}
once: [db]
writable: [tmp]
YAML
    deploy --version v1
    contains "$(recorded arguments)" "|$CLUSTER|--version|v1"
    released 'sorted(p)' '["db", "manage", "manage-collect", "migrate", "psql", "run-app", "run-db", "run-manage-collect", "run-migrate", "run-store", "run-web", "web"]'
    released 'sorted(p["web"]["checks"])' '["liveness", "readiness"]'
    released '{key: value for key, value in p["web"].items() if key not in ("checks", "traits")}' '{"after": ["db", "migrate"], "environ": {"DEBUG": "false"}, "has_private_config": true, "image": "app", "instances": 3, "is_web": true, "kind": "service", "memory": 1048576, "port": 8000, "secrets": {"SECRET_KEY": "v2:00"}}'
    released 'sorted(p["db"]["checks"])' '["readiness"]'
    released '{key: value for key, value in p["db"].items() if key not in ("checks", "traits")}' '{"has_private_config": true, "has_volume": true, "image": "store", "instances": 1, "kind": "service", "once": true, "port": 5433, "stops_first": true, "volumes": {"/data": "db"}}'
    released '[p["manage-collect"]["kind"], p["manage-collect"]["after"], p["manage"]["schedule"]]' '["job", ["db"], "03:30"]'
    released '[v["commit"], v["dirty"], v["author"]]' "[\"$(git rev-parse HEAD)\", true, \"Ada\"]"
    diff "$RECORD/app/web.yaml" - <<'YAML'
kind: Daemon
user-id: 0
group-id: 0
executable: "/bin/sh"
arguments: ["-c", "httpd -f -p 0.0.0.0:8000", "--"]
workdir: "/work"
environ:
  ALLOWED_HOSTS: "localhost"
  DB_URL: "pg://app@db:5433/shop"
  HOME: "/tmp"
  PATH: "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
volumes:
  /run: !Tmpfs {size: 104857600, mode: 0o755, subdirs: {shm: {mode: 0o1777}}}
  /tmp: !Scratch {mode: 0o1777}
  /work/tmp: !Tmpfs {size: 104857600, mode: 0o1777}
kill-timeout: 30
restart-backoff:
  max: 8
ready:
  http: "8000/health"
  timeout: 60
health:
  command: ["/bin/echo", "@{lithos:at}{x}"]
  interval: 2
  timeout: 5
  failures: 3
YAML
    contains "$stderr" 'web: replaced 127.0.0.1 with db in DB_URL'
    contains "$(recorded app/manage-collect.yaml)" '["manage.sh", "collect", "--noinput"]'
    contains "$(recorded store/psql.yaml)" '["-h", "db", "-p", "5433"]'
    for part in '"-h", "0.0.0.0"' 'echo initdb' pg_hba.conf 'subdirs: {postgresql: {mode: 0o777}}' 'nc -z 127.0.0.1 5433'; do
        contains "$(recorded store/db.yaml)" "$part"
    done
    contains "$(recorded store/files)" '/data 40700 7:8'
    for file in "$RECORD"/*/*.yaml; do lithos_check --check-container "$file"; done
    EXIT_CODE=10 run -10 vagga --on shop _deploy
}

@test "only images that run the project get its tracked files, and unchanged images stay identical" {
    shop
    mkdir -p dist/js
    touch dist/js/app.js forgotten
    printf 'include: [dist]\nenviron: {DEBUG: 0}\n' >> shop.deploy.yaml
    git commit -qam include
    run -126 vagga --on shop _deploy
    contains "$output" 'git does not track them: forgotten'
    rm forgotten
    deploy
    released 'v["dirty"]' false
    [ "$(grep -o '^/work/[^ ]*' "$RECORD/app/files" | xargs)" = '/work/.gitignore /work/dist /work/dist/js /work/dist/js/app.js /work/migrate.sh /work/vagga.yaml' ]
    app=$(recorded app/files) store=$(recorded store/files)
    lacks "$store" /work/
    sed -i 's/DEBUG: 0/DEBUG: 2/; s/v2:00/v2:11/' shop.deploy.yaml
    touch -d 2001-01-01 migrate.sh dist .
    chmod 600 migrate.sh
    deploy
    diff "$RECORD/app/files" - <<< "$app"
    echo two > migrate.sh
    deploy
    contains "$(grep /work/migrate.sh "$RECORD/app/files")" "$(md5sum < migrate.sh | cut -d' ' -f1)"
    diff "$RECORD/store/files" - <<< "$store"
}

# bats test_tags=long
@test "_deploy reuses its export without changing the built image, and _clean removes the export" {
    shop
    mkdir old && touch old/file && git add old
    vagga _build app
    listing() { find .vagga/app/ -printf '%p %m %U %T@ %s\n' | sort; }
    built=$(listing)
    deploy
    export_dir=$(realpath .vagga/.roots/app.*/export.shop)
    contains "$(recorded release.json)" "$export_dir/digests"
    # The open descriptor keeps a new directory from getting the same inode number.
    exec 7<"$export_dir/root/bin"
    git rm -qrf old
    echo two > migrate.sh
    sed -i '/^  manage:/d' vagga.yaml
    deploy
    [ /dev/fd/7 -ef "$export_dir/root/bin" ]
    reused=$(recorded app/files)
    lacks "$reused" /work/old
    lacks "$reused" /config/manage.yaml
    [ "$(listing)" = "$built" ]

    # While another deployment holds the lock, the export is temporary and has the same content.
    flock "$export_dir.lock" vagga --on shop _deploy
    lacks "$(recorded release.json)" "$export_dir"
    diff "$RECORD/app/files" - <<< "$reused"
    [ -z "$(find .vagga/.roots/ -maxdepth 1 -name '*deploy*')" ]

    # Files that were mounted disappear too.
    mkdir tools && touch tools/one tools/two && git add tools
    sed -i 's|^        after: .migrate.$|&\n        volumes: { /tools: !BindRO /work/tools }|' vagga.yaml
    deploy
    contains "$(recorded app/files)" '/tools/two '
    git rm -qf tools/two
    deploy
    lacks "$(recorded app/files)" /two
    [ "$(listing)" = "$built" ]

    sed -i 's|setup: . !Tar { url: ./busybox.tar } .$|setup: [ !EnsureDir /new ]|' vagga.yaml
    vagga _clean --unused
    [ ! -e "$export_dir" ]
}

@test "after a rebuild, _deploy exports only the changed directories, and the result equals a new export" {
    write_project <<'YAML'
containers:
  app:
    auto-clean: true
    setup:
    - !Tar { url: ./busybox.tar }
    - !Sh mkdir -p /deps/one /deps/two/__pycache__; echo x | tee /deps/one/file /deps/one/m.py /deps/two/m.py
    - !Sh touch -d @1 /deps/two/m.py; printf 'MAGI\0\0\0\0\1\0\0\0' > /deps/two/__pycache__/m.cpython-313.pyc
    - !Depends src/script
    - !Sh . /work/src/script
commands:
  serve: !Supervise
    children:
      worker: !Command { container: app, run: [sleep, "100"], volumes: { /app: !BindRO /work/src } }
YAML
    mkdir src
    touch src/script
    commit
    deploy
    # Only Python files are copied.
    [ "$(stat -c %h .vagga/app/../export.shop/root/deps/one/file)" -gt 1 ]
    [ "$(stat -c %h .vagga/app/../export.shop/root/deps/one/m.py)" -eq 1 ]
    exec 7<.vagga/app/../export.shop/root/deps/one/m.py
    for script in 'echo y > /deps/two/m.py' 'echo z > /deps/two/m.py' 'rm -r /deps/two; ln -s one /deps/two' true; do
        # The second of two builds reuses the directory that holds the export.
        [ "$script" != true ] || { echo : > src/script; vagga _build app; }
        echo "$script" > src/script
        deploy
        [ /dev/fd/7 -ef .vagga/app/../export.shop/root/deps/one/m.py ]
        updated=$(recorded app/files)
        flock .vagga/app/../export.shop.lock vagga --on shop _deploy
        diff "$RECORD/app/files" - <<< "$updated"
    done
}

# The script src/script runs after the sources were copied.
layered_project() {
    write_project <<YAML
containers:
  app:
    auto-clean: true
    setup:
    - !Tar { url: ./busybox.tar }
    - !Sh mkdir -p /deps/many /deps/old /srv/site/cache; ln -s srv /link; chown 7 /srv/site/cache; touch /deps/m.py /deps/gone /deps/old/file
    - !Sh cd /deps/many; touch 1 2; touch -d @1 /deps/m.py
    - !Copy { source: /work/src, path: /app }
    - !Sh . /app/script
commands:
  serve: !Supervise
    children:
      worker: !Command { container: app, work-dir: /, run: [sleep, "100"], volumes: { /link/site: !BindRO /work/site } }
YAML
    mkdir -p src site/cache
    touch src/script site/cache/page
    commit
}

@test "the base image and the top image together equal the built image with the project's files" {
    layered_project
    cat > src/script <<'SCRIPT'
rm -r /deps/gone /deps/old
mkdir /deps/old /deps/__pycache__
echo new | tee /deps/old/new /deps/many/1
printf 'MAGI\0\0\0\0\1\0\0\0' > /deps/__pycache__/m.cpython-313.pyc
SCRIPT
    deploy
    diff <(cd .vagga/app && find app deps bin | sort) <(grep -oE '^/(app|deps|bin)[^ ]*' "$RECORD/app/files" | cut -c 2- | sort)
    grep -q "^/deps/many/1 .* $(md5sum <<< new | cut -d' ' -f1)" "$RECORD/app/files"
    lacks "$(recorded app/top)" /deps/many/2
    # The first layer has the host's /etc/hosts, which the last layer overwrites.
    for path in /app/ /deps/many/1 /etc/hosts /etc/resolv.conf; do lacks "$(recorded app/base)" "$path"; done
    # The mount point follows the image's symlink, and an existing directory keeps its owner.
    for entry in '/link 120777' '/srv/site/cache 40755 7:0' '/.lithos/project/0.0/site/cache/page 100644 0:0'; do grep -q "^$entry " "$RECORD/app/files"; done
    # The bytecode stays valid, although an earlier layer has its source file.
    source_time=$(od -An -j 8 -N 4 -t u4 "$RECORD/app/m.cpython-313.pyc" | xargs)
    grep -q "^/deps/m.py .* ${source_time}000000000 " "$RECORD/app/files"

    base=$(recorded app/base)
    echo true >> src/script
    vagga _build app
    # Only the layers are verified, so the export must not depend on the image's directory.
    rm .vagga/app/deps/many/2
    deploy
    diff "$RECORD/app/base" - <<< "$base"

    # A step that creates many files belongs to the base image, which then has the deleted file again.
    echo 'cd /app; seq 2001 | xargs touch' > src/script
    touch .vagga/app/../export.shop/root/bin/stray
    deploy
    lacks "$(recorded app/base)" stray
    contains "$(recorded app/base)" /app/2001
    contains "$(recorded app/base)" /deps/gone
}

@test "_deploy refuses to export a layer that was edited after the build" {
    layered_project
    for file in deps/gone app/script; do
        vagga _build --force app
        # A release has its own layers. Each application exports them separately.
        vagga --on other _deploy
        echo edited | tee .vagga/.layers/*/diff/$file
        run ! vagga --on shop _deploy
        contains "$output" 'modified after its build; run `vagga build --force app`'
    done
}

# bats test_tags=quick
@test "an imported Compose project keeps its image's user, variables and mounted files" {
    write_project < /dev/null
    rm vagga.yaml
    cat > Dockerfile <<'DOCKERFILE'
FROM scratch
ADD busybox.tar /
ENV FROM_IMAGE=1
WORKDIR /app
USER 7:8
CMD ["httpd", "-f"]
DOCKERFILE
    cat > compose.yaml <<'YAML'
services:
  site:
    build: .
    ports: ["8080:3000"]
    volumes: ["./src:/app", "./settings.ini:/etc/settings.ini:ro", "./data:/data"]
YAML
    mkdir src data
    touch src/main.js settings.ini data/rows
    vagga _import
    commit
    printf '%s\n' 'environ: {FROM_IMAGE: 2}' 'mounts: {./src: code, ./data: data}' > shop.deploy.yaml
    deploy
    released 'sorted(p["site"]["checks"])' '["readiness"]'
    released '{key: value for key, value in p["site"].items() if key not in ("checks", "traits")}' '{"environ": {"FROM_IMAGE": "2"}, "has_private_config": true, "has_volume": true, "image": "site", "instances": 1, "is_web": true, "kind": "service", "port": 3000, "stops_first": true, "volumes": {"/data": "work-data"}}'
    for part in 'user-id: 7' 'workdir: "/app"' 'writable-root: true' '/data: !Persistent {path: "/work-data"'; do
        contains "$(recorded site/site.yaml)" "$part"
    done
    contains "$(recorded site/run-site.yaml)" 'user-id: 7'
    contains "$(recorded site/files)" '/.lithos/project/7.8/src/main.js '
    contains "$(recorded site/files)" '/.lithos/project/0.0/settings.ini '
    lacks "$(recorded site/files)" rows
    lacks "$(recorded site/files)" /work/
    echo 'environ: {FROM_IMGAE: 2}' > shop.deploy.yaml
    run -126 vagga --on shop _deploy
    contains "$output" 'Did you mean "FROM_IMAGE"?'
}

@test "an imported Compose project keeps its start order, health checks and stop signals" {
    write_project < /dev/null
    rm vagga.yaml
    printf '%s\n' 'FROM scratch' 'ADD busybox.tar /' 'HEALTHCHECK CMD test -e /of-image' 'STOPSIGNAL SIGQUIT' 'CMD ["httpd", "-f"]' > Dockerfile
    cat > compose.yaml <<'YAML'
services:
  queue: { build: . }
  db: { build: ., environment: [PGDATA=/data], healthcheck: { test: pg_isready } }
  worker: { build: ., command: sleep 900, depends_on: { queue: { condition: service_healthy } }, stop_signal: SIGUSR1, stop_grace_period: 2m }
  web: { build: ., depends_on: [worker], ports: ["8080:80"], healthcheck: { test: test -e /own, start_period: 5m } }
YAML
    vagga _import
    commit
    deploy
    released '[p["web"]["after"], p["worker"]["after"], p["worker"]["kind"]]' '[["worker"], ["queue"], "service"]'
    for pair in 'db:tcp: "5432"' queue:/of-image queue:SIGQUIT worker:SIGUSR1 'worker:kill-timeout: 120' web:/own 'web:timeout: 480'; do
        contains "$(cat "$RECORD"/*/"${pair%%:*}.yaml")" "${pair#*:}"
    done
    lacks "$(cat "$RECORD"/*/worker.yaml)" /of-image
}

@test "Ctrl-C during _deploy leaves no export behind" {
    shop
    touch play.py
    git add play.py
    HANG=1 play <<'PYTHON'
import os
start("vagga", "--on", "shop", "_deploy")
until(lambda: os.path.exists(os.environ["RECORD"] + "/waiting"), 40)
send("\x03")
expect("interrupted")
assert end(20) == 130
PYTHON
    [ -z "$(find .vagga/.roots/ -maxdepth 1 -name '*deploy*')" ]
}

@test "a missing executable stops _deploy before the upload, unless only a one-off command needs it" {
    shop
    sed -i 's|run: httpd .*|run: [./web.sh]|; s|\[sh, manage.sh\]|[/bin/missing]|' vagga.yaml
    install -m 755 /dev/null web.sh
    run -121 vagga --on shop _deploy --accept untracked-files:web.sh
    contains "$output" 'web: the release has no executable file "/work/web.sh"'
    [ ! -e "$RECORD/arguments" ]
    git add web.sh
    deploy
    contains "$(recorded app/web.yaml)" 'executable: "/work/web.sh"'
    released '"manage" in p' false
}

@test "a Node.js project does not deploy without its dependencies" {
    write_project <<'YAML'
containers:
  app: { setup: [ !Tar { url: ./busybox.tar } ] }
commands:
  install: !Command { container: app, run: [npm, install] }
  start: !Command { container: app, prerequisites: [install], run: [httpd] }
YAML
    commit
    run -126 vagga --on shop _deploy
    contains "$output" 'node_modules would be missing'
    install -D /dev/null node_modules/express.js
    deploy
    lacks "$stderr" prerequisite
    contains "$(recorded app/files)" /work/node_modules/express.js
}

@test "_to_lithos exports HTTP and liveness checks" {
    shop
    vagga _to_lithos -o out app serve-web
    config=$(cat out/images/app.*/config/serve-web.yaml)
    contains "$config" $'ready:\n  http: "8000/health"'
    contains "$config" $'health:\n  command: ["/bin/echo", "@{lithos:at}{x}"]'
}
