#!/usr/bin/env bats
# lithos logs, lithos restart and lithos exec, and the key `after`.
# bats file_tags=root,young,quick
load lithos.bash
load world.bash
load groups.bash

setup() {
    setup_lithos
    DATA=$L/host/data
    mkdir -m 777 "$DATA"
    service_paths | sandbox
}

teardown() {
    [ -z "${client:-}" ] || kill -KILL "$client" 2>/dev/null || true
    stop_tree
    remove_groups
}

# on COMMAND ARGUMENT…: runs a lithos command with this test's master file.
on() { lithos "$1" --master "$L/master.yaml" "${@:2}"; }

# entry NAME [KEYS]: prints an entry of the processes file.
entry() { echo "$1: {image: img.v1, config: /config/$1.yaml, ${2:-}}"; }

# gated NAME: a daemon that records its starts and stops in $DATA/events. It is ready once $DATA/NAME.go exists, and
# does not stop while $DATA/NAME.hold exists.
gated() {
    script "$1" 'volumes: {/data: !Persistent /data, /state: !Statedir {user: 1}}' 'ready: {file: /state/ready}' 'kill-timeout: 60' <<SH
trap 'while [ -e /data/$1.hold ]; do sleep 0.05; done; echo "stop-\${LITHOS_NAME#*/}" >> /data/events; exit' TERM
[ ! -e /data/$1.fail ] || exit 3
echo "start-\${LITHOS_NAME#*/}" >> /data/events
until [ -e /data/$1.go ]; do sleep 0.05; done
sleep 1000 &
: > /state/ready
wait
SH
}

events_are() { [ "$(xargs < "$DATA/events")" = "$*" ]; }
is_ready() { grep -q '"ready":true' "$L/run/knots/app/$1.exit"; }
ps_shows() { lithos ps | grep -F "$1"; }
runs_in_web() { on exec app/web ps -o args | grep -x "$1"; }

