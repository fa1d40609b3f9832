# Shared by the tests of the encrypted transport.

load shop

# exposed_ports NODE: the sockets that listen on an address other than loopback or the mesh.
exposed_ports() {
    on "$1" ss -Hlntu | awk '$5 !~ /^(127\.|\[::1\]|10\.200\.0\.)/ { sub(/.*:/, "", $5); print $1 "/" $5 }' | sort -u | xargs
}

# accepts ADDRESS PORT: the workstation can open a TCP connection.
accepts() { outside timeout 1 bash -c ": </dev/tcp/$1/$2" 2>/dev/null; }

has_closed_ports() {
    local node port
    for node in $(running_nodes); do
        accepts "$(machine_address "$node")" 22 || return
        for port in $(exposed_ports "$node"); do contains ' tcp/22 tcp/80 tcp/443 udp/443 udp/51820 ' " $port " || return; done
        for port in 8379 8380 22682; do not accepts "$(machine_address "$node")" "$port" || return; done
    done
}

has_open_ports() {
    local node port
    for node in $(running_nodes); do
        for port in 8379 8380 22682; do accepts "$(machine_address "$node")" "$port" || return; done
    done
}

# is_connected [NODE…]: each of these nodes, by default each running one, reaches all their daemons in the mesh and has a leader.
is_connected() {
    local node address nodes=${*:-$(running_nodes)}
    for node in $nodes; do
        for address in $(for other in $nodes; do mesh_address "$other"; done); do
            on "$node" timeout 1 bash -c ": </dev/tcp/$address/8379" || return
        done
        leader "$node" || return
    done
}

mesh_address() { sed -n 's/.*--mesh \([0-9.]*\).*/\1/p' "$CLUSTER/$1/etc/default/verwalter"; }

# member_list NODE FILTER: applies a jq filter to the node's member list.
member_list() { jq -r ".list | fromjson | $2" "$CLUSTER/$1/lib/verwalter/members.json"; }
members() { member_list "$1" '[.members[].name] | join(" ")'; }

set_up() { workstation verwalter setup --yes "$@"; }

mesh_teardown() {
    [ -n "${CLUSTER:-}" ] || return 0
    [ ! -e "$CLUSTER/capture" ] || capture_stop
    shop_report
    cluster_destroy
}

# Records the packets between all servers and the workstation in $CLUSTER/packets.
capture_start() {
    setsid "$CLUSTER/workstation/run" tcpdump -Z root -i side0 -B 65536 -U -w - </dev/null >"$CLUSTER/packets" 2>"$CLUSTER/capture.log" 3>&- 4>&- &
    echo $! >"$CLUSTER/capture"
    eventually grep -q 'listening on' "$CLUSTER/capture.log"
}

capture_stop() {
    kill "$(<"$CLUSTER/capture")"
    rm "$CLUSTER/capture"
    eventually grep -q 'packets captured' "$CLUSTER/capture.log"
}

# captured FILTER: prints the first matching packets.
captured() { tcpdump -Z root -nr - -c 10 "$1" <"$CLUSTER/packets" 2>/dev/null || echo 'tcpdump has failed'; }
