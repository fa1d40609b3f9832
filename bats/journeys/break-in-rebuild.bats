#!/usr/bin/env bats
# The off-site storage and a rebuild after a break-in. The tests run in order.
# bats file_tags=root,young,long
load break-in

setup_file() {
    export URL
    cluster_create alpha
    cluster_set_up
    server_create storage
    ssh-keygen -q -t ed25519 -N '' -f "$CLUSTER/storage-key"
    cp "$CLUSTER/storage-key.pub" "$CLUSTER/storage/root/.ssh/authorized_keys"
    URL=sftp:root@$(machine_address storage):backups
    set_up --backup-to "$URL"
    play_break_in
}
teardown_file() { cluster_destroy; }
setup() { cd "$PROJECT" || return; }
teardown() { shop_report; }

set_up() { workstation verwalter setup --yes "$@" <"$CLUSTER/storage-key"; }

has_saved() {
    local state=$CLUSTER/alpha/lib/verwalter/cluster-backup
    grep -qF "$1" "$state/contents.json" && grep -q of_backup "$state/contents.json" &&
        ! grep -qE '"fingerprint":""|"checked_at":0' "$state/record.json" && ! on alpha pgrep -x restic
}

@test "the old disk opens no new off-site backup, and the new owner key does" {
    old_restic "$CLUSTER/storage/root/backups/_cluster" dump latest /etc/lithos/keys/cluster | cmp - "$CLUSTER/old-key"
    is_closed_to_old_disk "$CLUSTER/storage/root/backups" _cluster shop _log.shop

    # The new owner key reads the new backups with the manual's commands.
    {
        sed -n '/^export RESTIC_PASSWORD/,/sha256sum/p; /^(umask 077/,/^rm newest-key/p' "$VAGGA_DOCS/backups.md" | sed 's|~/.config/verwalter/owner|~/new-owner|'
        echo 'restic --no-lock -q -r "$STORAGE/shop" cat config'
    } >"$CLUSTER/plain-restic"
    workstation env -C "$CLUSTER" STORAGE="$CLUSTER/storage/root/backups/_2" sh -e plain-restic
}

@test "a rebuild starts the code of its data with the current secrets, and raises an alert for the image" {
    # Without the log, the newest data is from before the last release, and already has that release's password.
    sed -i 's/^application:.*/&\n  backup: {log: off}/' ../shop/cluster/sandboxes/shop.yaml
    workstation verwalter apply
    shop secret SECRET_KEY <<<newest
    commit_page four
    rotate_password
    within 120 has_saved "$(running)"
    machine_kill alpha
    server_create beta
    NODES=beta
    run -1 set_up --restore-from "$URL" --directory ../thief --key "$CLUSTER/home/old-owner" root@beta
    contains "$output" 'this owner key does not open the backup'
    run -0 set_up --restore-from "$URL" --directory ../shop/cluster root@beta
    contains "$output" 'an image has the earlier value of'
    shows three newest file:fresh first second
    within 150 prints 'earlier value of .*SECRET_KEY' workstation verwalter alerts
}
