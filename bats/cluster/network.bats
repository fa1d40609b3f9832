# Nodes that also have a public address: which network the cluster uses, and what clients without the key can read.
# The public addresses exist only inside the test's network namespaces. Outages are simulated in src/cantal/gossip/simulation.
# bats file_tags=root,young,long
bats_require_minimum_version 1.5.0
load machines.bash
load servers.bash
load deploy.bash

setup() { carriers_begin; }
teardown() { carriers_end; }

# Boots alpha and beta as the package leaves them, with the public addresses 203.0.113.11 and 203.0.113.12.
boot_with_public_addresses() {
    servers_empty "$VAGGA_SOURCE" alpha beta
    servers_boot alpha beta
    cp ops.pub "$CLUSTER/alpha/srv/"
    on alpha ip address add 203.0.113.11/24 dev br0
    on beta ip address add 203.0.113.12/24 dev br0
}

copy_cluster_key() { cp -p "$CLUSTER"/{alpha,beta}/etc/orchestration.key; }

@test "join inherits the cluster network and refuses an address outside it" {
    boot_with_public_addresses
    run -1 on alpha verwalter_ctl init --owner /srv/ops.pub --network 10.78.0.0/24
    [[ $output == *'this node has no address in the cluster network 10.78.0.0/24'* ]]
    [ ! -e "$CLUSTER/alpha/etc/default/cantal" ]
    run -0 on alpha verwalter_ctl init --owner /srv/ops.pub --network 10.77.0.0/24 --network fd77::/64
    copy_cluster_key
    run -1 on beta verwalter_ctl join 203.0.113.11
    [[ $output == *'outside the cluster network 10.77.0.0/24, fd77::/64'* ]]
    [ ! -e "$CLUSTER/beta/etc/default/cantal" ]
    run -0 on beta verwalter_ctl join alpha
    grep -e '--network 10.77.0.0/24 --network fd77::/64"' "$CLUSTER/beta/etc/default/cantal"
    run -0 daemon_curl alpha 'http://127.0.0.1:22682/v2/peers'
    [[ $output == *'"addresses":["10.77.0.12:22682"]'* ]]
    took 60 leader alpha beta
    run -0 status alpha
    [[ $output != *'public address'* ]]
}

@test "init suggests the private address, and status warns about a node that joined by the public one" {
    boot_with_public_addresses
    run -0 on alpha verwalter_ctl init --owner /srv/ops.pub
    [[ ${lines[-1]} == *'verwalter join 10.77.0.11' ]]
    use_whole_disk alpha
    copy_cluster_key
    run -0 on beta verwalter_ctl join 203.0.113.11
    [[ $output == *'Warning: 203.0.113.11 is a public address'* ]]
    configuration_new configuration
    outside "$CLUSTER/bin/verwalter_ctl" deploy configuration --configuration --to 10.77.0.11 --key ops
    read_healthy_status() { output=$(on beta verwalter_ctl status); }
    took 60 read_healthy_status
    [[ $output == *'Warning: network'*'uses a public address: alpha (203.0.113.11)'* ]]
}

@test "init creates the files that lithos needs, and fails if a unit does not run" {
    servers_empty "$VAGGA_SOURCE" alpha
    rm -r "$CLUSTER/alpha/etc/lithos"
    # With its default configuration, a real lithos would create cgroups on the host.
    sed -i 's|^ExecStart=.*|ExecStart=/missing/lithos_tree|' "$CLUSTER/alpha/etc/systemd/system/lithos.service"
    servers_boot alpha
    rm -r "$CLUSTER/alpha/lib/lithos/dev"
    cp ops.pub "$CLUSTER/alpha/srv/"
    run -1 on alpha verwalter_ctl init --owner /srv/ops.pub
    [[ $output == *'lithos did not start; see "systemctl status lithos"'* && $output != *started* ]]
    cmp "$VAGGA_SOURCE/packaging/master.yaml" "$CLUSTER/alpha/etc/lithos/master.yaml"
    [[ -c $CLUSTER/alpha/lib/lithos/dev/null && -d $CLUSTER/alpha/etc/lithos/processes ]]
}

