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
    # Older versions do not know that key, as the unit says.
    [ "$status" -eq 0 ]
    [ -z "$(grep -v DelegateSubgroup <<< "$output")" ] || { echo "$output"; false; }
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
eventually grep -q "rule full: nothing on this machine has the metric x" /var/log/cantal.log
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
