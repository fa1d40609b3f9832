#!/usr/bin/env bats
# Groups whose children wait for one another and are started again.
# bats file_tags=ranges,long
load project

# Older kernels: the ends of processes are seen in other ways.
# bats test_tags=refused,quick
@test "a child starts when those it names are ready: tcp, file, command" {
    setup_project shop busybox
    run --separate-stderr timeout 20 vagga shop
    [ "$status" -eq 0 ]
    [ "$(head -3 <<<"$output" | tr '\n' ' ')" = 'database cache web ' ]
    grep -Eq 'vagga: database: ready after ([0-9]+ms|0s)' <<<"$stderr"
    grep -Eq 'vagga: web: ready after ([0-9]+ms|0s)' <<<"$stderr"
    lacks "$stderr" started
    ! pgrep -f 'sleep 424[2]' || false
}

# bats test_tags=quick
@test "a job is done when it has ended: who waits for it starts then, and the group goes on" {
    setup_project shop busybox
    run --separate-stderr timeout 20 vagga ci
    [ "$status" -eq 4 ]
    [ "$(tr '\n' ' ' < order)" = 'migrated tested ' ]
    rm order
    run --separate-stderr timeout 20 vagga test-migrated
    [ "$status" -eq 0 ]
    [ "$(tr '\n' ' ' < order)" = 'migrated tested ' ]
    ! pgrep -f 'sleep 424[2]' || false
}

@test "a good end does not cover children that have not done their work" {
    setup_project shop busybox
    run --separate-stderr timeout 20 vagga forgotten
    [ "$status" -eq 121 ]
    contains "$stderr" 'tests: was still running when its dependency migrate exited'
    contains "$stderr" '`job: true`'
    run --separate-stderr timeout 20 vagga too-early
    [ "$status" -eq 121 ]
    contains "$stderr" 'tests: never started, because it was waiting for database'
}

@test "a file is noticed when it appears, not when somebody looks again; behind a link somebody looks" {
    commands <<'YAML'
group: !Supervise
  children:
    told: !Command { container: bb, ready: { file: /tmp/a/b/up, interval: 60s }, run: "sleep 2.6; mkdir -p /tmp/a/b; touch /tmp/a/b/up; sleep 4242" }
    looks: !Command { container: bb, ready: { file: /tmp/link/up, interval: 50ms }, run: "mkdir /tmp/x; ln -s x /tmp/link; sleep 0.5; touch /tmp/x/up; sleep 4242" }
    end: !Command { container: bb, after: [told, looks], run: "exit 0" }
YAML
    run --separate-stderr timeout 20 vagga group
    [ "$status" -eq 0 ]
    echo "$stderr"
    # Looking again after ever longer pauses would have found it after 5.1 seconds.
    grep -Eq 'told: ready after [23][.s]' <<<"$stderr"
    grep -Eq 'looks: ready after ([0-9]+ms|[01][.s])' <<<"$stderr"
}

@test "a server of somebody else on the port, and the socket of a killed one, do not make a child ready" {
    setup_project shop busybox
    python3 -c 'import socket, time
s = socket.create_server(("127.0.0.1", 18479)); print("listens", flush=True); time.sleep(30)' > other 3>&- & other=$!
    until [ -s other ]; do sleep 0.05; done
    timeout 20 vagga on-port 2> err 3>&- & pid=$!
    eventually grep -q 'vagga: database: another program on this host is already listening on 18479' err
    # The following attempts must fail too.
    sleep 1
    touch stop
    status=0; wait "$pid" || status=$?
    kill "$other"
    [ "$status" -eq 7 ]
    python3 -c 'import socket; socket.socket(socket.AF_UNIX).bind("socket")'
    run --separate-stderr timeout 20 vagga on-socket
    [ "$status" -eq 121 ]
    [ ! -e migrated ]
}

@test "in an isolated network the port of the group counts, late starts included" {
    setup_project shop busybox
    run --separate-stderr timeout 20 vagga isolated
    [ "$status" -eq 0 ]
    [ "$(head -1 <<<"$output")" = 1 ]
}

# bats test_tags=ids
@test "a probe of a command with an external id runs as the command does" {
    setup_project shop busybox
    run --separate-stderr timeout 20 vagga as-user
    [ "$status" -eq 5 ] || { echo "$stderr"; false; }
    contains "$stderr" 'database: ready'
}

