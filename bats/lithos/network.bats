# Bridged sandboxes under lithos_tree, in a network namespace of the test that plays the host.
# bats file_tags=root,young,long
load lithos.bash
load world.bash

setup() {
    setup_lithos
    unshare --net sleep 1000 3>&- & HOST=$!
    eventually other_network
    on_host ip link add br0 type bridge 2> /dev/null || skip 'no bridges here'
    on_host ip link set lo up
    on_host ip address add 10.88.0.1/24 dev br0
    on_host ip link set br0 up
    bridged
}

teardown() {
    stop_tree
    kill "$HOST" 2> /dev/null || true
}

other_network() { [ "$(readlink "/proc/$HOST/ns/net")" != "$(readlink /proc/self/ns/net)" ]; }
on_host() { nsenter --net="/proc/$HOST/ns/net" "$@"; }
# start_tree of world.bash starts this one: the same process, on the other host.
lithos_tree() { exec nsenter --net="/proc/$HOST/ns/net" lithos_tree "$@"; }

# A sandbox on the bridge, with further lines about the network.
bridged() {
    { printf '%s\n' 'bridged-network:' '  bridge: br0' '  network: 10.88.0.0/24' '  default-gateway: 10.88.0.1'
      [ $# -eq 0 ] || printf '  %s\n' "$@"; } | sandbox
}

one() { echo "web: {image: img.v1, config: /config/web.yaml, ip-addresses: [10.88.0.10]}" | processes; }
links() { on_host ip -o link show | grep -o 'li_[0-9a-f_]*' | sort -u; }
network_of() { local pid; pid=$(knot_of "$1"); shift; nsenter --net="/proc/$pid/ns/net" "$@"; }
answers() { [ "$(on_host busybox nc -w 2 "$1" "$2" < /dev/null)" = "$3" ]; }

# bats test_tags=root
@test "a container gets an address, a route and a veth pair, and its own port 80 is reachable over the bridge" {
    # inetd-like: the listening socket is descriptor 3.
    service web 'serve' 'tcp-ports: {80: {fd: 3}}' 'user-id: 1'
    { service_paths; printf '%s\n' 'bridged-network: {bridge: br0, network: 10.88.0.0/24, default-gateway: 10.88.0.1}'; } | sandbox
    one
    start_tree
    eventually running 1
    # The name of the contract: hash of bridge and address, and the address' end.
    [[ "$(links)" =~ ^li_[0-9a-f]{6}_000a$ ]]
    on_host ip -o link show "$(links)" | grep -q 'master br0 state UP\|state UP.*master br0\|master br0'
    contains "$(network_of app/web.0 ip -o address show)" 'inet 10.88.0.10/24'
    contains "$(network_of app/web.0 ip -o address show)" 'inet 127.0.0.1/8'
    contains "$(network_of app/web.0 ip route)" 'default via 10.88.0.1'
    eventually answers 10.88.0.10 80 'app/web.0 -'
    [ -z "$(on_host ss -Hltn 'sport = :80')" ]
    knot=$(knot_of app/web.0)
    process=$(tr -d ' ' < "/proc/$knot/task/$knot/children")
    [ "$(awk '/^Cap(Inh|Prm|Eff|Bnd|Amb)/ { print $2 }' "/proc/$process/status" | sort -u)" = 0000000000000400 ]
}

# bats test_tags=root
@test "an external port listens on the host" {
    service web 'serve' 'tcp-ports: {17301: {fd: 3, external: true}}'
    { service_paths; printf '%s\n' 'allow-tcp-ports: [17301]' 'bridged-network: {bridge: br0, network: 10.88.0.0/24}'; } | sandbox
    one
    start_tree
    eventually running 1
    eventually answers 127.0.0.1 17301 'app/web.0 -'
    [ -z "$(network_of app/web.0 ss -Hltn 'sport = :17301')" ]
}

# bats test_tags=root
@test "the veth pair is recreated with the same name after a kill, and removed at the end" {
    sleeper web 'restart-timeout: 0'
    one
    start_tree
    eventually running 1
    name=$(links) knot=$(knot_of app/web.0)
    before=$(network_of app/web.0 ip -o link show)
    kill -9 "$knot"
    another() { running 1 && [ "$(knot_of app/web.0)" != "$knot" ]; }
    eventually another
    eventually network_of app/web.0 ip address show
    is_same() { [ "$(links)" = "$name" ]; }
    eventually is_same
    kill -TERM "$TREE"; wait "$TREE" || true; TREE=
    none() { [ -z "$(links)" ]; }
    eventually none
    [ -n "$before" ]
}

# bats test_tags=root
@test "the command after the set-up sees the container's network and the host's files; its failure prevents the start" {
    printf '%s\n' '#!/bin/sh' "ip -o address show > $L/hook; echo \"\$1 \$(id -u)\" >> $L/hook" > "$L/hook.sh"; chmod 755 "$L/hook.sh"
    bridged "after-setup-command: [$L/hook.sh, '@{container_ip}']"
    sleeper web 'restart-timeout: 60'
    one
    start_tree
    eventually running 1
    contains "$(cat "$L/hook")" 'inet 10.88.0.10/24'
    [ "$(tail -1 "$L/hook")" = '10.88.0.10 0' ]
    stop_tree
    bridged 'after-setup-command: [/bin/false]'
    start_tree
    eventually grep -q 'ERROR.*app/web.0.*after-setup-command' "$L/log/master.log"
    running 0
    # The kernel removes a network namespace when it has time.
    none() { [ -z "$(links)" ]; }
    eventually none
}

# bats test_tags=root
@test "an address of two entries: what runs keeps it, also from an entry that comes before, and the other does not start" {
    sleeper web
    one
    start_tree
    eventually running 1
    web=$(knot_of app/web.0)
    printf '%s: {image: img.v1, config: /config/web.yaml, ip-addresses: [10.88.0.10]}\n' api web | processes
    reload
    eventually grep -q 'ERROR.* app/api: .*10.88.0.10 is assigned to both app/api.0 and app/web.0' "$L/log/master.log"
    [ "$(knot_of app/web.0)" = "$web" ]
    running 1
    contains "$(network_of app/web.0 ip -o address show)" 'inet 10.88.0.10/24'
}

# bats test_tags=root
@test "an address that another machine has is an error in the log, and the container starts" {
    on_host ip address add 10.88.0.10/24 dev br0
    sleeper web
    one
    start_tree
    eventually running 1
    # The bridge has the hardware address of the cables.
    eventually grep -q 'ERROR.*app/web.0.* 10.88.0.10 .* fe:ff:ff:ff:ff:ff' "$L/log/app.log"
    running 1
}

# bats test_tags=root
@test "a service and a command get an IPv6 address and a default route on the bridge" {
    on_host ip address add fd00:88::1/64 dev br0 nodad
    service web 'serve' 'tcp-ports: {80: {fd: 3}}'
    { service_paths; echo 'bridged-network: {bridge: br0, network: "fd00:88::/64", default-gateway: "fd00:88::1"}'; } | sandbox
    script sh <<< 'ip -o -6 address show; ip -6 route'
    printf '%s\n' 'web: {image: img.v1, config: /config/web.yaml, ip-addresses: ["fd00:88::10"]}' \
        'sh: {kind: Command, image: img.v1, config: /config/sh.yaml, ip-addresses: ["fd00:88::11"]}' | processes
    start_tree
    eventually running 1
    eventually answers fd00:88::10 80 'app/web.0 -'
    contains "$(network_of app/web.0 ip -o -6 address show)" 'inet6 fd00:88::10/64'
    contains "$(network_of app/web.0 ip -6 route)" 'default via fd00:88::1'
    run on_host lithos_cmd --master "$L/master.yaml" app sh < /dev/null
    [ "$status" -eq 0 ]
    contains "$output" 'inet6 fd00:88::11/64'
    lacks "$(cat "$L/log/app.log")" 'IP address conflict'
}

# bats test_tags=root
@test "a command without an address has only loopback" {
    script sh <<< 'ip -o link show; ip -o address show'
    echo 'sh: {kind: Command, image: img.v1, config: /config/sh.yaml}' | processes
    run on_host lithos_cmd --master "$L/master.yaml" app sh < /dev/null
    [ "$status" -eq 0 ]
    contains "$output" 'inet 127.0.0.1/8'
    lacks "$output" 'li-'
    lacks "$output" 'br0'
}

# bats test_tags=root
@test "the bridge is gone: what runs goes on, a start fails and says so, and succeeds once it is back" {
    sleeper web 'restart-timeout: 0'
    sleeper job
    printf '%s\n' 'web: {image: img.v1, config: /config/web.yaml, ip-addresses: [10.88.0.10]}' \
        'job: {image: img.v1, config: /config/job.yaml, ip-addresses: [10.88.0.11]}' | processes
    start_tree
    eventually running 2
    job=$(knot_of app/job.0)
    on_host ip link delete br0
    reload
    running 2
    kill -9 "$(knot_of app/web.0)"
    eventually grep -q 'ERROR.*app/web.0.*br0' "$L/log/master.log"
    [ "$(knot_of app/job.0)" = "$job" ]
    kill -0 "$TREE"
    on_host ip link add br0 type bridge
    on_host ip link set br0 up
    eventually running 2
    [ "$(knot_of app/job.0)" = "$job" ]
}

# bats test_tags=root
@test "the servers behind systemd-resolved are those of a container with a network of its own" {
    mount -t tmpfs run /run
    mkdir -p /run/systemd/resolve
    echo 'nameserver 10.88.0.1' > /run/systemd/resolve/resolv.conf
    printf 'nameserver 127.0.0.53\noptions edns0\n' > "$L/stub"
    printf '%s\n' 'bridged-network: {bridge: br0, network: 10.88.0.0/24}' "resolv-conf: $L/stub" | sandbox
    mkdir -p "$IMAGE/etc"; : > "$IMAGE/etc/resolv.conf"
    shell web 'cat /etc/resolv.conf; sleep 1000'
    one
    start_tree
    eventually grep -q nameserver "$L/log/stderr/app.log"
    umount -l /run
    [ "$(grep nameserver "$L/log/stderr/app.log")" = 'nameserver 10.88.0.1' ]
}

# The recipes in docs/lithos/host.md, for programs that are given capabilities elsewhere.
# bats test_tags=root
@test "a program may ping, and use a tunnel that the operator has made for it" {
    [ -c /dev/net/tun ] || skip 'no tunnels here'
    mkdir "$L/dev/net"; mknod -m 666 "$L/dev/net/tun" c 10 200
    service web ''
    sed -i '/^arguments/d' "$IMAGE/config/web.yaml"
    echo 'arguments: [-S, -E, /fixtures/tunnel.py]' >> "$IMAGE/config/web.yaml"
    cat > "$L/host/fixtures/tunnel.py" <<'PY'
import fcntl, socket, struct, time
ping = socket.socket(socket.AF_INET, socket.SOCK_DGRAM, socket.IPPROTO_ICMP)
ping.sendto(struct.pack("!BBHHH", 8, 0, 0, 0, 1), ("10.88.0.1", 0))
print("answer of", ping.recvfrom(64)[1][0], flush=True)
TUNSETIFF, IFF_TUN, IFF_NO_PI = 0x400454CA, 1, 0x1000
fcntl.ioctl(open("/dev/net/tun", "r+b", 0), TUNSETIFF, struct.pack("16sH22x", b"tun0", IFF_TUN | IFF_NO_PI))
print("tunnel", flush=True)
time.sleep(1000)
PY
    bridged "after-setup-command: [$(command -v ip), tuntap, add, tun0, mode, tun, user, '10001']"
    { service_paths; echo 'sysctls: {net.ipv4.ping_group_range: 0 0}'; } >> "$L/sandboxes/app.yaml"
    one
    start_tree
    eventually grep -x tunnel "$L/log/stderr/app.log" || { cat "$L"/log/*.log "$L/log/stderr/app.log"; false; }
    grep -x 'answer of 10.88.0.1' "$L/log/stderr/app.log"
}

# bats test_tags=root
@test "ready: tcp succeeds on a bridge for a user other than root" {
    service web 'listen 0.0.0.0:8000 serve' 'ready: {tcp: 8000}' 'user-id: 1'
    { service_paths; echo 'bridged-network: {bridge: br0, network: 10.88.0.0/24}'; } | sandbox
    one
    start_tree
    eventually grep -q '"ready":true' "$L/run/knots/app/web.0.exit"
}

# bats test_tags=root
@test "an HTTP check reaches the container's address on a bridge" {
    shell web 'exec httpd -f -p 10.88.0.10:80 -h /config' 'ready: {http: "80/web.yaml"}' 'user-id: 1'
    one
    start_tree
    eventually grep -q '"ready":true' "$L/run/knots/app/web.0.exit"
}

# bats test_tags=root
@test "commands that run at the same time take different addresses" {
    script console <<< 'ip -o address show; exec sleep "$1"'
    echo 'console: {image: img.v1, config: /config/console.yaml, kind: Command, ip-addresses: [10.88.0.20, 10.88.0.21]}' | processes
    console() { exec nsenter --net="/proc/$HOST/ns/net" lithos_cmd --master "$L/master.yaml" app console "$1" < /dev/null 3>&-; }
    console 30 > "$L/first" & first=$!
    eventually grep -q 10.88.0.20/24 "$L/first"
    console 30 > "$L/second" & second=$!
    eventually grep -q 10.88.0.21/24 "$L/second"
    [ "$(links | wc -l)" -eq 2 ]
    run ! console 0
    contains "$output" 'other commands are using all IP addresses'
    kill "$first"; wait "$first"
    contains "$(console 0)" 10.88.0.20/24
    kill "$second"; wait "$second"
}

# bats test_tags=root
@test "a failing readiness check publishes its reason before the timeout" {
    shell tcp 'exec httpd -f -p 127.0.0.1:8000' 'ready: {tcp: 8000}'
    sleeper http 'ready: {http: "8000/up"}'
    printf '%s\n' 'tcp: {image: img.v1, config: /config/tcp.yaml, ip-addresses: [10.88.0.10]}' \
        'http: {image: img.v1, config: /config/http.yaml, ip-addresses: [10.88.0.11]}' | processes
    start_tree
    eventually grep -qs '"app/tcp.0":"readiness check: the service listens on 127.0.0.1:8000 only' "$L/run/metrics.checks"
    eventually grep -q '8000/up: nothing listens on port 8000"' "$L/run/metrics.checks"
}

# bats test_tags=root
@test "an instance that has never been ready is stopped without waiting for a request that hangs" {
    echo 'application: {max-instances: 5}' >> "$L/sandboxes/app.yaml"
    echo 'echo accepted; sleep 600' > "$IMAGE/config/respond"
    shell web 'exec nc -ll -p 8000 -e sh /config/respond' 'ready: {tcp: 8001}'
    echo 'web: {image: img.v1, config: /config/web.yaml, ip-addresses: [10.88.0.10], drain-timeout: 1}' | processes
    start_tree
    eventually on_host python3 -c 'import socket; socket.create_connection(("10.88.0.10", 8000), 1)'
    on_host python3 - "$TREE" <<'PYTHON'
import os, signal, socket, sys
hanging = socket.create_connection(("10.88.0.10", 8000), 8 * int(os.environ.get("TEST_TIMEOUT_SCALE", 1)))
assert hanging.recv(9) == b"accepted\n"
hanging.sendall(b"GET /\n")
os.kill(int(sys.argv[1]), signal.SIGTERM)
try:
    assert hanging.recv(9) == b""
except ConnectionResetError:
    pass
PYTHON
    eventually running 0
}

# bats test_tags=root
@test "an application's instance is stopped after its open requests, and early once it is unrouted" {
    echo 'application: {max-instances: 5}' >> "$L/sandboxes/app.yaml"
    echo 'while read -r seconds; do sleep "$seconds"; echo done; done' > "$IMAGE/config/respond"
    shell web 'exec nc -ll -p 8000 -e sh /config/respond' 'ready: {tcp: 8000}'
    printf '%s\n' 'busy: {image: img.v1, config: /config/web.yaml, ip-addresses: [10.88.0.10], drain-timeout: 1}' \
        'idle: {image: img.v1, config: /config/web.yaml, ip-addresses: [10.88.0.11], drain-timeout: 100}' | processes
    start_tree
    eventually grep -qs '"ready":true' "$L/run/knots/app/busy.0.exit"
    eventually running 2
    echo '["app/busy.0", "app/idle.0"]' > "$L/run/metrics.unrouted"
    on_host python3 - "$TREE" <<'PYTHON'
import os, signal, socket, sys
pooled, slow = (socket.create_connection(("10.88.0.10", 8000), 20) for _ in range(2))
pooled.sendall(b"0\n")
assert pooled.recv(9) == b"done\n"
slow.sendall(b"3\n")
os.kill(int(sys.argv[1]), signal.SIGTERM)
assert slow.recv(9) == b"done\n"
assert pooled.recv(9) == b""
PYTHON
    eventually running 0
}
