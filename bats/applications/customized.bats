#!/usr/bin/env bats
# Applications in a cluster whose operator has changed the defaults. Each test has its own servers.
# bats file_tags=root,young,long
load shop

teardown() {
    shop_report
    cluster_destroy
}

@test "an operator's scheduler runs its own role beside the applications" {
    shop_create alpha beta gamma
    before=$(instances '[a-z]+')
    mkdir -p cluster/scheduler/v1 cluster/templates/clock/v1
    cat >cluster/templates/clock/v1/clock.render.yaml <<'YAML'
templates: {}
commands: [!Cmd [touch, /run/clock]]
on-remove: [!Cmd [rm, /run/clock]]
YAML
    cat >cluster/scheduler/v1/main.lua <<'LUA'
local applications = require "toolbox/applications"
local cluster = require "toolbox/cluster"

return { scheduler = function(state)
    local plan = cluster.plan(state)
    plan:role("clock", { template = "clock/v1" })
    plan:spread("clock", "tick", 1, {}, { hosts = { "beta" } })
    applications.place(plan)
    return plan:schedule()
end }
LUA
    apply_configuration
    within 30 on beta test -e /run/clock
    not on alpha test -e /run/clock
    [ "$(instances '[a-z]+')" = "$before" ]

    release two
    serves two
    has_rows 1 two migrations
    on beta test -e /run/clock

    # A scheduler that forgets the applications must not stop them.
    before=$(instances 'db|cache')
    cp cluster/scheduler/v1/main.lua "$BATS_TEST_TMPDIR/"
    sed -i '/applications.place/d' cluster/scheduler/v1/main.lua
    run -11 apply_configuration
    contains "$output" ').place(plan)'
    holds_for 5 serves two

    # The manual's way back to the built-in scheduler.
    grep -v '"clock"' "$BATS_TEST_TMPDIR/main.lua" >cluster/scheduler/v1/main.lua
    apply_configuration
    within 30 not on beta test -e /run/clock
    rm cluster/scheduler/v1/main.lua
    apply_configuration
    release three
    serves three
    [ "$(instances 'db|cache')" = "$before" ]
}

@test "_ps, _logs and commands work on a node with other directories" {
    cluster_create alpha
    printf '%s\n' 'runtime-dir: /run/containers' 'stdio-log-dir: /var/log/containers' >>"$CLUSTER/alpha/etc/lithos/master.yaml"
    cluster_set_up
    on alpha sh -ec '
        systemctl stop verwalter
        mv /etc/verwalter /etc/moved
        mv /var/lib/verwalter /var/lib/moved
        sed -i "s|/etc/verwalter|/etc/moved|" /etc/moved/accept.yaml
        sed -i "s|=\"|&--config-dir /etc/moved --storage-dir=/var/lib/moved --lithos /run/containers/metrics |" /etc/default/verwalter
        mkdir -p /etc/verwalter/scheduler/v1 # The unit has a condition on this path.
        systemctl start verwalter'
    within 60 leader
    application_create shop
    shop _deploy
    within 60 serves one

    prints '^web .*3 of 3' shop _ps
    prints 'worker one started' shop _logs worker
    prints '^one$' shop query migrations
    prints 'ran the command query' on alpha verwalter events

    echo 'echo "no such column"; exit 3' >>migrate.sh
    run -10 release broken
    contains "$output" 'no such column'
}
