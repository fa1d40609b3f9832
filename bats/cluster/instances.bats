# What the cluster knows of its services, and what it does when they crash.
# bats file_tags=root,young,long
bats_require_minimum_version 1.5.0
load machines.bash
load servers.bash
load status.bash

NAMES=(alpha beta gamma)

setup() {
    image_plain "$BATS_TEST_TMPDIR/image"
    cluster_begin "$BATS_TEST_TMPDIR/c" "$(dirname "$(command -v lithos_tree)")"
    server_new "$BATS_TEST_TMPDIR/image" "${NAMES[@]}"
}
teardown() {
    if [ -z "${BATS_TEST_COMPLETED:-}" ]; then
        tail -n 9 "$CLUSTER"/*/log/*.log "$CLUSTER"/*/log/lithos/master.log
        for name in "${NAMES[@]}"; do on "$name" verwalter_ctl status || true; done
        on alpha verwalter_ctl roles
        on alpha verwalter_ctl events
    fi
    cluster_end
}

@test "a crash loop on one machine is known on all within five seconds, and so is its end" {
    boot
    took 60 complete "${NAMES[@]}"
    took 30 well
    # Only the end of a log is read. Lithos leaves one alone that others rotate.
    touch "$CLUSTER/beta/log/lithos/stderr/site.log.1"
    truncate -s 10G "$CLUSTER/beta/log/lithos/stderr/site.log"
    printf '\nits last words\n' >> "$CLUSTER/beta/log/lithos/stderr/site.log"
    # lithos_ps lists a container before its program is executed.
    took 10 on beta pgrep -fx '/bin/sleep 100000'
    # One end is no loop.
    on beta pkill -KILL -fxo '/bin/sleep 100000'
    sleep 2
    well
    on beta sh -c 'touch /run/kills; while [ -e /run/kills ]; do pkill -KILL -fx "/bin/sleep 100000"; sleep 0.2; done' 3>&- &
    killer=$!
    time=$(took 10 says 'Error: site/web on beta is in a crash loop: signal 9, [0-9]+ restarts')
    echo "after $time ms" >&3
    [ "$time" -lt 5000 ]
    on gamma verwalter_ctl roles | grep -E '^  beta +web is in a crash loop: signal 9'
    on gamma verwalter_ctl roles | grep -E '^  beta +[|] its last words'
    on gamma verwalter_ctl roles | grep -E '^site .* [45] of 6$'
    took 20 on beta sh -c 'cantal alerts | grep -E "^critical: crash-loop: site/web is in a crash loop: signal 9, [0-9]+ restarts"'
    on beta rm /run/kills
    wait "$killer"
    took 30 well
    for name in "${NAMES[@]}"; do
        took 10 event "$name" 'site/web on beta is in a crash loop: signal 9'
        took 10 event "$name" 'site/web on beta is healthy again'
        took 10 event "$name" 'became the leader$'
    done
}

@test "a version whose processes crash goes back by itself, without any check" {
    cp -a "$BATS_TEST_TMPDIR"/image/export/images/{plain,bad}
    printf '%s\n' 'executable: /bin/sh' 'arguments: ["-c", "echo no database; exit 3"]' 'user-id: 1' \
        > "$BATS_TEST_TMPDIR/image/export/images/bad/config/web.yaml"
    for conf in "$CLUSTER"/*/etc/verwalter; do
        cat > "$conf/scheduler/v1/main.lua" <<'LUA'
local cluster = require "toolbox/cluster"
return { scheduler = function(state)
    local plan = cluster.plan(state)
    plan:role("site", { template = "containers/v1" })
    plan:spread("site", "web", 6, { config = "/config/web.yaml" })
    plan:upgrade("site", state.runtime.site, { healthy = 5 })
    return plan:schedule()
end }
LUA
        sed -i 's/{{ d.image }}/{{ image }}/' "$conf/templates/containers/v1/processes.yaml.trm"
    done
    boot
    took 60 complete "${NAMES[@]}"
    IMAGE=bad announce v2
    took 30 event gamma 'site: v2 on alpha'
    took 40 event gamma 'site: v2 failed on alpha, rolling back to v1: its instances are in a crash loop on alpha'
    took 20 complete "${NAMES[@]}"
    took 20 well
    run ! event gamma 'site: v2 on beta'
    took 10 roles_show beta 'v2 was rolled back: its instances are in a crash loop on alpha; to try it again, run `verwalter retry site`'
    # The next one is fine, and reaches all machines one after the other.
    IMAGE=plain announce v3
    took 90 event gamma 'site: v3 is on all nodes'
}

@test "an instance that is not ready in its time is an alert, and an error in the status" {
    echo 'ready: {tcp: "8000", timeout: 1}' >> "$BATS_TEST_TMPDIR/image/export/images/plain/config/web.yaml"
    machine_start alpha
    announce v1
    alert() { on alpha cantal alerts | grep "$1"; }
    took 30 alert '^warning: not-ready: site/web did not pass its readiness check in time'
    took 10 says 'Error: site/web on alpha .*did not become ready' alpha
}
