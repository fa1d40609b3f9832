#!/usr/bin/env bats
# The limits of the application `staging` and of its deploy key, also for release files that vagga would never write.
# bats file_tags=root,young
load shop

setup_file() {
    shop_create alpha
    ssh-keygen -q -t ed25519 -N '' -f "$CLUSTER/home/ci"
    application_create staging --deploy-key "$CLUSTER/home/ci.pub"
    release staged staging
    cp -a "$CLUSTER/alpha/lib/lithos/images/staging/$(image_of staging)" "$CLUSTER/home/image"
    cp "$CLUSTER/home/.vagga.yaml" "$CLUSTER/owner-settings"
}

teardown_file() { cluster_destroy; }
setup() { shop_reset; }

teardown() {
    cp "$CLUSTER/owner-settings" "$CLUSTER/home/.vagga.yaml"
    shop_report
}

use_deploy_key() { sed -i "s|^deploy-key:.*|deploy-key: $CLUSTER/home/ci|" "$CLUSTER/home/.vagga.yaml"; }
ssh_with_key() { workstation ssh -i "$CLUSTER/home/ci" -o IdentitiesOnly=yes "$@"; }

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

@test "staging cannot decrypt a secret of production" {
    secret=$(https alpha 'https://shop.example.com/cgi-bin/variable?SECRET_KEY')
    cp shop.deploy.yaml staging.deploy.yaml
    run ! release stolen staging
    prints 'secret|SECRET_KEY' echo "$output"
    within 60 serves staged staging
    [ "$(https alpha 'https://staging.example.com/cgi-bin/variable?SECRET_KEY')" != "$secret" ]
}

@test "a deploy key is limited to its application" {
    use_deploy_key
    prints '^staged$' app staging query migrations
    for command in _ps _logs report _restart _deploy; do run ! shop "$command"; done
    has_rows 0 . reports

    run ! ssh_with_key app@alpha 'echo shell-$((1 + 1))'
    not contains "$output" shell-2
    run ! ssh_with_key app@alpha run shop report
    has_rows 0 . reports
    run -255 ssh_with_key -W alpha:8379 app@alpha </dev/null
    contains "$output" 'administratively prohibited'

    sed -i 's/web: 3/web: 50/' staging.deploy.yaml
    run ! app staging _deploy
    contains "$output" max-instances
    run ! app staging _deploy --dry-run
    contains "$output" max-instances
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

@test "a removed deploy key cannot log in" {
    ssh_with_key app@alpha true 2>&1 | not grep 'Permission denied'
    mv cluster/keys/ci.yaml "$CLUSTER/"
    apply_configuration
    run -255 ssh_with_key app@alpha logs staging
    contains "$output" 'Permission denied'
}