# Older kernels: the ends of processes are seen in other ways.
# bats test_tags=refused
@test "every way of being PID 1, and other users, can be waited for" {
    setup_project shop busybox
    run --separate-stderr timeout 20 vagga first-processes
    [ "$status" -eq 5 ]
    contains "$stderr" 'exec: ready'
    contains "$stderr" 'all: ready'
    SECONDS=0
    run --separate-stderr timeout 20 vagga ends-early
    [ "$status" -eq 0 ]
    [ "$SECONDS" -le 5 ]
}

@test "a child that is not ready in time ends the group with 121" {
    commands <<'YAML'
late: !Supervise
  children:
    db: !Command { container: bb, ready: { tcp: 18476, timeout: 500ms }, run: [sleep, "4242"] }
    app: !Command { container: bb, after: [db], run: "touch /work/never" }
YAML
    run --separate-stderr timeout 20 vagga late
    [ "$status" -eq 121 ]
    contains "$output" 'is not ready after 500ms'
    [ ! -e never ]
    ! pgrep -f 'sleep 424[2]' || false
}

# bats test_tags=system
@test "restart: on-failure and always, with pauses that double" {
    setup_project shop busybox
    run --separate-stderr timeout 20 vagga worker
    [ "$status" -eq 0 ]
    [ "$(wc -l < tries)" -eq 4 ]
    contains "$stderr" 'vagga: worker: exited with code 1, restarting in 100ms'
    contains "$stderr" 'restarting in 200ms'
    contains "$stderr" 'restarting in 400ms'
    contains "$output" 'exited with code 0. Shutting down'
    touch jobs
    run --separate-stderr timeout 20 vagga queue
    [ "$status" -eq 3 ]
    contains "$stderr" 'vagga: worker: exited with code 0, restarting'
}

@test "who is started again in an isolated network is where the others are" {
    commands <<'YAML'
group: !Supervise
  isolate-network: true
  children:
    a: !Command { container: bb, restart: on-failure, run: "echo try >> /work/tries; [ $(wc -l < /work/tries) -ge 2 ] || exit 1; readlink /proc/self/ns/net; touch /work/printed; sleep 4242" }
    b: !Command { container: bb, run: "readlink /proc/self/ns/net; until [ -e /work/printed ]; do sleep 0.05; done" }
YAML
    run --separate-stderr timeout 20 vagga group
    [ "$status" -eq 0 ]
    [ "$(grep -c '^net:' <<<"$output")" -eq 2 ]
    [ "$(grep '^net:' <<<"$output" | sort -u | wc -l)" -eq 1 ]
}

# Older kernels: the ends of processes are seen in other ways.
# bats test_tags=refused
@test "Ctrl+C between two starts, and kill -9, leave nothing" {
    commands <<'YAML'
flaky: !Supervise
  children:
    a: !Command { container: bb, restart: always, run: "touch /work/started; exit 1" }
    b: !Command { container: bb, ready: { file: /nowhere }, run: [sleep, "4242"] }
YAML
    for signal in INT:130 TERM:143; do
        begin flaky
        sleep 0.5
        kill "-${signal%:*}" "$pid"
        status=0; wait "$pid" || status=$?
        [ "$status" -eq "${signal#*:}" ] || [ "$signal" = INT:130 ]
        ! pgrep -f 'sleep 424[2]' || false
    done
    begin flaky
    kill -9 "$pid"
    wait "$pid" || true
    eventually not pgrep -f 'sleep 424[2]'
}

@test "--only and --exclude: who is not selected is not waited for" {
    commands <<'YAML'
group: !Supervise
  children:
    db: !Command { container: bb, ready: { file: /nowhere }, run: [sleep, "4242"] }
    app: !Command { container: bb, after: [db], run: "echo alone" }
YAML
    run --separate-stderr timeout 20 vagga group --only app
    [ "$status" -eq 0 ]
    contains "$output" alone
    run --separate-stderr timeout 20 vagga group --exclude db
    contains "$output" alone
}

