#!/usr/bin/env bats
# The storage of Compose project names. bats/compose/stacks.bats compares the commands with Docker Compose.
# bats file_tags=ranges
load project

setup() {
    write_project < /dev/null
    rm vagga.yaml
    printf '%s\n' 'FROM scratch' 'ADD busybox.tar /' 'ARG FLAVOR=plain' 'ENV PATH=/bin FLAVOR=$FLAVOR' > Dockerfile
    cat > compose.yaml <<'YAML'
name: shop
services:
  db: {build: {context: ., args: [FLAVOR]}, command: sleep 900, network_mode: host, volumes: ["data:/data", /anonymous]}
volumes: {data: {}}
YAML
}

teardown() {
    vagga _stop >/dev/null 2>&1 || true
    clean_project
}

old_volume() { mkdir -p .vagga/.volumes/data && touch .vagga/.volumes/data/rows; }
# has_data FILES OPTION…
has_data() {
    run -0 --separate-stderr vagga "${@:2}" run db ls /data
    [ "$output" = "$1" ]
}

@test "a second stack stops once for an old volume, and either answer is remembered" {
    old_volume
    sed s/shop/test/ compose.yaml > test.yaml
    vagga -f test.yaml down -v
    run -121 vagga -f test.yaml up -d
    contains "$output" 'vagga --old-volumes use -f test.yaml up -d'
    eval "$(grep -o 'vagga --old-volumes ignore.*' <<< "$output")"
    COMPOSE_FILE=test.yaml vagga down -v
    has_data '' -f test.yaml
    has_data '' -p other
    has_data rows
    vagga up -d
    COMPOSE_PROJECT_NAME=shell run -121 vagga run db true
    command=$(grep -o 'vagga --old-volumes use.*' <<< "$output")
    run -121 eval "$command"
    contains "$output" 'a running service uses it'
    vagga stop
    eval "$command"
    COMPOSE_PROJECT_NAME=shell has_data rows
    has_data ''
}

@test "the only possible owner gets an old volume, which clean keeps and a later rival can claim" {
    old_volume
    sed s/shop/dev/ compose.yaml > dev.yaml
    sed s/shop/test/ compose.yaml > test.yaml
    echo 'services: {web: {build: .}}' > compose.yaml
    run -0 vagga clean --unused-volumes --volumes
    contains "$output" 'Keeping the volume data'
    has_data rows -f test.yaml
    run -3 vagga -f test.yaml down -v
    run -121 vagga -f dev.yaml run db true
    has_data rows --old-volumes use -f dev.yaml
    has_data '' -f test.yaml
    vagga -f dev.yaml down -v
    has_data '' -f dev.yaml
}

# bats test_tags=long
@test "an old volume is found in every layout of Compose files, at most after one question" {
    local plain layout name options base=$PROJECT
    plain=$(sed /^name:/d compose.yaml)
    for layout in override subdirectory unused env-file shell named-in-override named-in-default; do
        mkdir -p "$base/$layout/docker"
        cd "$base/$layout" || return
        ln "$base"/{Dockerfile,busybox.tar} .
        echo "$plain" > compose.yaml
        name='' options=(-f compose.yaml -f dev.yaml)
        case $layout in
            override) echo 'name: dev' > dev.yaml ;;
            subdirectory) echo "${plain/context: ./context: ..}" > docker/dev.yaml; options=(-f docker/dev.yaml) ;;
            unused) echo "name: dev"$'\n'"$plain" > dev.yaml; echo 'services: {web: {build: .}}' > compose.yaml; options=(-f dev.yaml) ;;
            env-file) echo COMPOSE_PROJECT_NAME=dev > .env.dev; options=(--env-file .env.dev) ;;
            shell) name=dev options=() ;;
            named-in-override) echo 'volumes: {data: {name: mine}}' > dev.yaml ;;
            named-in-default) echo "$plain" > dev.yaml; sed -i 's/data: {}/data: {name: mine}/' compose.yaml; options=(-f dev.yaml) ;;
        esac
        [ -z "$name" ] || export COMPOSE_PROJECT_NAME=$name
        old_volume
        run --separate-stderr vagga "${options[@]}" run db ls /data
        echo "$layout: $status $output $stderr"
        if [ "$status" != 0 ]; then
            [ "$layout" != unused ]
            eval "$(grep -o 'vagga --old-volumes use.*' <<< "$stderr")"
        fi
        has_data rows "${options[@]}"
        unset COMPOSE_PROJECT_NAME
        vagga clean --everything
    done
    cd "$base" || return
}

