#!/usr/bin/env bats
# The main path on three servers. The other tests with several servers need an idle host, and have the tag `long`.
# bats file_tags=root,young,system
load shop
load console

setup_file() { shop_create alpha beta gamma; }
teardown_file() { cluster_destroy; }
setup() { shop_reset; }
teardown() {
    [ ! -e "$BATS_TEST_TMPDIR/pid" ] || kill "$(< "$BATS_TEST_TMPDIR/pid")"
    shop_report
}

# Scenarios 1 and 3.
@test "three servers serve HTTPS, and services reach each other by name" {
    [ "$(node_of db)" = gamma ]
    [ "$(rows migrations)" = one ]
    within 60 has_instances 3 web
    for node in $NODES; do
        on "$node" wg show wg-apps peers | grep -c . | grep -x 2
        within 30 https "$node" https://shop.example.com/cgi-bin/cache
    done
}

# Scenario 5, without the load.
@test "a release on three servers migrates once and leaves the database running, and the web UI rolls it back" {
    database=$(instances db)
    release two
    within 30 serves two
    has_rows 1 two migrations
    [ "$(instances db)" = "$database" ]
    console <<'PY'
page.click(".application", "shop")
confirm("button.primary", "Roll back")
page.wait("#releases tr:has(.pill.good)", "Rollback to")
page.wait(".facts", "rollback to v")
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
    on beta cantal test-alert
    rm "$CLUSTER"/*/etc/cantal/webhook
}
