#!/usr/bin/env bats
# A single server gets a data disk, boots without it, and is reset to an old disk image. Old data must not become current.
# bats file_tags=root,young,long
load shop
load data
load disk-images
load manual-steps

setup_file() {
    writable_shop_create alpha
    server_create storage
    ssh-keygen -q -t ed25519 -N '' -f "$CLUSTER/storage-key"
    cp "$CLUSTER/storage-key.pub" "$CLUSTER/storage/root/.ssh/authorized_keys"
    workstation verwalter setup --yes --backup-to "sftp:root@$(machine_address storage):backups" <"$CLUSTER/storage-key"
}

teardown_file() { cluster_destroy; }
setup() { shop_reset; }
teardown() { shop_report; }

status_has() { within 90 prints "$1" workstation verwalter status; }
take_backup() { shop _backup | sed -n 's/^backup \(\w*\) is on.*off-site.*/\1/p' | grep .; }
latest_backup() { shop _backups --json | jq -r .latest; }
off_site_snapshots() { ls "$CLUSTER"/storage/root/backups/*/snapshots; }

# The test does not wait until the locks of an interrupted restic have expired.
power_off() {
    machine_kill alpha
    rm -f "$CLUSTER"/{storage/root/backups,*/lib/verwalter-backup/repositories}/*/locks/*
}

@test "a backup that is dated in the future does not stay the default" {
    local id time repository
    id=$(take_backup)
    time=$(shop _backups --json | jq ".backups[] | select(.id == \"$id\") | .time")
    within 60 not on alpha pgrep restic
    for repository in "$CLUSTER"/{storage/root/backups,alpha/lib/verwalter-backup/repositories}/shop; do
        restic --no-cache --no-lock -r "$repository" -p "$CLUSTER/alpha/etc/verwalter-backup/password" tag --tag "id=$id" \
            --remove "time=$time,sequence=$time" --add "time=$((time + 86400000)),sequence=$((time + 86400000))"
        chown -R --reference "$repository" "$repository/snapshots"
    done
    # A node whose clock was wrong has recorded that time too.
    on alpha sed -i "s/$time/$((time + 86400000))/g" /run/verwalter-backup/shop/copies.json
    prints "$id .*dated in the future" shop _restore </dev/null
    id=$(take_backup)
    [ "$(latest_backup)" = "$id" ]
}

@test "an old image serves while the storage is unreachable, then stops without uploading, and the newer backup is restored" {
    local id stored revision
    write_row old
    shop _backup
    within 60 not on alpha pgrep restic
    image_save alpha
    echo two >www/version
    commit 'Release two'
    revision=$(git rev-parse --short=10 HEAD)
    shop _deploy
    write_row new
    id=$(take_backup)
    power_off
    machine_kill storage
    stored=$(off_site_snapshots)
    # The daily backup of the configuration is due too.
    rm "$CLUSTER/image/lib/verwalter/cluster-backup/record.json"
    image_boot alpha
    within 30 serves_row old
    within 60 prints '^backup \w+ is on alpha \(' shop _backup

    server_boot storage
    run -1 shop _backup
    contains "$output" 'alpha has older data'
    status_has 'alpha has older data'
    within 30 has_instances 0 db
    shop _backups --json | jq -r --arg id "$id" '.backups[] | select(.id == $id) | .commit' | grep "^$revision"
    run -1 shop _restore --yes
    contains "$output" "(commit $revision), because its images are gone; to restore the data alone, pass --data-only"
    [ "$(off_site_snapshots)" = "$stored" ]

    run -0 shop _restore --yes --data-only
    contains "$output" "backup $id"
    contains "$output" 'earlier passwords'
    serves_row new
    take_backup
    within 180 is_healthy
}

@test "the manual: add a disk; the database starts neither on the empty mount point nor on an old copy" {
    local procedure=(backups 'Add a disk') lib=$CLUSTER/alpha/lib
    on_server() { STEP_RUNNER='on alpha' STEP_EDITS='s|/dev/disk/by-id/DISK|/srv/disk|' follow "${procedure[@]}" "$@"; }
    on alpha truncate -s 200M /srv/disk
    follow "${procedure[@]}" 1
    write_row copied
    on_server 2 3 4
    within 60 serves_row copied
    write_row on-disk
    within 60 is_healthy
    follow "${procedure[@]}" 5
    cp -a "$lib/lithos-data.old/shop" "$CLUSTER/old-copy"
    on_server 6

    # The simulated server ignores /etc/fstab when it boots.
    power_off
    server_boot alpha
    status_has 'mount (its|the right) disk'
    [ ! -e "$lib/lithos-data/shop/db" ]
    on alpha mount /var/lib/lithos-data
    within 20 serves_row on-disk

    # lithos must refuse the old copy by itself, because it starts before verwalter.
    on alpha systemctl disable verwalter
    power_off
    cp -aT "$CLUSTER/old-copy" "$lib/lithos-data/shop"
    server_boot alpha
    within 30 grep -rq 'the volumes are an outdated copy' "$CLUSTER/alpha/log"
    not serves_row copied
    on alpha systemctl enable --now verwalter
    status_has 'If its data disk is not mounted, mount it'
    run -1 shop _backup
    diff -r "$CLUSTER/old-copy/db" "$lib/lithos-data/shop/db"
    on alpha mount /var/lib/lithos-data
    within 20 serves_row on-disk
    take_backup
    within 60 is_healthy
}
