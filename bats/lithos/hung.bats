# Containers whose first process, which has to end everything else in them, does not answer.
# bats file_tags=root,young

load lithos.bash
load world.bash

setup() {
    setup_lithos
    shell web "trap '' TERM; sleep 1000" 'kill-timeout: 1.5'
    echo 'web: {image: img.v1, config: /config/web.yaml, instances: 2}' | processes
    start_tree --log-level info
    eventually running 2
    eventually traps_sigterm app/web.0
    eventually traps_sigterm app/web.1
}

teardown() {
    # Whatever is wrong, the tree must be able to end.
    knots | xargs -r kill -CONT || true
    stop_tree
}

asked() { grep -q "Stopping container \"$1\"" "$L/log/master.log"; }
killed() { grep -q "WARN.*Container \"$1\" .* killing its unresponsive init process" "$L/log/master.log"; }

# hang NAME: its first process has heard that it is to stop, and hangs from then on.
hang() {
    eventually asked "$1"
    sleep 0.3
    kill -STOP "$(knot_of "$1")"
}

# bats test_tags=root
@test "one that hangs while it is stopped is killed some seconds after its kill-timeout, also after a reload" {
    echo 'web: {image: img.v1, config: /config/web.yaml, instances: 1}' | processes
    stays=$(knot_of app/web.0)
    reload
    hang app/web.1
    reload
    sleep 3
    running 2
    ! killed app/web.1 || false
    eventually running 1
    killed app/web.1
    [ "$(knots)" = "$stays" ]
    eventually test ! -e "$L/run/knots/app/web.1.json"
}

# bats test_tags=root
@test "one that was taken over too, and the tree ends: those that end by themselves are not killed" {
    kill -9 "$TREE"; wait "$TREE" || true
    start_tree --log-level info
    eventually grep -q 'Taking over container "app/web.1"' "$L/log/master.log"
    kill -TERM "$TREE"
    hang app/web.1
    eventually running 0
    status=0; wait "$TREE" || status=$?
    TREE=
    [ "$status" -eq 0 ]
    killed app/web.1
    ! killed app/web.0 || false
}
