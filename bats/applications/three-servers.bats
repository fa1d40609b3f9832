#!/usr/bin/env bats
# The main path on three servers. The other tests with several servers need an idle host, and have the tag `long`.
# bats file_tags=root,young,system
load shop

setup_file() { shop_create alpha beta gamma; }
teardown_file() { cluster_destroy; }
setup() { shop_reset; }
teardown() { shop_report; }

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
@test "a release on three servers migrates once and leaves the database running" {
    database=$(instances db)
    release two
    within 30 serves two
    has_rows 1 two migrations
    [ "$(instances db)" = "$database" ]
}
