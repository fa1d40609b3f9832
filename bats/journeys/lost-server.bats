#!/usr/bin/env bats
# A Compose project on three servers: releases, a second application, a move, and the loss of a server with and without the data.
# bats file_tags=root,young
load compose-shop
load ../applications/console
load ../applications/data

setup_file() {
    writable_shop_create alpha beta gamma
    console_allow_browser
}
teardown_file() { cluster_destroy; }
setup() { shop_reset; }
teardown() { shop_report; }

# connects APPLICATION HOST PORT
connects() { app "$1" run web sh -c 'nc -w 3 "$0" "$1" </dev/null && echo connected || echo refused' "$2" "$3"; }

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
    contains "$output" 'rolled out on alpha, beta, gamma'
    [ "$(own_lines)" -le 10 ]
    serves two
    has_rows 1 two migrations
    [ "$(instances 'db|cache')" = "$stores" ]
    console <<'PY'
page.click(".application", "shop")
confirm(".title button", "Roll back")
page.click(".tabs a", "Releases")
page.wait("#releases tr:has(.pill.good)", "Rollback to")
page.wait("#releases tr:has(.pill.good)", "Add shop")
page.wait(".facts", "Rollback to v")
refusal = page.run("import('/live.js').then(({ post }) => post('/v1/restore/shop', null)).catch(error => error.message)")
assert "vagga rollback --on shop" in refusal, refusal
page.errors[:] = [error for error in page.errors if "/v1/restore/" not in error]
PY
    within 30 serves one
}

@test "a release that fails its health check is rolled back, and loses no request" {
    printf '%s\n' '#!/bin/sh' "printf 'Status: 500 Broken\r\n\r\n'" >www/cgi-bin/health
    echo 'timeout: {web: 10s}' >>shop.deploy.yaml
    REQUESTS_PER_SECOND=20 load_start shop.example.com $NODES
    run -10 release unhealthy
    contains "$output" 'rolled back'
    prints 'rolled back: web .* 500' echo "$output"
    load_stop
    not grep unhealthy "$CLUSTER/load.log"
    serves one
    prints 'rolled back' shop releases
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

@test "the rebooted home runs the site, its worker and its cron job while the other two servers are off" {
    local reports
    echo 'schedule: {report: every 1m}' >>shop.deploy.yaml
    shop deploy
    within 30 on gamma grep -q timer: /etc/lithos/processes/shop.yaml
    machine_kill alpha beta gamma
    reports=$(rows reports | wc -l)
    server_boot gamma
    within 90 serves one
    within 30 https gamma https://shop.example.com/cgi-bin/cache --max-time 2
    within 30 has_instances 1 worker
    has_new_report() { [ "$(rows reports | wc -l)" -gt "$reports" ]; }
    within 90 has_new_report
    not leader gamma

    server_boot alpha beta
    within 90 prints '^report .*gamma' shop ps
    sed -i /^schedule:/d shop.deploy.yaml
    within 90 has_instances 3 web
    shop deploy
}

@test "the services of a dead node move to the others, except for its single worker, and the cache returns" {
    move_off_data_node cache
    dead_node=$(node_of cache)
    workers=$(instances worker | grep -v "^$dead_node:" || true)
    survivors=$(instances 'db|web' | grep -v "^$dead_node:")
    machine_kill "$dead_node"
    within 90 has_instances 3 web
    for node in $(running_nodes); do within 90 https "$node" https://shop.example.com/cgi-bin/cache --max-time 2; done
    within 60 serves one
    [ "$(instances 'db|web' | grep -Fx "$survivors")" = "$survivors" ]
    [ "$(instances worker)" = "$workers" ]
    server_boot "$dead_node"
    has_cache_returned() { [ "$(node_of cache)" = "$dead_node" ]; }
    within 90 has_cache_returned
    return_to_data_node
    within 90 is_healthy
}

# The remaining tests move the data.
@test "recover restores the last backup, and the returning node sets its data aside without starting the database" {
    node=gamma
    write_row saved
    shop _backup
    write_row later
    run -1 workstation verwalter recover shop --yes
    contains "$output" 'nothing to recover'
    machine_kill "$node"
    within 60 prints 'verwalter recover shop' shop _ps
    run -0 workstation verwalter recover shop --with-release <<<"$node"
    contains "$output" 'All later writes will be lost'
    serves_row saved
    not serves_row later

    count_starts() { grep -c 'Starting "shop/db' "$CLUSTER/$node/log/lithos/stderr/shop.log"; }
    starts=$(count_starts)
    server_boot "$node"
    within 90 prints "$node has superseded data in /var/lib/lithos-data/.shop/superseded-" is_healthy
    [ "$(count_starts)" = "$starts" ]
    grep -x later "$CLUSTER/$node"/lib/lithos-data/.shop/superseded-*/db/writes
    rm -r "$CLUSTER/$node"/lib/lithos-data/.shop/superseded-*
    has_one_database
}

@test "a move under load loses no write, and keeps links, owners and writes that hide their time" {
    node=$(data_node)
    other=$(other_node "$node")
    volume=$CLUSTER/$node/lib/lithos-data/shop/db
    (cd "$volume" && echo old >hidden && touch -d @1000 hidden && echo x >'odd name' && ln 'odd name' linked && ln -s /etc/shadow link)
    # The target's rsync waits here, so that the file changes between the passes.
    hold_after_first_pass "$other"
    start_writing
    background verwalter move shop "$other"
    within 60 test -e "$CLUSTER/$other/lib/copied"
    (cd "$volume" && echo new >hidden && touch -d @1000 hidden)
    list() { find "$1" -printf '%P %y %U:%G %m %n %l\n' | sort; }
    before=$(list "$volume")
    rm "$CLUSTER/$other/local/bin/rsync"
    background_wait
    load_stop >/dev/null || true
    [ -s "$CLUSTER/acknowledged" ]
    not grep -vxFf <(served_rows) "$CLUSTER/acknowledged"
    moved=$CLUSTER/$other/lib/lithos-data/shop/db
    [ "$(<"$moved/hidden")" = new ]
    diff <(echo "$before") <(list "$moved")
    rm "$moved/linked"
    within 30 test ! -e "$volume"
    prints 'already on' workstation verwalter move shop "$other"
    prints "^shop .* v[0-9.]+ +$other " workstation verwalter apps
}

# bats test_tags=long
@test "recover starts the code of its backup with the current secrets, and the backups outlast two retired keys" {
    local node backup
    node=$(data_node)
    workstation verwalter rotate-key
    write_row before-theft
    shop backup
    backup=$(shop backups --json | jq -r .latest)
    shop secret SECRET_KEY <<<fresh
    release after-theft
    machine_kill "$node"
    within 60 prints 'verwalter recover shop' shop ps
    run -0 workstation verwalter recover shop --backup "$backup" --yes
    contains "$output" 'keeping the current value of SECRET_KEY'
    serves one
    prints '^fresh$' https "$(other_node "$node")" 'https://shop.example.com/cgi-bin/variable?SECRET_KEY'

    workstation verwalter nodes remove "$node" --yes
    shop backup --check
    not contains "$(shop backups --json)" '~'
    shop restore "$backup" --yes
    serves_row before-theft
    within 90 is_healthy
}
