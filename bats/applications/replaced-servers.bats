#!/usr/bin/env bats
# A server that has booted from a disk image takes the place of its node. Each test has its own servers.
# bats file_tags=root,young,long
load shop
load data
load disk-images

teardown() {
    shop_report
    cluster_destroy
}

@test "a node that was migrated to another address returns by itself" {
    writable_shop_create alpha beta
    write_row kept
    machine_kill beta
    image_save beta
    image_boot moved
    within 90 serves_row kept
    write_row later
    within 60 is_healthy
}

@test "the clone of a single server stays idle after the original is gone, until setup accepts it" {
    writable_shop_create alpha
    write_row kept
    image_save alpha
    image_boot copy
    runs_nothing copy
    within 30 prints "alpha.*has a clone at $(machine_address copy)" workstation verwalter status

    # The name of the original now leads to the clone, as after a change of its DNS record.
    printf '%s\n' 'Host alpha' 'HostName copy' >>"$CLUSTER/home/.ssh/config"
    run -1 workstation verwalter setup --yes
    contains "$output" 'alpha, which is still running'
    machine_kill alpha copy
    server_boot copy
    runs_nothing copy

    run -0 workstation verwalter setup --yes
    contains "$output" 'make this clone the node alpha'
    NODES=copy
    within 90 serves_row kept
    within 60 is_healthy
}

@test "setup gives the current cluster key to a node whose disk predates a rotation" {
    SITE_BACKUPS='' cluster_create alpha beta gamma
    cluster_set_up
    image_save alpha
    workstation verwalter rotate-key
    key=$(<"$CLUSTER/beta/etc/orchestration.key")
    image_boot alpha
    run -0 workstation verwalter setup --yes
    contains "$output" $'alpha (root@alpha):\n  replace its outdated cluster key'
    for node in $NODES; do [ "$(<"$CLUSTER/$node/etc/orchestration.key")" = "$key" ]; done
    within 30 workstation verwalter status
}
