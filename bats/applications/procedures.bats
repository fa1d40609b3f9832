#!/usr/bin/env bats
# Runs the commands of the numbered data procedures in the manuals of today and of 0.14.0, with real PostgreSQL and as an ordinary user.
# bats file_tags=root,young,long
load shop
load real-programs
load manual-steps

setup_file() {
    local prefix name
    export SITE_BACKUPS=1
    cluster_create alpha
    git rm -qr .
    cp -r "$SITE_FILES/procedures/." .
    cp busybox.tar postgres/
    prefix=$(printf '%s\n' /usr/lib/postgresql/* | tail -n 1)
    postgres_archive psql.tar "$prefix" psql
    postgres_archive postgres/postgres.tar "$prefix" "${POSTGRES_PROGRAMS[@]}"
    echo .vagga >.gitignore
    commit 'Use PostgreSQL'
    workstation_drop_root
    cluster_set_up
    for name in shop staging; do
        workstation verwalter new "$name" --domain "$name.example.com"
        app "$name" _secret DB_PASSWORD --random
    done
    shop _deploy || { show_logs; return 1; }
}

teardown_file() { cluster_destroy; }

setup() {
    cd "$PROJECT" || return
    NODES=$(sed 's/.* //' "$CLUSTER/hosts" | grep -vx storage | xargs)
    ITEM=item$BATS_TEST_NUMBER
    within 60 orders shop "?$ITEM" -X POST
}

teardown() { shop_report; }

# orders APPLICATION [QUERY CURL_OPTION…]
orders() { https "$(running_nodes | head -n 1)" "https://$1.example.com/cgi-bin/orders${2:-}" "${@:3}"; }
has_item() { prints "^$ITEM\$" orders "$1"; }
major_version() { shop _exec "$1" cat /var/lib/postgresql/data/PG_VERSION; }

# next_second: prints a time after all earlier writes and before all later ones.
next_second() { sleep 1; date -u +%FT%TZ; }
has_current_log() { prints "^PostgreSQL log of postgres[a-z, ]*: under 1m old on .*$1" shop _ps; }

# store_log: returns once a destination has the writes so far. The refusal comes after the data node has stored its log.
store_log() { run -1 shop _restore --at "$(next_second)" --other-volumes keep <<<no && contains "$output" 'data as of'; }

released_page() { git -c safe.directory='*' -C "$VAGGA_SOURCE" show "0e96e655:docs/operations/$1.md"; }

# follow_released RELEASED_PAGE HEADING STEP…: runs the commands of these steps of docs/backups.md. RELEASED_PAGE is their page in the manual
# of 0.14.0. Users have copied its commands into scripts, so a procedure whose commands change needs a test of each version.
follow_released() {
    local step
    for step in "${@:3}"; do
        # A restore returns to the release by default. database-releases.bats passes the option.
        released_page "$1" | step_commands "$2" "$step" | sed 's/ --with-release//' |
            diff - <(step_commands "$2" "$step" <"$VAGGA_DOCS/backups.md") || { echo "step $step of \"$2\" differs from that of 0.14.0"; return 1; }
    done
    follow backups "${@:2}"
}

# leave_exclusive_lock REPOSITORY: imitates a server that was lost while it pruned. restic waits for the new password, and is killed.
leave_exclusive_lock() {
    rm -f "$1"/locks/*
    mkfifo "$CLUSTER/new-password"
    restic --no-cache -r "$1" -p "$CLUSTER/alpha/etc/verwalter-backup/password" key passwd --new-password-file "$CLUSTER/new-password" 3>&- &
    # Opening the FIFO waits until restic holds the lock.
    timeout 120 bash -c 'exec 9>"$0" && kill -KILL "$1"' "$CLUSTER/new-password" $!
    wait $! || [ $? -eq 137 ]
}

@test "the manual: undo a migration" {
    local procedure=(backups 'Undo a migration')
    workstation sh -c "echo 'delete from orders;' >>schema.sql"
    shop _deploy
    not has_item shop
    within 60 prints 'before migrate' shop _backups
    run -0 follow_released "${procedure[@]}" 1
    BACKUP=$(awk '/before migrate/ { print $1; exit }' <<<"$output")
    follow_released "${procedure[@]}" 2
    has_item shop
    workstation sed -i 's/^delete/select/' schema.sql
    follow_released "${procedure[@]}" 3
    has_item shop
}

@test "the manual: get deleted rows back" {
    local second
    within 90 has_current_log alpha
    prints '^all copies are on this server' shop _ps
    orders shop '?late' -X POST
    second=$(next_second)
    shop _exec db psql -U postgres -c 'delete from orders'
    orders shop '?later' -X POST
    STEP_EDITS="s/2027-01-05 14:03:20/$second/; s/^verwalter apps remove .*/& --yes/" follow backups 'Get deleted rows back' 1 2 3 4
    [ "$(orders shop | grep -cx -e "$ITEM" -e late -e later)" = 3 ]
    prints '^restore --at covers .* to now$' shop _backups
}

@test "a restore to a time needs a decision about other volumes, returns to that release, and can be undone" {
    local second version photo=/var/lib/lithos-data/shop/uploads/photo
    on alpha sh -c "mkdir ${photo%/*} && echo first >$photo"
    within 60 on alpha grep -q uploads /run/verwalter-backup/shop/log.json
    shop _backup
    on alpha sh -c "echo second >$photo"
    workstation sh -c 'echo -- first >>schema.sql'
    shop _deploy
    version=$(shop _ps --json | jq -r .version)
    within 30 on alpha grep -qF "\"$version\"" /run/verwalter-backup/shop/log.json
    orders shop '?wanted' -X POST
    second=$(next_second)
    on alpha sh -c "echo third >$photo"
    workstation sh -c 'echo -- second >>schema.sql'
    shop _deploy
    orders shop '?unwanted' -X POST

    run -1 shop _restore --yes --at 2020-01-01
    contains "$output" 'does not cover 20'
    run -2 shop _restore --yes --at 2999-01-01
    run -1 shop _restore --yes --at "$second"
    contains "$output" "uploads cannot be restored to $second"
    shop _restore --yes --at "$second" --other-volumes keep
    [ "$(orders shop | grep wanted)" = wanted ]
    [ "$(on alpha cat "$photo") $(shop _ps --json | jq -r .version)" = "third $version" ]
    shop _restore --yes --undo
    prints '^unwanted$' orders shop
    shop _restore --yes --at "$second" --other-volumes backup
    [ "$(orders shop | grep wanted) $(on alpha cat "$photo")" = 'wanted second' ]
    shop _stop
    run -11 shop _restore --yes --at "$second" --other-volumes keep --data-only
    contains "$output" 'has not started, so the result is not verified'
    shop _start
    [ "$(orders shop | grep wanted)" = wanted ]
    on alpha rm -r "${photo%/*}"
    within 60 on alpha grep -qF '"volumes":["postgres"]' /run/verwalter-backup/shop/log.json
    shop _backup
}

@test "a damaged log changes nothing, and leaves the ordinary backups usable" {
    local second data=$CLUSTER/alpha/lib/verwalter-backup/repositories/_log.shop
    within 120 has_current_log alpha
    orders shop '?undamaged' -X POST
    second=$(next_second)
    store_log
    find "$data/data" -type f -exec dd if=/dev/zero of={} bs=20 count=1 seek=1 conv=notrunc status=none \;
    run -1 shop _restore --yes --at "$second"
    contains "$output" 'nothing was changed, because the log cannot be used'
    prints '^undamaged$' orders shop
    run -1 shop _backup --check
    contains "$output" "_log.shop with PostgreSQL's log on alpha failed its check"
    [[ $output != *'the repository on alpha failed'* ]]
    rm -r "$data"
    shop _backup --check
    shop _restore --yes
    prints '^undamaged$' orders shop
}

@test "the manual of 0.14.0: copy production data to staging" {
    shop _backup
    app staging _deploy
    not has_item staging
    mkdir "$CLUSTER/manual"
    released_page staging >"$CLUSTER/manual/staging.md"
    VAGGA_DOCS=$CLUSTER/manual run -1 follow staging 'Copy production data' 1
    contains "$output" --unsealed
    VAGGA_DOCS=$CLUSTER/manual STEP_EDITS='s/--from shop/& --unsealed/' follow staging 'Copy production data' 1 2 3
    within 30 has_item staging
    has_item shop
}

@test "the manual: copy production data to the workstation" {
    shop _backup
    run follow_released staging 'Copy production data to your workstation' 1 2 3
    workstation curl -sS http://127.0.0.1:8000/cgi-bin/orders >"$CLUSTER/answer" || true
    workstation vagga down
    [ "$status" -eq 0 ]
    grep -x "$ITEM" "$CLUSTER/answer"
}

@test "the workstation gets the data of a second after the last backup" {
    local second
    within 120 has_current_log alpha
    orders shop '?before-the-second' -X POST
    second=$(next_second)
    orders shop '?after-the-second' -X POST
    workstation vagga restore --from shop --at "$second" --yes
    workstation vagga up --wait db
    run workstation vagga exec db psql -U postgres -Atc "select item from orders where item like '%-the-second'"
    workstation vagga down
    [ "$output" = before-the-second ]
}

@test "on a disk that is almost full, the log goes and the backup succeeds" {
    local second disk=/var/lib/verwalter-backup/repositories
    within 120 has_current_log alpha
    second=$(next_second)
    store_log
    on alpha sh -ec 'mkdir /srv/small; mount -t tmpfs -o size=500m tmpfs /srv/small; cp -a "$0" /srv/small/
        mount --bind /srv/small/repositories "$0"
        fallocate -l $(($(df -m --output=avail "$0" | tail -n 1) - 25))M /srv/small/filler' "$disk"
    shop _backup
    run -1 shop _restore --yes --at "$second"
    contains "$output" 'log of a PostgreSQL database'
    on alpha sh -ec 'umount -l "$0" /srv/small' "$disk"
    shop _backup --check
}

# bats test_tags=fixture:postgresql
@test "the manual: upgrade to the next major version of PostgreSQL, and return to the old one" {
    [ -x "$VAGGA_FIXTURES/postgresql/bin/postgres" ] || skip "a second version of PostgreSQL needs micromamba"
    local procedure=(backups 'Upgrade PostgreSQL to a new major version') old new
    workstation cp -r postgres upgraded
    postgres_archive upgraded/postgres.tar "$VAGGA_FIXTURES/postgresql" "${POSTGRES_PROGRAMS[@]}"
    workstation git add upgraded
    sed -n '/^  db:/,$p' compose.yaml | sed -E 's/^  db:/  db18:/; s/("|^  |build: )postgres/\1upgraded/' >"$CLUSTER/db18.yaml"
    workstation sed -i -e '/^volumes:/d' -e "/healthcheck.*pg_isready/r $CLUSTER/db18.yaml" compose.yaml
    follow_released "${procedure[@]}" 1
    old=$(major_version db) new=$(major_version db18)
    [ "$new" -gt "$old" ]
    follow_released "${procedure[@]}" 2 3
    workstation sed -i -e '/^  db:/,/healthcheck/d; /^  postgres:/d' -e 's/@db/&18/; s/ db: {/ db18: {/' compose.yaml
    follow_released "${procedure[@]}" 4
    has_item shop
    orders shop '?upgraded' -X POST
    prints '^upgraded$' shop _exec db18 psql -Atc 'table orders'

    workstation git checkout compose.yaml
    shop _deploy --detach-volume upgraded
    has_item shop
    not prints '^upgraded$' orders shop
}

@test "the manual: recover from a lost data node" {
    server_create gamma delta
    workstation verwalter nodes add --yes root@gamma
    server_use_whole_disk gamma
    within 60 workstation verwalter move shop gamma
    has_item shop || { head -n 40 "$CLUSTER/gamma/log/lithos/stderr/shop.log"; false; }
    shop _backup
    within 120 has_current_log alpha
    orders shop '?after-the-backup' -X POST
    store_log
    machine_kill gamma
    within 60 prints 'unreachable' shop _ps
    follow_released backups 'Recover from a lost data node' 2 3
    server_use_whole_disk delta
    follow_released backups 'Recover from a lost data node' 4
    has_item shop
    prints '^after-the-backup$' orders shop
    orders shop '?recovered' -X POST
}

@test "the manual: rebuild a lost cluster" {
    server_create storage
    ssh-keygen -q -t ed25519 -N '' -f "$CLUSTER/storage-key"
    cp "$CLUSTER/storage-key.pub" "$CLUSTER/storage/root/.ssh/authorized_keys"
    STORAGE=sftp:root@$(machine_address storage):backups
    workstation verwalter apps remove --yes staging
    workstation verwalter setup --yes --backup-to "$STORAGE" <"$CLUSTER/storage-key"
    shop _backup
    has_saved() { grep -l '"fingerprint":"[^"]' "$CLUSTER"/*/lib/verwalter/cluster-backup/record.json; }
    within 120 has_saved
    within 120 has_current_log off-site
    orders shop '?off-site-log' -X POST
    # This is the promised limit.
    sleep 60
    machine_kill $(running_nodes)
    leave_exclusive_lock "$CLUSTER/storage/root/backups/_cluster"
    server_create delta
    NODES="delta"
    follow_released rebuild 'Rebuild a lost cluster' 3 <"$CLUSTER/storage-key"
    server_use_whole_disk delta
    run ! follow_released rebuild 'Rebuild a lost cluster' 5 <"$CLUSTER/storage-key"
    contains "$output" 'the lock of a lost server expires after 30 minutes'
    # The test does not wait that long.
    rm "$CLUSTER"/storage/root/backups/*/locks/*
    follow_released rebuild 'Rebuild a lost cluster' 5 <"$CLUSTER/storage-key"
    within 30 has_item shop
    prints '^off-site-log$' orders shop
    orders shop '?rebuilt' -X POST
    prints ' is on .*off-site' shop _backup
}
