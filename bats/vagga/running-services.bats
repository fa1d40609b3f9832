#!/usr/bin/env bats
# Services that run already: used as a prerequisite, refused when they are typed again.
# Only one server at a time uses a !Persistent volume.
# bats file_tags=ranges,long
load project

# A server on a volume that writes when it begins and ends, and commands that need it until told otherwise.
database() {
    write_project <<'YAML'
containers:
  db:
    setup: [ !Tar { url: ./busybox.tar }, !EnsureDir /data ]
    volumes: { /data: !Persistent db }
commands:
  services: !Supervise
    kill-unresponsive-after: 15
    children: { db: &db !Command { container: db, ready: { file: /data/pid }, run: [sh, ./server] } }
  run: !Supervise { children: { db: *db, app: !Command { container: db, after: [db], run: [sleep, "4242"] } } }
  other: !Supervise { children: { tool: !Command { container: db, run: "echo other" } } }
  import: !Supervise { prerequisites: [services], children: { tool: !Command { container: db, run: "echo more" } } }
  prompt: !Command
    container: db
    prerequisites: [services]
    accepts-arguments: true
    run: 'cat /data/pid > /dev/null && echo up; touch "/work/in-$1"; until [ -e "/work/end-$1" ]; do sleep 0.1; done; cat /data/pid > /dev/null && echo still up'
YAML
    cat > server <<'SH'
echo began >> log
[ ! -e slow ] || sleep 1
trap 'rm /data/pid; echo ended >> log; exit 0' TERM INT
echo $$ > /data/pid
while :; do sleep 0.1; done
SH
    vagga _build db 2>/dev/null
}

# The lines that servers have written.
log() { tr '\n' ' ' < log; }

# Older kernels: the ends of processes are seen in other ways.
# bats test_tags=refused,system
@test "services that run in the foreground are used, and refused when they are typed again" {
    database
    vagga services > services 2>&1 3>&- &
    services=$!
    eventually [ -e .vagga/.volumes/db/pid ]
    touch end-1
    run --separate-stderr timeout 20 vagga prompt 1
    [ "$status" -eq 0 ]
    [ "$output" = $'up\nstill up' ]
    run --separate-stderr timeout 20 vagga services
    [ "$status" -eq 121 ]
    contains "$stderr" "\"services\" is already running as process $services"
    contains "$stderr" 'service "db" uses the volume "db"'
    [ "$(log)" = 'began ' ]

    # What they write to is not cleaned away.
    run --separate-stderr vagga _clean --volumes
    contains "$stderr" 'is in use'
    [ -e .vagga/.volumes/db/pid ]

    # Another group may, after a warning that names both.
    run --separate-stderr timeout 20 vagga other
    [ "$status" -eq 0 ]
    contains "$stderr" '"other" and "services"'
    contains "$stderr" 'volume "db"'

    # One that needs the services is there to share it.
    run --separate-stderr timeout 20 vagga import
    [ "$status" -eq 0 ]
    ! grep warning <<<"$stderr" || false

    # Who still needs them when they end learns of it.
    vagga prompt 2 > prompt 2>&1 3>&- &
    prompt=$!
    eventually [ -e in-2 ]
    kill "$services"
    wait "$services" || true
    eventually grep -q '"services" (started by process .*) exited' prompt
    touch end-2
    wait "$prompt" || true
    [ "$(log)" = 'began ended ' ]
    [ -z "$(ls .vagga/.lnk/.running/*.json 2>/dev/null)" ]
}

@test "two commands at once have one server, and it ends with the last of them" {
    database
    touch slow
    for n in 1 2; do
        # Who reads the output of the first sees its end as soon as the first has ended.
        { vagga prompt "$n" 2> "err-$n" | cat > "out-$n"; touch "closed-$n"; } 3>&- &
    done
    eventually [ -e in-1 ]
    eventually [ -e in-2 ]
    touch end-1
    eventually [ -e closed-1 ]
    [ -e .vagga/.volumes/db/pid ]
    touch end-2
    eventually [ -e closed-2 ]
    wait
    [ "$(log)" = 'began ended ' ]
    grep -q 'still up' out-1
    grep -q 'still up' out-2
}

@test "kill -9 of who started the services leaves them to the others" {
    database
    vagga prompt 1 > /dev/null 2>&1 3>&- &
    first=$!
    eventually [ -e in-1 ]
    vagga prompt 2 > out 2>&1 3>&- &
    second=$!
    eventually [ -e in-2 ]
    kill -9 "$first"
    wait "$first" || true
    touch end-2
    wait "$second"
    contains "$(cat out)" 'still up'
    eventually grep -q ended log
    [ "$(log)" = 'began ended ' ]

    # And kill -9 of who runs them leaves nothing locked.
    rm log end-2
    vagga prompt 3 > /dev/null 2>&1 3>&- &
    third=$!
    eventually [ -e in-3 ]
    kill -9 "$(sed -n '/"serves":true/s/.*"process":\([0-9]*\).*/\1/p' .vagga/.lnk/.running/*.json)"
    touch end-3
    wait "$third" || true
    # The killed server's PID file would pass the readiness check before the next server has started.
    rm .vagga/.volumes/db/pid
    touch end-4
    run --separate-stderr timeout 20 vagga prompt 4
    [ "$status" -eq 0 ]
    [ "$(log)" = 'began began ended ' ]
}

