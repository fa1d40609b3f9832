#!/usr/bin/env bats
# The nodes refuse a revoked key and a detached volume, whatever a client sends.
# bats file_tags=root,young,long
load shop

setup_file() { shop_create alpha; }
teardown_file() { [ -z "${CLUSTER:-}" ] || cluster_destroy; }
setup() { shop_reset; }
teardown() { shop_report; }

@test "no client restores a revoked key without its name, even after a revocation on a full disk" {
    local key=$CLUSTER/home/leaver stale=$CLUSTER/home/stale carry=/var/lib/verwalter/carry
    ssh-keygen -q -t ed25519 -N '' -f "$key"
    is_accepted() { workstation verwalter app ps --to ssh://alpha --key "$key" shop; }
    workstation verwalter keys add "$key.pub" shop
    cp -aL cluster "$stale"
    background verwalter app exec --to ssh://alpha --key "$key" shop web sh -c 'trap "" TERM HUP; echo connected; exec sleep 4321'
    within 60 grep -q connected "$CLUSTER/output"

    on alpha sh -ec "mkdir /run/full; mount -t tmpfs -o size=4m tmpfs /run/full; cp -a $carry/. /run/full; mount --bind /run/full $carry"
    not on alpha dd if=/dev/zero of=/run/full/filler bs=4k
    run -0 workstation verwalter keys remove leaver
    contains "$output" 'No space left'
    [ "${lines[-1]}" = 'revoked leaver on all nodes' ]
    run -255 background_wait 10
    contains "$output" 'is revoked'
    within 10 not on alpha pgrep -xf 'sleep 4321'
    not is_accepted
    on alpha sh -ec 'systemctl stop verwalter; rm /run/full/filler; systemctl start verwalter'
    within 60 leader
    prints 'revoke key leaver' workstation verwalter events --audit

    run -1 workstation verwalter apply --force --cluster "$stale"
    contains "$output" 'keys/leaver.yaml has a revoked key'
    not is_accepted
    workstation verwalter keys add "$key.pub" shop --name renamed
    is_accepted

    workstation verwalter keys remove renamed
    not is_accepted
}

@test "a release file that lists its volumes only in the container files cannot detach a volume" {
    mkdir -p image/config
    echo '{"images": {"app": "image"}, "variables": {"processes": {"db": {"image": "app", "has_volume": true}}}}' >release.json
    deploy_with_volume() {
        echo "{executable: /bin/db, volumes: {/data: !Persistent {path: /$1}}}" >image/config/db.yaml
        owner deploy --release release.json --application shop --wait 0
    }
    run -1 deploy_with_volume other
    contains "$output" 'would detach the volume db'
    deploy_with_volume db
}
