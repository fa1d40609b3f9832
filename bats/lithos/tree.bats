# lithos_tree: starting, restarting, stopping.
# bats file_tags=root,young

setup() {
    load lithos.bash
    load world.bash
    setup_lithos
}

# bats test_tags=root,quick
@test "instances run as children with the command line of the contract, each process has a number of its own inside" {
    sleeper web
    echo 'web: {image: img.v1, config: /config/web.yaml, instances: 2}' | processes
    start_tree
    eventually running 2
    knot=$(knot_of app/web.1)
    [ "$(ps -o ppid= -p "$knot" | tr -d ' ')" = "$TREE" ]
    line=$(tr '\0' '\n' < "/proc/$knot/cmdline" | tail -n +2)
    [ "$line" = "$(printf '%s\n' --name app/web.1 --master "$L/master.yaml" --config \
        '{"instances":1,"image":"img.v1","config":"/config/web.yaml","kind":"Daemon"}')" ]
    number() {
        process=$(cat "/proc/$1/task/$1/children")
        awk '/^NSpid/ {print $3}' "/proc/${process% }/status"
    }
    first=$(number "$knot")
    [ "$first" -gt 1 ]
    [ "$first" != "$(number "$(knot_of app/web.0)")" ]
}

# bats test_tags=root
@test "a service that was killed and left its pid file starts again" {
    mkdir -m 777 "$L/host/data"
    echo "writable-paths: {/data: $L/host/data}" | sandbox
    shell web 'if kill -0 $(cat /data/pid); then exit 1; fi; echo $$ > /data/pid; exec sleep 1000' 'restart-timeout: 0.1' \
        'volumes: {/data: !Persistent /data}'
    echo 'web: {image: img.v1, config: /config/web.yaml}' | processes
    start_tree
    eventually test -s "$L/host/data/pid"
    first=$(cat "$L/host/data/pid")
    pkill -KILL -P "$(knot_of app/web.0)"
    again() { [ "$(cat "$L/host/data/pid")" != "$first" ]; }
    eventually again
    grep -q 'Container "app/web.0" .* killed by signal SIGKILL' "$L/log/master.log"
}

# bats test_tags=root
@test "a process that fails at once is started once per restart-timeout, one that lived longer at once" {
    shell web 'exit 5' 'restart-timeout: 2'
    shell job 'sleep 2; exit 0' 'restart-timeout: 1'
    printf '%s\n' 'web: {image: img.v1, config: /config/web.yaml}' 'job: {image: img.v1, config: /config/job.yaml}' | processes
    begin=$(date +%s%3N)
    start_tree --log-level info
    sleep 5
    count=$(starts app/web.0)
    [ "$count" -ge 2 ]
    [ "$count" -le $((($(date +%s%3N) - begin) / 2000 + 1)) ]
    [ "$(starts app/job.0)" -ge 2 ]
    grep -q 'Container "app/web.0" (pid: [0-9]*) exited with code 5' "$L/log/master.log"
}

# bats test_tags=root
@test "ends are logged as what they were: codes above 127, normal ones, signals" {
    shell web 'exit 200' 'restart-timeout: 60' 'normal-exit-codes: [200]'
    sleeper job 'restart-timeout: 60'
    printf '%s\n' 'web: {image: img.v1, config: /config/web.yaml}' 'job: {image: img.v1, config: /config/job.yaml}' | processes
    start_tree --log-level info
    eventually grep -q '\[INFO\] Container "app/web.0" .* exited with code 200' "$L/log/master.log"
    eventually running 1
    knot=$(knot_of app/job.0)
    kill -9 $(cat "/proc/$knot/task/$knot/children")
    eventually grep -q '\[ERROR\] Container "app/job.0" .* killed by signal SIGKILL\[9\]' "$L/log/master.log"
}

# bats test_tags=root,quick
@test "the knot itself killed: the container is restarted" {
    sleeper web 'restart-timeout: 0'
    echo 'web: {image: img.v1, config: /config/web.yaml}' | processes
    start_tree
    eventually running 1
    old=$(knot_of app/web.0)
    kill -9 "$old"
    another() { [ -n "$(knot_of app/web.0)" ] && [ "$(knot_of app/web.0)" != "$old" ]; }
    eventually another
    eventually running 1
}

