#!/usr/bin/env bats
# A team that uses the real release 0.16.0 next to the current one, on a server that was upgraded from it.
# bats file_tags=root,young,release,fixture:release-0_16_0
load shop

setup_file() {
    export OLD=$VAGGA_FIXTURES/release-0.16.0/bin
    [ -d "$OLD" ] || return 0
    local new
    new=$(dirname "$(command -v vagga)")
    PATH=$OLD:$PATH cluster_create alpha
    echo 'start-first: [worker]' >>shop.deploy.yaml
    cluster_set_up
    application_create shop --data alpha
    shop _deploy || { show_logs; return 1; }
    cp -rL "$OLD" "$CLUSTER/old"
    not workstation env PATH="$new:/usr/bin:/bin" vagga --on shop secret SECRET_KEY <<<guessable 2>"$CLUSTER/refusal"
    cluster_upgrade
    within 60 leader
}

teardown_file() { [ -z "${CLUSTER:-}" ] || cluster_destroy; }
teardown() { [ -z "${CLUSTER:-}" ] || shop_report; }

setup() {
    [ -d "$OLD" ] || skip "this clone lacks the release's commit"
    shop_reset
}

old() { workstation timeout 600 env PATH="$CLUSTER/old:/usr/bin:/bin" "$@"; }
old_shop() { unlink_storage . && old vagga --on shop "$@"; }
starts_first() { workstation verwalter app describe shop | jq -e .processes.worker.starts_first; }

@test "0.16.0 restarts, stops, deploys and rolls back after the current version has deployed" {
    release two
    starts_first
    worker=$(instances worker)
    old_shop _restart worker
    shares_no_line "$worker" "$(instances worker)"
    old_shop _stop cache
    has_instances 0 cache
    starts_first

    echo three >www/version
    old_shop _deploy
    serves three
    old_shop _rollback
    serves two
    starts_first
    prints ' rollback' old_shop _releases
}

@test "a plain hash of 0.16.0 is replaced without a restart, and 0.16.0 deploys the new form" {
    grep 'cannot store a secret safely: verwalter on alpha' "$CLUSTER/refusal"
    [ -s cluster/secrets-key.encrypted ]
    old_shop _secret SECRET_KEY <<<hunter2
    grep k1kWrosK shop.deploy.yaml
    release two
    before=$(instances '[a-z]+')
    shop _secret SECRET_KEY <<<hunter2
    not grep k1kWrosK shop.deploy.yaml
    shop _deploy
    [ "$(instances '[a-z]+')" = "$before" ]

    shop _secret SECRET_KEY <<<replaced
    old_shop _deploy
    [ "$(https alpha 'https://shop.example.com/cgi-bin/variable?SECRET_KEY')" = replaced ]
}

@test "no client restores a revoked key without its name, even after a revocation on a full disk" {
    local key=$CLUSTER/home/leaver stale=$CLUSTER/home/stale carry=/var/lib/verwalter/carry
    ssh-keygen -q -t ed25519 -N '' -f "$key"
    is_accepted() { workstation verwalter app ps --to ssh://alpha --key "$key" shop; }
    old verwalter keys add "$key.pub" shop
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

    for client in old workstation; do
        run -1 "$client" verwalter apply --force --cluster "$stale"
        contains "$output" 'keys/leaver.yaml has a revoked key'
    done
    not is_accepted
    workstation verwalter keys add "$key.pub" shop --name renamed
    is_accepted

    old verwalter keys remove renamed
    not is_accepted
}

@test "a release file that lists its volumes only in the container files cannot detach a volume" {
    mkdir -p image/config
    echo '{"images": {"app": "image"}, "variables": {"processes": {"db": {"image": "app", "has_volume": true}}}}' >release.json
    deploy_with_volume() {
        echo "volumes: {/data: !Persistent {path: /$1}}" >image/config/db.yaml
        owner deploy --release release.json --application shop --wait 0
    }
    run -1 deploy_with_volume other
    contains "$output" 'would detach the volume db'
    deploy_with_volume db
}
