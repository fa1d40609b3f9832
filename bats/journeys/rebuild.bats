#!/usr/bin/env bats
# Off-site storage, and rebuilding a cluster from it. The server `storage` has only sshd, and rclone serves S3 on the workstation.
# bats file_tags=root,young,fixture:rclone,long
load compose-shop

setup() {
    [[ $BATS_TEST_DESCRIPTION != S3* ]] || [ -x "$VAGGA_FIXTURES/rclone/bin/rclone" ] || skip "an S3 server needs micromamba"
    export SITE_BACKUPS=1
    shop_create alpha
    SECRET=$(secret alpha)
    OWNER=$CLUSTER/home/.config/verwalter/owner
    order first
}

teardown() {
    [ -n "${CLUSTER:-}" ] || return 0
    s3_stop
    shop_report
    cluster_destroy
}

secret() { https "$1" 'https://shop.example.com/cgi-bin/variable?SECRET_KEY'; }
order() { shop _exec db sh -c "echo $1 >>/data/orders" </dev/null; }

# s3_start SECRET_ACCESS_KEY
s3_start() {
    s3_stop
    mkdir -p "$CLUSTER/s3/bucket"
    with_us "$CLUSTER/workstation/run" "$VAGGA_FIXTURES/rclone/bin/rclone" serve s3 --addr "$CLUSTER_NET.1:9000" --auth-key "ada,$1" \
        "$CLUSTER/s3" 2>>"$CLUSTER/s3.log"
    S3_PID=$!
    within 60 workstation curl -s "http://$CLUSTER_NET.1:9000/"
}

s3_stop() {
    [ -z "${S3_PID:-}" ] || { kill "$S3_PID" && wait "$S3_PID"; } || true
    S3_PID=
}

# Sets $url and $CREDENTIALS.
create_sftp_storage() {
    server_create storage
    ssh-keygen -q -t ed25519 -N '' -f "$CLUSTER/storage-key"
    cp "$CLUSTER/storage-key.pub" "$CLUSTER/storage/root/.ssh/authorized_keys"
    url=sftp:root@$(machine_address storage):backups CREDENTIALS=$(<"$CLUSTER/storage-key")
}

# set_up OPTION…: `verwalter setup` with the storage credentials.
set_up() { workstation verwalter setup --yes "$@" <<<"$CREDENTIALS"; }

# replace_server OLD NEW
replace_server() {
    machine_kill "$1"
    server_create "$2"
    export NODES=$2
}

# has_saved NODE TEXT: the daemon has finished a backup whose contents have this text.
has_saved() {
    local state=$CLUSTER/$1/lib/verwalter/cluster-backup
    grep -qF "$2" "$state/contents.json" && ! grep -qE '"fingerprint":""|"checked_at":0' "$state/record.json" &&
        ! on "$1" pgrep -x restic
}

newest_version() { find "$CLUSTER/alpha/lib/verwalter/carry/versions/$1" -type f -printf '%f\n' | sort | tail -n 1; }

listing() { find "$1" -printf '%p %T@\n' | sort; }

