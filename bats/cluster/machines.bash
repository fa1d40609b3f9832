# Machines on one machine, for tests, the demonstration and measurements: each has its own processes, network, host name, machine-id and
# file systems below /etc, /run, /srv, /tmp, /var/lib and /var/log. A bridge that nothing else is connected to joins them. For root.
#
# cluster_begin DIR [TOOLS]    an empty network; DIR will hold the disks; the programs in TOOLS are in /usr/local/bin everywhere
# cluster_end                  nothing is left of it, DIR apart
# machine_new NAME…            disks: DIR/NAME/{etc,srv,lib,log}; addresses 10.77.0.11, .12… in this order, known to all by name
# service NAME PROGRAM         standard input becomes a script that the machine runs from boot on, again when it ends
# share NAME DIR TARGET        DIR of this machine is at TARGET there, from the next boot on
# machine_own_cgroups NAME     the machine has its own cgroups and cgroup namespace, from the next boot on
# machine_start NAME…          boots, and returns when the disks are mounted
# machine_kill NAME…           as if the power failed: the network notices nothing, all processes are gone
# machine_address NAME
# on NAME COMMAND…             runs it there
# daemon_curl NAME ARGUMENT…   runs curl there, with a login for cantal and verwalter
# outside COMMAND…             runs it on the bridge, as a client in the same network would; its address is 10.77.0.1
# cluster_split "A B" C…       who is not in one word with another cannot reach it; the client stays with the first word
# cluster_heal                 all can reach all
# took SECONDS COMMAND…        milliseconds until it succeeds; fails after so many seconds
# not COMMAND…                 negates the command, as in `took 10 not COMMAND`
#
# A machine is at the bridge br0 of its own, for containers in the same network.
# What runs ends with the shell that called cluster_begin and machine_start, however that ends.

CLUSTER_NET=10.77.0

cluster_begin() {
    local name
    CLUSTER=$1
    mkdir -p "$CLUSTER/bin"
    chmod 755 "$CLUSTER"
    if [ -n "${2:-}" ]; then
        cp -lL "$2"/{vagga,lithos*,cantal*,verwalter*} "$CLUSTER/bin/" 2>/dev/null ||
            cp -L "$2"/{vagga,lithos*,cantal*,verwalter*} "$CLUSTER/bin/" 2>/dev/null || true
        rm -f "$CLUSTER"/bin/*.d
        # One program with several names.
        [ ! -e "$CLUSTER/bin/verwalter" ] ||
            for name in render ctl plan simulate; do ln -f "$CLUSTER/bin/verwalter" "$CLUSTER/bin/verwalter_$name"; done
    fi
    : > "$CLUSTER/hosts"
    with_us unshare --net sleep infinity
    echo "$!" > "$CLUSTER/network"
    until [ "$(readlink "/proc/$!/ns/net")" != "$(readlink /proc/self/ns/net)" ]; do sleep 0.01; done
    outside ip link set dev lo up
    bridge_up side0
    outside ip address add "$CLUSTER_NET.1/24" dev side0
}

cluster_end() {
    local disk
    for disk in "$CLUSTER"/*/first; do
        [ ! -e "$disk" ] || machine_kill "$(basename "${disk%/first}")"
    done
    [ ! -e "$CLUSTER/network" ] || end_process "$(cat "$CLUSTER/network")"
    rm -f "$CLUSTER/network"
}

# In the background; the kernel ends it when this shell is gone.
with_us() { setpriv --pdeathsig KILL "$@" < /dev/null 3>&- & }

end_process() {
    kill -KILL "$1" 2>/dev/null || true
    wait "$1" 2>/dev/null || true
    while [ -e "/proc/$1" ]; do sleep 0.01; done
}

outside() { nsenter --target "$(cat "$CLUSTER/network")" --net "$@"; }

bridge_up() {
    outside ip link show dev "$1" > /dev/null 2>&1 || outside ip link add name "$1" type bridge
    outside ip link set dev "$1" up
}

machine_new() {
    local name disk number
    for name; do
        disk=$CLUSTER/$name
        number=$(($(wc -l < "$CLUSTER/hosts") + 11))
        echo "$CLUSTER_NET.$number $name" >> "$CLUSTER/hosts"
        mkdir -p "$disk"/{srv,lib,log}
        cp -a /etc "$disk/etc"
        rm -rf "$disk"/etc/{lithos,cantal,verwalter,machine-id}
        mkdir "$disk/etc/boot.d"
        echo "$name" > "$disk/etc/hostname"
        printf '%s' "$name" | md5sum | cut -c 1-32 > "$disk/etc/machine-id"
    done
}

service() {
    { echo '#!/bin/sh'; cat; } > "$CLUSTER/$1/etc/boot.d/$2"
    chmod 755 "$CLUSTER/$1/etc/boot.d/$2"
}

share() { echo "$2 $3" >> "$CLUSTER/$1/shares"; }

