#!/usr/bin/env bats
# `verwalter setup` upgrades a cluster that a real earlier release has created.
# bats file_tags=root,young
load compose-shop
load ../applications/data

# create_old_cluster VERSION
create_old_cluster() {
    OLD_VERSION=$1 OLD=$VAGGA_FIXTURES/release-$1/bin
    [ -d "$OLD" ] || skip "this clone lacks the release's commit"
    PATH=$OLD:$PATH writable_shop_create alpha beta gamma
    daemons_have_version "$1"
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

# deploys_and_rolls_back PROGRAM_DIR VERSION
deploys_and_rolls_back() {
    local vagga=(workstation timeout 600 env PATH="$1:/usr/bin:/bin" vagga --on shop)
    echo "$2" >www/version
    "${vagga[@]}" _deploy
    serves "$2"
    "${vagga[@]}" _rollback
    serves one
}

upgrade_keeps_everything() {
    migrations=$(rows migrations | xargs)
    write_row saved
    shop _backup
    backup=$(shop _backups --json | jq -er '.backups[] | select(.reason == "manual") | .id')
    write_row later
    processes=$(instances '[a-z]+') old_secret=$(secret)

    REQUESTS_PER_SECOND=10 load_start shop.example.com $NODES
    cluster_upgrade
    version=$(verwalter --version | cut -d ' ' -f 1)
    [ "$version" != "$OLD_VERSION" ]
    within 30 daemons_have_version "$version"
    within 90 is_healthy
    load_stop
    serves one
    [ "$(instances '[a-z]+')" = "$processes" ]
    for node in $NODES; do within 30 request_log_is_private "$node"; done

    release two
    serves two
    [ "$(secret)" = "$old_secret" ]
    [ "$(rows migrations | xargs)" = "$migrations two" ]
    [ "$(served_rows | xargs)" = 'saved later' ]

    shop _rollback
    serves one
    shop _restore --yes "$backup"
    [ "$(served_rows)" = saved ]
}

upgrade_works_with_both_clients() {
    deploys_and_rolls_back "$(dirname "$(command -v vagga)")" new-client
    deploys_and_rolls_back "$OLD" old-client
    upgrade_keeps_everything
    deploys_and_rolls_back "$OLD" new-nodes
}

# bats test_tags=fixture:release-0_15_0
@test "an upgrade from 0.15.0 fails no request, restarts no container, keeps data and backups, and works with both clients" {
    create_old_cluster 0.15.0
    run -1 workstation "$(command -v verwalter)" new preview --copy-of shop
    contains "$output" 'verwalter setup'
    [ ! -e cluster/sandboxes/preview.yaml ]
    upgrade_works_with_both_clients

    # On this node, the copy is filled from a repository. The old client would not refill it.
    workstation verwalter new preview --copy-of shop --data alpha
    app preview deploy
    prints '^saved$' rows writes preview
    cp shop.deploy.yaml preview.deploy.yaml
    run ! workstation env PATH="$OLD:/usr/bin:/bin" vagga --on preview deploy
    contains "$output" 0.16
}

# bats test_tags=release,fixture:release-0_14_0
@test "an upgrade from 0.14.0 fails no request, restarts no container, keeps data and backups, and works with both clients" {
    TINY_VARIANT=tiny create_old_cluster 0.14.0
    upgrade_works_with_both_clients
}

# bats test_tags=release,fixture:release-0_13_0
@test "an upgrade from 0.13.0 fails no request, restarts no container, and keeps the data, secrets, releases and backups" {
    TINY_VARIANT=tiny create_old_cluster 0.13.0
    upgrade_keeps_everything
}
