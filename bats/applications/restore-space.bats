#!/usr/bin/env bats
# Restores on a single server with a small disk. RESTIC names a program that replaces the host's restic.
# bats file_tags=root,young,long
load shop
load data

setup() {
    cluster_create alpha
    [ -z "${RESTIC:-}" ] || cp "$RESTIC" "$CLUSTER/alpha/local/bin/restic"
    add_database_pages
    cluster_set_up
}
teardown() { shop_report; cluster_destroy; }

DATA=/var/lib/lithos-data/shop
in_data() { on alpha sh -ec "cd $DATA; $1"; }

deploy_shop() {
    application_create shop
    shop _deploy
    within 60 serves one
}

@test "volumes of 30 % of the disk are restored with their holes, and backups continue" {
    use_small_disk alpha 100
    deploy_shop
    write_row teapot
    in_data '{ head -c 22M /dev/urandom; yes | head -c 8M; } >db/photos
        echo a >"db/disk[1].img"; truncate -s 200M "db/disk[1].img"
        echo b >>"db/disk[1].img"; chown 33:34 "db/disk[1].img"; chmod 4640 "db/disk[1].img"; truncate -s 2M db/small'
    describe() { in_data 'cd db; stat -c "%n %s %b %u:%g %a %y" disk* small photos; md5sum disk*'; }
    before=$(describe)
    shop _backup
    not prints 'would not fit' is_healthy
    write_row later
    run -0 shop _restore --yes
    [[ $output =~ it\ becomes\ backup\ ([0-9a-f]+) ]]
    replaced=${BASH_REMATCH[1]}
    [ "$(describe)" = "$before" ]
    serves_row teapot
    not serves_row later

    shop _backup
    shop _backups --download db/writes "$replaced" | grep -x later
    within 60 prints 'cantal_app_volume_bytes\{.*volume="db".*\} 31[0-9]{6}$' daemon_curl alpha http://127.0.0.1:22682/metrics

    on alpha sh -c 'cat /dev/zero >/srv/disk/filler; truncate -s -2M /srv/disk/filler' || true
    within 60 prints 'a restore of shop would not fit on alpha.*enlarge the disk' is_healthy
    run -1 shop _restore --yes
    contains "$output" 'too little for the data'
    in_data 'test -e ../.shop/snapshot/data/db/photos'
}

@test "on btrfs, a restore of one volume and its undo keep the other volumes" {
    on alpha sh -ec 'truncate -s 300M /var/lib/btrfs.img; mkfs.btrfs -q /var/lib/btrfs.img
        mkdir -p /var/lib/lithos-data; mount -o loop /var/lib/btrfs.img /var/lib/lithos-data'
    deploy_shop
    restores_one_volume alpha
    in_data 'btrfs subvolume show .'
}
