#!/usr/bin/env bats
# Migrations, scheduled commands, logs and consoles on three servers.
# bats file_tags=root,young,long
load shop

setup_file() { shop_create alpha beta gamma; }
teardown_file() { cluster_destroy; }
setup() { shop_reset; }

teardown() {
    shop_report
    for node in $NODES; do [ -e "$CLUSTER/$node/first" ] || server_boot "$node"; done
}

@test "a migration of five minutes succeeds while the leader changes" {
    echo 'sleep 300' >>migrate.sh
    echo slow >www/version
    background vagga --on shop _deploy
    within 60 has_rows 1 slow migrations
    replace_leader
    background_wait 420
    serves slow
    has_rows 1 slow migrations
}

@test "a migration whose node loses power is interrupted and does not run again" {
    release before
    echo 'sleep 300' >>migrate.sh
    echo interrupted >www/version
    background vagga --on shop _deploy
    within 60 has_rows 1 interrupted migrations
    node=$(node_of migrate)
    machine_kill "$node"
    server_boot "$node"
    within 120 prints '^migrate .*interrupted' shop _ps
    run -10 background_wait
    within 60 serves before
    holds_for 15 has_rows 1 interrupted migrations
}

@test "a scheduled command runs once at its time, also with a new leader, and reports its failure" {
    due=$(((EPOCHSECONDS + 150) / 60 * 60))
    echo "schedule: {report: \"$(date -ud "@$due" +%H:%M)\"}" >>shop.deploy.yaml
    echo 'exit 4' >>report.sh
    shop _deploy
    has_rows 0 . reports
    within 200 has_rows 1 . reports
    [ "$(rows reports)" -ge "$due" ]
    replace_leader
    holds_for 20 has_rows 1 . reports
    prints '^report .*failed' shop _ps
    prints 'report.*exit code 4' on alpha verwalter status
}

@test "_logs -f shows every instance, follows a release, and names an unreachable node" {
    background vagga --on shop _logs -f
    release followed
    within 30 grep 'worker followed started' "$CLUSTER/output"
    has_logged() { serves followed && grep 'response:200' "$CLUSTER/output" | grep web | grep "$1"; }
    for node in $NODES; do within 30 has_logged "$node"; done
    machine_kill beta
    within 60 grep -E '(cannot|unreachable|lost).*beta|beta.*(cannot|unreachable|lost)' "$CLUSTER/output"
}

@test "two consoles reach the database at once, and a lost connection leaves no container" {
    has_console() { for node in $NODES; do ! on "$node" pgrep -f 'sleep 0.[7]7' || return 0; done; false; }
    background vagga --on shop _run app sh -c 'while wget -qO /dev/null "$DB_URL/cgi-bin/table?x"; do echo connected; sleep 0.77; done'
    within 30 grep connected "$CLUSTER/output"
    prints '^one$' shop query migrations
    holds_for 3 test ! -e "$CLUSTER/exit-code"
    has_console
    background_stop
    within 60 not has_console
}
