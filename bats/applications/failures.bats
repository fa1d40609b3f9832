#!/usr/bin/env bats
# Power failures, one-way partitions and database outages. Each test has its own cluster, whose data node is gamma.
# bats file_tags=root,young,long
load shop
load faults

setup() { shop_create alpha beta gamma; }

teardown() {
    shop_report
    cluster_destroy
}

has_no_other_data() { [ -z "$(find "$CLUSTER"/{alpha,beta}/lib/lithos-data -path '*/shop/db' 2>/dev/null)" ]; }

# bats test_tags=exclusive
@test "the cache is reachable by its name within 10 seconds after its node dies, and web is not restarted" {
    move_off_data_node cache
    node=$(node_of cache)
    web=$(instances web | grep -v "^$node:")
    load_start shop.example.com gamma
    machine_kill "$node"
    SECONDS=0
    within 60 https gamma https://shop.example.com/cgi-bin/cache --max-time 1
    echo "# recovery: $SECONDS s" >&3
    [ "$SECONDS" -le $((10 * ${TEST_TIMEOUT_SCALE:-1})) ]
    within 60 has_instances 3 web
    [ "$(instances web | grep -cFx "$web")" -eq "$(wc -l <<<"$web")" ]
}

has_unreachable_peer() { grep -q '"is_unreachable":true' "$CLUSTER/$1/lib/verwalter/network.json"; }
has_streams() { [ "$(grep -l tick "$CLUSTER"/stream.* | wc -l)" -eq "$1" ]; }

@test "responses in progress complete while only the daemon of their node is unreachable" {
    install -m 755 /dev/stdin www/cgi-bin/ticks <<'SH'
#!/bin/sh
printf 'Content-Type: text/event-stream\r\n\r\n'
for _ in $(seq 150); do echo tick; usleep 100000; done
SH
    commit 'Add a slow response'
    release two
    within 60 has_instances 3 web
    entry=$(leader)
    follower=$(node_of web | grep -vx "$entry" | head -n 1)
    # The connections take turns among the three instances.
    clients=()
    for number in {1..6}; do
        https "$entry" https://shop.example.com/cgi-bin/ticks --no-buffer --max-time 60 >"$CLUSTER/stream.$number" 3>&- &
        clients+=($!)
    done
    within 10 has_streams 6
    signal_unit "$follower" STOP verwalter
    within 10 has_unreachable_peer "$entry"
    sleep 0.5
    signal_unit "$follower" CONT verwalter
    for client in "${clients[@]}"; do wait "$client"; done
    [ "$(cat "$CLUSTER"/stream.* | wc -l)" -eq 900 ]
}

@test "a drain, a balance and an outage never start the database on another node" {
    database=$(instances db)
    run -10 on alpha verwalter drain gamma
    [ "$(instances db)" = "$database" ]
    on alpha verwalter drain --undo gamma
    on alpha verwalter balance shop
    holds_for 10 has_no_other_data
    [ "$(instances db)" = "$database" ]

    machine_kill gamma
    holds_for 60 has_instances 0 db
    prints 'db.*gamma' shop _ps
    has_no_other_data
    server_boot gamma
    within 90 prints '^one$' shop query migrations
}

@test "the database waits for the operator after its node is reinstalled" {
    server_create gamma
    cluster_set_up
    within 90 prints 'action shop data host=gamma' shop _ps
    holds_for 15 has_instances 0 db
    [ ! -e "$CLUSTER/gamma/lib/lithos-data/shop/db" ]
    on alpha verwalter action shop data host=gamma
    within 60 has_instances 1 db
}

@test "the database keeps running until the operator confirms a changed data node" {
    sed -i 's/data: "\?gamma"\?/data: beta/' cluster/sandboxes/shop.yaml
    apply_configuration
    within 60 prints 'action shop data host=beta' shop _ps
    holds_for 15 has_no_other_data
    [ "$(node_of db)" = gamma ]
    on alpha verwalter action shop data host=beta
    is_on_beta() { [ "$(node_of db)" = beta ]; }
    within 60 is_on_beta
    [ "$(rows migrations)" = one ]
}

@test "after a power failure of all nodes, the data node alone starts the database" {
    machine_kill $NODES
    server_boot gamma
    within 60 has_instances 1 db
    not leader gamma
    within 60 prints '^one$' on gamma lithos_cmd shop query migrations
}

@test "the status names a one-way partition between two followers, and the cluster recovers" {
    within 60 leader
    read -r receiver sender < <(running_nodes | grep -vx "$(leader)" | xargs)
    add_firewall "$receiver" input "ip saddr $(machine_address "$sender") drop"
    statuses() { for node in $NODES; do on "$node" timeout 3 verwalter status || true; done; }
    within 30 prints "cannot reach ($receiver|$sender) through the WireGuard tunnel|($receiver|$sender).*unreachable" statuses
    remove_firewall "$receiver"
    for node in $NODES; do within 120 on "$node" verwalter status; done
    within 60 serves one
}

@test "a slow database recovery neither rolls back a new release nor blocks the next one" {
    echo 'while [ -e /data/recovering ]; do sleep 1; done; exec httpd -f -p 5432' >store/start
    cat >www/cgi-bin/database <<'SH'
#!/bin/sh
timeout 2 wget -qO /dev/null "$DB_URL/cgi-bin/table?migrations" || printf 'Status: 500 No database\r\n'
printf 'Content-Type: text/plain\r\n\r\n'
SH
    chmod 755 www/cgi-bin/database
    git add store www
    sed -i 's|run: \[httpd, -f, -p, "5432"\]|run: [sh, start]|; s|{tcp: 5432}|{tcp: 5432, timeout: 20}|' vagga.yaml
    # The database changes in a separate release, because its outage would count against a release that has changed it.
    shop _deploy
    sed -i 's|cgi-bin/health"}|&\n        health: {http: ":8000/cgi-bin/database", interval: 1, failures: 2}|' vagga.yaml
    release two

    web=$(instances web)
    on gamma touch /var/lib/lithos-data/shop/db/recovering
    on gamma kill -KILL "$(on gamma pgrep -of 'httpd -f -p 5432')"
    has_failed_liveness_checks() { shares_no_line "$web" "$(instances web)"; }
    within 60 has_failed_liveness_checks
    has_no_rollback() { local releases; releases=$(shop _releases) && [[ $releases != *'rolled back'* ]]; }
    # This period exceeds both the database's readiness timeout and the duration of a crash loop that causes a rollback.
    holds_for 45 has_no_rollback

    on gamma rm /var/lib/lithos-data/shop/db/recovering
    within 60 prints '^db .*\(data\) +ready' shop _ps
    within 120 prints '^web .* 3 of 3 ready' shop _ps
    within 60 serves two
    has_no_rollback
    release three
    serves three
}
