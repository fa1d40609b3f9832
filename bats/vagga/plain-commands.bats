#!/usr/bin/env bats
# A Compose file as the whole project, and built-in commands without their underscore.
# bats file_tags=ranges
load project
load application

teardown() {
    (cd "$PROJECT" && vagga _stop) >/dev/null 2>&1 || true
    clean_project
}

compose_project() {
    write_project < /dev/null
    rm vagga.yaml
    mkdir site
    echo hello > site/index.html
    printf '%s\n' 'FROM scratch' 'ADD busybox.tar /' 'ENV PATH=/bin' 'RUN cat /proc/sys/kernel/random/uuid > /id' > Dockerfile
    cat > compose.yaml <<'YAML'
services:
  web: {build: ., command: sh -c 'echo started; exec httpd -f', ports: ["28461:80"], volumes: ["./site:/site:ro"]}
  worker: {build: ., command: sleep 100, environment: [ROLE=worker]}
YAML
    git init -q
    git add .
    git -c user.name=Ada -c user.email=ada@example.com commit -qm files
}

# forwards EXPECTED ARGUMENT…: vagga calls `verwalter app` with these arguments, apart from those of the cluster.
forwards() {
    vagga "${@:2}"
    [ "$(recorded arguments)" = "app|${1%%|*}|$CLUSTER|${1#*|}" ]
}

# bats test_tags=quick
@test "a Compose file needs no import and no underscore, and git status stays clean" {
    compose_project
    vagga up -d
    eventually sh -c 'vagga logs web | grep started'
    [ "$(cd site && vagga run --rm web cat /site/index.html)" = hello ]
    [ "$(vagga run worker sh -c 'echo $ROLE')" = worker ]
    run -1 vagga _run web cat /site/index.html
    run -0 vagga exec web echo --on shop
    contains "$output" 'running on this host'
    vagga down
    [ -z "$(git status --porcelain)" ]
    [ ! -e "$RECORD/arguments" ]
}

@test "top shows the local services, unless the project has a command of that name" {
    compose_project
    cp "$VAGGA_SOURCE/bats/fixtures/stuck-worker" site/
    cat >> compose.yaml <<'YAML'
  stuck: {build: ., command: sh /site/stuck-worker, volumes: ["./site:/site:ro"]}
  busy: {build: ., command: sh -c 'while true; do true; done'}
  provider: {build: ., command: sh -c 'sleep 600 | nc -l -p 7000'}
  caller: {build: ., command: "sh -c 'until nc provider 7000 -e sh -c \"echo pay; sleep 600\"; do sleep 0.2; done'"}
YAML
    vagga up -d
    eventually sh -c 'vagga top caller | grep -E "^  caller has waited [0-9]+s for provider:7000$"'
    eventually sh -c 'vagga top busy | grep -E "^busy +[1-9][0-9.]+% +[0-9.]+[KM]iB +0 "'
    vagga kill busy
    eventually sh -c 'vagga stats --no-stream | grep -A 1 ^stuck | grep "^  job: waiting for the payment provider, "'
    [ "$(vagga top --json web | grep '"service"' | xargs)" = 'service: web,' ]
    run -121 vagga top www
    vagga down
    forwards 'top|--no-stream|shop|web' stats --on shop --no-stream web
    write_project <<'YAML'
containers:
  own: {setup: [!Tar {url: ./busybox.tar}]}
commands:
  top: !Command {container: own, run: echo own top}
  stats: !Command {container: own, run: echo own stats}
YAML
    [ "$(vagga top) $(vagga stats)" = 'own top own stats' ]
    forwards 'run|shop|stats' --on shop stats
}

@test "the vagga commands of the README work in a checkout with only a Compose file" {
    compose_project
    echo "RUN printf '#!/bin/sh\\necho python \$*' > /bin/python && chmod +x /bin/python" >> Dockerfile
    run -0 bash -ec "$(grep '^vagga ' "$VAGGA_SOURCE/README.md")"
    contains "$output" 'python manage.py test'
    released '"web" in p' true
    [ "$(recorded arguments)" = "app|restore|$CLUSTER|shop" ]
}

@test "build and pull take services, which may share an image" {
    compose_project
    vagga build
    first=$(cat .vagga/web/id)
    vagga _export_oci web
    tar -C web.oci -cf image.tar .
    echo '  db: {image: ./image.tar, command: sleep 100}' >> compose.yaml
    vagga build --no-cache worker web
    second=$(cat .vagga/web/id)
    [ "$second" != "$first" ]
    vagga build
    [ ! -e .vagga/db ]
    run -0 vagga pull
    contains "$output" 'run `vagga build --force web`'
    [ "$(cat .vagga/{db,web}/id | xargs)" = "$first $second" ]
    vagga up -d db
    pid=$(vagga ps | awk '$2 == "db" { print $3 }')
    vagga pull db
    vagga up -d db
    [ "$(vagga ps | awk '$2 == "db" { print $3 }')" != "$pid" ]
}

