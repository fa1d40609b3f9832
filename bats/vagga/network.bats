#!/usr/bin/env bats
# Networks of supervised children: names, partitions, ports; nothing is left of them.
# bats file_tags=ranges,long
load project

setup() {
    before=$(traces)
}

# Everything of networks that a run could leave: devices, and named namespaces.
traces() {
    ip -o link | cut -d: -f2
    ls /run/netns 2>/dev/null || true
}

nothing_is_left() {
    [ "$(traces)" = "$before" ] || { traces; return 1; }
}

# Networks belong to the map of ids.
# bats test_tags=single,refused,system
@test "children with networks reach each other by name" {
    setup_project network busybox
    run --separate-stderr timeout 60 vagga pair
    echo "$output" "$stderr"
    [ "$status" -eq 0 ]
    contains "$output" www
    contains "$output" 'inet 172.23.0.1/24'
    contains "$output" 'default via 172.23.0.254 dev eth0'
    [ "$(grep -c 'I am www' <<<"$output")" -eq 2 ]
    contains "$output" router
    nothing_is_left
}

@test "a bridge command sees all children and their namespaces" {
    setup_project network busybox
    run --separate-stderr timeout 60 vagga bridge
    echo "$output" "$stderr"
    [ "$status" -eq 0 ]
    for name in bridge net.172.23.0.1 net.172.23.0.2 uts.172.23.0.1 'child1 two words' 'inet 172.23.0.254/24' \
        reached 'inet 172.23.0.2/24'; do
        contains "$output" "$name"
    done
    nothing_is_left
    ! pgrep -f 'sleep 424[2]' || false
}

@test "impossible networks are refused before anything starts" {
    setup_project network busybox
    run --separate-stderr vagga outside
    [ "$status" -eq 121 ]
    contains "$stderr" '"10.0.0.1"'
    run --separate-stderr vagga twice
    [ "$status" -eq 121 ]
    contains "$stderr" '172.23.0.1'
    run --separate-stderr vagga both
    [ "$status" -eq 121 ]
    contains "$stderr" 'isolate-network cannot be combined'
    [ ! -e ran ]
}

# Older kernels: the ends of processes are seen in other ways.
# bats test_tags=refused
@test "a killed vagga leaves no network" {
    commands <<'YAML'
group: !Supervise
  children:
    a: !Command { container: bb, network: { ip: 172.23.0.1 }, run: "touch /work/started; exec sleep 4243" }
    boss: !BridgeCommand { container: bb, run: [sleep, "4243"] }
YAML
    begin group
    kill -KILL "$pid"
    eventually not pgrep -f 'sleep 424[3]'
    nothing_is_left
}

# A container vg, in which vagga itself runs: the libraries of a binary that is not static come from this host.
with_vagga() {
    mkdir -p "$BATS_TEST_TMPDIR/libs"
    { ldd "$(command -v vagga)" 2>/dev/null || true; } | grep -o '/[^ )]*' |
        xargs -r cp -L --parents -t "$BATS_TEST_TMPDIR/libs" 2>/dev/null || true
    tar -C "$BATS_TEST_TMPDIR/libs" --owner=0 --group=0 -cf "$BATS_TEST_TMPDIR/libs.tar" .
    { cat <<'YAML'
containers:
  bb:
    setup:
    - !Tar { url: ./busybox.tar }
  vg:
    setup:
    - !Container bb
    - !Tar { url: ./libs.tar }
    - !EnsureDir /vagga
    volumes: { /vagga: !VaggaBin }
    environ: { PATH: "/vagga:/bin" }
commands:
YAML
    sed 's/^/  /'; } > "$BATS_TEST_TMPDIR/yaml"
    write_project < "$BATS_TEST_TMPDIR/yaml"
    cp "$BATS_TEST_TMPDIR/libs.tar" .
    vagga _build bb 2>/dev/null
    vagga _build vg
}

