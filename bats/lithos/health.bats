# `health`: services that live are left alone, those that hang end and start again.
# bats file_tags=root,young

load lithos.bash
load world.bash

setup() {
    setup_lithos
    service_paths | sandbox
}

# metric NAME METRIC: of the process entry.
metric() { python3 "$VAGGA_BATS/fixtures/metrics.py" "$L/run/metrics" "processes.app.$1" "$2"; }
is() { [ "$(metric "$1" "$2")" = "$3" ]; }

@test "without a sign of life a service ends as a failure, which is counted and said; with one it stays" {
    look='interval: 1, failures: 1'
    service port 'listen 17301 serve' 'ready: {tcp: 17301}' "health: {tcp: 17301, $look}"
    service own 'listen 127.0.0.9:17303 serve' 'ready: {tcp: 17303}' "health: {tcp: 17303, $look}"
    shell file 'while :; do touch /tmp/alive; sleep 0.2; done' "health: {file: /tmp/alive, max-age: 5, $look}" 'volumes: {/tmp: !Tmpfs {}}'
    service word 'notify beat' 'ready: {notify: true}' 'health: {watchdog: true, interval: 2, failures: 1}'
    sleeper no_port 'restart-timeout: 60' "health: {tcp: 17302, $look}"
    sleeper no_file 'restart-timeout: 60' "health: {file: /tmp/alive, max-age: 1, $look}" 'volumes: {/tmp: !Tmpfs {}}'
    sleeper no_word 'restart-timeout: 60' 'health: {watchdog: true, interval: 1, failures: 2}'
    for name in port own file word no_port no_file no_word; do
        echo "$name: {image: img.v1, config: /config/$name.yaml}"
    done | processes
    lithos_check -C "$L/master.yaml" --explain app/no_port | grep -qx 'health tcp=127.0.0.1:17302 timeout=5s interval=1s failures=1'
    start_tree --log-level info
    eventually is no_word unhealthy 1
    for name in no_port no_file no_word; do
        eventually is $name unhealthy 1
        is $name failures 1
        is $name started 1
        grep -q "ERROR.*\"app/$name.0\" .*killed by signal SIGTERM\[15\], unhealthy" "$L/log/master.log"
    done
    for name in port own file word; do
        eventually is $name running 1
        is $name deaths 0
    done
    grep -q 'ERROR.*app/no_port.0 is unhealthy.*: cannot connect to 127.0.0.1:17302, consecutive failures: 1' "$L/log/app.log"
    grep -q 'ERROR.*app/no_file.0 is unhealthy.*: /tmp/alive was not modified for 1s' "$L/log/app.log"
    grep -q 'ERROR.*app/no_word.0 is unhealthy.*: no WATCHDOG=1 received for 1s, consecutive failures: 2' "$L/log/app.log"
}

@test "a service that asks for it starts again at once, in its container when that is to stay" {
    service web 'mark /data/marks say WATCHDOG=trigger sleep 1000' 'health: {watchdog: true}' 'restart-process-only: true' 'restart-timeout: 1'
    echo 'web: {image: img.v1, config: /config/web.yaml}' | processes
    start_tree --log-level info
    eventually test -s "$L/run/knots/app/web.0.json"
    knot=$(knot_of app/web.0)
    again() { [ "$(grep -c '^+' "$L/host/data/marks")" -ge 2 ]; }
    eventually again
    [ "$(knot_of app/web.0)" = "$knot" ]
    counted() { [ "$(metric web unhealthy)" -ge 1 ] && [ "$(metric web restarts)" -ge 1 ]; }
    eventually counted
}

# bats test_tags=root
@test "a service that asks for more time to end has it, from its knot and from the tree" {
    service web 'serve' 'ready: {notify: true}'
    sed -i 's/^kill-timeout: .*/kill-timeout: 2/; /^arguments/d' "$IMAGE/config/web.yaml"
    echo 'arguments: [-S, -E, /fixtures/slow.py]' >> "$IMAGE/config/web.yaml"
    cat > "$L/host/fixtures/slow.py" <<'PY'
import os, signal, socket, time
def say(text):
    socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM).sendto(text, "\0" + os.environ["NOTIFY_SOCKET"][1:])
def end(*_):
    say(b"EXTEND_TIMEOUT_USEC=20000000")
    time.sleep(8.5)
    open("/data/ended", "w").close()
    os._exit(0)
signal.signal(signal.SIGTERM, end)
say(b"READY=1")
while True: signal.pause()
PY
    echo 'web: {image: img.v1, config: /config/web.yaml}' | processes
    start_tree
    eventually grep -q '"ready":true' "$L/run/knots/app/web.0.exit"
    stop_tree
    [ -e "$L/host/data/ended" ]
}

# bats test_tags=quick
@test "after a failed liveness check, a server behind a wrapper script exits before the next one starts" {
    echo 'trap "sleep 0.3; echo saved; exit" TERM; echo started; while :; do sleep 0.1; done' > "$IMAGE/config/server.sh"
    shell web 'sh /config/server.sh; true' 'kill-timeout: 20' 'restart-process-only: true' \
        'health: {tcp: 17304, interval: 1, failures: 1}'
    echo 'web: {image: img.v1, config: /config/web.yaml}' | processes
    start_tree
    restarted() { [ "$(grep -xE 'started|saved' "$L/log/stderr/app.log" | head -n 3 | xargs)" = 'started saved started' ]; }
    eventually restarted
}

