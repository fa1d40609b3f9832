# The death of lithos_tree, and the next one.
# bats file_tags=root,young

setup() {
    load lithos.bash
    load world.bash
    setup_lithos
    sleeper web 'restart-timeout: 0'
    echo 'web: {image: img.v1, config: /config/web.yaml, instances: 2}' | processes
}

kill_tree() { kill -9 "$TREE"; wait "$TREE" || true; }

# bats test_tags=root
@test "kill -9 of the tree loses no container: the next one takes them over and supervises them" {
    start_tree
    eventually running 2
    before=$(knots)
    kill_tree
    sleep 0.3
    [ "$(knots)" = "$before" ]
    start_tree --log-level info
    sleep 0.5
    [ "$(knots)" = "$before" ]
    [ "$(grep -c 'Taking over' "$L/log/master.log")" -eq 2 ]
    old=$(knot_of app/web.1)
    kill -9 "$old"
    another() { running 2 && [ "$(knot_of app/web.1)" != "$old" ]; }
    eventually another
    echo 'web: {image: img.v1, config: /config/web.yaml, instances: 1}' | processes
    reload
    eventually running 1
}

# bats test_tags=root
@test "with a broken configuration too, by what was good last" {
    start_tree
    eventually running 2
    before=$(knots)
    kill_tree
    echo 'web: [' > "$L/processes/app.yaml"
    start_tree
    sleep 0.5
    [ "$(knots)" = "$before" ]
    kill -9 "$(knot_of app/web.0)"
    eventually running 2
}

# bats test_tags=root
@test "with --die-with-tree nothing outlives the tree, a reload is no death" {
    start_tree --die-with-tree
    eventually running 2
    before=$(knots)
    reload
    [ "$(knots)" = "$before" ]
    kill_tree
    eventually running 0
}

# bats test_tags=root
@test "with --die-with-tree nothing begins either whose tree died while it was made" {
    mkdir -p "$L/log/stderr" "$L/run/state"
    # A knot as the tree starts it, with the channel of a tree that is gone; its container is a child of this program.
    run timeout 10 python3 - "$L/master.yaml" "$(instance web Daemon)" <<'PYTHON'
import os, socket, subprocess, sys
tree, knot = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
tree.close()
env = dict(os.environ, LITHOS_START_FD=str(knot.fileno()), LITHOS_DIE_WITH_TREE="1")
words = ["lithos_knot", "--name", "app/web.0", "--master", sys.argv[1], "--config", sys.argv[2]]
print("set up:", subprocess.Popen(words, env=env, pass_fds=[knot.fileno()]).wait())
print("container:", os.waitstatus_to_exitcode(os.wait()[1]))
PYTHON
    echo "$output"
    [[ "$output" == *"set up: 0"*"container: 1" ]]
}

# bats test_tags=root
@test "what ended meanwhile is started, what was removed meanwhile is stopped, and nothing runs twice" {
    start_tree
    eventually running 2
    stays=$(knot_of app/web.0)
    kill_tree
    kill -9 "$(knot_of app/web.1)"
    eventually running 1
    start_tree
    eventually running 2
    [ "$(knot_of app/web.0)" = "$stays" ]
    kill_tree
    : | processes
    start_tree
    eventually running 0
}

# bats test_tags=root
@test "a container without a record is found by its command line, one of a name that is taken is reported and left alone" {
    # Which does not tell the values of its variables.
    sleeper web 'variables: {key: !Name}'
    sed -i '/^web:/s/}$/, variables: {key: sesame}}/' "$L/processes/app.yaml"
    start_tree
    eventually running 2
    run -1 grep -az sesame $(knots | sed 's|.*|/proc/&/cmdline|')
    before=$(knots)
    kill_tree
    rm "$L/run/knots/app/web.0.json"
    start_tree
    sleep 0.5
    [ "$(knots)" = "$before" ]
    [ -e "$L/run/knots/app/web.0.json" ]
}

