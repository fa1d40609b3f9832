#!/usr/bin/env bats
# Release files that vagga would never write, deployed with a key that is limited to the application `staging`.
# bats file_tags=root,young,long
load shop

setup_file() {
    shop_create alpha
    ssh-keygen -q -t ed25519 -N '' -f "$CLUSTER/home/ci"
    application_create staging --deploy-key "$CLUSTER/home/ci.pub"
    release staged staging
    cp -a "$CLUSTER/alpha/lib/lithos/images/staging/$(image_of staging)" "$CLUSTER/home/image"
}

teardown_file() { cluster_destroy; }
setup() { shop_reset; }
teardown() { shop_report; }

# image_of APPLICATION: the name of the image that has the web service.
image_of() { compgen -G "$CLUSTER/alpha/lib/lithos/images/$1/*/.lithos/config/web.yaml" | awk -F/ '{ print $(NF - 3) }' | grep -m 1 .; }

# deploy_variables JSON [OPTION…]: deploys a copy of staging's image, whose key is `app`.
deploy_variables() {
    echo "{\"images\": {\"app\": \"$CLUSTER/home/image\"}, \"variables\": $1}" >"$BATS_TEST_TMPDIR/release.json"
    workstation verwalter deploy --release "$BATS_TEST_TMPDIR/release.json" --application staging --to ssh://alpha --key "$CLUSTER/home/ci" "${@:2}"
}

# is_refused REASON JSON
is_refused() {
    run -1 deploy_variables "$2"
    contains "$output" "$1"
}

@test "a deploy key cannot get another application's image or a path into a processes file" {
    foreign=$(image_of shop)
    state() { cat "$CLUSTER"/alpha/etc/lithos/processes/*; app staging _releases | wc -l; }
    before=$(state)

    for image in "$foreign" "../shop/$foreign" "/var/lib/lithos/images/shop/$foreign" staging.000000000000; do
        is_refused 'not an image of this release' '{"processes": {"web": {"image": "'"$image"'"}}}'
    done
    is_refused 'invalid name' '{"processes": {"../../shop/web": {"image": "app"}}}'
    is_refused 'unknown field `config`' '{"processes": {"web": {"image": "app", "config": "/etc/shadow"}}}'

    # The client accepts the following releases, so the node must refuse them.
    web='"processes": {"web": {"image": "app", "has_private_config": true, "instances": 1}}'
    is_refused "$foreign" '{"processes": {"web": {"image": "app", "environ": {"IMAGE": "'"$foreign"'"}}}}'
    is_refused "$foreign" "{$web, \"entries\": {\"web\": {\"image\": \"$foreign\"}}}"
    is_refused daemons "{$web, \"daemons\": {\"web\": {\"config\": \"../../shop/web.yaml\"}}}"
    is_refused 'detach the volume db' "{$web}"
    is_refused reserved "{$web, \"template\": \"../shop\"}"
    diff <(echo "$before") <(state)

    # The node accepts unknown variables, but the built-in scheduler must not pass them to its template.
    # Without a port for the domain, the release is rolled out but not available.
    run -11 deploy_variables "{$web, \"entries\": {\"extra\": {\"image\": \"elsewhere\", \"config\": \"/etc/shadow\"}}}" --detach-volume db
    grep -q '/.lithos/config/web.yaml' "$CLUSTER/alpha/etc/lithos/processes/staging.yaml"
    not grep -E 'extra|elsewhere|shadow' "$CLUSTER/alpha/etc/lithos/processes/staging.yaml"
    serves one
}