is_ready() { grep -q "\"ready\":$2" "$L/run/knots/app/$1.0.exit"; }

# bats test_tags=quick
@test "HTTP checks follow the response status, and a program outside the container cannot pass them" {
    shell web 'exec httpd -f -p 127.0.0.1:17311 -h /data' 'volumes: {/data: !Persistent /data}' 'restart-timeout: 60' \
        'ready: {http: "17311/up"}' 'health: {http: ":17311/up", interval: 1, failures: 1}'
    shell broken 'exec httpd -f -p 17312 -h /tmp' 'ready: {http: "17312/up", timeout: 4}'
    sleeper foreign 'ready: {http: "17311/up", timeout: 1.5}'
    mkdir -m 755 "$L/host/data"
    install -m 644 /dev/null "$L/host/data/up"
    for name in web broken foreign; do echo "$name: {image: img.v1, config: /config/$name.yaml}"; done | processes
    lithos_check -C "$L/master.yaml" --explain app/web | grep -qx 'ready GET http://127.0.0.1:17311/up timeout=60s'
    start_tree
    eventually is_ready web true
    eventually is_ready broken false
    eventually is_ready foreign false
    contains "$(cat "$L/log/stderr/app.log")" 'readiness timeout: GET http://127.0.0.1:17312/up: status 404'
    is web deaths 0
    rm "$L/host/data/up"
    eventually is web unhealthy 1
    contains "$(cat "$L/log/app.log")" 'GET http://127.0.0.1:17311/up: status 404, consecutive failures: 1'
}

@test "command checks run confined as the service's user, and a hung command is killed" {
    cat > "$IMAGE/config/ready.sh" <<'SH'
{ id -u; pwd; echo "$GREETING"; grep -E '^(CapEff|NoNewPrivs|Seccomp):' /proc/self/status; } > /data/seen
SH
    mkdir -m 777 "$L/host/data"
    sleeper good 'environ: {GREETING: hello}' 'workdir: /data' 'volumes: {/data: !Persistent /data}' \
        'ready: {command: [sh, /config/ready.sh]}' 'health: {command: ["true"], interval: 1, failures: 1}'
    sleeper bad 'ready: {command: [sh, -c, "echo no database >&2; exit 3"], timeout: 4}'
    sleeper hung 'restart-timeout: 60' 'health: {command: ["yes"], interval: 1, timeout: 1, failures: 1}'
    sleeper typo 'health: {command: [missing], interval: 1, failures: 1}'
    sleeper slow 'kill-timeout: 600' 'ready: {command: [sh, -c, "trap : TERM; while :; do sleep 1; done"]}'
    for name in good bad hung typo slow; do echo "$name: {image: img.v1, config: /config/$name.yaml}"; done | processes
    start_tree
    eventually is_ready good true
    [ "$(xargs < "$L/host/data/seen")" = '1 /data hello CapEff: 0000000000000000 NoNewPrivs: 1 Seccomp: 2' ]
    eventually is_ready bad false
    grep -q 'app/bad.0 did not become ready.*exited with code 3, output "no database"' "$L/log/app.log"
    eventually is hung unhealthy 1
    grep -q 'app/hung.0 is unhealthy.*command "yes": timed out' "$L/log/app.log"
    eventually grep -q 'app/typo.0: cannot run the liveness check.*cannot execute "missing"' "$L/log/app.log"
    is typo deaths 0
    is good deaths 0
    # A check in progress counts as part of the service, and does not delay a stop.
    is_one_tree() { lithos_ps --json | grep -E '"app/slow.0","pid":[0-9]+,"ok":true,"processes":\[\{"pid":[0-9]+,"processes":3,'; }
    eventually is_one_tree
    kill -TERM "$TREE"
    eventually running 0
}

@test "post-start delays readiness, pre-stop delays the stop signal, and both have the service's settings" {
    mkdir -m 777 "$L/host/data"
    chown 10001:10000 "$L/host/data"
    echo 'echo "$1 $(id -u) $PWD $WORD" >> /data/events; chmod 666 /data/events 2>/dev/null; true' > "$IMAGE/config/note.sh"
    shell web "trap 'sh /config/note.sh term; exit' TERM; sleep 900 & wait" 'volumes: {/data: !Persistent /data}' 'kill-timeout: 2' \
        'post-start:' '- {command: [sh, -c, "until chown 9 /data/go; do sleep 0.1; done"], user: "0"}' \
        '- {command: [sh, /config/note.sh, started], work-dir: /data, environ: {WORD: hook}}' \
        'pre-stop: [{command: [sh, /config/note.sh, stopping]}, {command: [sleep, "900"]}]'
    sleeper bad 'restart-timeout: 60' 'post-start: [{command: [sh, -c, "echo no schema; exit 3"]}]'
    for name in web bad; do echo "$name: {image: img.v1, config: /config/$name.yaml}"; done | processes
    start_tree
    eventually is bad deaths 1
    contains "$(cat "$L/log/stderr/app.log")" 'no schema'
    contains "$(cat "$L/log/stderr/app.log")" 'post-start hook 1 failed: exited with code 3'
    run ! is_ready web true
    install -o 10001 -g 10000 /dev/null "$L/host/data/go"
    eventually is_ready web true
    kill -TERM "$TREE"
    eventually running 0
    [ "$(xargs < "$L/host/data/events")" = 'started 1 /data hook stopping 1 / term 1 /' ]
    grep -q 'app/web.0: pre-stop hook 2 failed: timed out' "$L/log/app.log"
}

