#!/usr/bin/env bats
# Releases on three servers while nodes are unreachable.
# bats file_tags=root,young,long
load shop

setup_file() { shop_create alpha beta gamma; }
teardown_file() { cluster_destroy; }
setup() { shop_reset; }
teardown() { shop_report; }

# api PATH CURL_OPTION…: a request of the web UI on alpha.
api() {
    on alpha curl -s --noproxy '*' -H "Cluster-Login: $(on alpha verwalter login | sed 's/.*pass=//')" -H 'Content-Type: application/json' \
        "http://127.0.0.1:8379/v1/applications/shop/$1" "${@:2}"
}

restart_in_web_ui() {
    local newest
    newest=$(api releases | python3 -c 'import json, sys; print(json.load(sys.stdin)["releases"][0]["version"])')
    api restart -d "{\"newest\": \"$newest\", \"service\": \"web\"}" -w '%{http_code}'
}

@test "a release that only a minority has stored is not acknowledged" {
    cluster_split alpha 'beta gamma'
    prints 'has not reached a majority.*503$' restart_in_web_ui
    echo queued >www/version
    background vagga --on shop _deploy --wait 0
    holds_for 15 test ! -e "$CLUSTER/exit-code"
    cluster_heal
    background_wait
    shop _deploy
    serves queued
    prints '200$' restart_in_web_ui
}

@test "a hotfix without jobs goes live while the data node is down" {
    release before
    machine_kill gamma
    within 60 has_leader_other_than gamma alpha
    printf '%s\n' '#!/bin/sh' "printf 'Content-Type: text/plain\r\n\r\nok'" >www/cgi-bin/health
    echo maintenance >www/version
    run -11 shop _deploy --skip-jobs
    contains "$output" 'was rolled out, but is not fully available'
    serves maintenance
    has_rows 0 maintenance migrations
}