# Three children that answer pings, and the text of standard input as bridge command. `try` waits for nothing.
cluster() {
    { cat <<'YAML'
cluster: !Supervise
  children:
    a: !Command { container: bb, network: { ip: 172.23.0.1 }, run: [sleep, "4244"] }
    b: !Command { container: bb, network: { ip: 172.23.0.2 }, run: [sleep, "4244"] }
    c: !Command { container: bb, network: { ip: 172.23.0.3 }, run: [sleep, "4244"] }
    boss: !BridgeCommand
      container: vg
      run: |
        once() { vagga _network run $1 ping -c 1 -W 1 $2 >/dev/null 2>&1; }
        try() { if once $1 $2 || once $1 $2; then echo "$1-$2 yes"; else echo "$1-$2 no"; fi; }
YAML
    sed 's/^/        /'; } > "$BATS_TEST_TMPDIR/commands"
    with_vagga < "$BATS_TEST_TMPDIR/commands"
    run --separate-stderr timeout 100 ${under:-} vagga cluster
    echo "$output" "$stderr"
}

# Older kernels: mounts are made in other ways.
# bats test_tags=refused,system
@test "partitions cut and heal" {
    cluster <<'SH'
try a b; try b c
vagga _network isolate a || exit 9
try a b; try b a; try b c; try a 172.23.0.254
vagga _network disjoint a b -- c || exit 9
try a b; try b c; try c a
vagga _network split a b -- b c || exit 9
try a b; try b c; try a c
vagga _network split a b || exit 9
try a b; try c b
vagga _network fullmesh || exit 9
try a b; try b c; try c a
SH
    [ "$status" -eq 0 ]
    expected='a-b yes
b-c yes
a-b no
b-a no
b-c yes
a-172.23.0.254 yes
a-b yes
b-c no
c-a no
a-b yes
b-c yes
a-c no
a-b yes
c-b no
a-b yes
b-c yes
c-a yes'
    [ "$(grep -E 'yes$|no$' <<<"$output")" = "$expected" ]
    nothing_is_left
}

@test "_network explains what is wrong, and passes the status of programs on" {
    cluster <<'SH'
for line in "disjoint a" "disjoint a -- a b c" "isolate nosuch" "melt a" "isolate" "" "run a"; do
    vagga _network $line; echo "<$line> $?"
done
vagga _network run b hostname; echo "name $?"
vagga _network run b sh -c 'exit 77'; echo "status $?"
vagga _network run b nosuchprogram; echo "missing $?"
SH
    [ "$status" -eq 0 ]
    for part in '<disjoint a> 1' '<disjoint a -- a b c> 1' '<isolate nosuch> 1' '<melt a> 1' '<isolate> 2' '<> 2' '<run a> 2' \
        'name 0' 'status 77' 'missing 1'; do
        contains "$output" "$part"
    done
    [ "$(grep -cx b <<<"$output")" -eq 1 ]
    for part in 'service "b" is missing; list every service exactly once' 'service "a" is listed more than once' 'unknown service "nosuch"' 'unknown kind "melt"'; do
        contains "$stderr" "$part"
    done
    run --separate-stderr vagga _network fullmesh
    [ -d /work ] || [ "$status" -eq 126 ]
    contains "$stderr" 'BridgeCommand'
}

# A seccomp filter sets no_new_privs, which disables newuidmap.
# bats test_tags=single,not:ranges
@test "a kernel without packet filters: children talk, and a partition says what is missing" {
    [ -x "$(command -v refuse-syscalls)" ] || skip "no refuse-syscalls"
    under="refuse-syscalls --no-netfilter"
    cluster <<'SH'
try a b
vagga _network isolate a; echo "status $?"
SH
    [ "$status" -eq 0 ]
    contains "$output" 'a-b yes'
    contains "$output" 'status 1'
    contains "$stderr" 'this kernel lacks nf_tables for bridges (CONFIG_NF_TABLES_BRIDGE); run `vagga doctor` for details'
    nothing_is_left
}

# Older kernels: mounts are made in other ways.
# bats test_tags=single,refused
@test "mounts of a bridge command are fixed although it is root of the network" {
    cluster <<'SH'
mount -o remount,rw /vagga 2>/dev/null && echo changed
mount -o remount,bind,rw /vagga 2>/dev/null && echo changed
umount /vagga 2>/dev/null && echo changed
touch /vagga/x 2>/dev/null && echo changed
echo end
SH
    [ "$status" -eq 0 ]
    contains "$output" end
    lacks "$output" changed
}

