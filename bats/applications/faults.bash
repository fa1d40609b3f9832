# The faults of faults.bats. `begin_FAULT NODE` injects a fault, and sets `cause` to a pattern for the status and the alert.
# `end_FAULT NODE` removes what the cluster cannot repair itself.

# shellcheck disable=SC2034 # faults.bats uses both.
FAULTS=(killed_caddy stopped_caddy frozen_caddy blocked_tunnel one_way_partition disabled_forwarding flushed_rules dropping_firewall
    small_mtu power_cut frozen_lithos frozen_verwalter moved_data restored_backup lost_data_node)
cause=''

signal_unit() { on "$1" sh -c 'kill "-$0" "$(cat "/run/systemd/units/$1.pid")"' "$2" "$3"; }

# add_firewall NODE HOOK RULE
add_firewall() { on "$1" nft "add table inet fault; add chain inet fault rules { type filter hook $2 priority 0; }; add rule inet fault rules $3"; }
remove_firewall() { on "$1" nft delete table inet fault; }

begin_killed_caddy() { cause='Caddy is not running'; signal_unit "$1" KILL caddy; }
end_killed_caddy() { :; }

begin_stopped_caddy() { cause="$1.*Caddy is not running"; on "$1" systemctl stop caddy; }
end_stopped_caddy() { on "$1" systemctl start caddy; }

begin_frozen_caddy() { cause="$1.*Caddy does not respond"; signal_unit "$1" STOP caddy; }
end_frozen_caddy() { signal_unit "$1" CONT caddy; }

begin_blocked_tunnel() { cause="cannot reach .*$1.* through the WireGuard tunnel"; add_firewall "$1" input 'udp dport 51820 drop'; }
end_blocked_tunnel() { remove_firewall "$1"; }

begin_small_mtu() { cause="loses large packets in .* tunnel to .*$1"; add_firewall "$1" input 'udp dport 51820 meta length gt 1400 drop'; }
end_small_mtu() { remove_firewall "$1"; }

begin_one_way_partition() {
    local other
    other=$(running_nodes | grep -vx "$1" | tail -n 1)
    cause="cannot reach ($1|$other) through the WireGuard tunnel|($1|$other).*unreachable"
    add_firewall "$1" input "ip saddr $(machine_address "$other") drop"
}
end_one_way_partition() { remove_firewall "$1"; }

begin_disabled_forwarding() { cause=forwarding; on "$1" sysctl -qw net.ipv4.ip_forward=0; }
end_disabled_forwarding() { :; }

begin_flushed_rules() { cause=firewall; on "$1" nft flush ruleset; }
end_flushed_rules() { :; }

begin_dropping_firewall() { cause="$1.*drops the connections between containers"; add_firewall "$1" forward 'oifname "app-*" drop'; }
end_dropping_firewall() { remove_firewall "$1"; }

begin_power_cut() { cause="$1.*unreachable"; machine_kill "$1"; }
end_power_cut() { server_boot "$1"; }

# The frozen supervisor neither restarts the instance nor reports its exit.
begin_frozen_lithos() {
    cause=lithos
    signal_unit "$1" STOP lithos
    on "$1" sh -c 'for pid in $(pgrep -f "^/bin/httpd .* 8000" | head -n 1); do kill -KILL "$pid"; done'
}
end_frozen_lithos() { signal_unit "$1" CONT lithos; }

begin_frozen_verwalter() { cause="$1.*unreachable"; signal_unit "$1" STOP verwalter; }
end_frozen_verwalter() { signal_unit "$1" CONT verwalter; }

begin_moved_data() { cause='is missing|superseded'; workstation verwalter move shop "$1"; }
end_moved_data() { :; }

# A restore and a recovery drop the latest writes from the application, but must keep them in the directory that they set aside.
salvage() { cat "$CLUSTER"/*/lib/lithos-data/.shop/"$1"-*/db/writes >>"$CLUSTER/salvaged" && rm -r "$CLUSTER"/*/lib/lithos-data/.shop/"$1"-*; }

begin_restored_backup() { cause='is missing|superseded'; shop _backup; shop _restore --yes; }
end_restored_backup() { salvage previous; }

begin_lost_data_node() {
    shop _backup
    lost_node=$(data_node)
    begin_power_cut "$lost_node"
}
end_lost_data_node() {
    workstation verwalter recover shop --yes
    server_boot "$lost_node"
    within 90 salvage superseded
}
