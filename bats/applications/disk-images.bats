#!/usr/bin/env bats
# The data node of a cluster is renamed, cloned, and restored from an old disk image.
# bats file_tags=root,young,long
load shop
load data
load disk-images

setup_file() { writable_shop_create alpha beta; }
teardown_file() { cluster_destroy; }

setup() {
    shop_reset
    within 60 is_healthy
}

teardown() {
    [ ! -e "$CLUSTER/copy/first" ] || machine_kill copy
    shop_report
}

# boot_old_disk: the image has the row `before-N`. Only a later backup has the row `after-N`.
boot_old_disk() {
    write_row "before-$BATS_TEST_NUMBER"
    image_save beta
    write_row "after-$BATS_TEST_NUMBER"
    shop _backup
    image_boot beta
    within 60 prints 'beta has older data.*`vagga restore --on shop`.*`verwalter action shop data host=beta`' workstation verwalter status
}

@test "a clone of the data node runs nothing and takes no writes, and the status names it" {
    image_save beta
    image_boot copy
    runs_nothing copy
    prints "clone of the node at $(machine_address beta)" on copy verwalter status
    within 30 prints "beta.*has a clone at $(machine_address copy)" workstation verwalter status
    for number in 1 2 3 4 5; do write_row "cloned-$number" alpha; done
    [ "$(grep -c cloned- "$CLUSTER/beta/lib/lithos-data/shop/db/writes")" -eq 5 ]

    run -1 workstation verwalter setup --yes root@copy
    contains "$output" 'root@copy: it is a clone of beta'
    runs_nothing copy

    machine_kill copy
    on beta find /run/verwalter-clones/announced -type f -exec touch -d '3 minutes ago' {} +
    within 30 is_healthy
}

@test "an old disk keeps the database stopped until a restore brings back the newer backup" {
    boot_old_disk
    has_instances 0 db
    run ! shop _backup
    shop _restore --yes
    serves_row "after-$BATS_TEST_NUMBER"
    write_row restored
}

@test "an old disk can be accepted" {
    boot_old_disk
    holds_for 20 has_instances 0 db
    workstation verwalter action shop data host=beta
    within 60 serves_row "before-$BATS_TEST_NUMBER"
    not serves_row "after-$BATS_TEST_NUMBER"
    shop _backup
    within 60 is_healthy
}

@test "a new host name and machine ID change nothing" {
    write_row named
    reboot_renamed beta
    [ "$(on beta hostname)" = renamed ]
    within 60 serves_row named
    write_row renamed
    within 60 is_healthy
    for listing in 'verwalter nodes' 'cantal peers'; do
        run -0 on alpha $listing
        [[ $output == *beta* && $output != *renamed* ]]
    done
    run -0 shop _exec db true </dev/null
    [ -z "$output" ]
    prints '^nothing to change' workstation verwalter setup
}