@test "a stack is found after a rename, is named by commands for another stack, and stops with its directory" {
    mkdir -p first/docker
    ln Dockerfile busybox.tar compose.yaml first
    cd first
    sed 's/shop/tools/; s/context: ./context: ../' compose.yaml > docker/tools.yaml
    vagga -f docker/tools.yaml up -d
    for command in down stop ps logs 'exec db true'; do
        # shellcheck disable=SC2086 # The command has arguments.
        run vagga $command
        contains "$output" 'tools (select it with `vagga -f docker/tools.yaml -p tools`)'
    done
    pid=$(vagga -p tools ps --json | sed -n 's/.*"pid": \([0-9]*\).*/\1/p')
    cd ..
    mv first second
    rm second/compose.yaml
    vagga ls | grep -E "^tools +1 +$PROJECT/second +docker/tools.yaml"
    rm -r second
    eventually test ! -e "/proc/$pid"
    eventually sh -c '! vagga ls -q | grep -x tools'
    vagga ls | grep -E "^$PROJECT/(first|second) .* tools@data|^$PROJECT/(first|second) .* data"
    vagga clean --deleted --force
    lacks "$(vagga ls)" "$PROJECT"
}

@test "a Compose file gets no second set of volumes from another directory" {
    mkdir sub
    mv Dockerfile busybox.tar compose.yaml sub
    vagga -f sub/compose.yaml run --rm db touch /data/rows
    for command in 'up -d' ps down; do
        run -121 sh -c "cd sub && vagga $command"
        contains "$output" 'run `vagga -f sub/compose.yaml COMMAND` in that directory'
    done
    vagga -f sub/compose.yaml down -v
    (cd sub && vagga run --rm db touch /data/other)
    run -121 vagga -f sub/compose.yaml up -d
    contains "$output" "was started in \"$PROJECT/sub\""
    has_data '' -f sub/compose.yaml -p separate
    (cd sub && has_data other && vagga down -v)
}

@test "the former name of a renamed checkout can be pinned" {
    mkdir shop
    sed /^name:/d compose.yaml > shop/compose.yaml
    mv Dockerfile busybox.tar shop
    (cd shop && vagga run --rm db touch /data/rows)
    mv shop renamed
    cd renamed
    vagga up -d
    echo 'name: shop' >> compose.yaml
    [ "$(vagga exec db ls /data)" = rows ]
    has_data rows
    vagga down
    has_data rows
    vagga down -v
}

@test "a port without a host part moves only if it is taken, and then keeps its number" {
    echo 'services: {db: {network_mode: bridge, init: true, command: httpd -f -p 18417 -h /data, ports: ["18417"]}}' > compose.override.yaml
    vagga up -d
    [ "$(vagga port db 18417)" = 127.0.0.1:18417 ]
    run -0 vagga -p test up -d
    address=$(vagga -p test port db 18417)
    contains "$output" "db: port 18417 is published on $address"
    contains "$(vagga -p test ps)" "$address->18417"
    vagga -p test exec db sh -c 'echo second > /data/index.html'
    vagga -p test restart db
    eventually sh -c 'curl -fsS --noproxy "*" "http://$0/" | grep second' "$address"
    vagga -p test down
}

@test "up starts once a missing mounted file has been created" {
    echo 'services: {db: {network_mode: bridge, init: true, volumes: ["./settings:/bin/busybox.conf", "./new:/new"]}}' > compose.override.yaml
    echo 'RUN touch /bin/busybox.conf' >> Dockerfile
    run -121 vagga up -d
    contains "$output" 'only be mounted on a directory'
    rmdir settings
    echo mine > settings
    vagga up -d
    rmdir new
    echo later > new
    vagga up -d
    [ "$(vagga exec db cat /new)" = later ]
    [ "$(vagga exec db cat /bin/busybox.conf)" = mine ]
    sed -i 's/init: true/&, scale: 0/' compose.override.yaml
    vagga up -d
    [ -z "$(vagga ps -q)" ]
}

