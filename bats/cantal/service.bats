# The files that start the daemons with the machine, as far as that can be tried without one.
# bats file_tags=ranges
bats_require_minimum_version 1.5.0

setup() {
    cd "$BATS_TEST_TMPDIR" || return 1
    PROGRAMS=$(dirname "$(command -v cantal-agent)")
}

@test "systemd understands the units" {
    command -v systemd-analyze > /dev/null || skip "systemd-analyze is missing"
    mkdir bin
    for name in cantal-agent lithos_tree verwalter; do ln -s /bin/true bin/$name; done
    for file in "$VAGGA_SOURCE"/packaging/*.service; do sed "s|@BINDIR@|$PWD/bin|" "$file" > "${file##*/}"; done
    run systemd-analyze verify --man=no ./*.service
    [ "$status" -eq 0 ]
    # DelegateSubgroup= is new in systemd 254. Earlier versions ignore it with a warning.
    if [ "$(systemd-analyze --version | awk 'NR == 1 { print $2 + 0 }')" -lt 254 ]; then
        output=$(sed "/lithos.service:[0-9]*: Unknown key.* 'DelegateSubgroup'/d" <<< "$output")
    fi
    [ -z "$output" ] || { echo "$output"; false; }
}

# bats test_tags=root
@test "sysv init starts, reloads, restarts and stops the agent" {
    command -v start-stop-daemon > /dev/null || skip "start-stop-daemon is missing"
    mkdir config default
    sed "s|@BINDIR@|$PROGRAMS|" "$VAGGA_SOURCE/packaging/cantal.sysv" > cantal
    echo "CANTAL_OPTIONS='--interval 200 --config-dir $PWD/config'" > default/cantal
    cat > inner <<'S'
. "$VAGGA_BATS/wait.bash"
ip link set lo up
for place in /run /var/lib /var/log; do mount -t tmpfs tmpfs $place; done
mkdir -p /etc/default
mount --bind default /etc/default
get() { curl -fsS --max-time 5 "http://127.0.0.1:22682$1"; }
rules() { get /v2/alerts | grep "\"rules\":$1"; }
sh cantal start
eventually rules 0
sh cantal status
echo 'rules: {full: {metric: x, above: 1}}' > config/alerts.yaml
sh cantal reload
eventually rules 1
eventually grep -q "rule full: the metric x has not been reported on this node yet" /var/log/cantal.log
before=$(cat /run/cantal-agent.pid)
sh cantal restart
eventually rules 1
[ "$(cat /run/cantal-agent.pid)" != "$before" ]
sh cantal stop
[ -s /var/lib/cantal/history ]
! sh cantal status || exit 1
S
    unshare --net --mount --propagation private --pid --fork --kill-child --mount-proc bash -e inner 3>&-
}

# bats test_tags=root
@test "verwalter under sysv init has a log, and ends with its helpers, but not with what roles have started" {
    command -v start-stop-daemon > /dev/null || skip "start-stop-daemon is missing"
    # systemd, too, ends only the daemon then, and does not end it for a scheduler that has run out of memory.
    grep -qx KillMode=process "$VAGGA_SOURCE/packaging/verwalter.service"
    grep -qx OOMPolicy=continue "$VAGGA_SOURCE/packaging/verwalter.service"
    mkdir -p default conf/{runtime,scheduler/v1,templates/t/v1}
    sed "s|@BINDIR@|$PROGRAMS|" "$VAGGA_SOURCE/packaging/verwalter.sysv" > verwalter
    echo "VERWALTER_OPTIONS='--config-dir $PWD/conf --cluster-key $PWD/key --hostname n1 --override-machine-id $(printf '%032x' 1)'" > default/verwalter
    echo 'return { scheduler = function() return { nodes = { n1 = { roles = { a = { template = "t/v1" } } } } } end }' > conf/scheduler/v1/main.lua
    echo 'commands: [!Sh "pgrep -f ^sleep.777 || { nohup sleep 777 & }"]' > conf/templates/t/v1/a.render.yaml
    printf 'a: 1\na: 2\n' > conf/runtime/twice.yaml
    # With these two there is a carrier.
    (umask 077; echo 'the first secret of all' > key)
    ssh-keygen -q -t ed25519 -N '' -f ops
    echo "owners: [\"$(cat ops.pub)\"]" > conf/accept.yaml
    cat > inner <<'S'
. "$VAGGA_BATS/wait.bash"
ip link set lo up
for place in /run /var/lib /var/log; do mount -t tmpfs tmpfs $place; done
mount --bind default /etc/default
trap 'cat /var/log/verwalter.log; ps -ef' ERR
cantal-agent --cluster-name a --override-machine-id "$(printf '%032x' 1)" &
are() { [ "$(pgrep -cf '^(/.*/)?verwalter')" = "$1" ]; }
for signal in TERM KILL; do
    sh verwalter start
    eventually pgrep -f '^sleep 777'
    eventually are 3
    kill -$signal "$(cat /run/verwalter.pid)"
    eventually are 0
    pgrep -f '^sleep 777' >> sleepers
done
[ "$(sort -u sleepers | wc -l)" = 1 ]
grep -q twice.yaml /var/log/verwalter.log
S
    unshare --net --mount --propagation private --pid --fork --kill-child --mount-proc bash -eE inner 3>&-
}
