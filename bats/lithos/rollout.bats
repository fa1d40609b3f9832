# Readiness, and upgrades that go by it: `ready`, `max-surge`, `max-unavailable`.
# bats file_tags=root,young

load lithos.bash
load world.bash

setup() {
    setup_lithos
    { service_paths; echo 'allow-tcp-ports: [17200-17299]'; } | sandbox
    DATA=$L/host/data
}

teardown() {
    [ -z "${watcher:-}" ] || kill "$watcher" 2>/dev/null || true
    stop_tree
}

marks() { cat "$DATA/marks" 2>/dev/null; }
marked() { [ "$(marks)" = "$1" ] || { marks; cat "$L/log/master.log"; return 1; }; }
ready_instances() { [ "$(grep -l '"ready":true' "$L"/run/knots/app/*.exit | wc -l)" -eq "$1" ]; }

# One instance with one spare: the old one may stop only when the new one is ready. $1 makes it so.
replaced_when_ready() {
    version 1 'max-surge: 1'
    start_tree --log-level info
    eventually running 1
    touch "$DATA/go"
    eventually marked '+app/web.0 1'
    eventually ready_instances 1
    rm "$DATA/go"
    old=$(knot_of app/web.0)
    version 2 'max-surge: 1'
    reload
    eventually running 2
    sleep 0.5
    marked '+app/web.0 1'
    [ "$(knot_of app/web.0)" = "$old" ]
    touch "$DATA/go"
    moved() { grep -q img.v2 "$L/run/knots/app/web.0.json" && running 1 && [ ! -e "$L/run/knots/app/web.1.json" ]; }
    eventually moved
    marked $'+app/web.0 1\n+app/web.1 2\n-app/web.0 1\n+app/web.0 2\n-app/web.1 2'
}

# bats test_tags=root
@test "ready by a file: nothing stops before it is there" {
    service web 'wait /data/go mark /data/marks make /tmp/ready sleep 1000' 'ready: {file: /tmp/ready}'
    replaced_when_ready
}

# bats test_tags=root
@test "ready by a port that accepts" {
    # Versions have ports of their own, or they would be in each other's way.
    service web 'wait /data/go mark /data/marks listen 17201 serve' 'ready: {tcp: 17201}' 'restart-timeout: 0'
    version 2; cp -a "$L/images/img.v2" "$L/images/img.v3"
    sed -i 's/17201/17202/' "$L/images/img.v2/config/web.yaml"
    version 1 'max-surge: 1'
    start_tree --log-level info
    eventually running 1
    touch "$DATA/go"
    eventually marked '+app/web.0 1'
    eventually ready_instances 1
    rm "$DATA/go"
    version 2 'max-unavailable: 0' 'max-surge: 1'
    reload
    eventually running 2
    sleep 0.5
    marked '+app/web.0 1'
    touch "$DATA/go"
    stopped() { grep -q -- '^-app/web.0 1' "$DATA/marks"; }
    eventually stopped
    [ "$(marks | head -3)" = $'+app/web.0 1\n+app/web.1 2\n-app/web.0 1' ]
}

# bats test_tags=root
@test "ready by notification" {
    service web 'wait /data/go mark /data/marks notify sleep 1000' 'ready: {notify: true}'
    replaced_when_ready
}