@test "a restarted child keeps its network and its partition" {
    with_vagga <<'YAML'
group: !Supervise
  children:
    a: !Command { container: bb, network: { ip: 172.23.0.1 }, run: [sleep, "4245"] }
    again: !Command
      container: bb
      network: { ip: 172.23.0.2 }
      restart: on-failure
      run: |
        ping -c 1 -W 1 a > /dev/null && echo reached || echo cut
        [ ! -e /work/one ] || { touch /work/two; exec sleep 4245; }
        touch /work/one
        until [ -e /work/isolated ]; do sleep 0.05; done
        exit 1
    boss: !BridgeCommand
      container: vg
      run: |
        until [ -e /work/one ]; do sleep 0.05; done
        vagga _network isolate a
        touch /work/isolated
        until [ -e /work/two ]; do sleep 0.05; done
YAML
    run --separate-stderr timeout 60 vagga group
    echo "$output" "$stderr"
    [ "$(grep -E 'reached|cut' <<<"$output" | tr '\n' ' ')" = 'reached cut ' ]
}

@test "without a gateway a port that another program has is a warning, and _run_in_netns an error" {
    export XDG_RUNTIME_DIR=$BATS_TEST_TMPDIR
    commands <<'YAML'
group: !Supervise
  children:
    a: !Command { container: bb, network: { ip: 172.23.0.1, ports: { 28419: 80 } }, run: "echo ran" }
YAML
    python3 -c 'import socket, time; s = socket.create_server(("127.0.0.1", 28419)); open("taken", "w"); time.sleep(60)' 3>&- &
    other=$!
    eventually test -e taken
    run --separate-stderr vagga group
    kill "$other"
    [ "$status" -eq 0 ]
    contains "$output" ran
    contains "$stderr" '127.0.0.1:28419: the port is already in use; stop the program that uses it, or choose another host port'
    run --separate-stderr vagga _run_in_netns bb true
    [ "$status" -eq 121 ]
    contains "$stderr" 'the gateway network namespace does not exist'
}

@test "_create_netns --dry-run prints everything and does nothing" {
    export XDG_RUNTIME_DIR=$BATS_TEST_TMPDIR
    run --separate-stderr vagga _create_netns --dry-run
    [ "$status" -eq 0 ]
    for part in 'ip link add vagga type veth peer name vagga_guest netns 123456' 'ip addr add 172.23.255.1/30 dev vagga' \
        "mount --bind /proc/123456/ns/net $XDG_RUNTIME_DIR/vagga/netns" \
        "mount --bind /proc/123456/ns/user $XDG_RUNTIME_DIR/vagga/userns" 'ip saddr 172.23.255.0/30 masquerade'; do
        contains "$output" "$part"
    done
    [ ! -e "$XDG_RUNTIME_DIR/vagga" ]
    nothing_is_left
    run --separate-stderr vagga _create_netns --dry-run --no-iptables
    [ "$status" -eq 0 ]
    lacks "$output" 'nft -f'
    lacks "$output" '172.23.255.0/30'
    run --separate-stderr vagga _destroy_netns --dry-run
    [ "$status" -eq 0 ]
    contains "$output" 'ip link delete vagga'
}

# In network and mount namespaces that play the host; the words given run in front of its shell.
the_gateway_works() {
    setup_project network busybox
    cat > host.sh <<'SH'
set -exo pipefail
. "$VAGGA_BATS/wait.bash"
mount -t tmpfs none /run
mkdir -m 755 /run/here
export XDG_RUNTIME_DIR=/run/here
echo 'nameserver 127.0.0.53' > /run/resolv
mount --bind /run/resolv /etc/resolv.conf
ip link set lo up
vagga _create_netns > create.out
code=0; vagga _create_netns 2> twice.err || code=$?
[ $code -eq 121 ]
grep 'the gateway namespaces already exist' twice.err
vagga _run_in_netns busybox ip -4 -o addr | grep 172.23.255.2
nft list tables 2>/dev/null || true
vagga published > group.out 2>&1 &
group=$!
vagga other > other.out 2>&1 &
other=$!
eventually ls started outside other
grep -x 'nameserver 172.23.255.1' resolv
answers() { busybox nc -w 2 172.23.255.2 8000 </dev/null | grep answer; }
eventually answers
kill -KILL $group
eventually not pgrep -P $group
eventually not busybox nc -w 1 172.23.255.2 8000 </dev/null
kill -TERM $other
wait $other || true
connected() { vagga _run_in_netns busybox ip -o link | grep ': ch'; }
eventually not connected
vagga _destroy_netns
[ ! -e /run/here/vagga ]
[ "$(ip -o link | wc -l)" = 1 ]
SH
    run timeout 100 unshare --net --mount --propagation private "$@" bash host.sh
    echo "$output"
    cat group.out other.out || true
    [ "$status" -eq 0 ]
    nothing_is_left
    ! pgrep -f 'sleep 424[6]' || false
}

