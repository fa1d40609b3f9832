# What must not run twice, in a cluster whose machines die and return.
# bats file_tags=root,young,long
bats_require_minimum_version 1.5.0
load machines.bash

NAMES=(alpha beta gamma)

setup() { cluster_begin "$BATS_TEST_TMPDIR/c" "$(dirname "$(command -v verwalter)")"; }
teardown() {
    [ -n "${BATS_TEST_COMPLETED:-}" ] || tail -n 9 "$CLUSTER"/*/log/*.log "$BATS_TEST_TMPDIR"/data/log
    cluster_end
}

# A database that needs two seconds to end, with its data on a disk that all share. It writes down who is there when it starts.
database() {
    local name conf
    mkdir -p "$BATS_TEST_TMPDIR/data/on"
    machine_new "${NAMES[@]}"
    for name in "${NAMES[@]}"; do
        conf=$CLUSTER/$name/etc/verwalter
        mkdir -p "$conf"/{scheduler/v1,runtime/db,templates/db/v1} "$CLUSTER/$name/lib/verwalter" "$CLUSTER/$name/log/verwalter"
        cat > "$conf/scheduler/v1/main.lua" <<'LUA'
local cluster = require "toolbox/cluster"
return { scheduler = function(state)
    local plan = cluster.plan(state)
    plan:role("db", { template = "db/v1" })
    plan:spread("db", "server", 1, {}, { once = true, hosts = state.runtime.db.hosts })
    return plan:schedule()
end }
LUA
        cat > "$conf/templates/db/v1/db.render.yaml" <<'YAML'
templates: {}
commands:
- !Sh "[ -e /srv/data/on/$(hostname) ] || { echo $(hostname) starts beside $(ls /srv/data/on) >> /srv/data/log; touch /srv/data/on/$(hostname); }"
on-remove:
- !Sh "sleep 2; rm -f /srv/data/on/$(hostname)"
YAML
        share "$name" "$BATS_TEST_TMPDIR/data" /srv/data
        install_cluster_key "$name"
        service "$name" cantal <<< 'exec cantal-agent --host 0.0.0.0 --cluster-name once --join 10.77.0.11:22682 --join 10.77.0.12:22682'
        service "$name" verwalter <<< 'exec verwalter --host 0.0.0.0'
    done
}

belongs_to() {
    local name
    for name in "${NAMES[@]}"; do printf '["%s"]' "$1" > "$CLUSTER/$name/etc/verwalter/runtime/db/hosts.json"; done
}

runs() { [ "$(ls "$BATS_TEST_TMPDIR/data/on")" = "$1" ]; }

logs() { on "$1" verwalter_ctl logs | grep -q "$2"; }

@test "a database moves when it has ended, and not while its machine is silent" {
    database
    belongs_to alpha
    machine_start "${NAMES[@]}"
    took 60 runs alpha
    belongs_to beta
    took 60 runs beta
    machine_kill beta
    belongs_to gamma
    took 30 logs alpha 'server is waiting: beta is unreachable'
    sleep 2
    runs beta
    # Somebody has looked, and whatever it had on the disk is gone with it.
    rm "$BATS_TEST_TMPDIR/data/on/beta"
    on alpha verwalter_ctl action db off host=beta
    took 60 runs gamma
    machine_start beta
    sleep 5
    runs gamma
    run cat "$BATS_TEST_TMPDIR/data/log"
    [ "$output" = $'alpha starts beside\nbeta starts beside\ngamma starts beside' ]
}
