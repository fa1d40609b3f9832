#!/usr/bin/env bats
# Upgrades three servers from the real release 0.17.0, one at a time, during a migration and a rollout.
# The file runs alone, because on a saturated host a restart of verwalter is slow enough to start a failover.
# bats file_tags=root,young,release,fixture:release-0_17_0,exclusive
load shop
load mixed-versions

setup() {
    [ -d "$VAGGA_FIXTURES/release-0.17.0" ] || skip "this clone lacks the release's commit"
    PATH=$VAGGA_FIXTURES/release-0.17.0/bin:$PATH shop_create alpha beta gamma
}

teardown() {
    [ -n "${CLUSTER:-}" ] || return 0
    shop_report
    cluster_destroy
}

has_phase() { grep -q "\"phase\":\"$1" "$CLUSTER/gamma/lib/verwalter/schedule/schedule.json"; }
open_gate() { echo open >"$(dirname "$(find "$CLUSTER/gamma/lib/lithos-data/shop" -name migrations)")/$1"; }

@test "an upgrade in the middle of a release restarts no container, repeats no job and loses no request" {
    cat >gate <<'SH'
until wget -qO- "$DB_URL/cgi-bin/table?$1" | grep -q open; do sleep 1; done
SH
    git add gate
    echo 'sh gate migration' >>migrate.sh
    sed -i 's|run: \[httpd, -f, -v.*|run: [sh, -c, "sh gate rollout; exec httpd -f -p 8000 -h www"]|; s|cgi-bin/health"|&, timeout: 10m|' vagga.yaml
    echo two >www/version
    stores=$(instances 'db|cache')
    load_start shop.example.com $NODES
    background vagga --on shop _deploy
    within 60 has_rows 1 two migrations

    processes=$(instances '[a-z]+')
    upgrade_node alpha
    move_leader alpha
    within 30 has_phase preparing
    move_leader 'beta|gamma'
    holds_for 3 has_phase preparing
    [ "$(instances '[a-z]+')" = "$processes" ]

    open_gate migration
    within 60 has_instances 4 web
    holds_for 5 has_instances 4 web
    processes=$(instances '[a-z]+')
    for node in beta gamma; do upgrade_node "$node"; done
    within 30 has_phase rolling_out
    [ "$(instances '[a-z]+')" = "$processes" ]

    open_gate rollout
    background_wait
    serves two
    has_rows 1 two migrations
    [ "$(instances 'db|cache')" = "$stores" ]
    load_stop
}
