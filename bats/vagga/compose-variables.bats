#!/usr/bin/env bats
# The Compose file, .env and the allowed shell variables are read at each run.
# bats file_tags=ranges,quick
load project

setup() {
    write_project < /dev/null
    rm vagga.yaml
    printf '%s\n' 'FROM scratch' 'ADD busybox.tar /' 'ARG FLAVOR=plain' 'ENV FLAVOR=$FLAVOR' > Dockerfile
    cat > compose.yaml <<'YAML'
services:
  web:
    build: { context: ., args: [FLAVOR] }
    network_mode: host
    environment: [WORD]
    command: sh -c 'echo "$$WORD $$FLAVOR ${COUNT:-0}"'
YAML
    echo WORD=hunter2 > .env
}

teardown() {
    vagga _stop >/dev/null 2>&1 || true
    clean_project
}

@test "edits to .env and the Compose file apply without a new import" {
    vagga _import
    lacks "$(cat vagga.yaml)" hunter2
    echo 'commands: { mine: !Command { container: web, run: [echo, "${WORD}"] } }' >> vagga.yaml
    contains "$(vagga up)" 'hunter2 plain 0'
    printf '%s\n' WORD=new FLAVOR=sweet COUNT=1 > .env
    sed -i 's/echo "/echo "edited /' compose.yaml
    echo '    privileged: true' >> compose.yaml
    run -121 vagga up
    contains "$output" 'ignore-unsupported: ["privileged:web"]'
    lacks "$output" edited
    echo 'ignore-unsupported: ["privileged:web"]' > .vagga.settings.yaml
    run -0 vagga up
    contains "$output" 'edited new sweet 1'
    lacks "$output" privileged
    contains "$(vagga _check)" 'compose.yaml:7: privileged is not supported'
    [ "$(vagga mine)" = '${WORD}' ]
    printf '%s\n' '    volume: [data:/data]' '    healthcheck: {intervall: 1s}' >> compose.yaml
    run -126 vagga up
    contains "$output" 'compose.yaml:8: unknown key "volume"; did you mean "volumes"?'
    contains "$output" 'compose.yaml:9: unknown key "intervall"'
    echo 'services: {web: {image: app, networks: [defualt]}}' >typo.yaml
    run ! vagga -f typo.yaml config
    contains "$output" 'typo.yaml:1: undefined network "defualt"'
    rm typo.yaml
    sed -i '8,9d' compose.yaml
    echo '    user: ${WHO:?choose one}' >> compose.yaml
    run -126 vagga up
    contains "$output" 'compose.yaml:8: required variable WHO'
    WHO=1 run -121 vagga up
    contains "$output" 'allow-environ: [WHO]'
}

@test "a value that loses text to an unset variable gets a warning that does not reveal it" {
    printf '%s\n' 'P4=pa$sword' 'P10=$2y$10$sword' "QUOTED='pa\$sword'" 'OPTIONAL=${NONE:-}$P4' | tee .env > web.env
    echo '    env_file: web.env' >> compose.yaml
    run -0 vagga _import
    for text in '.env:1: a `$` in P4' 'web.env:2: a `$` in P10' 'single quotes'; do contains "$output" "$text"; done
    [ "$(grep -c 'unset variable' <<<"$output")" = 4 ]
    for text in sword 'was kept'; do lacks "$output" "$text"; done
}

@test "a Compose file reads only the allowed shell variables and host directories" {
    echo '    volumes: ["~/keys/a:/a:ro", "~/keys/../private:/b"]' >> compose.yaml
    vagga _import "$PWD/compose.yaml"
    contains "$(cat vagga.yaml)" '[compose.yaml]'
    # A value that changes nothing needs no permission.
    WORD=hunter2 COUNT=0 run -0 vagga _dump_config
    lacks "$output" /volumes/
    export WORD=exported
    run -121 vagga _dump_config
    lacks "$output" exported
    contains "$output" 'allow-environ: [WORD]'
    run -121 vagga _import --stdout
    vagga ps
    VAGGA_SETTINGS='{allow-environ: ["WO*"], external-volumes: {keys: ~/keys}}' run -0 vagga _dump_config
    contains "$output" '"WORD":"exported"'
    contains "$output" /volumes/keys/a
    lacks "$output" /private
    lacks "$output" allow-environ
    run -121 vagga -e WORD up
    # shellcheck disable=SC2088 # The message quotes the path as the file has it.
    contains "$output" '~/keys/../private is outside the project and is not mounted'
    contains "$(vagga -e WORD _dump_config)" '"WORD":"exported"'
    echo 'allow-environ: [WORD]' > .vagga.settings.yaml
    run -126 vagga _dump_config
}

