#!/usr/bin/env bats
# Backups, restores, moves and recoveries on three servers, with real restic, rsync, sshd and cgroups. The main paths are in the
# journeys first-week and lost-server.
# bats file_tags=root,young,long
load shop
load data

setup_file() { writable_shop_create alpha beta gamma; }
teardown_file() { cluster_destroy; }
setup() {
    shop_reset
    node=$(data_node)
    other=$(other_node "$node")
    volume=$CLUSTER/$node/lib/lithos-data/shop/db
}
teardown() { shop_report; }

has_alert() { prints "$1" on_running_nodes cantal alerts; }

@test "a restore undoes a destructive migration together with its release, and --undo reverses both" {
    within 60 prints '^last backup: .* ago, on [a-z]+, [a-z]+$' shop _ps
    write_row teapot
    sed -i 's|^        job: true|&\n        volumes: {/work/data: !Persistent {name: db}}|' vagga.yaml
    echo 'echo destroyed >/work/data/writes' >>migrate.sh
    run -0 release two
    contains "$output" "backing up the volumes on $node before job migrate"
    [ "$(served_rows)" = destroyed ]

    within 60 backup_before_migration
    id=$(backup_before_migration)
    run -1 shop _restore "$id" <<<no
    contains "$output" 'nothing was changed'
    contains "$output" 'No job runs'
    migrations=$(grep -c 'Starting "shop/migrate' "$CLUSTER"/*/log/lithos/stderr/shop.log)
    # On a terminal, the release is the offered default.
    run -0 workstation script -qec "vagga --on shop _restore $id" /dev/null <<<$'\nshop'
    contains "$output" 'No job runs'
    prints '✔.* stopping the services' echo "$output"
    not contains "$output" '{"'
    serves_row teapot
    serves one
    not prints 'the newest release' shop _ps
    prints "^$id .* $(shop _ps --json | jq -r .version)\$" shop _backups
    # Scripts rely on the column order of 0.14.0.
    prints '^ID +TIME +REASON +SIZE +PAUSE +COPIES +VERIFIED +RELEASE( |$)' shop _backups

    shop _restore --undo --yes
    [ "$(served_rows)" = destroyed ]
    within 60 grep -q '"after restore"' "$volume/../../.shop/backups.json"
    serves two
    [ "$(grep -c 'Starting "shop/migrate' "$CLUSTER"/*/log/lithos/stderr/shop.log)" = "$migrations" ]
    run -1 shop _restore --undo --yes
    contains "$output" 'already undone'

    run -2 shop _restore "$id" --yes --with-release --data-only
    shop _restore "$id" --yes
    serves one
    shop _restore --undo --yes
    serves two
    run -0 shop _restore "$id" --yes --data-only
    contains "$output" 'although the data belongs to'
    serves_row teapot
    serves two
    # No job has migrated this data, so its backups belong to the earlier release.
    shop _backup
    shop _backups --json | jq -e --arg id "$id" '.backups | .[0].release == (.[] | select(.id == $id) | .release)'
    shop _restore --undo --yes
}

@test "ps stops recommending a restore that has been done" {
    release working
    echo 'exit 3' >>migrate.sh
    run -10 release failing
    id=$(shop _ps | grep -oP 'vagga restore --on shop \K\w+' | head -n 1)
    within 60 prints "^$id " shop _backups
    shop _restore --yes "$id"
    run -0 shop _ps
    contains "$output" 'the data has been restored since'
    not contains "$output" 'vagga restore'
}

@test "a deployment waits for a restore that is unpacking, and is preceded by a snapshot although it runs no job" {
    shop _backup
    install -m 755 /dev/stdin "$CLUSTER/$node/local/bin/restic" <<'SH'
#!/bin/sh
case " $* " in *' --no-lock restore '*) while [ -e /usr/local/bin/hold ]; do sleep 0.2; done ;; esac
exec /usr/bin/restic "$@"
SH
    touch "$CLUSTER/$node/local/bin/hold"
    background vagga --on shop _restore --yes
    within 60 prints 'a restore is unpacking' shop _ps
    echo waited >www/version
    shop _deploy --skip-jobs --detach-volume db --wait 0
    within 60 prints 'waiting for the restore to finish' shop _ps
    not serves waited
    rm "$CLUSTER/$node/local/bin/hold"
    background_wait
    rm "$CLUSTER/$node/local/bin/restic"
    within 90 serves waited
    within 60 prints ' before release ' shop _backups
}

@test "a hanging destination delays neither a release nor the other copy, and gets the missed backups later" {
    third=$(running_nodes | grep -vx -e "$node" -e "$other")
    install /dev/stdin "$CLUSTER/$node/local/bin/ssh" <<SH
#!/bin/sh
case "\$*" in *Alias=$other*) while [ -e "\$0" ]; do sleep 0.5; done ;; esac
exec /usr/bin/ssh "\$@"
SH
    known=$(jq -c '[.backups[].id]' "$volume/../../.shop/copies.json")
    # has_new_backups DESTINATION
    has_new_backups() {
        jq -e --argjson known "$known" "[.backups[] | select(.copies.$1 and (.reason | startswith(\"before\"))).id] - \$known | length == 2" \
            "$volume/../../.shop/copies.json"
    }
    release first
    release second
    within 60 has_new_backups "$third"
    within 30 prints "of shop (is|are) not on $other yet" on "$node" verwalter status
    rm "$CLUSTER/$node/local/bin/ssh"
    within 150 has_new_backups "$other"
}