machine_own_cgroups() { : > "$CLUSTER/$1/own-cgroups"; }

machine_address() { sed -n "s/ $1\$//p" "$CLUSTER/hosts"; }

machine_start() {
    local name disk keeper first address launcher
    for name; do
        disk=$CLUSTER/$name
        address=$(machine_address "$name")
        { echo '127.0.0.1 localhost'; cat "$CLUSTER/hosts"; } > "$disk/etc/hosts"
        launcher=()
        [ ! -e "$disk/own-cgroups" ] || launcher=("$MACHINES/cgroups" boot "$disk")
        with_us "${launcher[@]}" unshare --mount --propagation private --uts --ipc --net --pid --fork --kill-child \
            "$MACHINES/boot" "$CLUSTER" "$name" 2> "$disk/console"
        keeper=$!
        # The launcher has other children before it executes unshare.
        until first=$(pgrep -P "$keeper") && grep -qs $'^NSpid:.*\t1$' "/proc/$first/status"; do sleep 0.01; done
        echo "$keeper" > "$disk/keeper"
        echo "$first" > "$disk/first"
        # Its hardware address stays the same over a boot, as that of a card does.
        outside ip link add name "$name" type veth peer name eth0 address "02:00:00:00:00:$(printf %x "${address##*.}")" netns "$first"
        outside ip link set dev "$name" master side0 up
        # Containers with addresses of their own are on the bridge, too.
        nsenter --target "$first" --net sh -euc "
            ip link add name br0 type bridge
            ip link set dev eth0 master br0 up
            ip link set dev br0 up
            ip address add $address/24 dev br0"
    done
    for name; do took 60 has_mounted_disk "$name" > /dev/null || return; done
}

# The boot script brings the loopback interface up after its last mount.
has_mounted_disk() { [ -n "$(nsenter --target "$(cat "$CLUSTER/$1/first")" --net ip link show dev lo up)" ]; }

machine_kill() {
    local name disk
    for name; do
        disk=$CLUSTER/$name
        # First the cable: dying processes close their connections. It is gone with a machine that has died by itself.
        outside ip link delete dev "$name" 2> /dev/null || true
        if [ -s "$disk/cgroups" ]; then
            kill -KILL "$(cat "$disk/first")" 2> /dev/null || true
            "$MACHINES/cgroups" remove "$disk" || return
        fi
        end_process "$(cat "$disk/first")"
        end_process "$(cat "$disk/keeper")"
        rm -f "$disk/first" "$disk/keeper"
    done
}

on() {
    local first enter=(nsenter)
    [ ! -s "$CLUSTER/$1/cgroups" ] || enter=("$MACHINES/cgroups" join "$CLUSTER/$1" nsenter --cgroup)
    first=$(cat "$CLUSTER/$1/first"); shift
    PATH=/usr/local/bin:$PATH "${enter[@]}" --target "$first" --mount --uts --ipc --net --pid -- "$@"
}

# shellcheck disable=SC2016 # The shell on the node expands it.
daemon_curl() { on "$1" sh -c 'exec curl -fs --noproxy "*" -H "Cluster-Login: $(cantal login | cut -d = -f 2)" "$@"' curl "${@:2}"; }

# install_cluster_key NAME: writes the key that all nodes without `verwalter init` share.
install_cluster_key() { (umask 077; echo 'a key for all machines' > "$CLUSTER/$1/etc/orchestration.key"); }

cluster_split() {
    local number=0 group name
    # All nodes that change sides are disconnected first. Otherwise, a node could reach one that has yet to leave its new side.
    for group; do
        for name in $group; do
            [[ $(outside ip -o link show dev "$name") == *" master side$number "* ]] || outside ip link set dev "$name" nomaster
        done
        number=$((number + 1))
    done
    number=0
    for group; do
        bridge_up "side$number"
        for name in $group; do outside ip link set dev "$name" master "side$number"; done
        number=$((number + 1))
    done
}

cluster_heal() { cluster_split "$(sed 's/.* //' "$CLUSTER/hosts" | while read -r name; do [ ! -e "$CLUSTER/$name/first" ] || echo "$name"; done)"; }

took() {
    local -
    set +T
    local limit=$(($1 * ${TEST_TIMEOUT_SCALE:-1} * 1000)) begun=${EPOCHREALTIME/[.,]/} now attempt_start; shift
    while :; do
        attempt_start=${EPOCHREALTIME/[.,]/}
        if "$@" > /dev/null 2>&1; then
            now=${EPOCHREALTIME/[.,]/}
            echo $(((now - begun) / 1000))
            return
        fi
        now=${EPOCHREALTIME/[.,]/}
        [ $(((now - begun) / 1000)) -lt "$limit" ] || return 1
        pause_before_retry "$begun" "$attempt_start"
    done
}

MACHINES=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# shellcheck source=bats/wait.bash
. "$MACHINES/../wait.bash"
