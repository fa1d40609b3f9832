#!/usr/bin/env bats
# What is typed in a second terminal while a group runs in the first: _ps, _logs, _exec, _restart, _stop.
# bats file_tags=ranges,quick
load project

# A group of three: a server in a network of its own, a program that counts its starts, one that ends.
group() {
    commands <<'YAML'
up: !Supervise
  isolate-network: true
  kill-unresponsive-after: 1
  children:
    web: !Command
      container: bb
      environ: { COLOUR: dark blue }
      work-dir: site
      ready: { tcp: 8000 }
      run: "echo serves; exec nc -ll -p 8000 -e cat"
    worker: !Command { container: bb, run: "echo start >> /work/starts; echo works; echo fails >&2; exec sleep 4248" }
    setup: !Command { container: bb, job: true, run: "echo prepared" }
other: !Supervise { children: { worker: !Command { container: bb, run: "echo other; exec sleep 4248" } } }
YAML
    mkdir site
    begin_group up
    # A service has the state "running" before its script has done anything.
    eventually logged 'worker | works'
    eventually logged 'worker | fails'
    eventually sh -c 'vagga _ps | grep -q "setup .* finished"'
}

begin_group() {
    vagga "$1" > "out-$1" 2> "err-$1" 3>&- &
    eventually running "$1"
}

running() { vagga _ps | grep -Eq "^$1 +worker .* running"; }
logged() { vagga _logs | grep -qF "$1"; }
worker() { vagga _ps | awk '$1 == "up" && $2 == "worker" { print $3 }'; }

@test "_ps shows how the children are, _stop ends them one by one or all" {
    group
    eventually sh -c 'vagga _ps | grep -v "not ready" | grep -Eq "web .* ready .* 8000|web .* ready .*:8000"'
    run --separate-stderr vagga _ps
    [ "$status" -eq 0 ]
    [[ "${lines[0]}" =~ ^COMMAND\ +SERVICE\ +PID\ +SINCE\ +STATE\ +PORTS$ ]]
    [[ "$output" =~ up\ +setup\ +-\ +-\ +finished ]]
    [[ "$output" =~ up\ +web\ +[0-9]+\ +[0-9:]+\ +ready\ +.*:8000 ]]

    # The group goes on without a child that is stopped by hand.
    vagga _stop worker
    run --separate-stderr vagga _ps
    [[ "$output" =~ up\ +worker\ +-\ +-\ +stopped ]]
    [[ "$output" =~ up\ +web\ +[0-9]+ ]]
    ! pgrep -f 'sleep 424[8]' || false
    vagga _restart worker
    running up

    vagga _stop up
    run --separate-stderr vagga _ps
    [ "$status" -eq 0 ]
    [ -z "$output" ]
    contains "$stderr" 'no commands or services are running in this project'
    run --separate-stderr vagga _stop
    [ "$status" -eq 0 ]
    wait
    contains "$(cat err-up)" 'received SIGTERM'
}

@test "_restart starts a child again, without a word of the configuration about it" {
    group
    first=$(worker)
    vagga _restart worker
    [ "$(worker)" != "$first" ]
    eventually sh -c '[ "$(grep -c start starts)" -eq 2 ]'
    # A job runs once more.
    vagga _restart setup
    eventually sh -c '[ "$(vagga _logs setup | grep -c prepared)" -eq 2 ]'
    vagga _restart
    eventually sh -c '[ "$(grep -c start starts)" -eq 3 ]'
    vagga _stop
}

@test "_logs shows the last lines with their names, -f the next ones until the end" {
    group
    eventually sh -c 'vagga _logs | grep -q serves'
    run --separate-stderr vagga _logs
    [ "$status" -eq 0 ]
    for line in 'setup  | prepared' 'web    | serves' 'worker | works' 'worker | fails'; do
        grep -qFx "$line" <<<"$output"
    done
    # Standard output and standard error are separate pipes, so either line can be the last one.
    [ "$(vagga _logs worker --tail 1)" = "$(grep '^worker ' <<<"$output" | tail -n 1)" ]
    [ -z "$(vagga _logs --until 1h)" ]
    [ "$(vagga _logs --until 0s --tail 1 --no-log-prefix web)" = serves ]
    vagga _logs -f worker > followed 3>&- &
    follower=$!
    eventually grep -q fails followed
    vagga _restart worker
    eventually sh -c '[ "$(grep -c works followed)" -eq 2 ]'
    vagga _stop
    wait "$follower"
    [ "$(grep -vc '^worker | ' followed)" -eq 0 ]
    # Where they are no terminal, the streams of the group are as the children have written them.
    grep -qx works out-up
    grep -qx fails err-up
}

@test "_exec runs a program beside a child: its directory, variables, user, network and processes" {
    group
    eventually sh -c 'vagga _ps | grep -v "not ready" | grep -q "web .* ready"'
    run --separate-stderr vagga _exec web sh -c 'echo "$COLOUR $PWD $VAGGA_SUBCOMMAND"; ps | grep -q "[n]c -ll" && echo sees it; echo hi | nc 127.0.0.1 8000; exit 7'
    [ "$status" -eq 7 ]
    [ "${lines[0]}" = 'dark blue /work/site web' ]
    [ "${lines[1]} ${lines[2]}" = 'sees it hi' ]
    # It may do no more than the child.
    run --separate-stderr vagga _exec web sh -c 'grep CapBnd /proc/self/status; grep CapBnd /proc/$(ps | sed -n "s/^ *\([0-9]*\) .*[n]c -ll.*/\1/p" | head -n 1)/status'
    [ "${lines[0]}" = "${lines[1]}" ]
    run -127 --separate-stderr vagga _exec web nosuch
    contains "$stderr" 'nosuch'
    run --separate-stderr vagga _exec setup true
    [ "$status" -eq 121 ]
    contains "$stderr" '"setup" is not running (state: finished)'
    vagga _stop
}