# bats test_tags=root,quick
@test "TERM stops the containers, removes what they left, and exits with 0; a reload does not cancel it" {
    shell web "trap '' TERM; sleep 1000" 'kill-timeout: 60'
    echo 'web: {image: img.v1, config: /config/web.yaml, instances: 2}' | processes
    start_tree --log-level info
    eventually running 2
    eventually traps_sigterm app/web.0
    eventually traps_sigterm app/web.1
    kill -TERM "$TREE"
    eventually grep -q 'Stopping all containers' "$L/log/master.log"
    kill -HUP "$TREE"
    eventually grep -q 'Ignoring the reload request' "$L/log/master.log"
    knots | xargs kill -KILL
    status=0; wait "$TREE" || status=$?
    [ "$status" -eq 0 ]
    running 0
    # A removal that takes more than 20 ms continues in a helper process.
    is_clean() { [ -z "$(ls "$L/run/state")" ]; }
    eventually is_clean
    [ "$(starts app/web.0)" -eq 1 ]
    TREE=
}

# bats test_tags=root
@test "INT is the same as TERM" {
    sleeper web
    echo 'web: {image: img.v1, config: /config/web.yaml}' | processes
    start_tree
    eventually running 1
    # A process in the background of a script ignores INT until it asks for it.
    kill -INT "$TREE"
    status=0; wait "$TREE" || status=$?
    [ "$status" -eq 0 ]
    running 0
    TREE=
}

# bats test_tags=root
@test "a second tree is refused with the number of the first; a stale pid file is taken over" {
    : | processes
    mkdir -p "$L/run"
    echo 999999999 > "$L/run/master.pid"
    start_tree
    run lithos_tree -C "$L/master.yaml"
    [ "$status" -eq 1 ]
    contains "$output" "pid $TREE"
    kill -0 "$TREE"
}

# bats test_tags=root
@test "nothing wakes the tree up while nothing happens" {
    command -v strace > /dev/null || skip 'no strace'
    sleeper web
    echo 'web: {image: img.v1, config: /config/web.yaml, instances: 2}' | processes
    start_tree
    eventually running 2
    within 30 tree_sleeps
    timeout 3 strace -o "$L/calls" -p "$TREE" || true
    # The call it waits in is shown when strace begins.
    [ "$(grep -cv '^strace\|ppoll' "$L/calls" || true)" -eq 0 ]
    [ "$(grep -c ppoll "$L/calls")" -le 2 ]
}

# bats test_tags=root
@test "wrong command lines and missing files: exit 2 and 1" {
    run lithos_tree --nonsense
    [ "$status" -eq 2 ]
    run lithos_tree -C "$L/nothing.yaml"
    [ "$status" -eq 1 ]
    contains "$output" "$L/nothing.yaml"
    echo 'log-level: [' > "$L/broken.yaml"
    run lithos_tree -C "$L/broken.yaml"
    [ "$status" -eq 1 ]
}

# bats test_tags=root
@test "descriptors of whoever started the tree are closed" {
    : | processes
    start_tree 7< /dev/zero
    ! ls -l "/proc/$TREE/fd" | grep -q '/dev/zero' || false
}

# bats test_tags=root
@test "a knot that somebody has stopped ends with the others" {
    sleeper web
    echo 'web: {image: img.v1, config: /config/web.yaml, instances: 2}' | processes
    start_tree
    eventually running 2
    kill -STOP "$(knot_of app/web.0)"
    kill -TERM "$TREE"
    eventually running 0
    wait "$TREE"
    TREE=
}

# bats test_tags=root
@test "a standard error that takes nothing is no reason to end" {
    sleeper web
    echo 'web: {image: img.v1, config: /config/web.yaml}' | processes
    echo 'syslog-facility: nonsense' >> "$L/master.yaml"
    lithos_tree -C "$L/master.yaml" --log-stderr > /dev/full 2>&1 3>&- &
    TREE=$!
    eventually running 1
    kill -0 "$TREE"
}

# bats test_tags=root
@test "a port is ready when the service itself listens there, whoever else answers" {
    service own 'listen 17311 serve' 'ready: {tcp: 17311, timeout: 10}'
    sleeper taken 'ready: {tcp: 17312, timeout: 1}'
    service_paths | sandbox
    /usr/bin/python3 -m http.server 17312 --bind 127.0.0.1 > /dev/null 2>&1 3>&- & other=$!
    printf '%s\n' 'own: {image: img.v1, config: /config/own.yaml}' 'taken: {image: img.v1, config: /config/taken.yaml}' | processes
    answers() { (: < /dev/tcp/127.0.0.1/17312); }
    eventually answers
    start_tree
    eventually grep -q 'app/taken.0 did not become ready' "$L/log/master.log"
    kill "$other"
    eventually grep -q '"ready":true' "$L/run/knots/app/own.0.exit"
    grep -q '"ready":false' "$L/run/knots/app/taken.0.exit"
}