# bats test_tags=root
@test "a process that goes on notifying is never held up, before and after the limit of time" {
    for first in notify 'sleep 2'; do
        rm -f "$DATA"/*
        service web "$first $(printf 'notify %.0s' {1..60})mark /data/marks sleep 1000" 'ready: {notify: true, timeout: 1}'
        version 1
        start_tree
        eventually marked '+app/web.0 1'
        stop_tree
    done
}

# bats test_tags=root
@test "what did not become ready is said, and the upgrade stands still" {
    service web 'mark /data/marks sleep 1000' 'ready: {file: /data/go, timeout: 1}'
    touch "$L/host/data/go"
    version 1 'max-surge: 1'
    start_tree --log-level info
    eventually marked '+app/web.0 1'
    eventually ready_instances 1
    rm "$DATA/go"
    version 2 'max-surge: 1'
    reload
    eventually grep -q 'WARN.*app/web.1 did not become ready' "$L/log/master.log"
    eventually marked $'+app/web.0 1\n+app/web.1 2'
    running 2
}

# lowest: the smallest number of instances that served at a time since all of $1 did.
lowest() {
    marks | awk -v all="$1" '{ n += /^\+/ ? 1 : -1; if (n >= all) full = 1; if (full && (low == "" || n < low)) low = n }
        END { print low }'
}

# clients PORT: becomes a client that connects again and again and each time wants an answer within two seconds; prints
# what goes wrong, and at the end the versions that answered.
clients() {
    exec /usr/bin/python3 -S "$VAGGA_BATS/fixtures/client.py" "$1" "$DATA/enough"
}

rolled() {
    marks | grep -c '^+app/web\.[0-2] 2' | grep -qx 3 && running 3 && ! ls "$L/run/knots/app" | grep -q 'web.[3-9]'
}

# upgrade KEYS…: three instances go from version 1 to 2 while somebody connects.
upgrade() {
    service web 'mark /data/marks make /tmp/ready serve' 'ready: {file: /tmp/ready}' 'tcp-ports: {17203: {fd: 3}}'
    version 1 'instances: 3' "$@"
    start_tree --log-level info
    all() { [ "$(marks | wc -l)" -eq 3 ]; }
    eventually all
    eventually ready_instances 3
    clients 17203 > "$L/clients" 2>&1 3>&- &
    watcher=$!
    version 2 'instances: 3' "$@"
    reload
    eventually rolled
    touch "$DATA/enough"
    wait "$watcher"
    cat "$L/clients"
    [[ "$(cat "$L/clients")" == "answered: "*2 ]]
}

# bats test_tags=root
@test "max-surge: never fewer than all serve, and nobody who connects waits or is refused" {
    upgrade 'max-surge: 1'
    marks
    [ "$(lowest 3)" -eq 3 ]
}

# bats test_tags=root
@test "max-unavailable: never fewer than all but so many serve, and no spare is started" {
    upgrade 'max-unavailable: 1'
    marks
    [ "$(lowest 3)" -eq 2 ]
    ! marks | grep -q 'web\.[3-9]' || false
}

# taken_over KEYS…: three instances of version 1 serve, the first one of version 2 is not ready, and the tree is another one.
taken_over() {
    service web 'wait /data/go mark /data/marks make /tmp/ready sleep 1000' "$@"
    version 1 'instances: 3' 'max-unavailable: 1'
    touch "$DATA/go"
    start_tree --log-level info
    all() { [ "$(marks | wc -l)" -eq 3 ]; }
    eventually all
    eventually ready_instances 3
    rm "$DATA/go"
    version 2 'instances: 3' 'max-unavailable: 1'
    reload
    begun() { running 3 && grep -q img.v2 "$L/run/knots/app/web.0.json"; }
    eventually begun
    kill -9 "$TREE"; wait "$TREE" || true
    start_tree --log-level info
    adopted() { [ "$(grep -c 'Taking over' "$L/log/master.log")" -eq 3 ]; }
    eventually adopted
}
stopped() { marks | grep -c '^-'; }

# bats test_tags=root
@test "kill -9 of the tree in the middle: the next one waits for what is not ready yet, over a reload too, and goes on" {
    taken_over 'ready: {file: /tmp/ready}'
    sleep 1.5
    [ "$(stopped)" -eq 1 ]
    reload
    sleep 1.5
    [ "$(stopped)" -eq 1 ]
    touch "$DATA/go"
    eventually rolled
    marks
    [ "$(lowest 3)" -eq 2 ]
}

# bats test_tags=root
@test "kill -9 of the tree in the middle: what did not become ready is said by the next one, and the upgrade stands still" {
    taken_over 'ready: {file: /tmp/ready, timeout: 6}'
    ! grep -q 'did not become ready' "$L/log/master.log" || false
    eventually grep -q 'WARN.*app/web.0 did not become ready' "$L/log/master.log"
    sleep 1.5
    [ "$(grep -c 'did not become ready' "$L/log/master.log")" -eq 1 ]
    [ "$(stopped)" -eq 1 ]
    running 3
}

# bats test_tags=root
@test "an upgrade to what cannot start stands still: all of the old go on" {
    sleeper web 'restart-timeout: 0'
    version 1 'instances: 2' 'max-surge: 1'
    start_tree --log-level info
    eventually running 2
    eventually ready_instances 2
    before=$(knots)
    cp -a "$IMAGE" "$L/images/img.v2"
    sed -i 's|/bin/sleep|/bin/missing|' "$L/images/img.v2/config/web.yaml"
    version 2 'instances: 2' 'max-surge: 1'
    begin=$SECONDS
    reload
    failed_twice() { [ "$(grep -c 'app/web.2" could not be started: .*execute "/bin/missing"' "$L/log/master.log")" -ge 2 ]; }
    eventually failed_twice
    [ "$(starts app/web.2)" -le $((SECONDS - begin + 2)) ]
    [ "$(knots | grep -cxF "$before")" -eq 2 ]
    version 1 'instances: 2' 'max-surge: 1'
    reload
    only_old() { running 2 && [ "$(knots)" = "$before" ]; }
    eventually only_old
}

# bats test_tags=root
@test "a version without ready that crashes after its start takes nobody's place" {
    sleeper web 'restart-timeout: 0.5'
    version 1 'instances: 3' 'max-surge: 1'
    start_tree --log-level info
    eventually running 3
    before=$(knots)
    version 2 'instances: 3' 'max-surge: 1'
    # An instance counts as available once it has run for restart-timeout. The second start follows the end of that period.
    sed -i 's/1000/0.1/; s/^restart-timeout:.*/restart-timeout: 3/' "$L/images/img.v2/config/web.yaml"
    reload
    crashed() { [ "$(starts app/web.3)" -ge 2 ]; }
    eventually crashed
    [ "$(knots | grep -cxF "$before")" -eq 3 ]
}

