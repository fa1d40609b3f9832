# shellcheck shell=dash
#
# Sourced by the tests with cantal, after harness.sh.
#
# agent NUMBER ADDRESS OPTION…   starts one, called nNUMBER; its log is /tmp/NUMBER.log
# card ADDRESS…                  the network card gets these
# after SECONDS COMMAND…         waits so long for its success
# get URL                        a request with the read token
# says TEXT [ADDRESS]            an alert has these words

agent() {
    number=$1 address=$2; shift 2
    cantal-agent --host "$address" --cluster-name shop --node-name "n$number" --override-machine-id "$(printf %032x "$number")" "$@" \
        </dev/null >"/tmp/$number.log" 2>&1 &
}

# Agents need a cluster key to listen on a network card.
card() {
    (umask 077; echo 'the key of this test cluster' >/etc/orchestration.key)
    for module in virtio virtio_ring virtio_pci_modern_dev virtio_pci_legacy_dev virtio_pci failover net_failover virtio_net; do
        [ ! -e /lib/modules/$module.ko ] || insmod /lib/modules/$module.ko
    done
    for address; do ip address add "$address/24" dev eth0; done
    ip link set eth0 up
}

uptime_seconds() { cut -d . -f 1 /proc/uptime; }

after() {
    end=$(($(uptime_seconds) + $1)); shift
    until "$@" >/tmp/last 2>&1; do
        [ "$(uptime_seconds)" -lt $end ] || { echo "still not: $*"; cat /tmp/last /tmp/*.log; return 1; }
        sleep "${PAUSE:-2}"
    done
}

get() { wget -qO- --header "Authorization: Bearer $(cantal read-token)" "$1"; }

says() { cantal alerts --agent "${2:-127.0.0.1}:22682" | grep -E -- "$1"; }
