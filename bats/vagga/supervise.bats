#!/usr/bin/env bats
# Groups of processes.
# bats file_tags=ranges,refused,quick
load project

@test "wait-all-successful, --only, --exclude, names and tags" {
    setup_project processes busybox
    run --separate-stderr vagga lines
    [ "$status" -eq 0 ]
    [ "$(sort <<<"$output" | tr '\n' ' ')" = 'again hello world ' ]
    run --separate-stderr vagga lines --only first-line
    [ "$output" = hello ]
    run --separate-stderr vagga lines --exclude first-line three
    [ "$output" = world ]
    run --separate-stderr vagga lines --only odd
    [ "$(sort <<<"$output" | tr '\n' ' ')" = 'again hello ' ]
    run -127 --separate-stderr vagga lines --only nosuch
    [ "$status" -eq 127 ]
    contains "$stderr" 'are selected; check --only and --exclude'
    run --separate-stderr vagga lines extra
    [ "$status" -eq 122 ]
}

@test "stop-on-failure: any end stops the group, its status is the result" {
    setup_project processes busybox
    run --separate-stderr timeout 20 vagga good
    [ "$status" -eq 0 ]
    contains "$output" '---------- Process quick:'
    contains "$output" 'exited with code 0. Shutting down -----------'
    run --separate-stderr timeout 20 vagga bad
    [ "$status" -eq 1 ]
    run --separate-stderr timeout 20 vagga killed
    [ "$status" -eq 137 ]
    ! pgrep -f 'sleep 414[1]' || false
}

@test "wait-all-successful: the first failure ends the rest, 200 is shown as 200" {
    setup_project processes busybox
    run --separate-stderr timeout 20 vagga mixed
    [ "$status" -eq 200 ]
    contains "$output" 'exited with code 200'
    ! pgrep -f 'sleep 414[1]' || false
}

@test "a child that ignores TERM is killed after kill-unresponsive-after" {
    commands <<'YAML'
stubborn: !Supervise
  kill-unresponsive-after: 1
  children:
    quick: !Command { container: bb, run: "until [ -e /work/started ]; do sleep 0.05; done; exit 3" }
    stuck: !Command { container: bb, run: "trap '' TERM; touch /work/started; while true; do sleep 1; done" }
YAML
    SECONDS=0
    run --separate-stderr timeout 30 vagga stubborn
    [ "$status" -eq 3 ]
    [ "$SECONDS" -le 8 ]
    contains "$output" stuck
    contains "$output" kill-unresponsive-after
}

@test "signals to vagga end the group with 128 + signal" {
    commands <<'YAML'
wait: !Supervise
  children:
    a: !Command { container: bb, run: "touch /work/started; exec sleep 4141" }
    b: !Command { container: bb, run: [sleep, "4141"] }
YAML
    for signal in TERM:143 QUIT:131; do
        rm -f started
        begin wait
        kill "-${signal%:*}" "$pid"
        status=0; wait "$pid" || status=$?
        [ "$status" -eq "${signal#*:}" ]
        [ -s err ]
        ! pgrep -f 'sleep 414[1]' || false
    done
}

@test "kill -9 of vagga leaves no child" {
    commands <<'YAML'
wait: !Supervise
  children:
    a: !Command { container: bb, run: "touch /work/started; exec sleep 4141" }
    b: !Command { container: bb, run: [sleep, "4141"] }
YAML
    begin wait
    kill -9 "$pid"
    wait "$pid" || true
    eventually not pgrep -f 'sleep 414[1]'
}

@test "children know their names; epilog; a command used as a child" {
    setup_project processes busybox
    run --separate-stderr vagga names
    contains "$output" names/child
    contains "$output" 'all done'
    run --separate-stderr vagga name
    [ "$output" = / ]
    run --separate-stderr vagga no-epilog
    [ "$status" -eq 4 ]
    lacks "$output" 'all done'
}

@test "children have file systems of their own" {
    commands <<'YAML'
own: !Supervise
  mode: wait-all-successful
  children:
    a: !Command { container: bb, run: "touch /tmp/a; sleep 0.3; ls /tmp" }
    b: !Command { container: bb, run: "touch /tmp/b; sleep 0.3; ls /tmp" }
YAML
    run --separate-stderr vagga own
    [ "$(sort <<<"$output" | tr '\n' ' ')" = 'a b ' ]
}

@test "a listening socket is passed as descriptor 3" {
    commands <<'YAML'
listen: !Command { container: bb, pass-tcp-socket: "127.0.0.1:18473", run: "ls -l /proc/self/fd/3 | grep -q socket && echo yes" }
bad: !Command { container: bb, pass-tcp-socket: foo, run: "true" }
YAML
    run --separate-stderr vagga listen
    [ "$output" = yes ]
    run --separate-stderr vagga bad
    [ "$status" -eq 121 ]
    contains "$stderr" 'cannot listen on "foo"'
}

@test "isolated network, for this command only" {
    setup_project network busybox
    host=$(ip -o link 2>/dev/null | wc -l || ls /sys/class/net | wc -l)
    run --separate-stderr vagga isolated
    [ "$output" = 1 ]
    run --separate-stderr vagga --no-network _run busybox sh -c 'ip -o link | wc -l'
    [ "$output" = 1 ]
    run --separate-stderr vagga -m interfaces isolated interfaces
    [ "$(tr '\n' ' ' <<<"$output")" = "$host 1 $host " ]
    run --separate-stderr timeout 20 vagga isolated-pair    # on port 80
    [ "$status" -eq 0 ]
}

@test "banners of children are shown; _check warns of what belongs to the group" {
    setup_project processes busybox
    run --separate-stderr vagga banners
    [ "$status" -eq 0 ]
    contains "$stderr" GROUP
    contains "$stderr" CHILD
    lacks "$stderr" LATE
    lacks "$output" bye
    run vagga _check
    [ "$status" -eq 0 ]
    contains "$output" '`epilog` of service "b" of command "banners" has no effect; set it on the service group instead'
    contains "$output" '`accepts-arguments` of service "b"'
}
