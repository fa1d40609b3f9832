#!/usr/bin/env bats
# Service groups with `mode: keep-running`: failures, health checks, background mode and shutdown.
# bats file_tags=ranges
load project

# Writes a project with the container `app` and the group `up`, whose services are read from stdin.
services() {
    write_project <<YAML
containers:
  app: { setup: [ !Dockerfile {} ] }
  other: { setup: [ !Tar { url: ./busybox.tar } ] }
commands:
  check: !Command { container: app, prerequisites: [up], run: echo checked }
  up: !Supervise
    mode: keep-running
    children:
$(sed 's/^/      /')
YAML
    printf '%s\n' 'FROM scratch' 'ADD busybox.tar /' 'ENV RELEASE=one' 'CMD ["sleep", "900"]' "$@" > Dockerfile
}

has_state() { vagga _ps | grep -Eq "^up +$1 +[-0-9]+ +[-0-9:]+ +$2"; }
has_logged() { vagga _logs "$1" | grep -q "$2"; }
pid_of() { vagga _ps | awk -v name="$1" '$2 == name { print $3 }'; }
unused_port() { python3 -c 'import socket; print(socket.create_server(("127.0.0.1", 0)).getsockname()[1])'; }

teardown() {
    vagga _stop >/dev/null 2>&1 || true
    clean_project
}

@test "a failed service keeps its logs and restarts with a rebuilt image" {
    services <<'YAML'
db: !Command { container: app, run: !Image {} }
web: !Command { container: app, after-start: [db], run: 'echo release $RELEASE; test $RELEASE = two && exec sleep 900' }
YAML
    vagga _build app
    vagga up > log 2>&1 3>&- &
    eventually has_state web 'exited with code 1'
    has_logged web 'release one'
    db=$(pid_of db)
    sed -i s/=one/=two/ Dockerfile
    vagga _restart web
    eventually has_logged web 'release two'
    [ "$(pid_of db)" = "$db" ]
    vagga up -d db
    has_state db 'running, restarts 1'
    sed -i 's/echo release/echo version/' vagga.yaml
    db=$(pid_of db)
    vagga up -d
    eventually has_logged web 'version two'
    [ "$(pid_of db)" = "$db" ]
    sed -i 's/after-start/network: { ip: 172.23.0.1 }, &/' vagga.yaml
    run -121 vagga up -d
    contains "$output" 'the settings of service "web" have changed'
}

@test "services join a detached group with their dependencies, and changed settings apply" {
    services <<'YAML'
db: !Command { container: app, run: !Image {} }
web: !Command { container: app, after: [db], environ: { COLOR: red }, run: !Image {} }
task: !Command { container: other, run: echo task done }
YAML
    run -0 vagga up -d web
    has_state db running
    has_state task 'not started'
    [ ! -e .vagga/other ]
    db=$(pid_of db)
    run -0 vagga up task
    contains "$output" 'task | task done'
    vagga up -d
    [ "$(pid_of db)" = "$db" ]
    sed -i s/red/blue/ vagga.yaml
    vagga up -d web
    run -0 vagga _exec web env
    contains "$output" COLOR=blue
    [ "$(pid_of db)" = "$db" ]
    vagga _stop
    vagga up -d web
    vagga _restart
    has_state task 'not started'
    echo '  up-debug: !Supervise { mode: keep-running, children: { db: !Command { container: app, run: !Image {} } } }' >> vagga.yaml
    run -121 vagga up-debug -d
    contains "$output" 'its service "db" cannot run twice'
    run -122 vagga up wbe
    contains "$output" 'unknown service "wbe"'
}