@test "invalid HTTP and command checks are rejected" {
    for case in 'ready: {http: /up}|ready.http' 'health: {http: "80/a b"}|health.http' 'ready: {command: []}|ready.command' \
        'ready: {http: "@{port}"}|is not declared' 'health: {http: "80", command: [x]}|needs exactly one'; do
        sleeper web "${case%|*}"
        run lithos_check --check-container "$IMAGE/config/web.yaml"
        [ "$status" -eq 1 ]
        contains "$output" "${case#*|}"
    done
}

# bats test_tags=root
@test "a service becomes ready after its readiness timeout, also under a new supervisor" {
    shell web 'until test -e /tmp/go; do sleep 0.1; done; exec httpd -f -p 127.0.0.1:28432' 'volumes: {/tmp: !Tmpfs {}}' \
        'ready: {tcp: 28432, command: ["true"], timeout: 0.1}'
    sleeper db 'volumes: {/tmp: !Tmpfs {}}' 'ready: {file: /tmp/go, timeout: 0.1}'
    printf '%s\n' 'web: {image: img.v1, config: /config/web.yaml}' 'db: {image: img.v1, config: /config/db.yaml}' | processes
    states_are() { [ "$(cat "$L"/run/*.values | grep -aoE '(not )?ready' | sort | xargs)" = "$1" ]; }
    start_tree
    eventually grep -q 'readiness timeout: nothing listens on port' "$L/log/stderr/app.log"
    lithos exec --master "$L/master.yaml" app/web touch /tmp/go < /dev/null
    eventually states_are 'not ready ready'
    kill -KILL "$TREE"
    wait "$TREE" || true
    start_tree
    eventually states_are 'not ready ready'
    lithos exec --master "$L/master.yaml" app/db touch /tmp/go < /dev/null
    eventually states_are 'ready ready'
}

# bats test_tags=root
@test "keep-running reports an unhealthy instance, also to a new supervisor, and restart-unhealthy restarts it" {
    sleeper web 'volumes: {/tmp: !Tmpfs {}}' \
        'health: {command: [sh, -c, "! cat /tmp/problem"], interval: 1, failures: 1, keep-running: true}' 'environ: {PATH: /bin}'
    printf '%s\n' 'web: {image: img.v1, config: /config/web.yaml, restart-unhealthy: true}' \
        'db: {image: img.v1, config: /config/web.yaml}' | processes
    states_are() { [ "$(grep -aoE 'ready, unhealthy|ready|unhealthy' "$L/run/metrics.values" | xargs)" = "$1" ]; }
    run_in() { lithos exec --master "$L/master.yaml" "app/$1" sh -c "$2" < /dev/null; }
    start_tree
    eventually states_are 'ready ready'
    db=$(knot_of app/db.0)
    run_in db 'echo disk full > /tmp/problem'
    eventually states_are 'unhealthy ready'
    grep -q '"app/db.0":"health check: command .*exited with code 1, output .*disk full' "$L/run/metrics.checks"
    kill -KILL "$TREE"
    wait "$TREE" || true
    start_tree
    reload
    run_in web 'touch /tmp/problem'
    within 30 states_are 'unhealthy ready, unhealthy'
    run_in db 'rm /tmp/problem'
    eventually states_are 'ready ready, unhealthy'
    [ ! -e "$L/run/metrics.checks" ]
    [ "$(knot_of app/db.0)" = "$db" ]
}

# bats test_tags=root
@test "restart-unhealthy keeps the last instance until it stops responding" {
    shell web 'httpd -f -p 17304 -h /tmp; sleep 1000' 'ready: {tcp: 17304}' 'volumes: {/tmp: !Tmpfs {}}' \
        'health: {command: [/bin/test, "!", -e, /tmp/busy], interval: 1, failures: 1, keep-running: true}'
    echo 'web: {image: img.v1, config: /config/web.yaml, restart-unhealthy: true}' | processes
    run_in_web() { lithos exec --master "$L/master.yaml" app/web "$@" < /dev/null; }
    start_tree --log-level info
    eventually grep -qa ready "$L/run/metrics.values"
    knot=$(knot_of app/web.0)
    run_in_web touch /tmp/busy
    eventually grep -qa unhealthy "$L/run/metrics.values"
    # The delay of a restart is 10 seconds.
    sleep 12
    [ "$(knot_of app/web.0)" = "$knot" ]
    run_in_web killall httpd
    within 30 is web unhealthy 1
}
