#!/usr/bin/env bats
# `verwalter setup` upgrades a cluster of the real release 0.17.0.
# bats file_tags=root,young,fixture:release-0_17_0
load compose-shop
load ../applications/data
load ../applications/mixed-versions

setup() {
    OLD=$VAGGA_FIXTURES/release-0.17.0/bin
    [ -d "$OLD" ] || skip "this clone lacks the release's commit"
    PATH=$OLD:$PATH cluster_create alpha beta gamma
    add_database_pages
    cluster_set_up
    application_create shop --data gamma
    shop deploy
    within 60 serves one
    daemons_have_version 0.17.0
}

teardown() {
    [ -n "${CLUSTER:-}" ] || return 0
    rm -f "$CLUSTER/leader-times"
    shop_report
    cluster_destroy
}

# daemons_have_version VERSION: checks the running processes, because the installed files can be newer.
daemons_have_version() {
    local node daemon
    for node in $NODES; do
        for daemon in verwalter lithos_tree cantal-agent; do
            prints "(^| )$1" on "$node" bash -c 'exec -a "$0" "/proc/$(pgrep -ox "$0")/exe" --version' "$daemon" || return
        done
    done
}

secret() { https alpha 'https://shop.example.com/cgi-bin/variable?SECRET_KEY'; }

# Appends the time to the file leader-times whenever a node has a leader, until that file is removed.
watch_leader() {
    local -
    set +T
    while [ -e "$CLUSTER/leader-times" ]; do
        if leader alpha || leader beta || leader gamma; then echo "$EPOCHSECONDS" | dd of="$CLUSTER/leader-times" oflag=append conv=nocreat,notrunc; fi
        sleep 0.5
    done &>/dev/null
}

upgrades_under_traffic() {
    local processes node
    processes=$(instances '[a-z]+')
    start_writing
    echo "$EPOCHSECONDS" >"$CLUSTER/leader-times"
    watch_leader 3>&- &
    cluster_upgrade
    within 30 daemons_have_version "$(verwalter --version | cut -d ' ' -f 1)"
    within 90 is_healthy
    load_stop
    # A restart of the leader's daemon takes one election.
    awk -v limit=$((5 * ${TEST_TIMEOUT_SCALE:-1})) 'NR > 1 && $1 - last > limit { print "no leader for", $1 - last, "s"; exit 1 } { last = $1 }' \
        "$CLUSTER/leader-times" <(echo "$EPOCHSECONDS")
    rm "$CLUSTER/leader-times"
    [ "$(instances '[a-z]+')" = "$processes" ]
    [ -s "$CLUSTER/acknowledged" ]
    diff <(sort "$CLUSTER/acknowledged") <(served_rows | grep -vx saved | sort)
}

@test "an upgrade from 0.17.0 works with either leader, fails no request, restarts no container, and keeps the data and backups" {
    write_row saved
    shop backup
    backup=$(shop backups --json | jq -er '.backups[] | select(.reason == "manual") | .id')
    old_secret=$(secret)
    old_release=$(shop releases | grep -oE 'v[0-9]{8}[0-9.]+' | sort | tail -n 1)
    shop exec db sh -c 'echo kept >/own-file'
    database=$(instances db)

    upgrade_node alpha
    move_leader alpha
    release two
    serves two
    move_leader 'beta|gamma'
    shop rollback
    serves one

    upgrades_under_traffic
    written=$(served_rows)
    processes=$(instances '[a-z]+')
    git checkout -q www/version
    shop deploy
    [ "$(instances '[a-z]+')" = "$processes" ]
    release three
    serves three
    [ "$(instances db)" = "$database" ]
    [ "$(secret)" = "$old_secret" ]
    [ "$(rows migrations | xargs)" = 'one two one three' ]
    [ "$(served_rows)" = "$written" ]

    shop rollback "$old_release"
    serves one
    [ "$(served_rows)" = "$written" ]
    shop restore --yes "$backup"
    [ "$(served_rows)" = saved ]
    shop restore --yes --undo
    [ "$(served_rows)" = "$written" ]
    [ "$(shop exec db cat /own-file)" = kept ]
}

# bats test_tags=long
@test "an image of 0.17.0 does not bring back the secret in its .env unnoticed" {
    set_token() { echo "API_TOKEN=$1" >../production.env && shop secret --env-file ../production.env --as .env; }
    echo 'COPY .env /app/www/env' >>Dockerfile
    echo 'COPY .env /app/' >>Dockerfile
    set_token leaked
    release old
    old_release=$(shop ps --json | jq -r .version)
    cluster_upgrade
    within 90 is_healthy

    set_token fresh
    echo 'exit 1' >worker.sh
    echo 'rollback-on-errors: always' >>shop.deploy.yaml
    run -10 release crashing
    within 30 prints 'may run with an earlier value of API_TOKEN' shop ps
    git checkout -q worker.sh
    release new
    not contains "$(shop ps)" 'earlier value'
    run -1 shop rollback "$old_release" </dev/null
    contains "$output" 'built with an earlier value of API_TOKEN'
    shop rollback "$old_release" --restore-secrets
    prints leaked https alpha https://shop.example.com/env
}
