#!/usr/bin/env bats
# lithos_cmd: one command of a sandbox in the foreground.
# bats file_tags=root,young,quick
load lithos.bash
load groups.bash

setup() { setup_lithos; processes <<'YAML'
sh: {kind: Command, image: img.v1, config: /config/sh.yaml}
web: {image: img.v1, config: /config/sh.yaml}
YAML
}

teardown() {
    [ -z "${pid:-}" ] || kill -KILL "$pid" 2>/dev/null || true
    remove_groups
}

cmd() { lithos_cmd --master "$L/master.yaml" app "$@"; }

nothing_left() { [ ! -e "$L/run/state/app" ] && [ -z "$(find "$L/run/knots" -type f 2>/dev/null)" ]; }

@test "runs attached, with arguments and its own name; exit 0" {
    script sh <<< 'read line; echo "$line $* $LITHOS_NAME"; [ $$ = 2 ]'
    run cmd sh one --two <<< input
    [ "$status" -eq 0 ]
    [[ "$output" =~ ^input\ one\ --two\ app/cmd\.sh\.[0-9]+$ ]]
    nothing_left
}

@test "the command's exit code is ours" {
    script sh <<< 'exit 7'
    run cmd sh < /dev/null
    [ "$status" -eq 7 ]
    script sh <<< 'kill -KILL $$'
    run cmd sh < /dev/null
    [ "$status" -eq 137 ]
    script sh 'normal-exit-codes: [7]' <<< 'exit 7'
    run cmd sh < /dev/null
    [ "$status" -eq 0 ]
    nothing_left
}

@test "what is not a command is not started" {
    script sh <<< 'exit 0'
    for name in web nothing 'a/b' ..; do
        run cmd "$name" < /dev/null
        [ "$status" -eq 1 ]
    done
    run lithos_cmd --master "$L/master.yaml" app
    [ "$status" -eq 2 ]
    [ ! -e "$L/log/stderr/app.log" ]
}

@test "a failed set-up is told and exits with 1" {
    container sh <<< $'kind: Command\nexecutable: /bin/missing'
    run cmd sh < /dev/null
    [ "$status" -eq 1 ]
    contains "$output" "/bin/missing"
    container sh <<< $'kind: Command\nexecutable: /bin/sh\nvolumes: {/data: !Persistent /nowhere}'
    run cmd sh < /dev/null
    [ "$status" -eq 1 ]
    [ "$output" = 'Fatal error: volumes./data: "/nowhere" is not mapped by the sandbox; add it to `writable-paths` in the sandbox file, with the host directory as its value, for example {"/nowhere": /srv/data}' ]
    nothing_left
}

@test "TERM and INT end the container, nothing is left" {
    for signal in TERM INT; do
        script sh <<< 'trap "exit 9" TERM; echo started; while :; do sleep 0.1; done'
        # A shell in the background would ignore INT for its children.
        setsid env --default-signal=INT lithos_cmd --master "$L/master.yaml" app sh < /dev/null > "$L/out" 2>&1 &
        pid=$!
        eventually grep started "$L/out"
        kill -$signal "$(pgrep -f "^lithos_cmd --master $L/")"
        code=0; wait $pid || code=$?
        [ "$code" -eq 0 ]
        nothing_left
        ! pgrep -f "^lithos_knot .*$L/" || false
        : > "$L/out"
    done
}

# Runs in the background until it is signalled; $cmd is its process id.
cmd_in_background() {
    script sh <<< 'trap "exit 9" TERM; echo started; while :; do sleep 0.1; done'
    : > "$L/out"
    setsid env --default-signal=INT lithos_cmd --master "$L/master.yaml" app sh < /dev/null > "$L/out" 2>&1 3>&- &
    pid=$!
    eventually grep started "$L/out" || { cat "$L/out"; return 1; }
    cmd=$(pgrep -f "^lithos_cmd --master $L/")
}

@test "its control group goes with it: at the end, after a signal, after a failure" {
    own_groups
    script sh <<< 'exit 0'
    run -0 cmd sh < /dev/null
    [ -n "$(groups)" ]
    [ -z "$(scopes)" ]
    cmd_in_background
    [ -n "$(scopes)" ]
    kill -TERM "$cmd"
    wait $pid
    pid=
    [ -z "$(scopes)" ]
    container sh <<< $'kind: Command\nexecutable: /bin/missing'
    run -1 cmd sh < /dev/null
    [ -z "$(scopes)" ]
    nothing_left
}