@test "groups that contradict themselves are refused when the file is read" {
    write_project <<'YAML'
commands:
  ring: !Supervise
    children:
      a: !Command { container: bb, after: [b], run: x }
      b: !Command { container: bb, after: [a], run: x }
YAML
    run --separate-stderr vagga
    [ "$status" -eq 126 ]
    contains "$stderr" 'services have a circular dependency: a -> b -> a'
    sed -i 's/after: \[b\]/ready: { tcp: 80, file: \/x }/' vagga.yaml
    run --separate-stderr vagga
    [ "$status" -eq 126 ]
    contains "$stderr" 'exactly one of'
    sed -i 's/tcp: 80, file: .x/tcp: 80, timeout: soon/' vagga.yaml
    run --separate-stderr vagga
    [ "$status" -eq 126 ]
    contains "$stderr" 'invalid duration "soon"'
}

@test "a listening socket outlives its child, a writable copy is kept" {
    setup_project shop busybox
    run --separate-stderr timeout 20 vagga keeps-socket
    [ "$status" -eq 0 ]
    contains "$output" kept
}

@test "on a terminal every change of a child is one line" {
    commands <<'YAML'
group: !Supervise
  mode: wait-all-successful
  children:
    a: !Command { container: bb, ready: { file: /tmp/x }, run: "touch /tmp/x; until [ -e /work/ran ]; do sleep 0.05; done" }
    b: !Command { container: bb, after: [a], run: "touch /work/ran" }
YAML
    run script -qec 'vagga group' /dev/null < /dev/null
    contains "$output" 'waiting for a'
    contains "$output" 'started'
    contains "$output" 'ready after'
    contains "$output" 'finished'
}

# bats test_tags=quick
@test "services as a prerequisite run behind the command and are stopped after it" {
    commands <<'YAML'
services: !Supervise
  kill-unresponsive-after: 15
  children:
    db: !Command { container: bb, ready: { file: /work/up }, run: "sleep 0.3; trap 'echo bye >> /work/log; exit 0' TERM; touch /work/up; while true; do sleep 0.1; done" }
test: !Command { container: bb, prerequisites: [services], run: "ls /work/up && echo testing >> /work/log; exit 7" }
reads: !Command { container: bb, prerequisites: [services], run: "cat" }
YAML
    run --separate-stderr timeout 20 vagga test
    [ "$status" -eq 7 ]
    contains "$output" /work/up
    [ "$(tr '\n' ' ' < log)" = 'testing bye ' ]
    rm up
    run --separate-stderr timeout 20 vagga reads <<<'input is for the command'
    [ "$status" -eq 0 ]
    contains "$output" 'input is for the command'
    rm up
    run --separate-stderr timeout 20 vagga -m services services test
    [ "$status" -eq 7 ]
}

@test "services that fail before they are ready keep the command from starting" {
    setup_project shop busybox
    run --separate-stderr timeout 20 vagga test-broken
    [ "$status" -eq 9 ]
    run --separate-stderr timeout 20 vagga test-late
    [ "$status" -eq 121 ]
    [ ! -e tested ]
    ! pgrep -f 'sleep 424[2]' || false
}

@test "signals while services start, and kill -9 of vagga, end them" {
    setup_project shop busybox
    begin test-slow
    kill -TERM "$pid"
    status=0; wait "$pid" || status=$?
    [ "$status" -eq 143 ]
    ! pgrep -f 'sleep 424[2]' || false
    begin test-quick
    kill -TERM "$pid"
    status=0; wait "$pid" || status=$?
    [ "$status" -eq 143 ]
    ! pgrep -f 'sleep 424[2]' || false
    begin test-quick
    kill -9 "$pid"
    wait "$pid" || true
    eventually not pgrep -f 'sleep 424[2]'
}

@test "waiting costs few attempts, and none after the first success" {
    setup_project shop busybox
    run --separate-stderr timeout 20 vagga patient
    [ "$status" -eq 0 ]
    # A check makes at most 11 attempts in the first second, and 4 per second afterward.
    # The ninth attempt succeeds. The delays before it are 10, 20, 40, 80 and 160 ms, and then 250 ms each, which is more than a second.
    awk 'NR == 1 { first = $1 } { last = $1 } END { exit !(NR == 9 && last - first >= 1) }' tries || { cat tries; false; }
}
