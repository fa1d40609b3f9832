#!/usr/bin/env bats
# `verwalter setup --transport` on a running cluster. Each test has its own servers.
# bats file_tags=root,young,long
load mesh
load faults

teardown() { mesh_teardown; }

# scrape TOKEN: reads beta's metrics as Prometheus does.
scrape() { outside curl -fs --noproxy '*' --max-time 5 -o /dev/null -H "Authorization: Bearer $1" http://10.77.0.12:22682/metrics; }
read_token() { on alpha cantal read-token; }

@test "a migration and its reversal fail no request and restart no container" {
    TRANSPORT=open shop_create alpha beta gamma
    token=$(read_token)
    prints 'nothing to change' set_up
    scrape "$token"
    containers=$(instances 'web|db|cache|worker')
    REQUESTS_PER_SECOND=20 load_start shop.example.com $NODES

    set_up --transport encrypted
    has_closed_ports
    grep ssh://alpha "$CLUSTER/home/.vagga.yaml"
    shop _ps
    set_up --listen-also 10.77.0.1/32
    run -22 scrape "$token"
    scrape "$(read_token)"
    run -7 on alpha curl -s --noproxy '*' http://10.77.0.12:22682/metrics

    set_up --transport open
    has_open_ports
    not grep ssh:// "$CLUSTER/home/.vagga.yaml"
    not prints '10\.200\.0|verwalter-mesh' on beta sh -c 'ip address; ip route; wg; nft list ruleset; cat /etc/default/cantal'
    load_stop
    [ "$(instances 'web|db|cache|worker')" = "$containers" ]
    release two
    serves two
}

# bats test_tags=release,fixture:release-0_17_0
@test "an upgraded open cluster keeps its ports for clients and Prometheus" {
    [ -d "$VAGGA_FIXTURES/release-0.17.0" ] || skip "this clone lacks the release's commit"
    TRANSPORT=open PATH=$VAGGA_FIXTURES/release-0.17.0/bin:$PATH shop_create alpha beta
    token=$(read_token)
    cluster_upgrade
    cmp "$(command -v verwalter)" "$CLUSTER/beta/local/bin/verwalter"
    has_open_ports
    scrape "$token"
    release two
    serves two
    prints 'worker two started' shop _logs worker
    workstation verwalter new blog
}

# interrupt TRANSPORT LINE: kills the migration a second after it has printed the line.
interrupt() {
    background verwalter setup --yes --transport "$1"
    within 120 grep -q "$2" "$CLUSTER/output" || { cat "$CLUSTER/output"; return 1; }
    sleep 1
    background_stop
}

@test "a blocked tunnel stops a migration early, and an interrupted one resumes or reverses" {
    cluster_create alpha beta
    set_up --transport open --network 10.77.0.0/24 root@alpha root@beta
    for node in $NODES; do begin_blocked_tunnel "$node"; done
    run -1 set_up --transport encrypted
    contains "$output" 'alpha cannot reach beta through the WireGuard tunnel'
    contains "$output" 'No port was closed'
    has_open_ports
    for node in $NODES; do end_blocked_tunnel "$node"; done

    for step in 'into the tunnels' 'closing the ports' 'restarting verwalter' 'switching to the new key'; do
        interrupt encrypted "$step"
    done
    set_up --transport encrypted
    has_closed_ports
    is_connected

    add_firewall beta input 'iifname br0 udp dport 8379 drop'
    run -1 set_up --transport open
    contains "$output" 'The cluster stays encrypted'
    has_closed_ports
    remove_firewall beta

    for step in 'opening the ports' 'restarting verwalter' 'out of the tunnels'; do interrupt open "$step"; done
    for step in 'restarting verwalter' 'into the tunnels' 'switching to the new key'; do
        interrupt encrypted "$step"
        set_up --transport open
        has_open_ports
    done
    grep -F -- '--network 10.77.0.0/24' "$CLUSTER/beta/etc/default/cantal"
    workstation verwalter nodes remove --yes beta
    [ "$(leader)" = alpha ]
}

@test "invalid transport options change nothing" {
    cluster_create alpha
    for option in --transport=tls --endpoint=alpha --endpoint=alpha=10.77.0.11:0 --listen-also=fd00::/8; do
        run -2 set_up "$option" root@alpha
        contains "$output" expected
    done
    run -1 set_up --endpoint beta=10.77.0.12 root@alpha
    contains "$output" 'no reachable server has this name'
    run -1 set_up --transport open --listen-also 10.77.0.0/24 root@alpha
    contains "$output" 'need an encrypted cluster'
    [ ! -e "$CLUSTER/alpha/local/bin/verwalter" ]
}