@test "killed, it takes its container with it; the next one removes what is left" {
    own_groups
    cmd_in_background
    children=$(pgrep -P "$cmd")
    kill -KILL "$cmd"
    wait $pid || true
    pid=
    for child in $children; do eventually has_exited "$child"; done
    run ! pgrep -f "^lithos_knot .*$L/"
    [ -n "$(scopes)" ]
    [ -e "$L/run/state/app" ]
    # One that runs meanwhile keeps what it has.
    cmd_in_background
    [ "$(scopes | sed 's|.*/||' | sort -u)" = "app:cmd.sh.$cmd.scope" ]
    [ "$(ls "$L/run/state/app")" = "cmd.sh.$cmd" ]
    script sh <<< 'exit 0'
    run -0 cmd sh < /dev/null
    [ "$(ls "$L/run/state/app")" = "cmd.sh.$cmd" ]
    kill -TERM "$cmd"
    wait $pid
    pid=
    nothing_left
    [ -z "$(scopes)" ]
}

# on_terminal COMMAND…: on a terminal of its own, with its output in $L/seen.
on_terminal() { command script -qefc "$*" "$L/seen" < /dev/null > /dev/null; }

@test "output that the caller leads into a file or a pipe is there, and the rest in the log" {
    container sh <<'YAML'
kind: Command
executable: /bin/sh
arguments: [-c, 'echo table; echo note >&2; exit 3']
environ: {PATH: /bin}
YAML
    echo 'sh: {kind: Command, image: img.v1, config: /config/sh.yaml}' | processes
    cmd sh < /dev/null > "$L/dump" 2> /dev/null || [ $? = 3 ]
    [ "$(cat "$L/dump")" = table ]
    grep -qx note "$L/log/stderr/app.log"
    ! grep -qx table "$L/log/stderr/app.log" || false
    [ "$(cmd sh < /dev/null 2> /dev/null | tr a-z A-Z)" = TABLE ]
    sed -i 's/echo table/echo table > \/dev\/stdout/' "$IMAGE/config/sh.yaml"
    [ "$(cmd sh < /dev/null 2> /dev/null | tr a-z A-Z)" = TABLE ]
    # Nobody would look into the log for what is not seen.
    if [ -x /usr/bin/script ]; then
        on_terminal "lithos_cmd --master $L/master.yaml app sh" || true
        grep -q "output is written to $L/log/stderr/app.log" "$L/seen"
        grep -qx table "$L/log/stderr/app.log"
    fi
}

@test "SIGTERM reaches a command that a wrapper script started" {
    echo 'trap "sleep 0.3; echo saved; exit" TERM; echo started; while :; do sleep 0.1; done' > "$IMAGE/config/job.sh"
    script sh 'kill-timeout: 20' <<< 'sh /config/job.sh; echo unreachable'
    lithos_cmd --master "$L/master.yaml" app sh < /dev/null > "$L/out" 2>&1 3>&- &
    pid=$!
    eventually grep -qx started "$L/out"
    stop
    grep -qx saved "$L/out"
    nothing_left
}

@test "--image runs a command that the processes file does not list" {
    local cmd=(lithos_cmd --master "$L/master.yaml")
    echo 'echo migrated' | script migrate
    echo 'executable: /bin/true' | container web
    echo '{}' | processes
    run -1 "${cmd[@]}" app migrate
    contains "$output" 'run `lithos cmd` with --image current before the sandbox name'
    run -1 "${cmd[@]}" --image current app migrate
    contains "$output" 'lists no processes'
    run -0 "${cmd[@]}" --image img.v1 app migrate < /dev/null
    [ "$output" = migrated ]
    printf '%s\n' 'a: {image: img.v1, config: /config/web.yaml}' 'b: {image: img.v2, config: /config/web.yaml}' | processes
    run -1 "${cmd[@]}" --image current app migrate
    contains "$output" 'uses several images (img.v1, img.v2)'
    # The image must be in the sandbox's directory, and a daemon is not a command.
    run -1 "${cmd[@]}" --image ../images/img.v1 app migrate < /dev/null
    run -1 "${cmd[@]}" --image img.v1 app web < /dev/null
}