@test "names that several groups have, that do not run, and groups that are not there" {
    run --separate-stderr vagga _ps
    [ "$status" -eq 126 ]
    group
    begin_group other
    eventually logged 'worker | other'
    run --separate-stderr vagga _exec worker true
    [ "$status" -eq 121 ]
    contains "$stderr" '"worker" is ambiguous'
    contains "$stderr" 'other/worker'
    vagga _exec other/worker true
    [ "$(vagga _logs other/worker)" = 'worker | other' ]
    contains "$(vagga _logs)" 'other/worker | other'
    run --separate-stderr vagga _logs wrker
    [ "$status" -eq 121 ]
    contains "$stderr" 'Did you mean "worker"?'
    vagga _stop
    for command in '_logs -f' '_exec web sh' '_restart web'; do
        run --separate-stderr vagga $command
        [ "$status" -eq 121 ]
        contains "$stderr" 'no service groups are running in this project'
    done
}

@test "a group typed twice is refused where its servers would meet, and told of elsewhere" {
    commands <<'YAML'
up: !Supervise { children: { worker: !Command { container: bb, ready: { tcp: 18127 }, run: "exec nc -ll -p 18127 -e cat" } } }
free: !Supervise { children: { worker: !Command { container: bb, run: "exec sleep 4248" } } }
YAML
    vagga up > /dev/null 2>&1 3>&- &
    eventually sh -c 'vagga _ps | grep -v "not ready" | grep -q ready'
    run --separate-stderr vagga up
    [ "$status" -eq 121 ]
    contains "$stderr" '"up" is already running'
    contains "$stderr" 'listens on 18127'
    contains "$stderr" 'vagga stop up'
    begin_group free
    vagga free > /dev/null 2> second 3>&- &
    eventually grep -q '"free" is already running as process' second
    vagga _stop
}

@test "on a terminal the lines of children carry their names, each in a colour" {
    commands <<'YAML'
up: !Supervise
  mode: wait-all-successful
  children:
    a: !Command { container: bb, run: "[ -t 1 ] && echo terminal; printf 'no end'" }
    long: !Command { container: bb, after: [a], run: "stty size <&1" }
YAML
    play <<'PY'
import os
os.environ["TERM"] = "dumb"
shell()
size(60, 12)
send("vagga up\n")
expect("12 60")
expect("finished")
expect("PROMPT> ")
seen = state["seen"]
assert "\x1b[36ma    | \x1b[0mterminal\r\n" in seen, repr(seen)
assert "\x1b[33mlong | \x1b[0m12 60\r\n" in seen, repr(seen)
assert "\x1b[36ma    | \x1b[0mno end\r\n" in seen, repr(seen)
send("exit\n")
end()
PY
}

@test "a program that draws on the screen has the terminal as it wants it" {
    commands <<'YAML'
editor: !Supervise
  children:
    editor: !Command { container: bb, run: "stty -echo <&1; read key; echo got $key; read key; stty echo <&1; echo and $key; read key" }
    other: !Command { container: bb, run: "exec sleep 4248" }
YAML
    play <<'PY'
import os, termios
os.environ["TERM"] = "dumb"
def echoes(): return bool(termios.tcgetattr(state["fd"])[3] & termios.ECHO)
def becomes(wanted):
    import time
    for _ in range(100):
        if echoes() == wanted: return
        time.sleep(0.05)
    raise AssertionError(wanted)
shell()
size(60, 12)
send("vagga editor\n")
expect("started")
send("one\n")
expect("got one")
becomes(False)
send("two\n")
expect("and two")
becomes(True)
send("three\n")
expect("Shutting down")
PY
}

@test "a command alone is shown, joined and ended by its name" {
    commands <<'YAML'
shell: !Command { container: bb, environ: { COLOUR: red }, run: "echo hi; exec sleep 4249" }
YAML
    vagga shell > out 2> err 3>&- &
    eventually sh -c 'vagga _ps | grep -Eq "^shell +- +[0-9]+ .* running"'
    eventually pgrep -f '^sleep 4249'
    [ "$(vagga _exec shell sh -c 'echo "$COLOUR"')" = red ]
    for case in '_logs|logs are kept only for service groups; this command prints to its own terminal' '_restart|only services can be restarted'; do
        run --separate-stderr vagga "${case%|*}" shell
        [ "$status" -eq 121 ]
        contains "$stderr" "${case#*|}"
    done
    # Without a name groups are meant.
    vagga _stop
    vagga _ps | grep -q '^shell '
    vagga _stop shell
    wait
    [ -z "$(vagga _ps 2>/dev/null)" ]
}

# Another user's vagga looks for the socket in a different directory, and finds none.
@test "_ps and _stop fail for a running group that they cannot reach" {
    group
    entry=$(echo .vagga/.lnk/.running/*.json)
    socket=/tmp/vagga-$(id -u)/run.$(stat -c '%d %i' "$entry" | xargs printf '%x.%x')
    mv "$socket" "$socket.hidden"
    run --separate-stderr vagga _ps
    ps_result="$status $output"
    run --separate-stderr vagga _stop
    mv "$socket.hidden" "$socket"
    [ "$status" -eq 121 ]
    contains "$stderr" 'cannot be reached'
    [[ $ps_result == 121*up*unreachable ]]
    vagga _stop
}
