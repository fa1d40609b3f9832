#!/usr/bin/env bats
# `verwalter setup` reports the firewalls and name servers that would break containers.
# bats file_tags=root,young,long
load shop

setup() { cluster_create alpha; }
teardown() { cluster_destroy; }

# is_refused REASON
is_refused() {
    run -1 workstation verwalter setup --yes root@alpha
    contains "$output" "$1"
    [ ! -e cluster ] && [ -z "$(ls -A "$CLUSTER/alpha/local/bin")" ]
}

add_printed_rules() { grep -E '^ +(nft|iptables)' <<<"$output" | on alpha sh -e; }

@test "an unknown firewall or the lack of an IPv4 name server stops a first setup, and only warns on a node" {
    on alpha nft 'table inet policy_drop { chain routed { type filter hook forward priority 0; policy drop; }; }'
    on alpha nft 'table ip last_rule { chain routed { type filter hook forward priority 0; counter reject; }; }'
    on alpha nft 'table inet harmless { chain routed { type filter hook forward priority 0; tcp dport 25 drop; }; }'
    is_refused 'nftables table inet policy_drop'
    [[ $output == *last_rule* && $output != *harmless* ]]
    add_printed_rules

    on alpha iptables -A FORWARD -j REJECT
    is_refused 'iptables chain FORWARD'
    on alpha sh -c 'iptables -F && iptables -P FORWARD DROP'
    is_refused 'iptables chain FORWARD'
    add_printed_rules

    on alpha sh -c 'echo nameserver ::1 >/etc/resolv.conf'
    is_refused 'name servers (::1)'
    on alpha sh -c 'mkdir -p /run/systemd/resolve && cp /etc/resolv.conf /run/systemd/resolve/ && echo nameserver 127.0.0.53 >/etc/resolv.conf'
    is_refused 'name servers (::1)'
    on alpha sh -c 'echo "nameserver $0" >>/run/systemd/resolve/resolv.conf' "$CLUSTER_NET.1"
    run -0 workstation verwalter setup --yes root@alpha
    [[ $output != *'unknown firewall'* && $output != *'name server'* ]]

    on alpha sh -c 'iptables -F && echo nameserver ::1 >/etc/resolv.conf'
    run -0 workstation verwalter setup
    [[ $output == *'Warning: alpha: an unknown firewall'*'Warning: alpha: containers cannot reach'* ]]
}