@test "an answer on a terminal holds for all worktrees of the repository, and for no copy" {
    export HOME=$BATS_TEST_TMPDIR/home CI=
    printf '%s\n' '    devices: [/dev/fuse]' '  proxy: {image: proxy, volumes: ["/run/docker.sock:/s"]}' >> compose.yaml
    git init -q && git add . && git -c user.name=a -c user.email=a@example.org commit -qm First
    play <<'PYTHON'
shell()
def answer(command, question, text):
    send(command + "; echo code=$?\n")
    expect(question)
    expect("[y/n]")
    send(text)
answer("WORD=mine vagga config -q", "read WORD from your shell", "\x04")
expect("code=121")
answer("WORD=mine vagga config -q", "read WORD from your shell", "y\n")
expect("code=0")
answer("COUNT=7 vagga config -q", "read COUNT from your shell", "n\n")
expect("code=0")
answer("vagga up -d", "proxy does not start", "y\n")
expect("code=0")
send("vagga down; echo '    privileged: true' >> compose.yaml; sed -i 's/^  proxy.*//' compose.yaml\n")
answer("vagga up", "privileged is not supported", "n\n")
expect("code=121")
PYTHON
    run -121 vagga up
    contains "$output" 'change your answer'
    git worktree add -q ../second
    git clone -q . ../clone
    cd ../clone
    WORD=mine run -121 vagga config
    run -121 vagga up proxy
    contains "$output" "cannot run proxy: compose.yaml:8: the service needs the Docker daemon's socket"
    cd ../second
    WORD=mine COUNT=7 run -0 vagga up
    contains "$output" 'mine plain 0'
    vagga clean --everything
}

@test "only a variable that selects the stack stops ps, and a build secret needs permission too" {
    printf '%s\n' 'name: shop${STACK:-}' 'secrets: {token: {environment: TOKEN}}' >> compose.yaml
    sed -i 's/args: /secrets: [token], &/' compose.yaml
    STACK='test' run -121 vagga ps
    contains "$output" 'allow-environ: [STACK]'
    TOKEN=private run -121 vagga build
    contains "$output" 'allow-environ: [TOKEN]'
}

@test "a static translation warns about copied values" {
    run -0 --separate-stderr vagga _import --stdout
    contains "$stderr" 'your values of WORD; do not publish'
}

@test "a second start applies an edited env_file to a running service" {
    echo 'services: {web: {build: ., network_mode: host, user: "7", env_file: .env, command: sleep 100}}' > compose.yaml
    chmod 600 .env
    vagga _import
    vagga up -d
    echo WORD=new > .env
    vagga up -d
    run -0 vagga _exec web sh -c 'xargs -0 < /proc/$(pidof sleep)/environ'
    contains "$output" WORD=new
    sed -i 's/env_file: .env/env_file: [{path: raw.env, format: raw}]/' compose.yaml
    run -126 vagga up -d
    contains "$output" 'raw.env does not exist'
    echo 'WORD="a$b" # c' > raw.env
    [ "$(vagga run web sh -c 'echo $WORD')" = '"a$b" # c' ]
    echo WORD=listed > listed.env
    [ "$(COMPOSE_ENV_FILES=listed.env vagga run -e WORD web sh -c 'echo $WORD')" = listed ]
    mv compose.yaml other.yaml
    mv vagga.yaml saved.yaml
    echo COMPOSE_FILE=other.yaml >> listed.env
    [ "$(vagga --env-file listed.env config --services)" = web ]
    mv other.yaml compose.yaml
}

@test "a background group can be inspected and stopped while its configuration is invalid" {
    echo 'services: {web: {build: ., network_mode: host, command: sleep 100}}' > compose.yaml
    vagga _import
    vagga up -d
    echo 'services: [' > compose.yaml
    contains "$(vagga _ps)" running
    vagga _exec web true
    run -126 vagga _down
    contains "$output" 'vagga stop'
    mv vagga.yaml saved.yaml
    vagga _logs
    mv saved.yaml vagga.yaml
    vagga _stop
    run -126 vagga _ps
}

@test "_down -v keeps the external volumes of a Compose file" {
    printf '%s\n' 'volumes: {own: {}, shared: {external: true}}' \
        'services: {web: {build: ., network_mode: host, command: touch /own/a /shared/b, volumes: ["own:/own", "shared:/shared"]}}' \
        > compose.yaml
    echo 'ignore-unsupported: ["external:web=shared"]' > .vagga.settings.yaml
    vagga _import
    vagga up
    [ -e .vagga/.volumes/own/a ]
    vagga _down -v
    [ ! -e .vagga/.volumes/own ]
    [ -e .vagga/.volumes/shared/b ]
}

@test "a secret from a variable never becomes a build step" {
    printf '%s\n' 'secrets: {word: {environment: WORD}}' \
        'services: {web: {build: ., secrets: [{source: word, target: /etc/word}]}}' > compose.yaml
    run -0 vagga _import --stdout
    lacks "$output" hunter2
    contains "$output" 'word was skipped'
}

@test "a volume stays in use without .vagga, although its driver_opts directory has got files" {
    mkdir data
    echo '    volumes: [data:/data]' >> compose.yaml
    echo 'volumes: {data: {driver_opts: {type: none, o: bind, device: "${PWD}/data"}}}' >> compose.yaml
    echo 'ignore-unsupported: ["driver_opts:web=data"]' > .vagga.settings.yaml
    vagga run --rm web touch /data/orders
    touch data/other
    rm -r .vagga
    [ "$(vagga run --rm web ls /data)" = orders ]
}
