#!/usr/bin/env bats
# The main path of each tool, for an ordinary user. packaging/test-release runs this file with the programs of an archive or package
# before they are published. It must therefore work offline, on x86-64 and ARM64, and with only the packages of `make test`.
# bats file_tags=root,young
load shop
load data

setup_file() {
    cluster_create alpha
    add_database_pages
    commit 'Add the database pages'
    workstation_drop_root
}

teardown_file() { cluster_destroy; }
setup() { cd "$PROJECT" || return; }
teardown() { shop_report; }

@test "vagga builds the shop and runs it on the workstation" {
    workstation vagga build app
    background vagga serve
    within 60 prints '^one$' workstation curl -fs http://127.0.0.1:8000/version || { cat "$CLUSTER/output"; false; }
    prints '^one$' workstation vagga query migrations
}

@test "verwalter sets up a server, lithos runs the shop, cantal measures it, and a backup is restored" {
    cluster_set_up
    workstation verwalter new shop --domain shop.example.com
    shop secret SECRET_KEY --random
    shop deploy
    within 60 serves one
    has_instances 3 web
    within 60 prints '^cantal_cgroup_memory_bytes\{.*shop.*web.* [1-9][0-9]*$' on alpha curl -fs --noproxy '*' http://127.0.0.1:22682/metrics
    within 60 prints ' release=.' on alpha cantal query cgroup.cpu.usage application=shop service=web --by release

    write_row wanted
    shop backup
    write_row unwanted
    [ "$(served_rows | xargs)" = 'wanted unwanted' ]
    shop restore --yes
    [ "$(served_rows)" = wanted ]
}

@test "verwalter ci has a download address only in a published build" {
    # The files are not published yet, so verwalter cannot download the checksum.
    local sum
    sum=$(sha256sum </dev/null | cut -c 1-64)
    if [ -n "${PUBLISHED_ARCHIVE_URL:-}" ]; then
        run -0 workstation verwalter ci shop --sha256 "$sum"
        contains "$output" "ARCHIVE_URL: \"$PUBLISHED_ARCHIVE_URL"
        contains "$output" "ARCHIVE_SHA256: \"$sum\""
    else
        run -2 workstation verwalter ci shop --sha256 "$sum"
        contains "$output" '--archive-url and --sha256 are required'
    fi
}