@test "other Compose files are listed, and a deployment remembers -f" {
    compose_project
    git mv compose.yaml compose.prod.yml
    echo 'services: {debugger: {build: .}}' > local.yml
    run -126 vagga up
    contains "$output" 'found compose.prod.yml, local.yml; select a Compose file with -f, as in `vagga -f compose.prod.yml COMMAND`'
    [ "$(vagga -f compose.prod.yml -f local.yml run debugger echo ok)" = ok ]
    vagga -f local.yml check
    run -126 vagga -f missing.yml up
    vagga -f compose.prod.yml deploy --on shop --dry-run
    [ ! -e shop.deploy.yaml ]
    run -122 vagga deploy --on shop -f compose.prod.yml
    contains "$output" 'vagga -f FILE deploy --on shop'
    echo 'services: {web: {environment: [SECRET_KEY=x]}}' > secret.yml
    git add secret.yml
    run -126 vagga -f compose.prod.yml -f secret.yml deploy --on shop --dry-run
    contains "$output" 'vagga -f compose.prod.yml -f secret.yml secret --on shop SECRET_KEY --random'
    vagga secret --on shop SECRET_KEY --random
    rm shop.deploy.yaml
    vagga -f compose.prod.yml deploy --on shop
    rm "$RECORD/release.json"
    vagga deploy
    released '["web" in p, "debugger" in p]' '[true, false]'
    run -126 vagga -f local.yml deploy --on shop
    contains "$output" 'other Compose files than the deploy file'
}

@test "--on may follow a built-in command, in any directory and in a broken checkout" {
    compose_project
    echo '<<<<<<< HEAD' | tee -a compose.yaml vagga.yaml .vagga.settings.yaml
    forwards 'rollback|shop' rollback --on shop
    forwards 'logs|--follow|shop|web' _logs -f web --on=shop
    cd "$BATS_TEST_TMPDIR"
    forwards 'restore|--yes|shop' --on shop restore --yes
    forwards 'run|--|shop|run--web|echo|--on|blog' run --rm --on shop web echo --on blog
    forwards 'exec|shop|web|sh' exec web --on shop sh
    run -122 vagga --on shop stop --on blog
    run -122 vagga stop --on
}

@test "only deploy finds its application without --on, and only if there is one" {
    compose_project
    run -122 vagga deploy
    contains "$output" 'vagga deploy --on APP'
    touch shop.deploy.yaml
    for command in rollback restore backup cancel 'secret A --random' 'deploy web' 'down --on shop' 'up --on shop'; do
        run ! vagga $command
    done
    vagga start
    vagga ps -q web | grep -x up/web
    vagga stop
    touch staging.deploy.yaml
    run -122 vagga deploy
    contains "$output" 'shop, staging'
    [ ! -e "$RECORD/arguments" ]
}

@test "a project's command wins, also while its file is invalid" {
    compose_project
    vagga init
    echo 'commands: {rollback: !Command {container: web, aliases: [deploy], run: [echo, mine]}}' >> vagga.yaml
    [ "$(vagga deploy --on shop)" = 'mine --on shop' ]
    contains "$(vagga deploy --on shop 2>&1)" 'for the built-in command, write `_deploy`'
    forwards 'run|shop|rollback' --on shop rollback
    run -122 vagga up --on shop
    contains "$output" '`vagga deploy --on APP`'
    echo '<<<<<<< HEAD' >> vagga.yaml
    run -126 vagga --on shop rollback
    contains "$output" 'write `_rollback`'
    forwards 'rollback|shop' _rollback --on shop
}

@test "a nested Compose project is cleaned alone, unless a vagga.yaml encloses it" {
    compose_project
    vagga build
    echo 'services: {a: {image: a}}' > site/compose.yaml
    (cd site && vagga clean --everything)
    [ -e .vagga/web/id ]
    touch vagga.yaml
    [ "$(cd site && vagga _base_dir)" = "$PWD" ]
}

@test "help and completion offer the everyday commands, services and applications" {
    compose_project
    touch shop.deploy.yaml
    offered() { vagga _compgen "$@" | xargs; }
    contains "$(offered --)" 'up ps logs run'
    contains "$(offered -- _)" '_ps _logs _run'
    [ "$(offered deploy --on --)" = shop ]
    [ "$(offered logs --on shop --)" = 'web worker' ]
    [ "$(offered top --on shop --)" = 'web worker' ]
    [ "$(offered build web -- wo)" = worker ]
    cd "$BATS_TEST_TMPDIR"
    [ "$(vagga help | wc -l)" -le 24 ]
    contains "$(vagga help --all)" '  pack_image '
    contains "$(vagga help deploy)" 'jobs: '
}