# bats test_tags=root
@test "the gateway: ports from the host, the outside for children, several runs, nothing left" {
    the_gateway_works
}

# bats test_tags=root
@test "the gateway on a kernel without nf_tables: the same by ip_tables" {
    [ -x "$(command -v refuse-syscalls)" ] || skip "no refuse-syscalls"
    # The default lock file is in /run, which is read-only here.
    XTABLES_LOCKFILE=$BATS_TEST_TMPDIR/xtables.lock unshare --net iptables-legacy -t nat -L >/dev/null 2>&1 || skip "no ip_tables here"
    the_gateway_works refuse-syscalls --no-netfilter
    contains "$(cat create.out)" 'iptables-legacy-restore --noflush'
    lacks "$(cat create.out)" 'nft -f'
}

# bats test_tags=root
@test "neither nf_tables nor ip_tables: one line says what is missing, and --no-iptables does without" {
    [ -x "$(command -v refuse-syscalls)" ] || skip "no refuse-syscalls"
    commands </dev/null
    cat > host.sh <<'SH'
mount -t tmpfs none /run
mkdir -m 755 /run/here
export XDG_RUNTIME_DIR=/run/here
for program in /usr/sbin/iptables-legacy-restore /usr/sbin/iptables-restore; do
    [ ! -e $program ] || mount --bind /bin/false $program
done
vagga _create_netns; echo "status $?"
ip -o link | wc -l
SH
    run --separate-stderr timeout 60 unshare --net --mount --propagation private refuse-syscalls --no-netfilter bash host.sh
    echo "$output" "$stderr"
    contains "$stderr" 'this kernel lacks nf_tables with NAT support; run `vagga doctor` for details; the fallback to ip_tables also failed: '
    contains "$output" 'status 121'
    [ "${lines[-1]}" = 1 ]
    nothing_is_left
}

# Older kernels: the ends of processes are seen in other ways.
# bats test_tags=refused
@test "_run_in_netns --pid runs in the network of a process" {
    commands <<'YAML'
alone: !Command { container: bb, isolate-network: true, run: "touch /work/started; exec sleep 4248" }
YAML
    begin alone
    eventually pgrep -f '^sleep 4248'
    inner=$(pgrep -f '^sleep 4248')
    run --separate-stderr vagga _run_in_netns --pid "$inner" bb sh -c 'ip -o link | wc -l; readlink /proc/self/ns/net'
    echo "$output" "$stderr"
    [ "$status" -eq 0 ]
    [ "${lines[0]}" = 1 ]
    [ "${lines[1]}" = "$(readlink "/proc/$inner/ns/net")" ]
    run --separate-stderr vagga _run_in_netns --pid "$inner" bb sh -c 'exit 41'
    [ "$status" -eq 41 ]
    kill -TERM "$pid"
    wait "$pid" || true
    for word in 4194305 0 x -1; do
        run --separate-stderr vagga _run_in_netns --pid "$word" bb true
        [ "$status" -eq 121 ] || { echo "$word: $status $stderr"; false; }
        contains "$stderr" "cannot use the network namespace of process $word"
    done
}