@test "without a default Compose file, old volumes stay in use, and only -p confirms their removal" {
    old_volume
    mv compose.yaml dev.yaml
    has_data '' -f dev.yaml -p test
    run -3 vagga -f dev.yaml down -v
    has_data rows -f dev.yaml
    run -3 vagga -f dev.yaml down -v
    vagga -f dev.yaml -p shop down -v
    has_data '' -f dev.yaml
    vagga -f dev.yaml down -v
}

@test "a volume's own name selects its data, also when it changes in a running group" {
    old_volume
    sed -i 's/data: {}/data: {name: first}/' compose.yaml
    vagga up -d
    vagga exec db test -e /data/rows
    sed -i s/first/second/ compose.yaml
    vagga up -d
    vagga exec db touch /data/new
    has_data new
    vagga down -v
    sed -i s/second/first/ compose.yaml
    has_data rows
}

@test "a volume survives the renaming of its checkout, also under a pinned name" {
    mkdir shop
    sed -i /^name:/d compose.yaml
    mv Dockerfile busybox.tar compose.yaml shop
    cd shop
    vagga run db touch /data/rows
    sed -i 's/data: {}/data: {name: shop_data}/' compose.yaml
    mv ../shop ../store
    cd ../store
    for _ in 1 2; do has_data rows; done
    vagga clean --everything

    sed -i 's/{name: shop_data}/{}/' compose.yaml
    mv compose.yaml second.yaml
    printf '%s\n' 'name: main' 'services: {web: {build: .}}' > compose.yaml
    vagga -f second.yaml run db touch /data/second
    mv ../store ../market
    cd ../market
    has_data second -f second.yaml
    vagga clean --everything
}

@test "each stack keeps its image until its own down --rmi" {
    vagga build
    vagga -p test build
    vagga -p test -E FLAVOR=test build
    [ "$(vagga --no-version-check run db sh -c 'echo $FLAVOR')" = plain ]
    vagga -p test down --rmi local
    run -29 vagga -p test -E FLAVOR=test --no-build run db true
    vagga --no-build run db true
}

@test "down needs no -f for the only running stack, and .env can name the Compose file" {
    mv compose.yaml dev.yaml
    vagga -f dev.yaml -p test up -d
    compgen -G '.vagga/.volumes/test@up.db.*/'
    run -126 vagga down -v
    vagga down
    compgen -G '.vagga/.volumes/test@up.db.*.detached-*/'
    [ -d .vagga/.volumes/test@data ]
    run -122 vagga -f dev.yaml --nosuch up
    echo COMPOSE_FILE=dev.yaml > .env
    [ "$(vagga config --services)" = db ]
    run -122 vagga -p test ps --on shop
}

@test "rm asks first, a removed dependency starts again, and only keys that matter stop up" {
    echo 'services: {web: {build: ., command: sleep 900, depends_on: [db], attach: false, domainname: test,
        deploy: {mode: replicated, update_config: {order: start-first}, restart_policy: {condition: none, delay: 1s}}}}' \
        > compose.override.yaml
    run -121 vagga up -d
    contains "$output" 'ignore-unsupported: ["domainname:web"]'
    echo 'ignore-unsupported: ["domainname:*"]' > .vagga.settings.yaml
    vagga up -d
    vagga exec db touch /anonymous/file
    vagga stop db
    run -121 vagga rm < /dev/null
    ls .vagga/.volumes/up.db.*/file
    vagga rm <<< y
    vagga exec web true
    vagga run web true
    run -1 vagga exec db test -e /anonymous/file
    ls .vagga/.volumes/up.db.*.detached-*/file
    vagga _clean --unused-volumes
    run ! ls .vagga/.volumes/up.db.*/file
}

