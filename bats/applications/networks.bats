#!/usr/bin/env bats
# The network of three nodes: isolation between services, the ports of a node, drains and partitions. The data node is gamma.
# bats file_tags=root,young
load shop
load faults

setup_file() {
    export TINY_VARIANT=tiny-compose
    shop_create alpha beta gamma
}

teardown_file() { cluster_destroy; }
setup() { shop_reset; }
teardown() { shop_report; }

# in_network NODE:PID COMMAND…: runs a program of the node in the network namespace of a container.
in_network() { on "${1%:*}" nsenter --target "${1#*:}" --net "${@:2}"; }

# reaches NODE:PID URL
reaches() { in_network "$1" curl -sS --noproxy '*' --max-time 3 --output /dev/null "$2"; }

# address_of SERVICE
address_of() { awk -v name="$1" '$2 == name { print $1 }' "$CLUSTER/gamma/lib/verwalter/hosts/shop"; }

@test "isolation starts with a confirmed deployment, holds on every node, and blocks neither Caddy nor port-forward" {
    local node web cache direct link_local
    cat >compose.isolated.yaml <<'YAML'
services:
  web: {networks: [front]}
  migrate: {networks: [front]}
  db: {networks: [front, back]}
  worker: {networks: [back, outside]}
  cache: {networks: [back]}
networks: {front: {internal: true}, back: {internal: true}, outside: {}}
YAML
    printf '%s\n' 'compose: {files: [compose.yaml, compose.isolated.yaml]}' 'ignore: [networks]' >>shop.deploy.yaml
    git add -A
    run -126 shop deploy
    contains "$output" 'web does not reach cache, worker, the internet'
    https alpha https://shop.example.com/cgi-bin/cache
    sed -i '/^ignore:/d' shop.deploy.yaml
    shop deploy
    serves one

    cache=$(instances cache)
    direct=$(shop exec cache hostname -i)
    for web in $(instances web); do
        reaches "$web" "http://$(address_of db):5432"
        run -7 reaches "$web" "http://$(address_of cache):6379"
        run -7 reaches "$web" "http://$direct:6379"
        run -7 reaches "$web" "http://$(machine_address alpha)"
    done
    reaches "$(instances worker)" "http://$(address_of cache):6379"
    reaches "$(instances worker)" "http://$(machine_address alpha)"
    prints 'bad address' shop run web wget -qO- http://cache:6379/
    shop run worker wget -qO- 'http://cache:6379/cgi-bin/table?keys'

    # Without br_netfilter, the packets within a bridge bypass the chain `forward`.
    node=${cache%:*}
    on "$node" sh -c 'for file in /proc/sys/net/bridge/bridge-nf-call-*; do [ ! -e "$file" ] || echo 0 >"$file"; done'
    web=$(instances web | grep -m 1 "^$node:")
    run -28 reaches "$web" "http://$direct:6379"
    reaches "$(instances worker)" "http://$direct:6379"
    link_local=$(shop exec cache ip -6 address | grep -o 'fe80[^/]*')
    run -28 reaches "$web" "http://[$link_local%25$(in_network "$web" ip link | grep -o 'li-[^@]*')]:6379"

    background vagga port-forward --on shop cache 16379:6379
    within 30 workstation curl -fsS 'http://127.0.0.1:16379/cgi-bin/table?keys'
    background_stop
    shop rollback
    within 30 https alpha https://shop.example.com/cgi-bin/cache
    run -1 on "$node" nft list table bridge verwalter
}

@test "a container reaches only the ports of its node that the sandbox lists" {
    local worker gateway port
    worker=$(instances worker)
    gateway=$(sed -n 's/.*default-gateway: "\([0-9.]*\).*/\1/p' cluster/sandboxes/shop.yaml)
    for port in 7000 7001; do on "${worker%:*}" busybox httpd -p "$port" -h /home; done
    run -7 reaches "$worker" "http://$gateway:7000"
    sed -i 's/^application:$/&\n  host-ports: [8379]/' cluster/sandboxes/shop.yaml
    prints 'cannot have access to port 8379' workstation verwalter apply
    sed -i 's/host-ports: .*/host-ports: [7000]/' cluster/sandboxes/shop.yaml
    workstation verwalter apply
    within 30 reaches "$worker" "http://$gateway:7000"
    run -7 reaches "$worker" "http://$gateway:7001"
}

@test "a single worker waits for a node whose daemon has stopped, and the status names the command that moves it" {
    local old node web
    move_off_data_node worker
    old=$(instances worker)
    node=${old%:*}
    web=$(instances web | grep -vc "^$node:")
    signal_unit "$node" STOP verwalter
    has_failed_over() { [ "$(instances web | grep -vc "^$node:")" -gt "$web" ]; }
    within 60 has_failed_over
    within 30 prints "worker.* verwalter action shop off host=$node" on gamma verwalter status
    list_alerts() { for name in $NODES; do on "$name" cantal alerts || true; done; }
    within 40 prints "worker.* verwalter action shop off host=$node" list_alerts
    [ "$(instances worker)" = "$old" ]
    signal_unit "$node" CONT verwalter
    within 60 has_instances 3 web
    [ "$(instances worker)" = "$old" ]
    prints '^home: gamma, which does not run cache, web, worker$' shop ps
    return_to_data_node
    prints '^home: gamma$' shop ps
}

@test "a drain loses no request, and never moves the database" {
    local database
    database=$(instances db)
    REQUESTS_PER_SECOND=40 load_start shop.example.com $NODES
    on alpha verwalter drain beta
    not prints beta node_of '[a-z]+'
    on alpha verwalter drain --undo beta
    run -10 on alpha verwalter drain gamma
    within 60 not prints '^gamma:' instances 'cache|web|worker'
    return_to_data_node
    on alpha verwalter balance shop
    load_stop
    [ "$(instances db)" = "$database" ]
    [ -z "$(find "$CLUSTER"/{alpha,beta}/lib/lithos-data -path '*/shop/db' 2>/dev/null)" ]
}

# Without a leader, gamma serves consecutive requests that need web, the cache and the database.
data_node_serves() {
    not leader gamma || return
    for _ in {1..6}; do
        [ "$(https gamma https://shop.example.com/cgi-bin/stores --max-time 2 | head -n 1)" = one ] || return
    done
}

@test "in a partition, the data node keeps serving, and neither the database nor a singleton runs twice" {
    cp www/cgi-bin/{cache,stores}
    echo 'wget -qO- "$DB_URL/cgi-bin/table?migrations"' >>www/cgi-bin/stores
    git add www
    echo 'once: [worker]' >>shop.deploy.yaml
    shop _deploy
    has_no_duplicate() { [ "$(instances worker | wc -l)" -le 1 ] && has_instances 1 db; }
    for target in db worker; do
        [ "$target" = db ] || move_off_data_node worker
        isolated=$(node_of "$target")
        # Visitors reach the first side.
        cluster_split "$isolated" "$(running_nodes | grep -vx "$isolated" | xargs)"
        holds_for 40 has_no_duplicate
        [ "$target" != db ] || within 30 data_node_serves
        cluster_heal
        holds_for 15 has_no_duplicate
        for process in db cache worker; do within 60 has_instances 1 "$process"; done
        within 60 has_instances 3 web
    done
    return_to_data_node
    within 60 serves one
}
