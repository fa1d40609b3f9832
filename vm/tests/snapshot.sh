# shellcheck shell=dash
#
# lithos snapshot on a host that has only cgroup v2, with ext4 and the coarse timestamps of an older kernel.
. /test/harness.sh
. /test/sandboxes.sh
mount_all
scope=/sys/fs/cgroup/lithos.slice/one:web.0.scope

start_writer() {
    insmod /lib/modules/loop.ko
    truncate -s 16M /tmp/disk
    /usr/bin/mkfs.ext4 -q /tmp/disk
    make_image
    make_sandbox one writer
    mkdir /srv /images/v1/data
    mount -o loop /tmp/disk /srv
    mkdir /srv/one
    echo 'writable-paths: {/: /srv/one}' >>/etc/lithos/sandboxes/one.yaml
    cat >/images/v1/config/writer.yaml <<'YAML'
user-id: 1000
group-id: 1000
volumes: {/data: !Persistent {path: /data, mkdir: true, user: 1000, group: 1000}}
executable: /bin/busybox
arguments: [sh, -c, "n=10000000; while n=$((n + 1)); do echo $n 1<>/data/first; echo $n 1<>/data/second; done"]
YAML
    lithos_tree </dev/null >/tmp/tree.log 2>&1 &
    until_ok test -s /srv/one/data/second
}

snapshots_are_consistent() {
    previous=0
    for _ in 1 2 3; do
        lithos_snapshot one --to /srv/snapshot --max-pause 1m
        read -r first </srv/snapshot/data/data/first
        read -r second </srv/snapshot/data/data/second
        [ "$first" = "$second" ] || equal "$first" $((second + 1))
        above "$first" "$previous"
        previous=$first
    done
}

new_supervisor_thaws() {
    tree=$(cat /run/lithos/master.pid)
    echo 1 >$scope/cgroup.freeze
    kill -KILL "$tree"
    until_ok test ! -e "/proc/$tree"
    lithos_tree </dev/null >/tmp/tree.log 2>&1 &
    until_ok grep -qx 0 $scope/cgroup.freeze
}

it "a container writes to its volume" start_writer
it "each snapshot has two files from the same instant" snapshots_are_consistent
it "a new supervisor thaws a frozen container" new_supervisor_thaws
finish