@test "a stopped service keeps its files until its own stack recreates or removes it" {
    sed -i 's/network_mode: host/init: true/' compose.yaml
    vagga up -d
    vagga exec db touch /mark
    vagga stop
    run -1 vagga run db test -e /mark
    vagga -p test up -d
    run -1 vagga -p test exec db test -e /mark
    vagga -p test down
    vagga _clean --transient --unused
    # A new service moves the address of db.
    sed -i 's|^services:|&\n  app: {image: unused}|' compose.yaml
    vagga start db
    vagga exec db test -e /mark
    vagga stop
    vagga build --no-cache db
    run -0 vagga up -d db
    run -1 vagga exec db test -e /mark
    # An automatic rebuild keeps the created files, and the image's new files win.
    vagga exec db sh -c 'mkdir -m 700 /app; echo own | tee /app/rows /app/code; chown 7 /app/*; rm /bin/tac; mkdir /new /app/__pycache__'
    printf '%s\n' 'RUN mkdir /app && echo image | tee /app/code /app/added /new' 'CMD ["true"]' >> Dockerfile
    vagga restart db
    [ "$(vagga exec db sh -c 'tac /app/added /app/code /new /app/rows; stat -c %a /app' | xargs)" = 'image image image own 755' ]
    run -1 vagga exec db test -e /app/__pycache__
    # A file that the service has changed is replaced only if its source has changed too.
    echo source | tee database settings.py
    echo 'COPY database settings.py /app/' >> Dockerfile
    vagga restart db
    vagga exec db sh -c 'echo own | tee /app/database /app/settings.py'
    vagga stop
    echo edited > settings.py
    echo 'ENV EDITION=second' >> Dockerfile
    vagga up -d db
    [ "$(vagga exec db sh -c 'echo $EDITION $(cat /app/rows /app/database /app/settings.py)')" = 'second own own edited' ]
    vagga stop
    sed -i 's/init: true/&, environment: {EDITION: third}/' compose.yaml
    vagga start db
    [ "$(vagga exec db sh -c 'echo $EDITION $(cat /app/rows)')" = 'second own' ]
    sed -i 's/, environment: {EDITION: third}//' compose.yaml
    vagga up -d --build db
    run -1 vagga exec db test -e /app/rows
    vagga down
    [ -z "$(ls -A .vagga/.lnk/.service-roots)" ]
}

@test "another image name recreates a running or stopped service, and another dependency does not" {
    up_with() {
        echo "services: {db: {image: 'shop:$1', depends_on: [$2], stop_grace_period: 0s},
            setup: {build: ., command: 'true', network_mode: host}}" > compose.override.yaml
        vagga up -d db
    }
    up_with 1
    vagga exec db touch /mark
    up_with 1 setup
    vagga exec db test -e /mark
    vagga stop
    up_with 1
    vagga exec db test -e /mark
    up_with 2
    run -1 vagga exec db test -e /mark
    vagga exec db touch /mark
    vagga stop
    up_with 3
    run -1 vagga exec db test -e /mark
}

# bats test_tags=release,fixture:release-0_17_0
@test "a profile that the previous release has started keeps its files through up, stop and start, and accepts exec and down" {
    [ -d "$VAGGA_FIXTURES/release-0.17.0" ] || skip "this clone lacks the release's commit"
    sed -i 's/network_mode: host/init: true, profiles: [tools]/' compose.yaml
    "$VAGGA_FIXTURES/release-0.17.0/bin/vagga" up-tools -d
    [ "$(vagga ps -q)" = up/db ]
    vagga exec db touch /mark
    run -0 vagga up-tools -d
    lacks "$output" recreating
    vagga --profile tools stop -t 5
    [ -z "$(vagga ps -q)" ]
    vagga start db
    vagga exec db test -e /mark
    vagga --profile tools down
    "$VAGGA_FIXTURES/release-0.17.0/bin/vagga" up-tools -d
    [ "$(vagga exec -u 7:8 -w /data -e A=b db sh -c 'echo "$(id -u):$(id -g) $PWD $HOME $A"')" = '7:8 /data / b' ]
    vagga --profile tools down
    [ -z "$(vagga ps -q)" ]
}