@test "--detach fails if a program is missing or a dependency fails" {
    services <<'YAML'
typo: !Command { container: app, restart: always, healthcheck: { command: "true" }, run: [no-such-program] }
migrate: !Command { container: app, job: true, run: 'echo migrating; test -e fixed || exit 3' }
web: !Command { container: app, after: [migrate], run: !Image {} }
YAML
    run -3 vagga up web
    run -121 vagga up -d web
    contains "$output" 'migrate | migrating'
    contains "$output" 'migrate: exited with code 3'
    touch fixed
    vagga _restart migrate
    eventually has_state web running
    run -121 vagga up -d typo
    contains "$output" no-such-program
}

@test "the health check of the image gates only after, and never stops the service" {
    services 'HEALTHCHECK --interval=100ms --retries=2 CMD test -e /work/healthy' <<'YAML'
db: !Command { container: app, run: !Image {} }
eager: !Command { container: app, after-start: [db], healthcheck: { disable: true }, run: !Image {} }
patient: !Command { container: app, after: [db], run: sleep 900 }
slow: !Command { container: app, healthcheck: { start-period: 1h, start-interval: 50ms }, run: !Image {} }
rare: !Command { container: app, healthcheck: { command: "true", interval: 1h }, run: !Image {} }
YAML
    run -121 vagga up -d
    contains "$output" 'db: unhealthy'
    has_state eager running
    has_state patient 'waiting for db'
    has_state slow starting
    touch healthy
    vagga up --wait slow
    has_state slow healthy
    eventually has_state patient running
    rm healthy
    eventually has_state slow unhealthy
    has_state rare starting
}

@test "an unhealthy service shows the end of its check's output" {
    services <<'YAML'
db: !Command { container: app, user-id: 1, healthcheck: { command: sh /work/probe, interval: 200ms, retries: 1 }, run: sleep 900 }
hung: !Command { container: app, healthcheck: { command: sleep 900, interval: 200ms, timeout: 100ms, retries: 1 }, run: sleep 900 }
YAML
    echo 'test ! -e /work/healthy || exit 0; seq 20000; echo no such role > /dev/stderr; exit 3' > probe
    run -121 vagga check
    contains "$output" ': the health check '
    run -121 vagga up --wait
    contains "$output" 'db: the health check exited with code 3'
    contains "$output" $'20000\nno such role'
    contains "$output" 'hung: the health check timed out'
    run -0 vagga ps db
    contains "$output" 'no such role'
    [ "${#output}" -lt 2000 ]
    touch healthy
    eventually has_state db healthy
    vagga ps --json db | grep '"check_failure": null'
}

@test "services stop in reverse order with their own signal and timeout" {
    services 'STOPSIGNAL SIGUSR1' <<'YAML'
db: !Command { container: app, ready: { file: /tmp/up }, run: !Image { command: [sh, /work/serve, USR1] } }
web: !Command { container: app, ready: { file: /tmp/up }, after: [db], stop-signal: QUIT, pid1mode: exec, run: [sh, serve, QUIT, "0.3"] }
stuck: !Command { container: app, ready: { file: /tmp/up }, stop-timeout: 100ms, run: [sh, serve, TERM, "5"] }
YAML
    echo 'trap "sleep ${2:-0}; echo $1 >> /work/stopped; exit" $1; touch /tmp/up; sleep 900 & wait' > serve
    vagga up -d db
    run -0 vagga check
    has_state web ready
    vagga _stop
    [ "$(cat stopped)" = $'QUIT\nUSR1' ]
}

@test "a server behind a wrapper script gets the stop signal, and its child gets none" {
    services <<< 'web: !Command { container: app, ready: { file: /tmp/up }, stop-signal: TERM, run: [sh, -c, "sh serve; true"] }'
    echo 'sleep 900 & trap "sleep 0.3; kill -KILL $!; wait $!; echo \$? > /work/stopped; exit" TERM; touch /tmp/up; wait' > serve
    vagga up -d --wait
    vagga _stop
    [ "$(cat stopped)" = 137 ]
}

@test "a prerequisite group fails instead of waiting for a failed service" {
    services <<'YAML'
db: !Command { container: app, ready: { file: /work }, run: sleep 900 }
migrate: !Command { container: app, job: true, run: exit 3 }
YAML
    run -3 vagga check
}