# Kills a container and stops the process that sets up its successor; its PID. Once more whenever it was too quick.
hold_set_up() {
    python3 - "$TREE" "$1" "$L/run/knots/$1.json" <<'END'
import json, os, signal, sys, time

def set_up(tree, name):
    for pid in open(f"/proc/{tree}/task/{tree}/children").read().split():
        try:
            words = open(f"/proc/{pid}/cmdline").read().split("\0")
            ids = [line for line in open(f"/proc/{pid}/status") if line.startswith("NSpid")][0].split()
        except (OSError, IndexError):
            continue
        if words[2:3] == [name] and len(ids) == 2:
            return int(pid)

def hold(tree, name, record):
    try:
        os.kill(json.load(open(record))["pid"], signal.SIGKILL)
    except (OSError, ValueError):
        pass
    limit = time.monotonic() + 0.3
    while time.monotonic() < limit:
        pid = set_up(tree, name)
        if pid:
            try:
                os.kill(pid, signal.SIGSTOP)
            except ProcessLookupError:
                # The setup process finished after it was found.
                continue
            time.sleep(0.02)
            # It may have done its work before the signal came.
            if set_up(tree, name) == pid:
                return pid

for attempt in range(40):
    pid = hold(*sys.argv[1:])
    if pid:
        print(pid)
        sys.exit()
sys.exit("nobody sets it up")
END
}

# bats test_tags=root
@test "a container that is being set up while the tree is killed is taken over, whenever it is ready: it runs once" {
    start_tree --log-level info
    eventually running 2
    local delay held
    for delay in 0 0.002 0.005 0.008 0.011 0.015 0.05 0.3; do
        held=$(hold_set_up app/web.0)
        kill_tree
        (sleep "$delay"; kill -CONT "$held") 3>&- & helper=$!
        start_tree --log-level info
        wait "$helper"
        # Neither one in excess for a moment, nor one later.
        for _ in 1 2 3 4 5; do [ "$(knots | wc -l)" -le 2 ]; done
        eventually running 2
        sleep 0.1
        running 2
    done
}

# bats test_tags=root
@test "a record of another process is not believed" {
    start_tree
    eventually running 2
    kill_tree
    sleep 1000 3>&- & victim=$!
    knots | xargs kill -9
    eventually running 0
    sed -i "s/\"pid\":[0-9]*/\"pid\":$victim/" "$L/run/knots/app/web.0.json"
    start_tree
    eventually running 2
    : | processes
    reload
    eventually running 0
    kill -0 "$victim"
    kill "$victim"
}

# bats test_tags=root
@test "a fault of the tree is survived: the same process, the same containers" {
    start_tree
    eventually running 2
    before=$(knots)
    for signal in SEGV ABRT BUS; do
        kill "-$signal" "$TREE"
        sleep 0.8
        kill -0 "$TREE"
        [ "$(knots)" = "$before" ]
    done
    # In a burst, and mixed with reloads: the next program inherits what comes while it is not prepared.
    for _ in 1 2 3 4 5; do kill -SEGV "$TREE"; kill -HUP "$TREE"; sleep 0.1; done
    sleep 0.5
    kill -0 "$TREE"
    [ "$(knots)" = "$before" ]
    kill -9 "$(knot_of app/web.0)"
    eventually running 2
}

# bats test_tags=root
@test "after a fault nothing is read before somebody asks: what was good last goes on" {
    start_tree
    eventually running 2
    sleeper extra
    printf '%s\n' 'web: {image: img.v1, config: /config/web.yaml}' 'extra: {image: img.v1, config: /config/extra.yaml}' | processes
    kill -SEGV "$TREE"
    eventually grep -q 'lithos_tree crashed' "$L/log/master.log"
    # Still supervised.
    victim=$(knot_of app/web.0)
    kill -9 "$victim"
    another() { [ -n "$(knot_of app/web.0)" ] && [ "$(knot_of app/web.0)" != "$victim" ]; }
    eventually another
    [ ! -e "$L/run/knots/app/extra.0.json" ]
    reload
    eventually test -e "$L/run/knots/app/extra.0.json"
}