# As above for an ordinary user. sudo hands its words to a shell of root, with an environment of its own.
# bats test_tags=root
@test "the gateway of an ordinary user, through sudo" {
    setup_project network
    mkdir bin
    cat > bin/sudo <<'SH'
#!/bin/sh
[ -e /run/refuse ] && { echo "sudo: a password is required" >&2; exit 1; }
echo "$*" > /run/request
read code < /run/answer
exit "$code"
SH
    chmod 755 bin/sudo
    cat > host.sh <<'SH'
set -exo pipefail
. "$VAGGA_BATS/wait.bash"
id=23456
mount -t tmpfs none /run
mkdir -m 700 /run/here
mkfifo -m 622 /run/request
mkfifo -m 644 /run/answer
# The directories of bats are closed to others.
mkdir /run/project
cp -r vagga.yaml busybox.tar bin /run/project
cd /run/project
chown -R $id:$id . /run/here
ip link set lo up
vagga=$(command -v vagga)
{ while true; do
    read -r line < /run/request
    echo "$line" >> /run/requests
    code=0
    env -i PATH=/usr/sbin:/usr/bin:/sbin:/bin $line >> /run/root.out 2>&1 || code=$?
    echo $code > /run/answer
done; } &
root=$!
trap 'kill $root' EXIT
as() { setpriv --reuid $id --regid $id --clear-groups env "PATH=$PWD/bin:$PATH" XDG_RUNTIME_DIR=/run/here XDG_DATA_HOME=/run/here/data HOME=/run/here "$@"; }
as vagga _build busybox
touch /run/refuse
! as vagga _create_netns > refused.out 2> refused.err || false
grep "cannot set up the network namespace: sudo:" refused.err
[ ! -e /run/here/vagga ]
rm /run/refuse
as vagga _create_netns > create.out
grep 'ip link add vagga type veth' create.out
as vagga _run_in_netns busybox ip -4 -o addr | grep 172.23.255.2
(as vagga published > group.out 2>&1) &
group=$!
eventually ls started web-outside
answers() { busybox nc -w 2 172.23.255.2 8000 </dev/null | grep answer; }
eventually answers
kill -TERM $(pgrep -P $group vagga || echo $group)
wait $group || true
as vagga _destroy_netns
! grep warning /run/root.out || false
[ ! -e /run/here/vagga ]
[ "$(ip -o link | wc -l)" = 1 ]
[ "$(wc -l < /run/requests)" = 2 ]
grep -q -- "_create_netns --host-part [0-9]*:/run/here/vagga" /run/requests
SH
    run timeout 100 unshare --net --mount --propagation private bash host.sh
    echo "$output"
    [ "$status" -eq 0 ]
    nothing_is_left
}

@test "without sudo the hint is to install it, and nothing is left" {
    [ "$(id -u)" -ne 0 ] || skip "root needs none"
    mkdir "$BATS_TEST_TMPDIR/bin"
    ln -s $(type -P vagga newuidmap newgidmap) "$BATS_TEST_TMPDIR/bin"
    export XDG_RUNTIME_DIR=$BATS_TEST_TMPDIR
    run --separate-stderr env PATH="$BATS_TEST_TMPDIR/bin" vagga _create_netns
    [ "$status" -eq 121 ]
    contains "$stderr" "cannot set up the network namespace: sudo: "
    contains "$stderr" 'install sudo, which `vagga create_netns` needs'
    [ ! -e "$XDG_RUNTIME_DIR/vagga" ]
    nothing_is_left
}

@test "children with a network have their own users, the bridge has the host name of the machine" {
    commands <<'YAML'
group: !Supervise
  mode: wait-all-successful
  children:
    a: !Command { container: bb, network: { ip: 172.23.0.1, hostname: named }, user-id: 0, run: "hostname; stat -c %u /bin" }
    boss: !BridgeCommand { container: bb, run: hostname }
YAML
    run --separate-stderr vagga group
    echo "$stderr"
    [ "$(sort <<<"$output")" = "$(printf '%s\n' 0 named "$(hostname)" | sort)" ]
}

@test "the helps of _create_netns and _destroy_netns describe their own command" {
    cd "$BATS_TEST_TMPDIR" && touch vagga.yaml
    run vagga _create_netns --help
    contains "$output" create_netns
    lacks "$output" emove
    run vagga _destroy_netns --help
    contains "$output" destroy_netns
    contains "$output" emove
}