@test "exec has the user, environment and confinement of the service, even after its files were edited" {
    own_groups
    cat > "$IMAGE/config/describe.sh" <<'SH'
id; pwd; umask; echo "$URL $LITHOS_NAME"; ls /proc/self/fd
grep -E '^(Cap|NoNewPrivs|Seccomp|Sig(Ign|Blk))' /proc/self/status
cat /proc/self/limits /proc/self/cgroup /proc/self/oom_score_adj
for namespace in /proc/self/ns/*; do readlink "$namespace"; done
SH
    for user in 0 1; do
        script "web$user" "user-id: $user" 'workdir: /config' 'fileno-limit: 321' 'volumes: {/data: !Persistent /data}' \
            <<< "sh describe.sh > /data/part$user; mv /data/part$user /data/service$user; exec sleep 1000"
        entry "web$user" "environ: {URL: 'postgres://u:p@db/shop?a=b'}"
    done | processes
    echo 'allow-environ: true' >> "$L/sandboxes/app.yaml"
    start_tree
    eventually test -e "$DATA/service0" -a -e "$DATA/service1"
    echo 'seccomp: off' >> "$L/sandboxes/app.yaml"
    echo 'web1: [' | processes
    for user in 0 1; do
        HOST_ONLY=1 on exec "app/web$user" sh describe.sh 7< / | diff "$DATA/service$user" -
    done
    grep -qx 'postgres://u:p@db/shop?a=b app/web1.0' "$DATA/service1"
    run -0 on exec app/web0 sh -c 'readlink /proc/self/fd/0; readlink /proc/1/exe; echo "[$HOST_ONLY]"' < "$L/master.yaml"
    [[ $output == pipe:*$'\n[]' ]]
}

@test "exec and cmd take another user, directory and variables only if the sandbox allows them" {
    script web 'user-id: 0' <<< 'exec sleep 1000'
    script tool <<< 'echo "$(id -u):$(id -g) $PWD $A"; grep CapEff /proc/self/status'
    { entry web; entry tool 'kind: Command'; } | processes
    sed -i 's/\[0-100\]/[0-9]/' "$L/sandboxes/app.yaml"
    start_tree
    eventually on exec app/web true
    refused() {
        run -1 on exec "${@:2}" app/web true
        contains "$output" "$1"
        run -1 on cmd "${@:2}" app tool
        contains "$output" "$1"
    }
    refused allow-users -u 10
    refused allow-groups -u 5:10
    refused 'no user "missing"' -u missing
    refused allow-environ -e A=1
    echo 'allow-environ: true' >> "$L/sandboxes/app.yaml"
    refused 'has no name' -e =1
    options=(-u 5:6 -w /config -e A=b=c)
    expected=$'5:6 /config b=c\nCapEff:\t0000000000000000'
    [ "$(on cmd "${options[@]}" app tool)" = "$expected" ]
    [ "$(on exec "${options[@]}" app/web sh -c 'echo "$(id -u):$(id -g) $PWD $A"; grep CapEff /proc/self/status')" = "$expected" ]
    contains "$(on cmd -u 0 app tool)" 00000000000405fb
}

@test "--user never selects the host's root without allow-root" {
    sed -i '/id-map/d' "$L/sandboxes/app.yaml"
    script web <<< 'exec sleep 1000'
    script tool <<< true
    { entry web; entry tool 'kind: Command'; } | processes
    start_tree
    eventually on exec -u 2:2 app/web true
    run -1 on exec -u 0 app/web true
    contains "$output" 'root on the host'
    run -1 on cmd -u 0 app tool
    contains "$output" 'root on the host'
}

@test "exec relays data, exit codes and signals, and leaves no process behind" {
    sleeper web 'kill-timeout: 600'
    { entry web 'instances: 2'; entry idle 'instances: 0'; } | processes
    start_tree
    eventually running 2
    head -c 1000000 /dev/urandom > "$L/blob"
    on exec app/web cat < "$L/blob" > "$L/copy"
    cmp "$L/blob" "$L/copy"
    run -7 --separate-stderr on exec app/web.1 -- sh -c 'echo "$LITHOS_NAME"; echo problem > /dev/stderr; exit 7'
    [ "$output $stderr" = 'app/web.1 problem' ]
    [ "$(on exec app/web yes | head -n 1)" = y ]
    run -127 on exec app/web missing
    contains "$output" 'app/web.0: cannot execute "missing"'
    printf '#!/missing/python\n' > "$IMAGE/config/tool"
    chmod 755 "$IMAGE/config/tool"
    run -126 on exec app/web /config/tool
    contains "$output" 'needs the interpreter "/missing/python"'
    run -1 on exec app/idle true
    contains "$output" 'app/idle is not running'
    run -1 on exec app/wbe true
    contains "$output" 'app/idle, app/web'

    start_client() {
        lithos exec --master "$L/master.yaml" app/web sh -c "trap '$1' TERM; (sleep 777 &); sleep 888" 2> "$L/errors" 3>&- &
        client=$!
        eventually runs_in_web 'sleep 888'
    }
    wait_for_client() { code=0; wait "$client" || code=$?; client=; }
    start_client 'exit 9'
    lithos ps --json | grep -E '"app/web.0","pid":[0-9]+,"ok":true'
    kill -TERM "$client"; wait_for_client
    [ "$code" = 9 ]
    start_client ''
    kill -KILL "$client"; wait_for_client
    eventually not runs_in_web 'sleep 777'
    # A program that ignores SIGTERM does not delay the stop.
    start_client ''
    kill -TERM "$TREE"
    eventually running 0
    wait_for_client
    [ "$code" = 137 ]
    grep -q 'the container stopped' "$L/errors"
}

@test "exec gives a shell its own terminal with job control and the window size" {
    sleeper web 'environ: {PS1: "INSIDE> "}'
    entry web | processes
    start_tree
    eventually running 1
    cat > play.py <<PY
shell()
size(91, 23)
send("stty -g > before; TERM=vt100 lithos exec --master $L/master.yaml app/web; echo code=\$?; stty -g > after\n")
expect("INSIDE> ")
send("echo \$TERM \$(tty) \$(stty size) > \$(tty)\n")
expect("vt100 /dev/pts/0 23 91")
size(77, 20)
# The foreground job prints the marker itself. A Ctrl-C that arrives before the job has the terminal would not reach it.
send("until stty size | grep '20 77'; do sleep 0.05; done; (echo waits\$((1 + 1)); exec cat)\n")
expect("waits2")
send("\x03")
expect("INSIDE> ")
send("exit 5\n")
expect("code=5")
expect("PROMPT> ")
PY
    python3 -B "$VAGGA_BATS/fixtures/terminal.py" play.py
    cmp before after
}

@test "with keep-surge, a restart and a switch start one container each" {
    gated web
    touch "$DATA/web.go"
    entry web 'max-surge: 1, keep-surge: true' | processes
    start_tree
    eventually is_ready web.0
    : > "$DATA/events"
    on restart app/web
    events_are start-web.1 stop-web.0
    run -1 on restart app/web.1
    contains "$output" 'omit the instance number'
    : > "$DATA/events"
    for revision in a b b; do
        entry web "max-surge: 1, keep-surge: true, revision: $revision" > next.yaml
        on switch --wait app next.yaml
    done
    events_are start-web.0 stop-web.1 start-web.1 stop-web.0
}

@test "restart returns when the new instances are ready, and reports a failure" {
    gated web
    touch "$DATA/web.go"
    { entry web 'instances: 2, max-surge: 1'; } | processes
    run -1 on restart app/web
    contains "$output" 'start the supervisor'
    start_tree
    eventually is_ready web.0
    eventually is_ready web.1
    other=$(knot_of app/web.0)
    : > "$DATA/events"
    on restart app/web.1
    events_are start-web.2 stop-web.1 start-web.1 stop-web.2
    is_ready web.1
    [ "$(knot_of app/web.0)" = "$other" ]
    run -0 lithos ps
    lacks "$(grep -A 4 "$L/master.yaml" <<< "$output")" restarts

    run -1 on restart app/web.5
    contains "$output" 'no such instance'
    cp "$IMAGE/config/web.yaml" good.yaml
    echo 'user-id: 5000' >> "$IMAGE/config/web.yaml"
    run -1 on restart app/web
    contains "$output" 'cannot restart app/web: user-id'
    cp good.yaml "$IMAGE/config/web.yaml"

    touch "$DATA/web.fail"
    run -4 on restart app/web
    # The next start may already have begun when the command reads the state.
    grep -E 'app/web\.2 failed \((re)?starting, exit code 3' <<< "$output"
    [ "$(knot_of app/web.0)" = "$other" ]
    eventually grep -q 'ERROR. app/web.2 is in a crash loop' "$L/log/master.log"
    rm "$DATA/web.fail" "$DATA/web.go"
    run -4 on restart --timeout 0 app/web
    contains "$output" 'timed out'
    touch "$DATA/web.go"
    on restart app/web
    running 2
    [ "$(knot_of app/web.0)" != "$other" ]
}

@test "logs prints and follows one service across a restart and a rotation" {
    for name in web db; do
        script "$name" 'ready: {file: /bin/sh}' 'restart-timeout: 0.1' <<< "echo $name mentions app/web.0 and app/db.0; exec sleep 1000"
        entry "$name"
    done | processes
    for format in json plain prefix; do
        echo "output-format: $format" | sandbox
        rm -f "$L/log/stderr/app.log"
        start_tree
        eventually grep -q 'web mentions' "$L/log/stderr/app.log"
        eventually grep -q 'db mentions' "$L/log/stderr/app.log"
        run -0 on logs app/web
        contains "$output" 'web mentions'
        if [ "$format" = plain ]; then contains "$output" 'note: printing the whole log'; else [ "${#lines[@]}" = 2 ]; fi
        [ "$format" = prefix ] || stop_tree
    done
    lithos logs --master "$L/master.yaml" -f -n 1 app/web.0 > followed 3>&- &
    client=$!
    eventually grep -q 'web mentions' followed
    mv "$L/log/stderr/app.log" "$L/log/stderr/app.log.1"
    on restart app/web
    has_two_runs() { [ "$(grep -c 'web mentions' followed)" = 2 ]; }
    eventually has_two_runs
    [ "$(wc -l < followed)" = 4 ]
    run -2 on logs -n many app/web
}

@test "after delays a start until the dependency is ready, and reverses the order of stops" {
    gated db
    gated worker
    touch "$DATA/worker.go" "$DATA/worker.hold"
    { entry db; entry worker 'after: [db]'; } | processes
    start_tree --log-level info
    eventually events_are start-db.0
    eventually ps_shows 'app/worker.0 <waiting for app/db to become ready>'
    [ -z "$(lithos check -C "$L/master.yaml" 2>&1 | grep after)" ]
    touch "$DATA/db.go"
    eventually is_ready worker.0
    kill -TERM "$TREE"
    eventually grep -q 'Stopping container "app/worker.0"' "$L/log/master.log"
    not grep 'Stopping container "app/db.0"' "$L/log/master.log"
    rm "$DATA/worker.hold"
    eventually events_are start-db.0 start-worker.0 stop-worker.0 stop-db.0

    { entry db 'after: [worker]'; entry worker 'after: [db, cache]'; } | processes
    run -1 lithos check -C "$L/master.yaml"
    contains "$output" 'app/db: after: dependency cycle'
    contains "$output" 'app/worker: after: this processes file has no entry "cache"'
}
