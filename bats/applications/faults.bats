#!/usr/bin/env bats
# Injects faults into three servers under load, and checks one rule: either requests succeed again within 10 seconds, or the status
# names the cause within 30 seconds and an alert follows. After each fault, the cluster must recover without an operator.
# bats file_tags=root,young,long
load shop
load console
load data
load faults

setup() {
    # Only the random sequence includes operations on the data.
    [[ $BATS_TEST_DESCRIPTION == 'a random sequence'* ]] || unset SITE_BACKUPS
    writable_shop_create alpha beta gamma
    : >"$CLUSTER/salvaged"
}

teardown() {
    shop_report
    cluster_destroy
}

# failures_after TIME: the failed requests that were sent after this Unix time. A timeout is reported much later.
failures_after() { awk -v time="$1" '/ failed: / && $NF > time' "$CLUSTER/load.log"; }
status_names_cause() { on_running_nodes verwalter status | grep -E -- "$cause"; }
alert_names_cause() { on_running_nodes cantal alerts | grep -E -- "$cause"; }

has_recovered() {
    local node now
    for node in $NODES; do on "$node" verwalter status || return; done
    now=$EPOCHSECONDS
    sleep 4
    [ -z "$(failures_after "$now")" ]
}

# survive FAULT NODE
survive() {
    local start=$SECONDS scale=${TEST_TIMEOUT_SCALE:-1} healed_by verdict=''
    echo "injecting $1 on $2"
    "begin_$1" "$2"
    healed_by=$((EPOCHSECONDS + 10 * scale))
    while [ -z "$verdict" ] && [ $((SECONDS - start)) -lt $((30 * scale)) ]; do
        if status_names_cause; then verdict="named after $((SECONDS - start)) s"; else sleep 1; fi
    done
    if [ -n "$verdict" ]; then
        within 120 alert_names_cause
    else
        [ -z "$(failures_after "$healed_by")" ] || { on_running_nodes verwalter status; false; }
        verdict=healed
    fi
    "end_$1" "$2"
    within 120 has_recovered
    echo "# $1 on $2: $verdict" >&3
}

has_every_write() {
    # The load must have lasted through all faults.
    not grep ' requests, ' "$CLUSTER/load.log"
    load_stop >/dev/null || true
    [ -s "$CLUSTER/acknowledged" ]
    not grep -vxFf <(rows writes | cat - "$CLUSTER/salvaged") "$CLUSTER/acknowledged"
    has_rows 0 '^$' writes
    [ -z "$(rows writes | sort | uniq -d)" ]
}

@test "a killed Caddy and disabled forwarding heal, a blocked tunnel is named, and no write is lost" {
    start_writing
    survive killed_caddy alpha
    survive disabled_forwarding gamma
    not prints 'request-path-broken|verwalter-error' on_running_nodes cantal alerts --json
    survive blocked_tunnel beta
    has_every_write
}

# FAULT_SEQUENCE, such as "power_cut:beta flushed_rules:alpha", replaces the random choice.
# bats test_tags=seeded
@test "a random sequence of faults heals or is named, and no write is lost" {
    local nodes sequence=${FAULT_SEQUENCE:-} step
    read -ra nodes <<<"$NODES"
    RANDOM=$SEED
    [ -n "$sequence" ] || for _ in 1 2 3 4; do sequence+=" ${FAULTS[RANDOM % ${#FAULTS[@]}]}:${nodes[RANDOM % 3]}"; done
    start_writing
    for step in $sequence; do survive "${step%:*}" "${step#*:}"; done
    has_every_write
}

@test "the first screen of the web UI names the cause of an outage" {
    local outage
    console_allow_browser
    start_writing
    for outage in 'stopped_caddy:Caddy is not running' 'blocked_tunnel:through the WireGuard tunnel' 'dropping_firewall:in its firewall'; do
        "begin_${outage%%:*}" gamma
        console <<PY
page.wait(".verdict.bad", "${outage#*:}")
page.wait(".application.is-bad", "Failing")
page.click(".application", "shop")
page.wait(".verdict.bad", "${outage#*:}")
PY
        "end_${outage%%:*}" gamma
        within 120 has_recovered
    done
}

@test "a node whose disk is full boots with its network" {
    on beta sh -ec 'systemctl stop verwalter; ip link delete app-201; ip link delete wg-apps; nft flush ruleset
        mkdir /run/saved; cp -a /var/lib/verwalter/network.* /var/lib/verwalter/members.json /var/lib/verwalter/wireguard.key /run/saved
        mount -t tmpfs -o size=1m tmpfs /var/lib/verwalter; cp -a /run/saved/* /var/lib/verwalter
        mount --bind /var/lib/verwalter /tmp'
    not on beta dd if=/dev/zero of=/var/lib/verwalter/filler bs=4k
    on beta verwalter render --restore-network
    on beta ip link show app-201
    within 30 prints '^hello$' https beta https://shop.example.com/cgi-bin/write --data hello
}

@test "without a leader, the survivor serves every request, and web spreads out again when the nodes return" {
    machine_kill alpha beta
    sleep $((10 * ${TEST_TIMEOUT_SCALE:-1}))
    for _ in {1..10}; do
        prints '^hello$' https gamma https://shop.example.com/cgi-bin/write --data hello --max-time 1
    done
    server_boot alpha
    within 60 has_instances 3 web
    server_boot beta
    is_spread() { [ "$(node_of web | xargs)" = "$NODES" ]; }
    within 60 serves one
    not is_spread
    load_start shop.example.com $NODES
    within 120 is_spread
    load_stop
}
