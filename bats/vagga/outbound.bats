#!/usr/bin/env bats
# Outbound connections of services through slirp4netns and pasta. Root creates a network namespace that stands for the host, with
# a web server and a name server. An ordinary user runs vagga in it.
# bats file_tags=root
load project

setup() {
    "$VAGGA_BATS/as" ranges true
    SANDBOX=$("$VAGGA_BATS/as" ranges mktemp -d)
    cd "$SANDBOX" || return
    cp "$VAGGA_FIXTURES/busybox.tar" .
    mkdir bin outside loopback
    ln -s "$(command -v vagga)" "$(command -v newuidmap)" "$(command -v newgidmap)" bin/
    echo "page from outside" >outside/index.html
    echo "page from the host" >loopback/index.html
    echo "nameserver 127.0.0.1" >resolv.conf
    cat >vagga.yaml <<'YAML'
containers:
  busybox:
    setup: [!Tar { url: ./busybox.tar }]
commands:
  up: !Supervise
    mode: keep-running
    children:
      client: !Command
        container: busybox
        network: { ip: 172.23.0.1, hosts: { api: host-gateway } }
        run: |
          wget -Y off -qO- http://outside.test/
          wget -Y off -qO- http://host.docker.internal:8000/
          echo "alias: $(wget -Y off -qO- http://api:8000/ | tr a-z A-Z)"
          echo finished
          exec sleep 600
YAML
    chown -hR --reference=. .
    unshare --net --mount --pid --fork --kill-child --mount-proc bash -ec '
        ip link set lo up
        ip link add lan type veth peer name lan-peer
        printf "%s\n" "address add 192.0.2.2/24 dev lan" "address add 192.0.2.7/32 dev lo" "link set lan-peer up" "link set lan up" \
            "route add default via 192.0.2.1" | ip -batch -
        mount --bind resolv.conf /etc/resolv.conf
        busybox httpd -p 192.0.2.7:80 -h outside
        busybox httpd -p 127.0.0.1:8000 -h loopback
        dnsmasq --conf-file=/dev/null --pid-file= --no-resolv --no-hosts --listen-address=127.0.0.1 --bind-interfaces \
            --local=/test/ --host-record=outside.test,192.0.2.7
        touch host-is-ready
        sleep 600 & wait' 3>&- &
    HOST_UNSHARE=$!
    eventually test -e host-is-ready
    HOST_INIT=$(pgrep -P "$HOST_UNSHARE")
}

teardown() {
    cat "$SANDBOX/log" || true
    kill -KILL "$HOST_INIT"
    wait "$HOST_UNSHARE" ${GROUP:+"$GROUP"} || true
    cd / && rm -rf "$SANDBOX"
}

on_host() { nsenter --target "$HOST_INIT" --net --mount --pid --wd "$@"; }
user_vagga() { on_host "$VAGGA_BATS/as" ranges env PATH="$SANDBOX/bin" vagga "$@"; }

start_group() {
    on_host "$VAGGA_BATS/as" ranges env PATH="$SANDBOX/bin" vagga up >log 2>&1 3>&- &
    GROUP=$!
    within 60 grep -q 'finished' log
}

check_connections_through() {
    ln -s "$(command -v "$1")" bin/
    start_group
    grep 'page from outside' log
    grep 'page from the host' log
    grep 'alias: PAGE FROM THE HOST' log
    local program
    program=$(on_host pgrep -f "^$SANDBOX/bin/$1")
    on_host kill -KILL "$(on_host ps -o ppid:1= -p "$program")"
    eventually not on_host pgrep -f "^$SANDBOX/bin/$1"
}

@test "services reach other hosts and host.docker.internal through slirp4netns, which exits with vagga" {
    check_connections_through slirp4netns
}

@test "services reach other hosts and host.docker.internal through pasta, which exits with vagga" {
    check_connections_through pasta
}

@test "a Compose service publishes UDP ports, and the host's hosts file hides no service" {
    ln -s "$(command -v slirp4netns)" bin/
    rm vagga.yaml
    cat >compose.yaml <<'YAML'
services:
  login:
    build: {dockerfile_inline: "FROM scratch\nADD busybox.tar /"}
    command: sh -c 'grep -e login -e later /etc/hosts; echo finished; exec sleep 601'
    ports: ["53:53", "53:53/udp"]
YAML
    echo '127.0.0.1 localhost login later' >hosts
    on_host mount --bind hosts /etc/hosts
    start_group
    grep '172.23.0.2.login' log
    not grep later log
    [ "$(user_vagga port --protocol udp login 53)" = 127.0.0.1:8053 ]
    contains "$(user_vagga ps)" '127.0.0.1:8053->53/udp'
    # BusyBox has no UDP server, so this program creates the service's socket.
    eventually on_host pgrep -fx 'sleep 601'
    on_host python3 - "$(on_host pgrep -fx 'sleep 601')" <<'PYTHON'
import ctypes, os, socket, sys
clients = [socket.socket(type=socket.SOCK_DGRAM) for _ in range(2)]
assert ctypes.CDLL(None).setns(os.open(f"/proc/{sys.argv[1]}/ns/net", os.O_RDONLY), 0) == 0
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(("", 53))
for each in [server, *clients]:
    each.settimeout(20)
for text in [b"first", b"again"]:
    for number, client in enumerate(clients, 1):
        client.sendto(text * number, ("127.0.0.1", 8053))
    for data, address in [server.recvfrom(100) for _ in clients]:
        server.sendto(data.upper(), address)
    assert [client.recv(100) for client in clients] == [text.upper(), text.upper() * 2]
PYTHON
}

@test "without slirp4netns and pasta, up stops and prints the same command as doctor" {
    command='sudo apt install slirp4netns gpgv git openssh-client'
    run -121 user_vagga up
    contains "$output" "$command"
    lacks "$output" finished
    run -0 user_vagga doctor
    contains "$output" "Compose services cannot start; fix: $command"
    run -1 user_vagga doctor --packages
    contains "$output" "$command"
}

@test "a failing slirp4netns stops up with its output, unless all services are internal" {
    printf '#!/bin/sh\necho no tap device >&2\nexit 1\n' >bin/slirp4netns
    chmod +x bin/slirp4netns
    run -121 user_vagga up
    contains "$output" 'slirp4netns failed: no tap device'
    lacks "$output" finished
    sed -i 's/ip: 172.23.0.1,/& internal: true,/' vagga.yaml
    user_vagga up -d 3>&-
    sed -i 's/ internal: true,//' vagga.yaml
    run -121 user_vagga up -d
    contains "$output" 'slirp4netns failed: no tap device'
}
