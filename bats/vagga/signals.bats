#!/usr/bin/env bats
# Signals and the terminal.
# bats file_tags=ranges,refused,long
load project

setup() {
    write_project <<'YAML'
containers:
  bb: { setup: [ !Tar { url: ./busybox.tar } ] }
commands:
  traps: !Command { container: bb, run: "trap 'exit 7' TERM; trap 'exit 8' INT; trap 'exit 9' QUIT; touch /work/started; while true; do sleep 0.1; done" }
  sleep: !Command { container: bb, run: "touch /work/started; exec sleep 4545" }
  sh: !Command { container: bb, environ: { PS1: "INSIDE> " }, run: [sh, -i] }
  count: !Command { container: bb, run: "i=0; while true; do i=$((i+1)); echo count $i; sleep 0.2; done" }
  cat: !Command { container: bb, run: [cat] }
  prompt: !Command { container: bb, run: "trap 'echo was stopped' CONT; stty echo; echo groups $(cut -d' ' -f5,8 /proc/$$/stat); sleep 0.2; echo end" }
YAML
    vagga _build bb 2>/dev/null
}

@test "handlers of the program decide" {
    for pair in TERM:7 QUIT:9; do
        begin traps
        kill "-${pair%:*}" $pid
        status=0; wait $pid || status=$?
        [ "$status" -eq "${pair#*:}" ]
    done
    # A shell starts background jobs with INT ignored, so INT is sent from a terminal.
    rm started
    play <<'PY'
start("vagga", "traps")
until(lambda: os.path.exists("started"))
send("\x03")
assert end() == 8, "expected the INT handler's status"
PY
}

@test "without handlers: 128 + signal" {
    begin sleep
    kill -TERM $pid
    status=0; wait $pid || status=$?
    [ "$status" -eq 143 ]
    play <<'PY'
start("vagga", "count")
expect("count 2")
send("\x03")
assert end() == 130
PY
    ! pgrep -f 'sleep 454[5]' || false
}

@test "no signal is lost while the container is being set up" {
    shell=$(< /proc/$$/comm)
    for pause in 0.002 0.004 0.006 0.008 0.01 0.012 0.015 0.02 0.03 0.04; do
        vagga sleep > out 2> err &
        pid=$!
        # Until the exec, bash would receive the signal. `eventually` polls too slowly to hit the setup phase.
        while read -r name < "/proc/$pid/comm" && [ "$name" = "$shell" ]; do :; done
        sleep "$pause"
        kill -TERM "$pid"
        status=0; timeout 10 tail --pid="$pid" -f /dev/null || status=$?
        [ "$status" -eq 0 ] || { kill -KILL "$pid"; echo "lost after $pause"; false; }
        wait "$pid" || status=$?
        [ "$status" -eq 143 ]
    done
}

@test "under nohup the end of the terminal ends nothing" {
    commands <<'YAML'
slow: !Command { container: bb, write-mode: transient-hard-link-copy, run: "touch /work/started; until [ -e /work/sent ]; do sleep 0.05; done; sleep 1; echo survived" }
YAML
    trap '' HUP
    begin slow
    trap - HUP
    kill -HUP "$pid"
    touch sent
    status=0; wait "$pid" || status=$?
    [ "$status" -eq 0 ]
    [ "$(cat out)" = survived ]
}

@test "HUP, USR1 and KILL end vagga and everything below" {
    for signal in HUP USR1 KILL; do
        begin sleep
        kill "-$signal" $pid
        status=0; wait $pid || status=$?
        [ "$status" -gt 128 ]
        eventually not pgrep -f 'sleep 454[5]'
    done
}

# A server that saves its data when it is asked to end, and a script that starts it without exec.
write_server() {
    cat > server <<'S'
trap 'sleep 0.3; echo saved >> log; exit 0' TERM
touch started
while :; do sleep 0.1; done
S
    commands <<'YAML'
script: !Command &script { container: bb, run: "echo preparing; sh ./server; echo never" }
daemon: !Command { container: bb, run: "(trap '' INT; sh ./server) & until [ -e started ]; do sleep 0.1; done; exit 3" }
deaf: !Command { container: bb, run: "trap '' TERM; sh -c 'while :; do sleep 0.1; done' & touch started" }
all: !Command { <<: *script, pid1mode: wait-all-children }
behind: !Supervise { children: { server: !Command { container: bb, ready: { file: /work/started }, run: "sh ./server; echo never" } } }
group: !Supervise { children: { server: *script, other: !Command { container: bb, run: [sleep, "4545"] } } }
exec: !Supervise { children: { server: !Command { <<: *script, pid1mode: exec } } }
tests: !Command { container: bb, prerequisites: [behind], run: "touch /work/testing; exec sleep 4545" }
YAML
}

