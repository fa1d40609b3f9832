#!/usr/bin/env bats
# `verwalter setup` upgrades a cluster that the real release 0.13.0 has created. bats/run builds that release.
# bats file_tags=root,young
load shop
load data

setup() {
    [ -d "$VAGGA_FIXTURES/release-0.13.0" ] || skip 'this clone lacks commit ad869241'
    PATH=$VAGGA_FIXTURES/release-0.13.0/bin:$PATH writable_shop_create alpha beta gamma
}

teardown() {
    [ -n "${CLUSTER:-}" ] || return 0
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

@test "an upgrade from 0.13.0 fails no request, restarts no container, and keeps the data, secrets, releases and backups" {
    daemons_have_version 0.13.0
    write_row saved
    shop _backup
    backup=$(shop _backups --json | jq -er '.backups[] | select(.reason == "manual") | .id')
    write_row later
    processes=$(instances '[a-z]+') old_secret=$(secret)

    REQUESTS_PER_SECOND=10 load_start shop.example.com $NODES
    cluster_upgrade
    version=$(verwalter --version | cut -d ' ' -f 1)
    [ "$version" != 0.13.0 ]
    within 30 daemons_have_version "$version"
    within 90 is_healthy
    load_stop
    serves one
    [ "$(instances '[a-z]+')" = "$processes" ]
    for node in $NODES; do within 30 request_log_is_private "$node"; done

    release two
    serves two
    [ "$(secret)" = "$old_secret" ]
    [ "$(rows migrations | xargs)" = 'one two' ]
    [ "$(served_rows | xargs)" = 'saved later' ]

    shop _rollback
    serves one
    shop _restore --yes "$backup"
    [ "$(served_rows)" = saved ]
}