@test "one volume is restored and one file is downloaded, without touching the rest" {
    restores_one_volume "$node"
    run -1 shop _backups --download db/missing
    contains "$output" 'check the path'
    run -2 shop _restore --yes --undo --volume db
    id=$(shop _backups --json | jq -r .latest)
    within 60 prints "\"id\": ?\"$id\"" daemon_curl "$other" "http://127.0.0.1:8379/v1/node/$node/v1/applications/shop/backups"
}

@test "a move copies zeros that replace the end of a file, and keeps the holes of a changed file" {
    head -c 300000 /dev/urandom >"$volume/zeroed"
    truncate -s 4M "$volume/sparse"
    hold_after_first_pass "$other"
    background verwalter move shop "$other"
    within 60 test -e "$CLUSTER/$other/lib/copied"
    dd if=/dev/zero of="$volume/zeroed" bs=1000 seek=200 count=100 conv=notrunc
    echo changed | dd of="$volume/sparse" bs=1M seek=2 conv=notrunc
    before=$(cd "$volume" && sha256sum zeroed sparse)
    rm "$CLUSTER/$other/local/bin/rsync"
    background_wait
    moved=$CLUSTER/$other/lib/lithos-data/shop/db
    (cd "$moved" && sha256sum --check <<<"$before")
    [ "$(du -k "$moved/sparse" | cut -f 1)" -lt 1000 ]
    rm "$moved"/{zeroed,sparse}
    within 30 test ! -e "$volume"
}

@test "Ctrl-C or a power cut of either node during a move leaves one database with every write" {
    for fault in last:ctrl-c first:target last:target last:source committed:source committed:target; do
        node=$(data_node)
        other=$(other_node "$node")
        echo "$fault while moving from $node to $other"
        write_row "$fault"
        case $fault in
            first:*) hold_after_first_pass "$other" ;;
            last:*) hold_in_last_pass "$other" ;;
        esac
        background verwalter move shop "$other"
        expected=$node victim=$other
        if [[ $fault == committed:* ]]; then
            expected=$other
            within 90 grep 'starting the services' "$CLUSTER/output"
        else
            within 90 test -e "$CLUSTER/$other/lib/copied"
        fi
        [[ $fault != *:source ]] || victim=$node
        if [[ $fault == *:ctrl-c ]]; then
            kill -INT -- "-$(<"$CLUSTER/background")"
            within 25 has_one_database
        else
            machine_kill "$victim"
            server_boot "$victim"
            background_wait || true
        fi
        rm -f "$CLUSTER/$other/local/bin/rsync"
        within 120 has_one_database
        [ "$(data_node)" = "$expected" ]
        serves_row "$fault"
        within 180 is_healthy
    done
}

@test "a missing volume is not created again, and a restore brings it back" {
    write_row kept
    shop _backup
    machine_kill "$node"
    rm -r "$volume"
    server_boot "$node"
    within 90 prints "the volume db is missing on $node" shop _ps
    holds_for 10 test ! -e "$volume"
    run -1 shop _backup
    contains "$output" 'lacks the volume db'
    shop _restore --yes
    serves_row kept
}

@test "a failed snapshot stops a deployment unless --no-backup is given, and never a rollback" {
    sed -i 's/^free:.*/free: 1000T/' "$CLUSTER/$node/etc/verwalter/accept.yaml"
    head -c 1M /dev/urandom >"$volume/new"
    run -1 shop _backup
    sed -i 's/^free:.*/free: 0%/' "$CLUSTER/$node/etc/verwalter/accept.yaml"
    on "$node" mount -t tmpfs -o size=64k tmpfs /var/lib/lithos-data/.shop/snapshot
    run -10 release three
    contains "$output" 'pass --no-backup'
    has_rows 0 three migrations
    run -10 shop _deploy --skip-jobs
    contains "$output" 'pass --no-backup'
    not serves three
    shop _deploy --no-backup
    has_rows 1 three migrations
    shop _rollback
    not serves three
    on "$node" umount /var/lib/lithos-data/.shop/snapshot
    shop _deploy
    shop _backup
}

@test "an outage that ends together with the check of a repository is not reported as damage" {
    install -m 755 /dev/stdin "$CLUSTER/$node/local/bin/restic" <<'SH'
#!/bin/sh
case " $* " in *' --read-data '*) rm "$0"; exec unshare --net /usr/bin/restic "$@" ;; esac
exec /usr/bin/restic "$@"
SH
    shop _backup --check
    [ ! -e "$CLUSTER/$node/local/bin/restic" ]
}