# bats test_tags=root
@test "sockets are taken back from the containers after kill -9" {
    echo 'allow-tcp-ports: [17102]' | sandbox
    sleeper web 'tcp-ports: {17102: {fd: 5}}' 'restart-timeout: 0'
    start_tree
    eventually running 2
    socket=$(stat -Lc %i "/proc/$(knot_of app/web.0)/fd/5")
    kill_tree
    start_tree
    ls -l "/proc/$TREE/fd" | grep -q "socket:\[$socket\]" || skip 'descriptors of other processes cannot be taken here'
    old=$(knot_of app/web.0)
    kill -9 "$old"
    eventually test ! -e "/proc/$old/fd/5"
    eventually running 2
    [ "$(stat -Lc %i "/proc/$(knot_of app/web.0)/fd/5")" = "$socket" ]
}

# bats test_tags=root,long
@test "a set-up that was stopped for longer than the next tree waits does not become a second container" {
    start_tree --log-level info
    eventually running 2
    held=$(hold_set_up app/web.0)
    kill_tree
    start_tree --log-level info
    eventually grep -q "pid $held) was killed because its setup took more than 10s" "$L/log/master.log"
    kill -CONT "$held" 2> /dev/null || true
    eventually running 2
    sleep 0.5
    running 2
}

# bats test_tags=root
@test "how a process ended that was restarted in its container is known to the next tree" {
    shell web 'exit 5' 'restart-timeout: 0' 'restart-process-only: true'
    echo 'web: {image: img.v1, config: /config/web.yaml}' | processes
    start_tree --log-level info
    thrice() { [ "$(grep -c 'exited with code 5, restarting' "$L/log/master.log")" -ge 3 ]; }
    eventually thrice
    kill_tree
    start_tree --log-level info
    kill "$(knot_of app/web.0)"
    eventually grep -q 'Container "app/web.0" (pid: [0-9]*) \(exited with\|killed by\)' "$L/log/master.log"
}

# bats test_tags=root,quick
@test "the recorded configuration and state of the first release start, with their removed keys" {
    cp -r "$VAGGA_SOURCE/tests/fixtures/0.9.0-2b1d1b7/lithos/." "$L"
    grep -rIl /tmp/recording/l "$L" | xargs sed -i "s|/tmp/recording/l|$L|g"
    grep -q max-automatic-standbys "$L/master.yaml"
    grep -q 'standby: true' "$L/processes/app.yaml"
    chown -R 10001:10000 "$L/host/data"
    run -0 --separate-stderr lithos_check -C "$L/master.yaml"
    lacks "$output$stderr" standby
    # With an unreadable processes file, only the saved state can start the service.
    mv "$L/processes/app.yaml" stored.yaml
    echo 'web: [' | processes
    start_tree
    eventually running 1
    has_second_start() { [ "$(xargs < "$L/host/data/starts")" = 'started started' ]; }
    eventually has_second_start
    before=$(knots)
    processes < stored.yaml
    run -0 lithos_switch --master "$L/master.yaml" app stored.yaml
    [ "$(knots)" = "$before" ]
}

# bats test_tags=release,fixture:release-0_17_0
@test "a container that the previous release started survives the upgrade and accepts exec" {
    [ -d "$VAGGA_FIXTURES/release-0.17.0" ] || skip "this clone lacks the release's commit"
    script web <<< 'exec sleep 1000'
    echo 'web: {image: img.v1, config: /config/web.yaml}' | processes
    echo 'allow-environ: true' >> "$L/sandboxes/app.yaml"
    mkdir "$L/upgraded"
    cp "$VAGGA_FIXTURES"/release-0.17.0/bin/lithos_{tree,knot} "$L/upgraded"
    PATH=$L/upgraded:$PATH start_tree
    eventually running 1
    before=$(knots)
    cp --remove-destination "$(command -v lithos_tree)" "$L/upgraded"
    reload
    cmp "/proc/$TREE/exe" "$(command -v lithos_tree)"
    # The new program must continue from the state that it was handed, not from the records.
    run -1 grep -E 'Taking over|ERROR' "$L/log/master.log"
    kill_tree
    start_tree
    eventually lithos exec --master "$L/master.yaml" app/web true
    run -7 lithos exec --master "$L/master.yaml" -u 5:6 -w /config -e A=b app/web sh -c 'echo "$(id -u):$(id -g) $PWD $A"; exit 7'
    [ "$output" = '5:6 /config b' ]
    [ "$(knots)" = "$before" ]
}
