#!/usr/bin/env bats
# The main path and the promises of the README on three servers. Tests that measure time need an idle host, and have the tag `long`.
# bats file_tags=root,young
load shop
load console

setup_file() {
    shop_create alpha beta gamma
    console_allow_browser
}
teardown_file() { cluster_destroy; }
setup() { shop_reset; }
teardown() {
    [ ! -e "$BATS_TEST_TMPDIR/pid" ] || kill "$(< "$BATS_TEST_TMPDIR/pid")"
    shop_report
}

# connects APPLICATION HOST PORT
connects() { app "$1" _run app sh -c 'nc -w 3 "$0" "$1" </dev/null && echo connected || echo refused' "$2" "$3"; }

@test "three servers serve HTTPS, and services reach each other by name" {
    [ "$(node_of db)" = gamma ]
    [ "$(rows migrations)" = one ]
    within 60 has_instances 3 web
    for node in $NODES; do
        on "$node" wg show wg-apps peers | grep -c . | grep -x 2
        within 30 https "$node" https://shop.example.com/cgi-bin/cache
    done
}

@test "a release on three servers loses no request, migrates once and leaves the database running, and the web UI rolls it back" {
    stores=$(instances 'db|cache')
    load_start shop.example.com $NODES
    run -0 release two
    load_stop
    contains "$output" 'migrate | migrated to two'
    contains "$output" 'has no alert receiver, so'
    serves two
    has_rows 1 two migrations
    [ "$(instances 'db|cache')" = "$stores" ]
    console <<'PY'
page.click(".application", "shop")
confirm("button.primary", "Roll back")
page.wait("#releases tr:has(.pill.good)", "Rollback to")
page.wait("#releases tr:has(.pill.good)", "Add shop")
page.wait(".facts", "rollback to v")
refusal = page.run("import('/live.js').then(({ post }) => post('/v1/restore/shop', null)).catch(error => error.message)")
assert "vagga rollback --on shop" in refusal, refusal
page.errors[:] = [error for error in page.errors if "/v1/restore/" not in error]
PY
    within 30 serves one
}

@test "one command gives all nodes the alert webhook, and setup copies it to a node without one" {
    local receiver=$BATS_TEST_TMPDIR url
    outside env -C "$receiver" sh -c 'echo $$ > pid; exec timeout 300 python3 "$@"' sh \
        "$BATS_TEST_DIRNAME/../fixtures/webhook.py" "$CLUSTER_NET.1" 3>&- &
    eventually test -s "$receiver/port"
    url=http://$CLUSTER_NET.1:$(< "$receiver/port")/hooks/s3cret
    run -0 workstation verwalter setup --webhook <<< "$url"
    [[ $output != *s3cret* ]]
    for node in $NODES; do grep "\"rule\": \"test\"" "$receiver/received" | grep "\"node\": \"$node\""; done
    not grep -r s3cret cluster
    rm "$CLUSTER/beta/etc/cantal/webhook"
    cluster_set_up
    run -0 workstation verwalter alerts test
    for node in $NODES; do contains "$output" "$node: delivered the test alert to the webhook"; done
    rm "$CLUSTER"/*/etc/cantal/webhook
}

@test "a release whose readiness check gets a 500 is rolled back, in an image without /bin/sh" {
    sed -i '0,/^    - !Tar .*/s||&\n    - !Sh "rm /bin/sh"|; s/\[sh, /[ash, /' vagga.yaml
    # A command in string form needs /bin/sh, so lithos would refuse the release before any readiness check.
    sed -i 's/run: wget .*/run: [wget]/' vagga.yaml
    sed -i 's|/health"}|/health", timeout: 10}|' vagga.yaml
    printf '%s\n' '#!/bin/ash' "printf 'Status: 500 Broken\r\n\r\n'" >www/cgi-bin/health
    load_start shop.example.com $NODES
    run -10 release unhealthy
    contains "$output" 'rolled back'
    prints 'web.*(ready|readiness)' echo "$output"
    prints '^waiting for web on [a-z]+ \([0-9]+s\): .* 500' echo "$output"
    prints '^[a-z]+: .*web.*(HTTP|status).* 500' echo "$output"
    load_stop
    not grep unhealthy "$CLUSTER/load.log"
    serves one
    prints 'rolled back' shop _releases
}

@test "staging has its own data, and reaches neither production nor the nodes" {
    application_create staging --data beta
    release staged staging
    [ "$(rows migrations staging | head -n 1)" = staged ]
    has_rows 0 staged migrations
    database=$(awk '$2 == "db" { print $1 }' "$CLUSTER/alpha/lib/verwalter/hosts/shop")
    prints '^connected' connects shop "$database" 5432
    prints '^connected' connects staging db 5432
    prints '^refused' connects staging "$database" 5432
    for node in $NODES; do
        prints '^refused' connects staging "$(machine_address "$node")" 8379
        prints '^refused' connects staging "$(machine_address "$node")" 22
        prints '^connected' connects staging "$(machine_address "$node")" 443
    done
}

# This test is the last one, because its node stays down.
@test "the services of a dead node move to the others, which keep serving" {
    move_off_data_node cache
    node=$(node_of cache)
    survivors=$(instances 'db|web' | grep -v "^$node:")
    machine_kill "$node"
    within 90 has_instances 3 web
    for node in $(running_nodes); do within 90 https "$node" https://shop.example.com/cgi-bin/cache --max-time 2; done
    within 60 serves one
    [ "$(instances 'db|web' | grep -Fx "$survivors")" = "$survivors" ]
}
