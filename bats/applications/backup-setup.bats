#!/usr/bin/env bats
# `verwalter setup` keeps the backup keys and settings of all nodes current.
# bats file_tags=root,young,long
load shop

setup() {
    export SITE_BACKUPS=1
    cluster_create alpha beta gamma
}

teardown() { cluster_destroy; }

# has_nodes NODE EXPECTED: the settings on NODE have these names and addresses.
has_nodes() {
    diff <(echo "$2") <(python3 -c 'import json, sys
print(*(name + "=" + node["address"] for name, node in json.load(sys.stdin)["nodes"].items()))' <"$CLUSTER/$1/etc/verwalter-backup/settings.json")
}

# storage_login FROM PROGRAM TO [ARGUMENT…]: ssh or sftp with the key of a node.
storage_login() {
    on "$1" "$2" -i /etc/verwalter-backup/node-key -oBatchMode=yes -oUserKnownHostsFile=/etc/verwalter-backup/known_hosts \
        -oHostKeyAlias="$3" "verwalter-backup@$(machine_address "$3")" "${@:4}"
}

@test "the backup files follow added, absent, reinstalled and removed nodes, and a change of the transport" {
    echo 'AllowUsers root' >"$CLUSTER/alpha/etc/ssh/sshd_config.d/hardening.conf"
    run -0 workstation verwalter setup --yes root@alpha root@beta
    contains "$output" 'a mirror doubles the volumes'
    password=$(<"$CLUSTER/alpha/etc/verwalter-backup/password")
    prints '^/repositories *$' storage_login beta sftp alpha <<<'ls -1 /'
    prints 'sftp connections only' storage_login beta ssh alpha id </dev/null
    workstation verwalter nodes add --yes root@gamma
    all='alpha=10.200.0.1 beta=10.200.0.2 gamma=10.200.0.3'
    has_nodes alpha "$all"
    prints '^nothing to change' workstation verwalter setup

    # The first node misses a change, and must not undo it.
    on alpha systemctl stop ssh
    run -1 workstation verwalter setup --yes
    has_nodes beta "$all"
    run -1 workstation verwalter setup --yes --backups off
    on alpha systemctl start ssh
    workstation verwalter setup --yes
    run ! ls "$CLUSTER"/*/etc/verwalter-backup/settings.json
    prints '^nothing to change' workstation verwalter setup
    workstation verwalter setup --yes --backups on

    old_key=$(on gamma ssh-keygen -y -f /etc/verwalter-backup/node-key | cut -d ' ' -f 2)
    server_create gamma
    workstation verwalter setup --yes
    run -1 grep -rF "$old_key" "$CLUSTER"/*/etc/verwalter-backup
    [ "$(sort -u "$CLUSTER"/*/etc/verwalter-backup/password)" = "$password" ]

    workstation verwalter nodes remove --yes gamma
    prints 'Permission denied' storage_login gamma sftp alpha </dev/null
    workstation verwalter setup --yes --transport open
    has_nodes beta "alpha=$(machine_address alpha) beta=$(machine_address beta)"
    prints '^nothing to change' workstation verwalter setup

    echo other >"$CLUSTER/beta/etc/verwalter-backup/password"
    run -1 workstation verwalter setup --yes
    contains "$output" "differs from the cluster's backup password"
    grep -x other "$CLUSTER/beta/etc/verwalter-backup/password"
}
