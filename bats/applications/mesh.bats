#!/usr/bin/env bats
# The WireGuard mesh of a new cluster. Each test has its own servers.
# bats file_tags=root,young
load mesh
load faults

teardown() { mesh_teardown; }

@test "a new cluster exposes only SSH, HTTP, HTTPS and WireGuard, and sends nothing in clear text" {
    cluster_create alpha beta gamma
    # Like Ubuntu's AppArmor profile, this wg refuses to read files.
    on beta sh -c 'cat >/usr/local/bin/wg; chmod 755 /usr/local/bin/wg' <<'SH'
#!/bin/sh
for file in /dev/stdin "$@"; do [ ! -f "$file" ] || exit 1; done
exec /usr/bin/wg "$@"
SH
    capture_start
    cluster_set_up alpha
    [ "$(exposed_ports alpha)" = 'tcp/22 tcp/80' ]
    cluster_set_up beta gamma
    # A script from before the encrypted transport names the node without a scheme.
    application_create shop --data gamma --to alpha
    marker=marker-$(openssl rand -hex 8)
    release "$marker"
    within 60 serves "$marker"
    prints "worker $marker started" shop _logs worker
    prints "$marker" workstation verwalter app logs shop worker --to alpha --key "$CLUSTER/home/.config/verwalter/owner"

    browser_install
    background env DISPLAY=:0 verwalter console
    within 30 grep -q '#pass=' "$CLUSTER/output"
    url=$(grep -o 'http://.*#pass=.*' "$CLUSTER/output")
    login=${url#*#pass=}
    # Another user who reads the browser's command line gets no login.
    within 30 test -s "$CLUSTER/home/browser.redirect"
    opened=$(<"$CLUSTER/home/browser.url")
    [[ $opened != *"$login"* && $(<"$CLUSTER/home/browser.redirect") == "$url" ]]
    prints '^HTTP/1.0 403' workstation setpriv --reuid 65534 curl -qsSi "$opened"
    prints '^HTTP/1.0 403' workstation curl -sSi "${opened%/*}/"
    read_token=$(on alpha cantal read-token)
    for header in "Cluster-Login: $login" "Authorization: Bearer $read_token"; do
        workstation curl -fsS --max-time 30 -o /dev/null -H "$header" "${url%#*}v1/node/gamma/v1/cantal/metrics"
    done
    background_stop

    # The frozen daemon repairs nothing, while cantal keeps sending.
    signal_unit beta STOP verwalter
    on beta sh -ec 'nft flush ruleset; ip link delete wg-apps'
    not on beta curl -sS --noproxy '*' --max-time 2 "http://10.200.0.1:8379/$marker"
    signal_unit beta CONT verwalter
    within 30 is_connected
    capture_stop
    prints 51820 captured 'host 10.77.0.12 and host 10.77.0.13'
    diff /dev/null <(captured '(tcp or udp) and not (tcp port (9 or 22 or 53 or 80 or 443) or udp port (53 or 51820))')
    diff /dev/null <(captured 'net 10.200.0.0/15')
    not grep -acF -e "$marker" -e "$login" -e "$read_token" -e "$(on alpha cat /etc/orchestration.key)" "$CLUSTER/packets"

    # Neither a neighbor with a route to the mesh nor a container reaches it.
    outside ip route add 10.200.0.1 via 10.77.0.11
    not accepts 10.200.0.1 8379
    in_container() { on gamma sh -c 'exec nsenter --net --target "$(pgrep -ox httpd)" timeout 1 bash -c ": </dev/tcp/$0"' "$1"; }
    within 30 in_container 10.77.0.11/80
    for target in 10.200.0.1/80 10.200.0.3/8379 10.77.0.11/22; do not in_container "$target"; done

    for node in $NODES; do
        signal_unit "$node" STOP verwalter
        on "$node" nft flush ruleset
        [ "$(exposed_ports "$node")" = 'tcp/22 tcp/443 tcp/80 udp/443 udp/51820' ]
    done
    has_closed_ports
}

# bats test_tags=long
@test "nodes boot without a schedule, a node joins while another is down, and a broken tunnel is named" {
    cluster_create alpha beta gamma
    cluster_set_up
    setup_changes_nothing
    machine_kill $NODES
    rm -rf "$CLUSTER"/*/lib/verwalter/schedule
    server_boot $NODES
    within 30 is_connected

    machine_kill gamma
    server_create delta
    NODES+=' delta'
    run -1 set_up root@delta
    contains "$output" 'delta: joined alpha'
    [ "$(members gamma)" = 'alpha beta gamma' ]
    server_boot gamma
    within 30 is_connected
    [ "$(members gamma)" = "$NODES" ]

    begin_blocked_tunnel beta
    within 40 prints 'cannot reach beta through the WireGuard tunnel' workstation verwalter status
    run -10 on alpha verwalter check-ports
    contains "$output" 'alpha cannot reach beta through the WireGuard tunnel'
    end_blocked_tunnel beta
    within 40 is_connected

    echo damaged >"$CLUSTER/beta/lib/verwalter/members.json"
    within 30 prints 'beta.*cannot use its member list' on beta verwalter status
    on beta sh -ec 'systemctl stop cantal verwalter; ip address delete 10.200.0.2/32 dev lo'
    set_up
    [ "$(members beta)" = "$NODES" ]
}

# provider NODE NUMBER: moves the node to its own private network, as 192.168.NUMBER.2. The workstation is the router.
provider() {
    outside sh -ec "ip link set dev $1 nomaster; ip address add 192.168.$2.1/24 dev $1"
    on "$1" sh -ec "ip address flush dev br0; ip address add 192.168.$2.2/24 dev br0; ip route add default via 192.168.$2.1"
}

# translate ADDRESS…: 1:1 NAT between these addresses and the private ones. The providers cannot reach each other's private networks.
translate() {
    local number=0 address inbound='' outbound=''
    for address; do
        number=$((number + 1))
        inbound+="ip daddr $address ip daddr set 192.168.$number.2; "
        outbound+="ip saddr 192.168.$number.2 ip saddr set $address; "
    done
    outside sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.all.rp_filter=0
    outside nft "add table ip provider; delete table ip provider; table ip provider {
        chain pre { type filter hook prerouting priority -300; ip daddr & 255.255.0.255 == 192.168.0.2 drop; $inbound }
        chain out { type route hook output priority -300; $inbound }
        chain in { type filter hook input priority 0; $outbound }
        chain post { type filter hook postrouting priority 0; $outbound }
    }"
}

reboot_at_providers() {
    machine_kill alpha beta
    server_boot alpha beta
    provider alpha 1
    provider beta 2
}

# bats test_tags=long
@test "nodes behind NAT at two providers form a cluster, and survive address changes and reboots" {
    cluster_create alpha beta
    provider alpha 1
    provider beta 2
    translate 10.77.0.11 10.77.0.12
    cluster_set_up
    prints 'at 10.77.0.12:51820: up' on alpha verwalter mesh links

    translate 10.77.0.11 10.77.0.52
    within 90 grep -q 10.77.0.52 "$CLUSTER/alpha/lib/verwalter/endpoints.json"
    # Only alpha's saved endpoint is still valid after this change.
    translate 10.77.0.51 10.77.0.52
    echo '{}' >"$CLUSTER/beta/lib/verwalter/endpoints.json"
    reboot_at_providers
    within 60 is_connected

    # Now no node has a valid endpoint, and SSH uses the private addresses.
    translate 10.77.0.61 10.77.0.62
    outside nft flush chain ip provider in
    printf 'Host %s\nHostName %s\nHostKeyAlias %s\n' alpha 192.168.1.2 alpha beta 192.168.2.2 beta >>"$CLUSTER/home/.ssh/config"
    not is_connected
    set_up --endpoint beta=10.77.0.62
    is_connected
    prints 'nothing to change' set_up
}

# bats test_tags=long
@test "a removed node loses its access, and an old checkout does not readmit it" {
    shop_create alpha beta gamma
    run -1 workstation verwalter nodes remove --yes gamma
    contains "$output" 'gamma is the data node of shop'
    run -1 workstation verwalter nodes remove --yes delta
    contains "$output" 'unknown node'
    cp -r cluster "$CLUSTER/home/old"
    cp "$CLUSTER/beta/lib/verwalter/members.json" "$CLUSTER/old-members"
    login=$(on alpha verwalter login | sed -n 's/.*#pass=//p')
    is_logged_in() { on gamma curl -fs --noproxy '*' -o /dev/null -H "Cluster-Login: $login" http://10.200.0.2:8379/v1/status; }
    is_logged_in

    REQUESTS_PER_SECOND=20 load_start shop.example.com beta gamma
    workstation verwalter nodes remove --yes alpha
    load_stop
    not on alpha pgrep httpd
    not grep alpha cluster/nodes.yaml cluster/known_hosts "$CLUSTER/home/.vagga.yaml"
    not prints alpha workstation verwalter nodes
    run -22 is_logged_in

    on alpha systemctl enable --now verwalter-network cantal verwalter
    run -10 on alpha verwalter mesh links
    not prints ': up' echo "$output"
    login=$(on alpha verwalter login | sed -n 's/.*#pass=//p' | grep .)
    run -22 is_logged_in
    run -0 set_up --directory "$CLUSTER/home/old"
    contains "$output" 'skipping alpha, which was removed'
    run -1 set_up root@alpha
    contains "$output" 'it was removed from the cluster'
    run -1 on beta verwalter mesh install <"$CLUSTER/old-members"
    [ "$(members beta)" = 'beta gamma' ]

    server_create alpha
    cluster_set_up alpha
    within 90 serves one
    not prints drained workstation verwalter nodes
}

# bats test_tags=long
@test "the last survivor gets a quorum by removing the lost nodes" {
    cluster_create alpha beta gamma
    cluster_set_up
    machine_kill $NODES
    server_boot alpha
    run -1 workstation verwalter nodes remove --yes beta
    contains "$output" 'no quorum without gamma'
    run -11 workstation verwalter nodes remove --yes --force beta
    workstation verwalter nodes remove --yes --force gamma
    workstation verwalter nodes remove --yes beta
    [ "$(leader)" = alpha ]
    within 30 on alpha verwalter status
    prints 'nothing to change' set_up
}

# bats test_tags=long
@test "a large image crosses slow tunnels without an election" {
    shop_create alpha beta gamma
    for node in $NODES; do on "$node" tc qdisc add dev eth0 root tbf rate 50mbit burst 64k latency 200ms; done
    epoch() { daemon_curl alpha http://127.0.0.1:8379/v1/election | jq -e .epoch; }
    before=$(epoch)
    head -c 150M /dev/urandom >www/large
    git add www/large
    release two
    serves two
    [ "$(on beta wg show wg-apps transfer | awk '{ sum += $2 } END { print int(sum / 2 ^ 20) }')" -ge 150 ]
    [ "$(epoch)" = "$before" ]
}

# bats test_tags=long
@test "setup refuses a directory that lacks a newer node" {
    cluster_create alpha beta
    cluster_set_up alpha
    cp -r cluster "$CLUSTER/home/old"
    prints 'run: verwalter balance' set_up root@beta
    run -1 set_up --directory "$CLUSTER/home/old"
    contains "$output" 'the cluster has the node beta'
    grep ssh://beta "$CLUSTER/home/.vagga.yaml"
}

# bats test_tags=long
@test "a smaller MTU connects nodes whose network drops large packets, also after a reboot" {
    cluster_create alpha beta
    begin_small_mtu beta
    run -2 set_up --mtu 100 root@alpha
    run -1 set_up root@alpha root@beta
    contains "$output" 'verwalter setup --mtu 1280'
    set_up --mtu 1280 root@beta
    for node in $NODES; do server_use_whole_disk "$node"; done
    application_create shop --data beta
    shop _deploy
    machine_kill alpha
    server_boot alpha
    within 60 serves one
    for node in $NODES; do prints 'mtu 1280' on "$node" ip link show wg-apps; done
    within 60 workstation verwalter status
    holds_for 20 workstation verwalter status
    prints 'nothing to change' set_up
}