@test "a profile has a short form, a missing one is refused, and a detached command has a name" {
    cat > compose.override.yaml <<'YAML'
services:
  db: {stop_grace_period: 0s, command: "sh -c 'trap \"sleep 1; touch /data/flushed; exit\" TERM; touch /data/up; sleep 900 & wait'"}
  mail: {build: ., command: sleep 900, init: true, network_mode: host, profiles: [tools]}
  report: {build: ., command: "true", network_mode: host, profiles: [reports], depends_on: [mail]}
YAML
    vagga up-tools -d
    [ "$(vagga ps -q | xargs)" = 'up/db up/mail' ]
    run -126 vagga up -d report
    contains "$output" '--profile tools'
    run -124 vagga run -d db nosuch
    run -127 vagga exec -d db nosuch
    run -126 vagga exec db /data
    name=$(vagga run -d db sh -c 'echo working; exec sleep 900')
    eventually sh -c 'vagga logs "$0" | grep working' "$name"
    vagga stop -t 0 "$name"
    vagga logs "$name" | grep working
    run -122 vagga ps --format '{{.Labels}}'
    run -121 vagga pause
    contains "$output" 'does not support'
    eventually vagga exec db test -e /data/up
    vagga stop -t 60 up-tools
    has_data $'flushed\nup'
}

@test "50,000 variables load within a CPU time limit, and 6,000 services are refused" {
    { printf '%s\n' services: ' db:' '  environment:'; seq -f '   V%.0f: 1' 50000; } > compose.override.yaml
    (ulimit -t $((8 * ${TEST_TIMEOUT_SCALE:-1})); vagga config --quiet)
    { echo services:; seq -f '  s%.0f: {image: a}' 6000; } > compose.override.yaml
    run -126 vagga config --quiet
    contains "$output" 'at most 500 services'
}

@test "a second project name cannot run a database on the same directory or shared volume" {
    echo 'VOLUME /data' >> Dockerfile
    sed -i 's|^services:|&\n  app: {build: ., command: sleep 900, network_mode: host, depends_on: [db]}|' compose.yaml
    vagga up -d db
    vagga -p test up -d db
    vagga -p test down -v
    for edit in 's/data: {}/data: {name: shared}/' 's|"data:/data"|"./db:/data"|'; do
        sed -i "$edit" compose.yaml
        vagga up -d db
        run -121 vagga -p test run app true
        contains "$output" 'the service db of the project shop is running on the same data'
        run -121 vagga -p test up -d
        run -121 vagga -p test run db
        vagga -p test run --no-deps app true
    done
    vagga stop db
    vagga -p test up -d db
    vagga -p test down
}

# events_are EVENT…: the services have recorded these events since the last call.
events_are() {
    local found
    found=$(vagga run --no-deps db sh -c 'cat /data/events; : > /data/events' | xargs)
    [ "$found" = "$*" ] || { echo "events: $found"; return 1; }
}

@test "pre_start runs once for each container, and post_start and pre_stop run in it" {
    cat > compose.override.yaml <<'YAML'
services:
  web:
    build: .
    network_mode: host
    user: "7"
    environment: {NAME: web}
    volumes: ["data:/data"]
    command: [sh, -c, 'trap "echo term >> /data/events; exit" TERM; sleep 900 & wait']
    pre_start:
      - {user: root, command: [sh, -c, 'sleep 0.2; echo first-$$NAME >> /data/events; chmod 666 /data/events']}
      - {environment: [NAME=own], command: [sh, -c, 'echo second-$$NAME >> /data/events']}
    post_start:
      - {user: root, working_dir: /data, command: [sh, -c, 'sleep 0.2; touch own; chown 9 own && echo started-$$(id -u) >> events']}
      - {environment: {ADDED: x}, command: [sh, -c, 'echo $$NAME-$$ADDED-$$(id -u) >> /data/events']}
    pre_stop: [{command: [sh, -c, 'sleep 0.2; echo stopping >> /data/events; exit 3']}]
YAML
    vagga up -d
    events_are first-web second-own started-0 web-x-7
    vagga up -d
    vagga run web true
    events_are
    vagga restart web
    events_are stopping term started-0 web-x-7
    vagga restart
    events_are stopping term started-0 web-x-7
    contains "$(vagga logs web)" 'pre-stop hook 1 failed: exited with code 3'
    vagga up -d --no-deps --force-recreate web
    events_are stopping term first-web second-own started-0 web-x-7
    sed -i s/NAME=own/NAME=new/ compose.override.yaml
    vagga up -d
    events_are stopping term first-web second-new started-0 web-x-7
    [ "$(vagga config --services | xargs)" = 'db web' ]
}

