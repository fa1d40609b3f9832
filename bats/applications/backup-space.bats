#!/usr/bin/env bats
# A single server whose volumes outgrow its system disk, and then its off-site storage. RESTIC replaces the host's restic.
# bats file_tags=root,young,long
load shop
load data

UPLOAD=/var/lib/lithos-data/shop/db/upload

setup_file() {
    cluster_create alpha
    [ -z "${RESTIC:-}" ] || cp "$RESTIC" "$CLUSTER/alpha/local/bin/restic"
    add_database_pages
    cluster_set_up
    server_create storage
    on storage mount -t tmpfs -o size=200m,X-mount.mkdir tmpfs /root/backups
    ssh-keygen -q -t ed25519 -N '' -f "$CLUSTER/storage-key"
    cp "$CLUSTER/storage-key.pub" "$CLUSTER/storage/root/.ssh/authorized_keys"
    workstation verwalter setup --yes --backup-to "sftp:root@$(machine_address storage):backups" <"$CLUSTER/storage-key"
    sed -i 's/web: 3/web: 1/' shop.deploy.yaml
    application_create shop
    sed -i 's/^free:.*/free: 10Mi/' "$CLUSTER/alpha/etc/verwalter/accept.yaml"
    on alpha sh -ec 'mkdir -p /srv/system /var/lib/lithos/images; mount -t tmpfs -o size=40m,mode=755 tmpfs /srv/system
        for path in /var/lib/lithos/images /var/lib/verwalter-backup/repositories; do
            cp -a $path /srv/system/; mount --bind /srv/system/${path##*/} $path
        done'
    shop _deploy
    within 60 serves one
}

teardown_file() { cluster_destroy; }
setup() { shop_reset; }

teardown() {
    shop_report
    on alpha find /srv/system/repositories -size +1M -ls
    on storage find /root/backups -size +1M -ls
}

# upload MEBIBYTES
upload() { on alpha sh -c "head -c $1M /dev/urandom >$UPLOAD"; }
# disk_mebibytes NODE COLUMN PATH
disk_mebibytes() { on "$1" df -m --output="$2" "$3" | tail -n 1; }

@test "a local copy that does not fit is skipped, releases continue, and the off-site copy restores" {
    # The first size fits on the disk but reaches into the reserve. The second one exceeds the disk.
    for size in 30 45; do
        upload "$size"
        run -0 shop _backup
        contains "$output" 'do not fit on alpha'
        [[ $output =~ backup\ ([0-9a-f]+)\ is\ on\ off-site\ \( ]]
        id=${BASH_REMATCH[1]}
        [ "$(disk_mebibytes alpha avail /srv/system)" -ge 20 ]
    done
    digest=$(on alpha md5sum "$UPLOAD")
    # The second release needs a copy of the backup from before the first.
    release two
    release three
    run -0 is_healthy
    contains "$output" 'do not fit on alpha'

    upload 1
    run -0 shop _restore --yes --data-only "$id"
    contains "$output" 'from off-site'
    [ "$(on alpha md5sum "$UPLOAD")" = "$digest" ]

    upload 1
    prints 'is on alpha, off-site' shop _backup
    within 30 not prints 'do not fit' is_healthy
}

@test "full off-site storage is named, and a lower retention frees it" {
    upload 8
    release four
    within 60 prints 'off-site' eval 'shop _backups --json | jq ".backups[0] | select(.bytes > 8000000) | .copies"'
    upload 0
    # The newest backup and the newest verified one never expire.
    shop _backup --check
    on storage mount -o "remount,size=$(($(disk_mebibytes storage used /root/backups) + 2))m" /root/backups
    upload 6
    run -1 shop _backup
    contains "$output" 'off-site: the storage is full'
    [[ $output =~ backup\ ([0-9a-f]+)\ is\ on\ alpha ]]
    id=${BASH_REMATCH[1]}

    sed -i 's/^application:$/&\n  backup: {keep: {recent: 0s, hourly: 0, daily: 0, weekly: 0, before-jobs: 0}}/' cluster/sandboxes/shop.yaml
    workstation verwalter apply
    within 180 prints "$id.*off-site" shop _backups
    within 60 is_healthy
}