# What a process can inherit, as it sees it.
inherits() {
    script own "$@" <<'SH'
umask
for limit in t v u f d s; do ulimit -$limit; done
cut -d ' ' -f 19 /proc/self/stat
cat /proc/self/oom_score_adj /proc/self/personality /proc/self/timerslack_ns 2> /dev/null
grep -E 'Cpus_allowed_list|SigIgn|SigBlk' /proc/self/status
echo complete
sleep 1000
SH
}

# strangely COMMAND…: as from a hardened login shell, or an odd job of cron.
strangely() {
    (
        umask 077
        ulimit -S -t 1000 -v 9000000 -u 5000 -f 100000
        echo 300 > /proc/self/oom_score_adj
        trap '' USR2
        exec taskset -c 0 nice -n 7 setarch -R "$@"
    )
}

# bats test_tags=root
@test "whoever starts the tree, and how: services have the usual umask, limits, priority, processors and score" {
    inherits 'kill-timeout: 0'
    sed -i '/^interactive/d; /^kind/d' "$IMAGE/config/own.yaml"
    echo 'own: {image: img.v1, config: /config/own.yaml}' | processes
    start_tree
    eventually grep -qx complete "$L/log/stderr/app.log"
    stop_tree
    grep -v -e ----- "$L/log/stderr/app.log" > usual
    [ "$(head -n 2 usual)" = $'0022\nunlimited' ]
    rm -r "$L/log" "$L/run"; mkdir "$L/log" "$L/run"
    strangely "$(command -v lithos_tree)" -C "$L/master.yaml" > "$L/tree.out" 2>&1 3>&- &
    eventually grep -qx complete "$L/log/stderr/app.log"
    TREE=$(cat "$L/run/master.pid")
    diff usual <(grep -v -e ----- "$L/log/stderr/app.log")
}

# bats test_tags=root
@test "a command keeps the priority and the processors that are put in front of lithos_cmd, and nothing else" {
    inherits
    sed -i '/^sleep/d' "$IMAGE/config/own.sh"
    echo 'own: {image: img.v1, config: /config/own.yaml, kind: Command}' | processes
    lithos_cmd --master "$L/master.yaml" app own < /dev/null > usual
    strangely lithos_cmd --master "$L/master.yaml" app own < /dev/null > strange
    [ "$(sed -n 8p strange)" = $(($(nice) + 7)) ]
    grep -q 'Cpus_allowed_list:.0$' strange
    diff <(grep -v Cpus usual | sed 8d) <(grep -v Cpus strange | sed 8d)
}

# The services use all CPU time that the test gets, and the reload has a deadline.
# bats test_tags=exclusive
@test "reload and end are heard while many services end faster than they are reaped" {
    printf '%s\n' 'executable: /bin/false' 'restart-timeout: 0' | container web
    echo 'web: {image: img.v1, config: /config/web.yaml, instances: 24}' | processes
    start_tree
    sleeper job
    printf '%s\n' 'web: {image: img.v1, config: /config/web.yaml, instances: 24}' 'job: {image: img.v1, config: /config/job.yaml}' > "$L/new"
    lithos_switch --master "$L/master.yaml" app "$L/new"
    eventually test -e "$L/run/knots/app/job.0.json"
    kill -TERM "$TREE"
    ended() { ! kill -0 "$TREE" 2>/dev/null; }
    eventually ended
}

@test "a service that goes into the background is told to stay" {
    shell web 'sleep 1000 & true' 'restart-timeout: 60'
    echo 'web: {image: img.v1, config: /config/web.yaml}' | processes
    start_tree
    eventually grep -q 'app/web.0: .*configure the program to run in the foreground' "$L/log/app.log"
    shell web 'true' 'restart-timeout: 0.1'
    stop_tree
    rm "$L/log/app.log"
    start_tree
    eventually grep -q 'exited with code 0' "$L/log/app.log"
    ! grep foreground "$L/log/app.log" || false
}