@test "S3: wrong credentials are refused or raise an alert, and the owner key alone rebuilds the cluster" {
    url=s3:http://$CLUSTER_NET.1:9000/bucket/production
    s3_start old-secret
    CREDENTIALS=$'ada\nold-secret'
    set_up --backup-to "$url" --backup-region eu-central-1
    before=$(listing "$CLUSTER/alpha/etc/verwalter-backup")
    CREDENTIALS=$'ada\nnew-secret'
    run -1 set_up --backup-to "$url"
    contains "$output" 'alpha cannot use the off-site storage'
    [[ $output != *new-secret* ]]
    prints '^nothing to change' workstation verwalter setup
    diff <(echo "$before") <(listing "$CLUSTER/alpha/etc/verwalter-backup")
    within 90 has_saved alpha shop

    s3_start new-secret
    workstation verwalter domains add shop live.example.com
    run ! shop _backup
    contains "$output" off-site
    prints 'manual .* alpha ' shop _backups
    within 120 prints 'cannot save the configuration' workstation verwalter status
    within 180 prints 'cannot save the configuration' workstation verwalter alerts
    within 120 prints 'cannot store the backup on off-site' workstation verwalter alerts
    set_up --backup-to "$url"

    echo "http://$CLUSTER_NET.1:9000/alerts" | install -D -m 600 /dev/stdin "$CLUSTER/alpha/etc/cantal/webhook"
    cp -p "$CLUSTER"/alpha/etc/cantal/{webhook,heartbeat}
    echo 'host: 127.0.0.1' >"$CLUSTER/alpha/etc/cantal/main.carbon.yaml"
    release two
    order second
    shop _backup
    within 90 has_saved alpha "$(newest_version shop)"
    within 60 workstation verwalter status

    replace_server alpha delta
    rm -r cluster "$CLUSTER/home/.vagga.yaml" "$OWNER.pub" "${OWNER%/*}/clusters"
    before=$(listing "$CLUSTER/s3")
    sed -n '/^export RESTIC_PASSWORD/,/^restic/p' "$VAGGA_DOCS/backups.md" >"$CLUSTER/plain-restic"
    workstation env -C "$CLUSTER" STORAGE="$url" AWS_ACCESS_KEY_ID=ada AWS_SECRET_ACCESS_KEY=new-secret sh -e plain-restic
    grep -x second "$CLUSTER/volumes/db/orders"

    run -1 set_up --restore-from "$url" --key "$CLUSTER/home/.ssh/id_ed25519" root@delta
    contains "$output" 'this owner key does not open the backup'
    echo "$CREDENTIALS" >"$CLUSTER/credentials"
    background sh -c 'exec verwalter setup --yes --restore-from "$1" root@delta <"$0"' "$CLUSTER/credentials" "$url"
    within 240 grep '^unpacking' "$CLUSTER/output" || { cat "$CLUSTER/output"; false; }
    background_stop
    within 60 not on delta pgrep -x restic
    set_up --restore-from "$url" root@delta
    serves two
    serves two live
    [ "$(secret delta)" = "$SECRET" ]
    diff -r "$CLUSTER"/{alpha,delta}/etc/cantal
    [ ! -e "$CLUSTER/delta/etc/lithos/sealed" ]
    order third
    set_up --restore-from "$url" root@delta
    [ "$(shop query orders | xargs)" = 'first second third' ]
    shop _backup
    diff <(echo "$before") <(listing "$CLUSTER/s3")

    run -0 set_up --backup-to "$url"
    contains "$output" 'take over'
    shop _secret SECRET_KEY <<<replaced
    release three
    [ "$(secret delta)" = replaced ]
    echo damaged >"$CLUSTER/delta/etc/verwalter-backup/setup.json"
    run -1 set_up
    contains "$output" 'the off-site settings would be lost'
    set_up --backup-to "$url"
    set_up --backup-to none
    run -1 grep -r new-secret "$CLUSTER/delta/etc/verwalter-backup"
    # The shared SSH connection of the killed command closes after a minute.
    within 90 prints '^0$' on delta sh -c 'ss -Ht state established sport :22 | wc -l'
}

@test "SFTP: a new owner key rehearses and rebuilds, and volumes without a backup never start empty" {
    create_sftp_storage
    CREDENTIALS=$(<"$OWNER")
    run -1 set_up --backup-to "$url"
    contains "$output" 'Permission denied'
    CREDENTIALS=$(<"$CLUSTER/storage-key")
    mv "$CLUSTER"/home/.ssh/known_hosts{,.kept}
    run -1 set_up --backup-to "$url"
    contains "$output" 'your known_hosts has no key'
    mv "$CLUSTER"/home/.ssh/known_hosts{.kept,}
    on storage env RESTIC_PASSWORD=other restic -q -r /root/backups/other/_cluster init
    run -1 set_up --backup-to "$url/other"
    contains "$output" 'backups of another cluster'
    set_up --backup-to "$url"
    shop _backup

    rm "$OWNER"{,.pub}
    run -0 workstation verwalter setup --yes --replace-owner-key
    contains "$output" 'open the off-site backups'
    application_create blog
    app blog _deploy
    within 90 has_saved alpha "$(newest_version blog)"

    server_create delta
    run -1 set_up --restore-from "$url" root@delta
    contains "$output" 'alpha is still a node'
    run -1 set_up --restore-from "$url" --directory ../rehearsal root@alpha
    contains "$output" 'a rebuild needs empty servers'
    run -1 set_up --backup-to "$url" --directory ../rehearsal root@delta
    contains "$output" 'No cluster was created'
    machine_kill alpha
    rm -rf "$CLUSTER/storage/root/backups/_1/blog"
    before=$(listing cluster; listing "$CLUSTER/storage/root/backups"; cat "$CLUSTER/home/.vagga.yaml")
    run -1 set_up --restore-from "$url" --directory ../rehearsal root@delta
    contains "$output" 'blog: it was not started, because its volumes have no backup'
    contains "$output" 'still addresses another cluster'
    [ "$(secret delta)" = "$SECRET" ]
    [ ! -e "$CLUSTER/delta/lib/lithos-data/blog/db" ]
    run -1 set_up --backup-to "$url" --directory ../rehearsal
    contains "$output" 'the rebuild is unfinished'
    diff <(echo "$before") <(listing cluster; listing "$CLUSTER/storage/root/backups"; cat "$CLUSTER/home/.vagga.yaml")
    workstation verwalter clusters remove rehearsal

    replace_server delta epsilon
    echo '# not deployed' >>cluster/sandboxes/shop.yaml
    run -1 set_up --restore-from "$url" root@epsilon
    contains "$output" 'make the new cluster the default'
    grep 'not deployed' cluster/.before-rebuild/sandboxes-*/shop.yaml
    workstation verwalter apps remove --yes blog
    set_up --restore-from "$url" root@epsilon
    [ "$(shop query orders)" = first ]
    within 30 prints 'stores no backups off-site' on epsilon verwalter status

    # A private key that was restored by hand leaves a stale public key.
    cp "$OWNER.pub" "$CLUSTER/epsilon/etc/lithos/keys/cluster.pub"
    workstation verwalter setup --yes
    cmp "$CLUSTER"/{alpha,epsilon}/etc/lithos/keys/cluster.pub

    server_create epsilon
    run -1 set_up
    contains "$output" '--restore-from URL root@epsilon'
    [ ! -e "$CLUSTER/epsilon/local/bin/verwalter" ]
}

