#!/usr/bin/env bats
# Backups outlast the nodes that store them.
# bats file_tags=root,young,long,fixture:restic
load shop
load data

teardown() {
    [ -n "${CLUSTER:-}" ] || return 0
    shop_report
    cluster_destroy
}

take_backup() { shop _backup | sed -n 's/^backup \([0-9a-f]*\) is on.*/\1/p' | grep .; }
copies_of() { shop _backups --json | jq -r ".backups[] | select(.id == \"$1\") | .copies | keys | join(\" \")"; }
expiring_copies() { shop _backups --json | jq -r '.backups[] | select(.reason | startswith("before ")) | .copies | keys | join(" ")'; }
set_storage_mode() { on "$1" chmod "$2" /var/lib/verwalter-backup/repositories; }

# The backup before this release expires as soon as a newer one exists.
take_expiring_backup() {
    sed -i 's/^application:$/&\n  backup: {off-site-every: 6h, keep: {recent: 0s, hourly: 0, daily: 0, weekly: 0, before-jobs: 0}}/' \
        cluster/sandboxes/shop.yaml
    workstation verwalter apply
    within 60 prints '^last backup: .* ago' shop _ps
    release two
}

# replace_nodes [RESTIC]: the data is on alpha, and the backups are on beta, which gamma replaces.
replace_nodes() {
    cluster_create alpha beta gamma
    for node in $NODES; do [ $# = 0 ] || cp "$1" "$CLUSTER/$node/local/bin/restic"; done
    add_database_pages
    export NODES='alpha beta'
    cluster_set_up
    application_create shop --data alpha
    shop _deploy
    within 60 write_row first
    first=$(take_backup)

    set_storage_mode beta 0
    run -1 shop _backup
    [[ $output =~ backup\ ([0-9a-f]+)\ is\ on\ alpha ]]
    second=${BASH_REMATCH[1]}
    set_storage_mode beta 700
    shop _backup --check
    [ "$(copies_of "$second")" = 'alpha beta' ]

    set_storage_mode alpha 0
    run -1 workstation verwalter nodes remove beta --yes
    contains "$output" 'no other node has an intact copy'
    contains "$output" "$first"
    set_storage_mode alpha 700

    cluster_set_up gamma
    workstation verwalter nodes remove beta --yes
    machine_kill beta
    export NODES='alpha gamma'
    [ "$(copies_of "$first")" = gamma ]
    write_row later
    shop _restore --yes "$first"
    [ "$(served_rows)" = first ]
}

@test "a failing destination is filled later, and a node leaves only after its backups are copied" {
    replace_nodes
}

@test "current restic: a failing destination is filled later, and a node leaves only after its backups are copied" {
    [ -x "$VAGGA_FIXTURES/restic/bin/restic" ] || skip "a current restic needs micromamba"
    replace_nodes "$VAGGA_FIXTURES/restic/bin/restic"
}

@test "a backup survives a power cut of its destination just after pruning" {
    mount_disk() { on beta mount -o loop,X-mount.mkdir "/var/lib/$1" /var/lib/verwalter-backup; }
    cluster_create alpha beta
    mkfs.ext4 -q -b 4096 "$CLUSTER/beta/lib/disk" 300M
    mount_disk disk
    add_database_pages
    cluster_set_up
    application_create shop --data alpha
    shop _deploy
    within 60 write_row kept
    take_expiring_backup
    id=$(take_backup)
    shop _backup --check
    run -0 shop _backups
    not contains "$output" 'before '
    # A copy of the disk image lacks what is only in the page cache of its file system.
    cp --sparse=always "$CLUSTER"/beta/lib/{disk,disk-after-cut}
    machine_kill beta
    server_boot beta
    mount_disk disk-after-cut
    within 120 write_row later
    within 120 is_healthy
    shop _restore --yes "$id"
    [ "$(served_rows)" = kept ]
}

@test "a manual check that interrupts the daemon's pruning still reads and prunes every repository" {
    cluster_create alpha beta gamma
    cluster_set_up
    application_create shop --data alpha
    # The daemon's pruning and copying never finish. The command's copy to gamma lasts until the daemon prunes beta again.
    install -m 755 /dev/stdin "$CLUSTER/alpha/local/bin/restic" <<'SH'
#!/bin/sh -e
case "$(tr '\0' ' ' <"/proc/$PPID/cmdline" | cut -d ' ' -f 1) $*" in
    'verwalter-backup forget '*) while touch /run/pruning; do sleep 0.1; done ;;
    'verwalter-backup copy '*) exec sleep 600 ;;
    *' copy '*) sleep 3; rm -f /run/pruning; timeout 60 sh -c 'until [ -e /run/pruning ]; do sleep 0.1; done' ;;
    # An interrupted restic can leave its lock behind, and the check is then repeated.
    *' --read-data') /usr/bin/restic "$@"; echo >>/run/checks; exit ;;
esac
exec /usr/bin/restic "$@"
SH
    shop _deploy
    take_expiring_backup
    # After the first copy, the next backup may interrupt the upload to the other node, which would have nothing to prune.
    within 120 prints '^beta gamma$' expiring_copies
    set_storage_mode gamma 0
    run -1 shop _backup
    set_storage_mode gamma 700
    shop _backup --check
    [ "$(on alpha grep -c '' /run/checks)" = 2 ]
    run -0 shop _backups
    not contains "$output" 'before '
}

@test "current restic: a manual backup does not interrupt the creation of the repository, and an incomplete one is explained" {
    local repository=/var/lib/verwalter-backup/repositories/shop
    [ -x "$VAGGA_FIXTURES/restic/bin/restic" ] || skip "a current restic needs micromamba"
    cluster_create alpha
    cp "$VAGGA_FIXTURES/restic/bin/restic" "$CLUSTER/alpha/local/bin/real-restic"
    cluster_set_up
    application_create shop
    # This restic prolongs the instant at which the repository has its key, but no configuration.
    install -m 755 /dev/stdin "$CLUSTER/alpha/local/bin/restic" <<SH
#!/bin/sh -e
[ "\$1" = init ] || exec real-restic "\$@"
real-restic "\$@"
mv $repository/config $repository/config.new
until [ -e /run/finish-init ]; do sleep 0.1; done
mv $repository/config.new $repository/config
SH
    shop _deploy
    within 60 on alpha test -e "$repository/config.new"
    background vagga --on shop _backup
    holds_for 5 test ! -e "$CLUSTER/exit-code"
    on alpha touch /run/finish-init
    background_wait

    on alpha rm "$repository/config"
    run -1 shop _backup
    contains "$output" 'move its directory away'
    on alpha mv "$repository" /var/lib/incomplete
    [ "$(copies_of "$(take_backup)")" = alpha ]
}