@test "a prerequisite group waits for health checks, and fails if a service is unhealthy" {
    services <<'YAML'
db: !Command { container: app, healthcheck: { command: test -e /work/healthy, interval: 50ms }, run: sleep 900 }
unchecked: !Command { container: app, run: sleep 900 }
finished: !Command { container: app, healthcheck: { command: "true", interval: 1h }, run: "true" }
YAML
    run -121 vagga check
    contains "$output" 'is unhealthy'
    touch healthy
    run -0 vagga check
    grep -qx checked <<<"$output"
    run -121 vagga _logs
}

@test "an attached command fails if its group stops" {
    services <<'YAML'
db: !Command { container: app, run: sleep 900 }
task: !Command { container: app, run: echo working; sleep 900 }
YAML
    vagga up -d db
    (vagga up task > log 2>&1 && echo 0 > code || echo $? > code) 3>&- &
    eventually grep -q working log
    vagga _stop db
    vagga _stop
    eventually test -s code
    [ "$(cat code)" = 121 ]
}

@test "tty provides a terminal, and stdin-open keeps the input open" {
    services <<'YAML'
closed: !Command { container: app, after: [open, terminal], job: true, run: !Image { command: [cat] } }
open: !Command { container: app, stdin-open: true, run: [cat] }
terminal: !Command { container: app, tty: true, run: 'test -t 1 && echo has a terminal; cat' }
YAML
    vagga up --wait
    eventually has_logged terminal 'has a terminal$'
    has_state open running
    has_state terminal running
}

@test "a host port is bound only while its service runs, and _ps shows it" {
    port=$(unused_port)
    services <<YAML
web: !Command { container: app, user-id: 1, network: { ip: 172.23.0.1, ports: { $port: 8000 } }, ready: { tcp: 8000 }, run: busybox httpd -f -p 8000 -h /bin }
local: !Command { container: app, user-id: 1, ready: { tcp: $port }, run: "busybox httpd -f -p 127.0.0.1:$port" }
YAML
    vagga up --wait local
    has_state local "ready +127.0.0.1:$port"
    run -121 vagga up -d web
    contains "$output" 'already in use'
    vagga _stop local
    vagga up --wait web
    has_state web "ready +127.0.0.1:$port->8000"
    curl --noproxy '*' -fsI "http://127.0.0.1:$port/sh"
    vagga _stop web
    vagga up --wait local
}

@test "_down detaches anonymous volumes, and with -v removes the named volumes of the group" {
    services 'VOLUME /anonymous' 'RUN mkdir -p /named' <<'YAML'
db: !Command { container: app, volumes: { /named: !Persistent { name: named } }, run: !Image {} }
YAML
    vagga up -d
    mkdir .vagga/.volumes/unrelated
    vagga _exec db touch /anonymous/file /named/file
    run -121 vagga _down nosuch
    vagga _down
    vagga up -d
    run -0 vagga _exec db find /anonymous /named -type f
    [ "$output" = /named/file ]
    ls .vagga/.volumes/up.db.*.detached-*/file
    vagga _stop db
    vagga _down -v up
    [ ! -e .vagga/.volumes/named ]
    [ -e .vagga/.volumes/unrelated ]
    run -121 vagga _logs
}

@test "Ctrl-C sends the stop signal even if a service runs a shell, and a second Ctrl-C kills" {
    services <<'YAML'
shell: !Command { container: app, tty: true, stop-timeout: 1h, run: [sh, -i] }
web: !Command { container: app, after: [shell], run: 'trap "sleep 0.5; echo got TERM; exit" TERM; echo serving; sleep 900 & wait' }
YAML
    play <<'PYTHON'
start("vagga", "up")
expect("serving")
send("\x03")
expect("got TERM")
send("\x03")
assert end() == 130
PYTHON
}