@test "a damaged or full repository raises an alert, and the other copy serves a restore" {
    write_row intact
    shop _backup
    repository=/var/lib/verwalter-backup/repositories
    on "$other" find "$repository/shop/data" -type f -exec dd if=/dev/zero of={} bs=20 count=1 seek=1 conv=notrunc status=none \;
    run -0 shop _restore --yes
    contains "$output" "cannot unpack the copy on $other"
    serves_row intact
    run -1 shop _backup --check
    within 120 has_alert "critical.*repository on $other failed its check"
    on "$other" rm -r "$repository/shop"
    shop _backup --check

    on "$other" sh -c 'mount -t tmpfs -o size=4k tmpfs "$0" && echo >"$0/filler"' "$repository"
    run -1 shop _backup
    [[ $output =~ backup\ [0-9a-f]+\ is\ on ]]
    within 150 has_alert "cannot store the backup on $other: its disk is full"
    on "$other" umount "$repository"
    within 300 is_healthy
}

@test "the only copy from before a migration is never overwritten" {
    write_row precious
    for name in $NODES; do on "$name" chmod 0 /var/lib/verwalter-backup/repositories; done
    release unsaved
    echo destroyed >"$volume/writes"
    run -1 shop _backup
    contains "$output" 'has the only copy'
    for name in $NODES; do on "$name" chmod 700 /var/lib/verwalter-backup/repositories; done
    shop _backup
    run -0 shop _restore --yes --data-only "$(backup_before_migration | head -n 1)"
    serves_row precious
    [[ $output =~ --undo\ ([0-9]+) ]]
    number=${BASH_REMATCH[1]}
    shop _restore --yes
    shop _restore --yes --undo "$number"
    [ "$(served_rows)" = destroyed ]
}

@test "data moves to btrfs, is backed up there without a pause, and does not start without the mount" {
    on "$other" truncate -s 300M /var/lib/btrfs.img
    on "$other" mkfs.btrfs -q /var/lib/btrfs.img
    on "$other" mount -o loop /var/lib/btrfs.img /var/lib/lithos-data
    workstation verwalter move shop "$other"
    write_row on-btrfs
    shop _backup
    on "$other" btrfs subvolume show /var/lib/lithos-data/.shop/snapshot/data
    shop _restore --yes
    serves_row on-btrfs
    on "$other" btrfs subvolume show /var/lib/lithos-data/shop

    machine_kill "$other"
    server_boot "$other"
    within 90 prints 'mount the right disk' on "$other" verwalter status
    [ ! -e "$CLUSTER/$other/lib/lithos-data/shop/db" ]
    on "$other" mount -o loop /var/lib/btrfs.img /var/lib/lithos-data
    within 120 serves_row on-btrfs
    workstation verwalter move shop "$node"
    within 30 on "$other" test ! -e /var/lib/lithos-data/shop/db
    machine_kill "$other"
    server_boot "$other"
    within 180 is_healthy
    # A backup that was being copied to the node at its power cut fails once, and must not affect the next test.
    within 120 shop _backup
}

@test "a stuck timer raises an alert, and backups can be turned off" {
    set_backup '{every: 1m}'
    on "$node" sh -c 'touch /run/stuck; setsid -f flock /run/verwalter-backup/shop/backup.lock sh -c "while [ -e /run/stuck ]; do sleep 1; done"' &>/dev/null 3>&-
    sleep 170
    within 180 has_alert 'no backup has reached'
    on "$node" rm /run/stuck
    within 120 is_healthy
    set_backup off
    within 60 prints 'backups are off' shop _ps
    set_backup on
}

@test "a lost data node that was only cut off reports its diverged data after it reconnects" {
    shop _backup
    cluster_split "$(running_nodes | grep -vx "$node" | xargs)" "$node"
    within 90 prints 'verwalter recover shop' shop _ps
    workstation verwalter recover shop --yes
    on "$node" lithos exec shop/db sh -c 'echo diverged >>/data/writes'
    cluster_heal
    within 180 has_alert "$node has superseded data"
    grep -x diverged "$CLUSTER/$node"/lib/lithos-data/.shop/superseded-*/db/writes
    rm -r "$CLUSTER/$node"/lib/lithos-data/.shop/superseded-*
    has_one_database
}

@test "an erased data node is recovered in place, and can then be drained and removed" {
    write_row survivor
    shop _backup
    # A lock that a crashed restic has left.
    locks=$CLUSTER/$other/lib/verwalter-backup/repositories/shop/locks
    lock=$locks/$(openssl rand -hex 32)
    echo stale >"$lock"
    server_create "$node"
    cluster_set_up
    within 90 prints 'was reinstalled' shop _ps
    workstation verwalter recover shop "$node" --yes
    serves_row survivor
    [ ! -e "$lock" ]
    run -1 workstation verwalter nodes remove "$node" --yes
    contains "$output" --move-data
    workstation verwalter drain "$node" --move-data
    workstation verwalter nodes remove "$node" --yes
    machine_kill "$node"
    serves_row survivor
    shop _backup
}