saved() { [ "$(cat log)" = saved ] && rm log; }

@test "everybody in a container is asked to end, whoever has started it" {
    write_server
    for case in script:TERM:143 script:HUP:129 all:TERM:143 group:TERM:143 group:HUP:129 exec:TERM:143; do
        IFS=: read -r command signal expected <<<"$case"
        echo "$case"
        begin "$command"
        kill "-$signal" "$pid"
        status=0; wait "$pid" || status=$?
        [ "$status" -eq "$expected" ] || { cat out err; false; }
        saved
        [ "$command" = exec ] || lacks "$(cat out)" "did not stop in time"
    done
    # The command ends when this server listens, not at the sign of the last one.
    rm started
    run --separate-stderr vagga daemon
    [ "$status" -eq 3 ]
    saved
}

@test "who does not listen is killed after two seconds, and delays nobody who does" {
    write_server
    started=$EPOCHREALTIME
    run --separate-stderr timeout 20 vagga deaf
    [ "$status" -eq 0 ]
    took=$(((${EPOCHREALTIME/[^0-9]/} - ${started/[^0-9]/}) / 1000))
    [ "$took" -ge 2000 ]
    ! pgrep -f 'sleep 454[5]' || false
}

# bats test_tags=system
@test "services behind a command save their data, however vagga ends" {
    write_server
    for signal in TERM HUP USR1 KILL; do
        rm -f testing started
        vagga tests > out 2> err & pid=$!
        eventually test -e testing
        kill "-$signal" "$pid"
        status=0; wait "$pid" || status=$?
        [ "$status" -gt 128 ]
        eventually saved
        eventually eval "! pgrep -f 'sleep 454[5]'"
    done
}

@test "Ctrl-C on a group: who does not end on it is asked by TERM; a terminal that closes asks, too" {
    write_server
    sed -i "1i trap '' INT" server
    play <<'PY'
import os
start("vagga", "group")
while not os.path.exists("started"): read(0.05)
send("\x03")
assert end() == 130
PY
    saved
    rm started
    play <<'PY'
import os
start("vagga", "group")
while not os.path.exists("started"): read(0.05)
os.close(state["fd"])
PY
    eventually saved
}

# bats test_tags=system
@test "an interactive shell: Ctrl-C reaches the program inside only" {
    play <<'PY'
start("vagga", "sh")
expect("INSIDE> ")
send("/bin/sleep 4546\n")
until(lambda: os.system("pgrep -f 'sleep 454[6]' > /dev/null") == 0)
send("\x03")
expect("INSIDE> ")
send("echo status=$?\n")
expect("status=130")
expect("INSIDE> ")
send("exit 3\n")
assert end() == 3
PY
}

@test "a lone interactive command has the terminal before it starts" {
    play <<'PY'
shell()
send("vagga prompt\n")
expect("end")
seen = state["seen"]
assert "was stopped" not in seen, seen
own, foreground = seen.split("groups ")[-1].split()[:2]
assert own == foreground != "0", seen
expect("PROMPT> ")
send("exit\n")
end()
PY
}

@test "a script that runs vagga hears of Ctrl-C, too" {
    play <<'PY'
start("bash", "-c", "trap 'echo script heard' INT; vagga count; echo then $?")
expect("count 2")
send("\x03")
expect("script heard")
expect("then 130")
end()
PY
}

@test "Ctrl-Z suspends vagga and fg resumes it, twice" {
    play <<'PY'
shell()
send("vagga count\n")
expect("count 2")
for turn in range(2):
    send("\x1a")
    expect("Stopped")
    expect("PROMPT> ")
    send("echo at the shell\n")
    expect("at the shell\r\n")
    send("fg\n")
    expect("count ")
    expect("count ")
send("\x03")
expect("PROMPT> ")
send("exit\n")
end()
PY
}

@test "Ctrl-Z of an interactive program gives the terminal back" {
    play <<'PY'
shell()
# The terminal does not echo input while bash is reading a command line.
def job_has_terminal(): return os.tcgetpgrp(state["fd"]) != state["pid"]
send("vagga cat\n")
until(job_has_terminal)
send("hello\n")
expect("hello\r\nhello")
send("\x1a")
expect("Stopped")
expect("PROMPT> ")
send("fg\n")
until(job_has_terminal)
send("again\n")
expect("again\r\nagain")
send("\x04")
expect("PROMPT> ")
send("exit\n")
end()
PY
}

@test "a pipeline: the other end is not disturbed, the terminal is usable afterwards" {
    play <<'PY'
shell()
send("vagga count | head -n 3 | tr a-z A-Z\n")
expect("COUNT 3")
expect("PROMPT> ")
send("stty -a | grep -o isig; echo usable\n")
expect("usable")
send("exit\n")
end()
PY
}