@test "a pre_start step has the volumes of its service, even with another image" {
    printf '%s\n' 'RUN mkdir /cache && touch /cache/seed' 'VOLUME /cache' | cat Dockerfile - > web.Dockerfile
    cat > compose.override.yaml <<'YAML'
services:
  db: {image: tools}
  web:
    build: {dockerfile: web.Dockerfile}
    network_mode: host
    command: sleep 900
    volumes: [/generated]
    pre_start: [{image: tools, command: touch /cache/first /generated/first}, {command: touch /cache/second}]
YAML
    vagga up -d
    [ "$(vagga exec web ls /cache /generated | xargs)" = '/cache: first second seed /generated: first' ]
    for renew in 'up -d -V web' 'rm -fsv web' 'down -v web'; do
        vagga exec web touch /generated/old
        vagga $renew
        vagga up -d
        [ "$(vagga exec web ls /generated)" = first ]
    done
}

@test "a failed hook fails up, unless ignore-unsupported has turned it off" {
    for key in pre_start post_start; do
        echo "services: {db: {$key: [{command: sh -c 'echo no schema; exit 3'}]}}" > compose.override.yaml
        run -121 vagga up -d
        contains "$output" 'no schema'
        run ! vagga exec db true
        run ! vagga restart db
        echo "ignore-unsupported: [$key:db]" > .vagga.settings.yaml
        run -0 vagga up -d
        contains "$output" "$key:db turns this hook off"
        vagga exec db true
        vagga down
    done
}

@test "only run starts a job, after its dependencies" {
    cat > compose.override.yaml <<'YAML'
jobs:
  report:
    build: .
    network_mode: host
    volumes: ["data:/data"]
    depends_on: [db]
    command: sh -c 'echo report >> /data/events'
    triggers: {manual: true}
  rotate: {extends: report, triggers: {manual: false, schedule: ["* * * * *"]}}
YAML
    vagga run report
    vagga exec db true
    run -0 vagga up -d
    contains "$output" 'only `vagga run` starts the job in development'
    run -121 vagga run rotate
    contains "$output" 'manual: false'
    events_are report
    [ "$(vagga config --format json | jq -c '[.services, .jobs | keys]')" = '[["db"],["report","rotate"]]' ]
}

@test "up and run continue without a failed optional dependency, and --interactive=false leaves the input to the script" {
    echo 'services: {seed: {build: ., command: sh -c "sleep 1; exit 3"},
        db: {depends_on: {seed: {condition: service_completed_successfully, required: false}}}}' > compose.override.yaml
    vagga up -d
    [ "$(echo rest | { vagga exec --interactive=false db cat; vagga run --interactive=false db cat; sed s/^/left:/; })" = left:rest ]
    [ "$(echo input | vagga exec --interactive=true db cat)" = input ]
    vagga down
    sed -i 's/false/true/' compose.override.yaml
    run ! vagga up -d
}

@test "a build secret outside the project needs the user's permission" {
    echo token > "$BATS_TEST_TMPDIR/npmrc"
    echo 'RUN --mount=type=secret,id=npmrc,required tr a-z A-Z < /run/secrets/npmrc > /out' >> Dockerfile
    echo "{services: {db: {build: {secrets: [npmrc]}}}, secrets: {npmrc: {file: $BATS_TEST_TMPDIR/npmrc}}}" > compose.override.yaml
    run -121 vagga build
    contains "$output" "external-volumes: {NAME: $BATS_TEST_TMPDIR/npmrc}"
    [ "$(VAGGA_SETTINGS="external-volumes: {npmrc: $BATS_TEST_TMPDIR/npmrc}" vagga run db cat /out)" = TOKEN ]
}