# bats test_tags=system
@test "SFTP: a backup from before the last release is rebuilt with its own release and the current secrets, and no job runs" {
    create_sftp_storage
    set_up --backup-to "$url"
    first=$(newest_version shop)
    shop secret SECRET_KEY <<<replaced
    release two
    within 90 prints 'before migrate .*off-site' shop _backups
    within 90 has_saved alpha "$(newest_version shop)"
    within 90 has_saved alpha "\"version\": \"$first\""

    replace_server alpha delta
    run -0 set_up --restore-from "$url" root@delta
    contains "$output" "the earlier release $first, which starts instead"
    serves one
    [ "$(secret delta)" = replaced ]
    [ "$(shop query migrations)" = one ]
    server_use_whole_disk delta
    release two
    [ "$(shop query migrations | xargs)" = 'one two' ]
}

@test "a second owner rebuilds after a retired key, with the secrets of the data" {
    create_sftp_storage
    ssh-keygen -q -t ed25519 -N '' -f "$CLUSTER/home/second"
    chown --reference "$OWNER" "$CLUSTER"/home/second*
    on alpha sed -i "/^owners:/s|]\$|, \"$(cut -d ' ' -f 1,2 "$CLUSTER/home/second.pub")\"]|" /etc/verwalter/accept.yaml
    set_up --backup-to "$url"
    workstation verwalter rotate-key
    [ "$(grep -c ^v2: cluster/secrets-key.encrypted)" = 2 ]
    first=$(newest_version shop)
    shop secret SECRET_KEY <<<replaced
    release two
    within 90 prints 'before migrate .*off-site' shop backups
    within 90 has_saved alpha "$(newest_version shop)"
    within 90 has_saved alpha "\"version\": \"$first\""

    replace_server alpha delta
    rm "$OWNER"
    run -0 set_up --restore-from "$url" --restore-secrets --key "$CLUSTER/home/second" root@delta
    contains "$output" 'returning to the earlier value of SECRET_KEY'
    serves one
    [ "$(secret delta)" = "$SECRET" ]
}

@test "a rebuild beside a cluster that still responds is sealed and sends no heartbeat, until it becomes production" {
    connects() { on "$1" lithos exec shop/db nc -w 3 "$(machine_address storage)" 22 -e true </dev/null; }
    create_sftp_storage
    echo "http://$(machine_address storage):9/beat" | install -D -m 600 /dev/stdin "$CLUSTER/alpha/etc/cantal/heartbeat"
    set_up --backup-to "$url"
    shop backup
    within 90 has_saved alpha shop
    connects alpha

    server_create delta
    run -0 set_up --restore-from "$url" --directory ../spare root@delta
    contains "$output" 'alpha still responds'
    contains "$output" "spare --unseal --backup-to $url"
    [ "$(secret delta)" = "$SECRET" ]
    not connects delta
    [ ! -e "$CLUSTER/delta/etc/cantal/heartbeat" ]
    run -1 set_up --directory ../spare --backup-to "$url"
    contains "$output" 'add --unseal'

    # A workstation that does not know the old cluster finds it through its domain.
    machine_kill delta
    rm -r "${OWNER%/*}/clusters"
    server_create epsilon
    run -0 set_up --restore-from "$url" --directory ../successor root@epsilon
    contains "$output" 'shop.example.com still responds'
    not connects epsilon
    machine_kill alpha
    set_up --directory ../successor --unseal --backup-to "$url"
    within 60 connects epsilon
    within 60 secret epsilon
    cmp "$CLUSTER"/{alpha,epsilon}/etc/cantal/heartbeat
    prints '^nothing to change' workstation verwalter setup --directory ../successor --unseal
}

@test "a rebuilt cluster stays behind its proxy" {
    create_sftp_storage
    set_up --backup-to "$url" --behind-proxy 0.0.0.0:8080
    shop backup
    within 90 has_saved alpha shop
    replace_server alpha delta
    run -0 set_up --restore-from "$url" root@delta
    contains "$output" 'restored --behind-proxy 0.0.0.0:8080'
    prints '^one$' https delta http://shop.example.com:8080/version
    not prints ':(80|443) ' on delta ss -Hlntu
}
