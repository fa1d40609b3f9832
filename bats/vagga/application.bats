#!/usr/bin/env bats
# `vagga --on APP`, with a stand-in for verwalter that records what it receives.
# bats file_tags=ranges
load project

setup() {
    local bin=$BATS_TEST_TMPDIR/bin
    export RECORD=$BATS_TEST_TMPDIR/record
    mkdir "$bin" "$RECORD"
    # vagga prefers the verwalter in its own directory.
    cp "$(command -v vagga)" "$bin/vagga"
    cat > "$bin/verwalter" <<'PYTHON'
#!/usr/bin/env python3
import hashlib, json, os, pathlib, shutil, sys, time
record, args = pathlib.Path(os.environ["RECORD"]), sys.argv[1:]
(record / "arguments").write_text("|".join(args))
if args[:2] == ["app", "encrypt"]:
    print("v2:" + sys.stdin.read().removesuffix("\n").encode().hex())
if args[0] == "deploy":
    release = json.load(open(args[args.index("--release") + 1]))
    (record / "release.json").write_text(json.dumps(release))
    for name, image in release["images"].items():
        shutil.rmtree(record / name, ignore_errors=True)
        shutil.copytree(image + "/config", record / name)
        base = release["base_images"][name]
        pathlib.Path(base["summary"]).touch()
        # Like an overlay, `files` shows an entry of the top image in place of the base image's entry.
        for listing, roots in {"base": [base["path"]], "top": [image], "files": [base["path"], image]}.items():
            entries = {path.relative_to(root): path for root in roots for path in pathlib.Path(root).rglob("*")}
            with open(record / name / listing, "w") as output:
                for relative, path in sorted(entries.items()):
                    s = path.lstat()
                    digest = hashlib.md5(path.read_bytes()).hexdigest() if s.st_mode >> 12 == 8 else "-"
                    print(f"/{relative} {s.st_mode:o} {s.st_uid}:{s.st_gid} {s.st_mtime_ns} {digest}", file=output)
        for bytecode in pathlib.Path(image).rglob("*.pyc"):
            shutil.copy(bytecode, record / name)
    if os.environ.get("HANG"):
        (record / "waiting").touch()
        time.sleep(60)
sys.exit(int(os.environ.get("EXIT_CODE", 0)))
PYTHON
    chmod +x "$bin/verwalter"
    touch "$BATS_TEST_TMPDIR/key"
    PATH=$bin:$PATH
    export VAGGA_SETTINGS="{deploy-to: [alpha, beta], deploy-key: $BATS_TEST_TMPDIR/key}"
    CLUSTER="--to|alpha|--to|beta|--key|$BATS_TEST_TMPDIR/key"
}

commit() {
    git init -q
    git config user.name Ada
    git config user.email ada@example.com
    printf '%s\n' .env .vagga busybox.tar dist data >> .gitignore
    git add .
    git commit -qm files
}

shop() {
    write_project <<'YAML'
containers:
  app:
    setup: [ !Tar { url: ./busybox.tar } ]
    environ: { DB_URL: "pg://app@127.0.0.1:5433/shop", DEBUG: 1, ALLOWED_HOSTS: localhost }
  store:
    setup: [ !Tar { url: ./busybox.tar }, !Sh 'ln -s busybox /bin/postgres; mkdir -m 700 /data; chown 7:8 /data' ]
    volumes:
      /data: !Persistent { name: db, init-command: _initdb }
      /run: !Tmpfs { subdirs: { postgresql: { mode: 0o777 } } }
commands:
  services: !Supervise
    children:
      db: !Command
        container: store
        ready: { command: "nc -z 127.0.0.1 5433" }
        run: [postgres, -h, 127.0.0.1, -p, "5433"]
  serve: !Supervise
    prerequisites: [services]
    children:
      migrate: !Command { container: app, job: true, run: [sh, migrate.sh] }
      web: !Command
        container: app
        after: [migrate]
        environ: { SECRET_KEY: development }
        ready: { http: ":8000/health" }
        health: { command: [echo, "@{x}"], interval: 1500ms }
        run: httpd -f -p 127.0.0.1:8000
  manage: !Command { container: app, aliases: [m], prerequisites: [services], run: [sh, manage.sh] }
  psql: !Command { container: store, run: [echo, -h, 127.0.0.1, -p, "5433"] }
  _initdb: !Command { container: store, run: echo initdb }
  _test-services: !Supervise { isolate-network: true, children: { db: !Command { container: store, run: [postgres] } } }
  test: !Command { container: app, prerequisites: [_test-services], run: [sh, test.sh] }
YAML
    echo one > migrate.sh
    echo PRIVATE=1 > .env
    printf 'secrets:\n  SECRET_KEY: "v2:00"\n' > shop.deploy.yaml
    commit
}

