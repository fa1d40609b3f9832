#!/usr/bin/env bats
# The deploy file, variables and secrets of `vagga --on APP`.
# bats file_tags=ranges
load project
load application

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
