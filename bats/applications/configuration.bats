#!/usr/bin/env bats
# Changes of the cluster directory: plans, outdated checkouts and edited sandboxes.
# bats file_tags=root,young
load shop

setup_file() { shop_create alpha; }
teardown_file() { cluster_destroy; }
setup() { shop_reset; }
teardown() { shop_report; }

new() { workstation verwalter new "$@"; }

@test "new prints its plan, and --dry-run changes nothing" {
    local before
    before=$(instances 'web|db')
    cp -aL cluster "$BATS_TEST_TMPDIR/before"
    run -0 new shop --dry-run
    [ "$output" = 'Plan: no changes' ]
    run -0 new blog --domain blog.example.com=web --dry-run
    [ "$output" = $'Plan:\n  add sandboxes/blog.yaml\n  route blog.example.com: blog/web\n  data node of blog: alpha' ]
    diff -r cluster/ "$BATS_TEST_TMPDIR/before"

    run -0 --separate-stderr new shop --domain www.example.com --json
    python3 -c 'import json, sys
plan = json.load(sys.stdin)
assert plan["files"] == {"sandboxes/shop.yaml": "change"} and plan["restarts"] == [], plan
assert plan["domains"] == [{"name": "www.example.com", "from": None, "to": "shop"}], plan' <<<"$output"
    grep -q www.example.com "$CLUSTER/alpha/etc/lithos/sandboxes/shop.yaml"
    [ "$(instances 'web|db')" = "$before" ]
}

@test "an outdated checkout restores neither a revoked key nor an earlier sandbox" {
    local old=$CLUSTER/home/old key=$CLUSTER/home/leaver installed=$CLUSTER/alpha/etc/verwalter/keys/leaver.yaml
    ssh-keygen -q -t ed25519 -N '' -f "$key"
    new shop --deploy-key "$key.pub"
    cp -aL cluster "$old"
    rm cluster/keys/leaver.yaml
    sed -i 's/^  domains:/&\n    later.example.com: web/' cluster/sandboxes/shop.yaml
    apply_configuration

    run -1 new blog --directory "$old"
    contains "$output" 'would restore the revoked key keys/leaver.yaml, overwrite sandboxes/shop.yaml;'
    [ ! -e "$old/sandboxes/blog.yaml" ]
    run -1 owner deploy --configuration "$old"
    contains "$output" 'would restore the revoked key keys/leaver.yaml, overwrite sandboxes/shop.yaml;'
    rm "$old/.revision"
    run -1 owner deploy --configuration "$old"
    [ ! -e "$installed" ]

    run -1 owner deploy --configuration "$old" --force
    contains "$output" 'keys/leaver.yaml has a revoked key'
    [ ! -e "$installed" ]
    owner deploy --configuration "$old" --force --add-key leaver
    [ -e "$installed" ]
    run -1 apply_configuration
    contains "$output" 'would remove keys/leaver.yaml, overwrite sandboxes/shop.yaml;'
    apply_configuration --force
    [ ! -e "$installed" ]
}

@test "a changed sandbox is reported as applied only after its containers have restarted" {
    local before
    before=$(instances 'web|db')
    echo 'max-fileno: many' >>cluster/sandboxes/shop.yaml
    run -1 apply_configuration
    prints 'sandboxes/shop.yaml:[0-9]+:' echo "$output"

    sed -i '$s/.*/additional-hosts: {legacy: 192.0.2.7}/' cluster/sandboxes/shop.yaml
    run -0 new shop --dry-run
    contains "$output" 'restart the services of shop'
    run -0 apply_configuration
    contains "$output" 'shop keeps its previous sandbox settings'
    [[ $output != *applied* ]]
    [ "$(instances 'web|db')" = "$before" ]

    run -0 new shop
    [ "${lines[-1]}" = 'applied: shop runs with the changed sandbox' ]
    shares_no_line "$before" "$(instances 'web|db')"
    prints legacy shop _exec db cat /etc/hosts
    run -0 new shop --dry-run
    [ "$output" = 'Plan: no changes' ]
}