deploy() {
    run --separate-stderr vagga --on shop _deploy "$@"
    [ "$status" -eq 0 ] || { echo "$stderr"; false; }
}

# released EXPRESSION EXPECTED: compares a Python expression over the variables `v` and the processes `p`.
released() {
    local actual
    actual=$(python3 -c 'import json, sys
v = json.load(open(sys.argv[1]))["variables"]
p = v["processes"]
print(json.dumps(eval(sys.argv[2]), sort_keys=True))' "$RECORD/release.json" "$1")
    [ "$actual" = "$2" ] || { echo "$1 is $actual"; return 1; }
}

recorded() { cat "$RECORD/$1"; }

@test "--on passes day-two commands to verwalter app" {
    shop
    passes() { vagga --on shop "${@:2}" && contains "$(recorded arguments)$" "app|$1$"; }
    passes "ps|$CLUSTER|--json|shop" _ps --json
    passes "logs|$CLUSTER|--follow|--tail|5|shop|web" _logs -f web -n 5
    passes "run|$CLUSTER|shop|run-app|sh|-c|a b" _run app sh -c 'a b'
    passes "run|$CLUSTER|shop|manage|--help|--|-x" m --help -- -x
    passes "restart|$CLUSTER|shop|web" _restart web
    passes "releases|$CLUSTER|shop" _releases
    passes "rollback|$CLUSTER|--wait|1m|shop|v3" _rollback v3 --wait 1m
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
    refuses 'vagga --on APP _rollback' _rollback
    VAGGA_SETTINGS='' refuses 'needs the setting deploy-to' --on shop _ps
    VAGGA_SETTINGS='deploy-to: [a]' refuses 'needs the setting deploy-key' --on shop _ps
    [ ! -e "$RECORD/arguments" ]
    rm "$BATS_TEST_TMPDIR/bin/verwalter"
    run -121 env PATH="$BATS_TEST_TMPDIR/bin" vagga --on shop _ps
    contains "$output" 'install verwalter'
}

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
    released 'sorted(p)' '["db", "manage", "manage-collect", "migrate", "psql", "run-app", "run-store", "web"]'
    released 'p["web"]' '{"after": ["db", "migrate"], "environ": {"DEBUG": "false"}, "image": "app", "instances": 3, "is_web": true, "kind": "service", "memory": 1048576, "port": 8000, "secrets": {"SECRET_KEY": "v2:00"}}'
    released 'p["db"]' '{"has_volume": true, "image": "store", "instances": 1, "kind": "service", "once": true, "port": 5433}'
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
  /run: !Tmpfs {size: 104857600, mode: 0o755}
  /tmp: !Tmpfs {size: 104857600, mode: 0o1777}
  /work/tmp: !Tmpfs {size: 104857600, mode: 0o1777}
kill-timeout: 30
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
    deploy
    released 'v["dirty"]' false
    contains "$stderr" 'untracked files are not deployed: forgotten'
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
    export_dir=$(echo .vagga/.roots/app.*/export.shop)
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
    [ -z "$(find .vagga/.roots -maxdepth 1 -name '*deploy*')" ]

    # Files that were merged into a directory of the image disappear too.
    mkdir tools && touch tools/one tools/two && git add tools
    sed -i 's|^        after: .migrate.$|&\n        volumes: { /bin: !BindRO /work/tools }|' vagga.yaml
    deploy
    contains "$(recorded app/files)" $'\n/bin/two '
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
    - !Sh mkdir -p /deps/one /deps/two/__pycache__; echo x | tee /deps/one/file /deps/two/m.py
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
    exec 7<.vagga/app/../export.shop/root/deps/one/file
    for script in 'echo y > /deps/two/m.py' 'echo z > /deps/two/m.py' 'rm -r /deps/two; ln -s one /deps/two' true; do
        # The second of two builds reuses the directory that holds the export.
        [ "$script" != true ] || { echo : > src/script; vagga _build app; }
        echo "$script" > src/script
        deploy
        [ /dev/fd/7 -ef .vagga/app/../export.shop/root/deps/one/file ]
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
    # The project's files follow the image's symlink, and an existing directory keeps its owner.
    for entry in '/link 120777' '/srv/site/cache 40755 7:0' '/srv/site/cache/page 100644 0:0'; do grep -q "^$entry " "$RECORD/app/files"; done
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
        echo edited | tee .vagga/.layers/*/diff/$file
        run ! vagga --on shop _deploy
        contains "$output" 'modified after its build; run `vagga _build --force app`'
    done
}

@test "mistakes in the deploy file are refused before the build" {
    shop
    refuses() {
        printf '\xef\xbb\xbfsecrets: {SECRET_KEY: "v2:00"}\r\n%s\r\n' "$1" > shop.deploy.yaml
        run -126 vagga --on shop _deploy
        contains "$output" shop.deploy.yaml:2: && contains "$output" "$2"
    }
    refuses 'instanses: {web: 2}' instances
    refuses 'instances: {wbe: 2}' 'Did you mean "web"?'
    refuses 'environ: {DB_ULR: x}' 'Did you mean "DB_URL"?'
    refuses 'environ: {SECRET_KEY: x}' 'also listed under `secrets`'
    refuses 'schedule: {manage: daily}' 'invalid schedule'
    refuses 'schedule: {mange: "03:30"}' 'Did you mean "manage"?'
    refuses 'group: srve' 'Did you mean "serve"?'
    refuses 'jobs: [nothing]' 'choose from: '
    refuses 'run: {wbe: x}' 'Did you mean "web"?'
    refuses 'include: [dist]' 'remove it from `include`'
    refuses 'writable: [../x]' '..'
    echo 'secrets: {SECRET_KEY: hunter2}' > shop.deploy.yaml
    run -126 vagga --on shop _deploy
    contains "$output" 'SECRET_KEY is not encrypted'
    lacks "$output" hunter2
    [ ! -e .vagga/app ]
    [ ! -e "$RECORD/arguments" ]
}

@test "_deploy writes a draft when something must be decided" {
    shop
    rm shop.deploy.yaml
    echo '  other: !Supervise { children: { a: !Command { container: app, run: [sh] } } }' >> vagga.yaml
    run -126 vagga --on shop _deploy
    contains "$output" 'several groups: other, serve'
    sed -i 's/^# group: "serve"/group: serve/' shop.deploy.yaml
    run -126 vagga --on shop _deploy
    contains "$output" 'SECRET_KEY would keep a development value'
    lacks "$output" draft
    [ ! -e .vagga/app ]
    vagga --on shop _secret SECRET_KEY --random
    deploy
    released 'len(p["web"]["secrets"]["SECRET_KEY"])' 131
}

@test "a single command deploys with a production command line and without its private environ-file" {
    write_project <<'YAML'
containers:
  app:
    setup: [ !Tar { url: ./busybox.tar }, !Sh 'ln -s busybox /bin/gunicorn; ln -s busybox /bin/redis-server' ]
    environ-file: /work/.env
    environ: { REDIS_HOST: localhost }
commands:
  services: !Supervise { children: { cache: !Command { container: app, run: [redis-server] } } }
  run: !Command
    container: app
    prerequisites: [services]
    volumes: { /uploads: !Persistent uploads }
    run: [python3, manage.py, runserver]
YAML
    printf 'MODE=private\nOTHER=private\n' > .env
    printf 'run: {run: [gunicorn, shop.wsgi]}\nenviron: {MODE: 1}\ninstances: {run: 2}\n' > shop.deploy.yaml
    run -121 vagga --on shop _deploy
    contains "$output" 'git init'
    commit
    deploy
    released '[p["run"][key] for key in ("port", "is_web", "after", "environ")]' '[8000, true, ["cache"], {"MODE": "1"}]'
    contains "$(recorded app/run.yaml)" '["shop.wsgi", "--bind", "0.0.0.0:8000"]'
    contains "$(recorded app/run.yaml)" 'REDIS_HOST: "cache"'
    contains "$(recorded app/run.yaml)" 'tcp: "8000"'
    lacks "$(cat "$RECORD"/app/*)" private
    contains "$stderr" 'OTHER: not set in production'
    contains "$stderr" "Redis' protected mode"
    contains "$stderr" 'run: all instances run on the data node'
}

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
    echo 'environ: {FROM_IMAGE: 2}' > shop.deploy.yaml
    deploy
    released 'p["site"]' '{"environ": {"FROM_IMAGE": "2"}, "has_volume": true, "image": "site", "instances": 1, "is_web": true, "kind": "service", "port": 3000}'
    for part in 'user-id: 7' 'workdir: "/app"' 'writable-root: true' '/data: !Persistent {path: "/work-data"'; do
        contains "$(recorded site/site.yaml)" "$part"
    done
    contains "$(recorded site/run-site.yaml)" 'user-id: 7'
    contains "$(recorded site/files)" '/app/main.js '
    contains "$(recorded site/files)" '/etc/settings.ini '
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
  worker: { build: ., depends_on: { queue: { condition: service_healthy } }, stop_signal: SIGUSR1, stop_grace_period: 2m }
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

@test "an imported Compose project is deployed without the developer's variables" {
    write_project < /dev/null
    rm vagga.yaml
    printf '%s\n' 'FROM scratch AS base' 'ARG FLAVOR' 'ENV FLAVOR=$FLAVOR' 'ADD busybox.tar /' 'FROM base' > Dockerfile
    cat > compose.yaml <<'YAML'
services:
  site:
    build: { context: ., args: { FLAVOR: $TASTE } }
    command: httpd -f -r ${REALM}
    ports: ["${PORT}:3000"]
    env_file: .env
    environment: ["URL=pg://app:${PASS:?}@db", "LEVEL=${LEVEL:-info}", OPTIONAL]
YAML
    printf '%s\n' PORT=8080 {PASS,REALM,LEVEL,OPTIONAL,TASTE}=hunter2 'COPY=$PASS' > .env
    vagga _import
    commit
    echo 'services: {site: {environment: [LOCAL=hunter2]}}' > compose.override.yaml
    export VAGGAENV_LEVEL=hunter2
    run -126 vagga --on shop _deploy
    contains "$output" 'URL of site uses ${PASS}'
    echo production | vagga --on shop _secret URL
    run -126 vagga --on shop _deploy
    contains "$output" 'site uses ${REALM}'
    printf '%s\n' 'environ:' '  REALM: public' >> shop.deploy.yaml
    run -126 vagga --on shop _deploy
    contains "$output" 'uses ${TASTE}'
    echo '  TASTE: sweet' >> shop.deploy.yaml
    printf '%s\n' 'WORKDIR /app' 'COPY . .' >> Dockerfile
    run -126 vagga --on shop _deploy
    contains "$output" 'copies your untracked .env'
    echo .env > .dockerignore
    # The second deployment has no .env, as in CI.
    for _ in 1 2; do
        run -0 vagga --on shop _deploy
        contains "$output" OPTIONAL
        released 'p["site"]["port"]' 3000
        for part in public info sweet; do contains "$(recorded site/site.yaml)" "$part"; done
        run -1 grep -r -e hunter2 -e vagga_unset "$RECORD"
        rm -f .env
    done
}

@test "Ctrl-C during _deploy leaves no export behind" {
    shop
    HANG=1 play <<'PYTHON'
import os
start("vagga", "--on", "shop", "_deploy")
until(lambda: os.path.exists(os.environ["RECORD"] + "/waiting"), 40)
send("\x03")
expect("interrupted")
assert end(20) == 130
PYTHON
    [ -z "$(find .vagga/.roots -maxdepth 1 -name '*deploy*')" ]
}

@test "_secret edits the deploy file and keeps its comments" {
    shop
    printf '# top\r\nsecrets:  # ours\r\n    A: "v2:00"  # first\r\n\r\n# next\r\nonce: [db]\r\n' > shop.deploy.yaml
    echo a | vagga --on shop _secret A
    printf b | vagga --on shop _secret B
    [ "$(recorded arguments)" = "app|encrypt|$CLUSTER|shop" ]
    expected=$'# top\r\nsecrets:  # ours\r\n    A: "v2:61"  # first\r\n    B: "v2:62"\r\n\r\n# next\r\nonce: [db]\r'
    [ "$(cat shop.deploy.yaml)" = "$expected" ]
    EXIT_CODE=1 run -121 vagga --on shop _secret A --random
    run -121 vagga --on shop _secret A < /dev/null
    run -122 vagga --on shop _secret A=hunter2
    lacks "$output" hunter2
    [ "$(cat shop.deploy.yaml)" = "$expected" ]
    echo 'secrets: {B: "v2:00"} # flow' > shop.deploy.yaml
    echo a | vagga --on shop _secret A
    [ "$(cat shop.deploy.yaml)" = $'secrets: # flow\n  A: "v2:61"\n  B: "v2:00"' ]
    rm shop.deploy.yaml
    run -126 vagga --on shop _deploy
    contains "$(cat shop.deploy.yaml)" '_secret SECRET_KEY'
    play <<'PYTHON'
start("vagga", "--on", "shop", "_secret", "C")
expect("Value of C: ")
send("hunter2\n")
expect("wrote C")
assert end(20) == 0
start("vagga", "--on", "shop", "_secret", "C")
expect("Value of C: ")
send("x\x03")
assert end(20) == 130
PYTHON
    lacks "$output" hunter2
    contains "$(cat shop.deploy.yaml)" 'C: "v2:68756e74657232"'
}

@test "a missing executable stops _deploy before the upload, unless only a one-off command needs it" {
    shop
    sed -i 's|run: httpd .*|run: [./web.sh]|; s|\[sh, manage.sh\]|[/bin/missing]|' vagga.yaml
    install -m 755 /dev/null web.sh
    run -121 vagga --on shop _deploy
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