@test "two commands at once fill a volume once" {
    write_project <<'YAML'
containers:
  db:
    setup: [ !Tar { url: ./busybox.tar }, !EnsureDir /data ]
    volumes: { /data: !Persistent { name: db, init-command: _fill } }
commands:
  use: !Command { container: db, run: "cat /data/filled" }
  _fill: !Command { container: db, run: "[ ! -e /data/filled ] || exit 7; echo began >> began; until [ -e go ]; do sleep 0.05; done; echo whole > /data/filled" }
YAML
    vagga _build db 2>/dev/null
    vagga use > out 2> err 3>&- &
    first=$!
    eventually [ -e began ]
    timeout 20 vagga use > second-out 2> second-err 3>&- &
    eventually grep -q 'for another process to initialize the volume "db"' second-err || { touch go; false; }
    touch go
    wait $!
    [ "$(cat second-out)" = whole ]
    wait "$first"
    [ "$(cat out)" = whole ]
    [ "$(cat began)" = began ]
}

@test "a larger group with the same server serves, too" {
    database
    vagga run > /dev/null 2>&1 3>&- &
    all=$!
    eventually [ -e .vagga/.volumes/db/pid ]
    touch end-1
    run --separate-stderr timeout 20 vagga prompt 1
    [ "$status" -eq 0 ]
    [ "$(log)" = 'began ' ]
    kill "$all"
    wait "$all" || true
}

@test "groups that share no server run beside each other" {
    write_project <<'YAML'
containers:
  bb: { setup: [ !Tar { url: ./busybox.tar }, !EnsureDir /data ], volumes: { /data: !Persistent data } }
commands:
  group: !Supervise
    children:
      a: !Command { container: bb, run: "touch a; until [ -e b ]; do sleep 0.1; done" }
      b: !Command { container: bb, run: "touch b; until [ -e a ]; do sleep 0.1; done" }
  test: !Supervise
    children:
      t: !Command
        container: bb
        volumes: { /data: !Tmpfs, /tmp: !CacheDir things }
        run: "echo x >> runs; until [ $(wc -l < runs) = 2 ]; do sleep 0.1; done"
YAML
    vagga _build bb 2>/dev/null
    vagga group --only a > /dev/null 2> err-a 3>&- &
    run --separate-stderr timeout 20 vagga group --only b
    [ "$status" -eq 0 ]
    wait $!
    ! grep -h warning err-a <<<"$stderr" || false
    vagga test > /dev/null 2>&1 3>&- &
    run --separate-stderr timeout 20 vagga test
    [ "$status" -eq 0 ]
    wait $!
}

@test "a command is in the isolated network of its services, whoever runs them" {
    write_project <<'YAML'
containers:
  bb: { setup: [ !Tar { url: ./busybox.tar }, !EnsureDir /data ], volumes: { /data: !Persistent data } }
commands:
  services: !Supervise
    isolate-network: true
    children:
      db: !Command { container: bb, ready: { tcp: 18477 }, run: "exec nc -ll -p 18477 -e echo row" }
  outside: !Supervise
    children:
      x: !Command { container: bb, volumes: { /data: !Tmpfs }, ready: { file: /tmp/x }, run: "touch /tmp/x; exec sleep 4242" }
  test: !Command { container: bb, prerequisites: [services], run: "nc 127.0.0.1 18477; readlink /proc/self/ns/net" }
  alone: !Command { container: bb, prerequisites: [services], isolate-network: true, run: "nc 127.0.0.1 18477" }
  group: !Supervise { prerequisites: [services], children: { t: !Command { container: bb, volumes: { /data: !Tmpfs }, run: "nc 127.0.0.1 18477" } } }
  both: !Command { container: bb, prerequisites: [services, outside], run: "touch /work/never" }
YAML
    vagga _build bb 2>/dev/null
    for name in test alone group; do
        run --separate-stderr timeout 20 vagga "$name"
        [ "$status" -eq 0 ] || { echo "$name: $output $stderr"; false; }
        [ "${lines[0]}" = row ]
        lacks "$stderr" SIGTERM
    done
    vagga services > services 2>&1 3>&- &
    services=$!
    eventually grep -q 'ready after' services
    run --separate-stderr timeout 20 vagga test
    [ "${lines[0]}" = row ]
    [ "${lines[1]}" != "$(readlink /proc/self/ns/net)" ]
    kill "$services"
    wait "$services" || true

    run --separate-stderr timeout 20 vagga both
    [ "$status" -eq 121 ]
    contains "$stderr" 'different networks'
    [ ! -e never ]
    run vagga _check
    contains "$output" '"both"'
}