# reveals_password NODE COMMAND…: COMMAND prints the password when it runs on NODE.
reveals_password() { on "$@" | grep -q hunter2; }

@test "no route reveals a command line or a variable to a remote client without the key" {
    carriers_new alpha beta
    for node in alpha beta; do
        service "$node" backup <<< "exec sh -c 'sleep 1000; :' backup --password=hunter2"
        service "$node" server <<< "exec bash -c 'exec -a \"server --password=hunter2\" sleep 1000'"
        cat > "$CLUSTER/$node/etc/verwalter/scheduler/v1/main.lua" <<'LUA'
local cluster = require "toolbox/cluster"
return { scheduler = function(state)
    local plan = cluster.plan(state)
    print("hunter2")
    plan:role("shop", { template = "shop/v1", password = "hunter2" })
    plan:spread("shop", "web", #plan.hosts, { arguments = { "--password=hunter2" } }, { at_most = 1 })
    return plan:schedule()
end }
LUA
        printf '%s\n' 'templates: {}' 'commands: [!Sh "echo --password=hunter2 >&2; exit 1"]' \
            > "$CLUSTER/$node/etc/verwalter/templates/shop/v1/shop.render.yaml"
    done
    carriers_start alpha beta
    for node in alpha beta; do
        took 60 reveals_password "$node" verwalter_ctl status --json
        took 60 reveals_password "$node" env COLUMNS=200 LINES=100 cantal top
    done
    token=$(on alpha cantal read-token)
    outside python3 -B "$VAGGA_BATS/fixtures/public_routes.py" 10.77.0.11 "$token" hunter2 \
        role=shop application=shop hostname=beta id=1 name=any path=any file=latest stream=global

    url=http://10.77.0.11:22682
    run -0 outside curl -fsS -H "Authorization: Bearer $token" "$url/v2/processes"
    [[ $output == *'"cmdline":"sleep\u0000"'* && $output == *'"hidden":"Command lines require the cluster key'* ]]
    run ! reveals_password alpha curl -fsS -H "Authorization: Bearer $token" 'http://127.0.0.1:22682/v2/processes'
    run ! reveals_password beta curl -fsS -H "Cluster-Login: 9999999999.$(printf %032x 1)" "$url/v2/processes"
    login=$(on alpha cantal login | sed -n 's/.*#pass=//p')
    reveals_password beta curl -fsS -H "Cluster-Login: $login" "$url/v2/processes"
    reveals_password beta curl -fsS -H "Cluster-Login: $login" "$url/graphql" -d '{"query": "{local {processes {command}}}"}'
    reveals_password beta env COLUMNS=200 LINES=100 cantal top --agent 10.77.0.11:22682
}

has_pending_alert() { daemon_curl alpha 'http://127.0.0.1:22682/v2/alerts' | grep -q "$1"; }

@test "cantal learns from verwalter that instances are missing or fit on no node" {
    carriers_new alpha
    service alpha verwalter <<< 'CANTAL_PATH=/run/verwalter exec verwalter'
    service alpha cantal <<< 'exec cantal-agent --cluster-name shop --interval 200'
    cat > "$CLUSTER/alpha/etc/verwalter/scheduler/v1/main.lua" <<'LUA'
local cluster = require "toolbox/cluster"
return { scheduler = function(state)
    local plan = cluster.plan(state)
    plan:role("shop", { template = "shop/v1" })
    plan:spread("shop", "web", 3, {}, { at_most = 1 })
    return plan:schedule()
end }
LUA
    echo '{templates: {}, commands: []}' > "$CLUSTER/alpha/etc/verwalter/templates/shop/v1/shop.render.yaml"
    machine_start alpha
    took 60 has_pending_alert 'lithos reports no instances of shop'
    took 10 has_pending_alert '(shop/web: cannot place 2 of 3 instances'
}