# bats test_tags=root
@test "a crash is no sign of being ready: neither by the port of the old version, nor by its file" {
    service web 'listen 17204 serve' 'ready: {tcp: 17204}' 'restart-timeout: 0.1'
    # As much memory as a program that reads its data: the kernel needs a while with it.
    printf '%s\n' 'import os' "heap = b'x' * 200000000" 'os.abort()' > "$L/host/fixtures/crash.py"
    sed 's|^arguments:.*|arguments: [-S, -E, /fixtures/crash.py]|' "$IMAGE/config/web.yaml" > "$IMAGE/config/tcp.yaml"
    # With the old version's file, an instance counts as available once it has run for restart-timeout.
    shell file 'sleep 0.1; exit 9' 'ready: {file: /data/left}' 'restart-timeout: 60' 'volumes: {/data: !Persistent /data}'
    touch "$DATA/left"
    echo 'web: {image: img.v1, config: /config/web.yaml, max-surge: 1}' | processes
    start_tree --log-level info
    eventually grep -q '"ready":true' "$L/run/knots/app/web.0.exit"
    old=$(knot_of app/web.0)
    tcp_crashed() { [ "$(starts app/web.1)" -ge 2 ]; }
    file_crashed() { grep -q 'Container "app/web.1" .* exited with code 9' "$L/log/master.log"; }
    for crash in tcp file; do
        echo "web: {image: img.v1, config: /config/$crash.yaml, max-surge: 1}" | processes
        reload
        eventually "${crash}_crashed"
        [ "$(knot_of app/web.0)" = "$old" ]
        run ! grep 'Stopping container "app/web.0"' "$L/log/master.log"
    done
}
