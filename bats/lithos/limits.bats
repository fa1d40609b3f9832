# Limits of containers under lithos_tree, with the control groups of this machine.
# bats file_tags=root,young
load lithos.bash
load world.bash
load groups.bash

setup() {
    setup_lithos
    own_groups
}

# The text of a control file of a scope: value NAME FILE…, the files by their names in version 1 and 2.
value() {
    local scope=$1 dir name; shift
    for dir in $(groups); do
        for name in "$@"; do
            [ -e "$dir/$scope.scope/$name" ] && cat "$dir/$scope.scope/$name" 2>/dev/null && return
        done
    done
    return 1
}

# bats test_tags=root
@test "memory, cpu and number of processes are limited for the container and its init" {
    sleeper web 'memory-limit: 64Mi' 'cpu-shares: 512' 'cpu-quota: 50' 'pids-limit: 30'
    echo 'web: {image: img.v1, config: /config/web.yaml}' | processes
    start_tree
    eventually running 1
    [ "$(value app:web.0 memory.limit_in_bytes memory.max)" = 67108864 ]
    [[ "$(value app:web.0 cpu.shares cpu.weight)" =~ ^(512|20)$ ]]
    [[ "$(value app:web.0 cpu.cfs_quota_us cpu.max)" =~ ^50000 ]]
    [ "$(value app:web.0 pids.max)" = 30 ]
    knot=$(knot_of app/web.0)
    value app:web.0 cgroup.procs | grep -qx "$knot"
    value app:web.0 cgroup.procs | grep -qx "$(tr -d ' ' < "/proc/$knot/task/$knot/children")"
}

# bats test_tags=root
@test "a program finds its own limits in /sys/fs/cgroup, and can change nothing there" {
    script web 'memory-limit: 64Mi' 'cpu-quota: 50' 'user-id: 0' <<'SH'
cd /sys/fs/cgroup
cat memory.max memory/memory.limit_in_bytes 2>/dev/null
cat cpu.max cpu/cpu.cfs_quota_us 2>/dev/null
for file in memory.max memory/memory.limit_in_bytes cgroup.procs memory/cgroup.procs; do
    if [ -e $file ] && echo 1 2>/dev/null > $file; then echo "wrote $file"; fi
done
mkdir x memory/x 2>/dev/null && echo made
find . -name '*.scope' -o -name '*.slice' -o -name release_agent
exit 0
SH
    run inside web
    [ "$status" -eq 0 ]
    [[ "$output" =~ ^67108864$'\n'50000(\ 100000)?$ ]]
}

# bats test_tags=root
@test "a quota of cpu time really slows down" {
    # On a busy host the loop may never get enough CPU time to reach a higher quota.
    shell web 'while :; do :; done' 'cpu-quota: 2'
    echo 'web: {image: img.v1, config: /config/web.yaml}' | processes
    start_tree
    eventually running 1
    throttled() { cat $(groups | sed 's|$|/app:web.0.scope/cpu.stat|') 2>/dev/null | awk '$1 == "nr_throttled" && $2 >= 5 { found = 1 } END { exit !found }'; }
    within 30 throttled
}

# bats test_tags=root
@test "a container that takes too much memory is killed, and that is what is logged and counted" {
    shell web 'a=x; while :; do a=$a$a; done' 'memory-limit: 16Mi' 'restart-timeout: 60'
    sleeper job
    printf '%s\n' 'web: {image: img.v1, config: /config/web.yaml}' 'job: {image: img.v1, config: /config/job.yaml}' | processes
    start_tree --log-level info
    eventually grep -q 'ERROR.*"app/web.0" .*killed by signal SIGKILL\[9\], out of memory' "$L/log/master.log"
    eventually running 1
    [ -n "$(knot_of app/job.0)" ]
    counted() { [ "$(python3 "$VAGGA_BATS/fixtures/metrics.py" "$L/run/metrics" processes.app.web ooms)" = 1 ]; }
    eventually counted
}

# bats test_tags=root
@test "an OOM kill of the init is reported as out of memory, and a manual kill is not" {
    echo "writable-paths: {/data: $L/host}" | sandbox
    chmod 777 "$L/host"
    script web 'memory-limit: 16Mi' 'restart-timeout: 0.1' 'volumes: {/data: !Persistent /data, /tmp: !Tmpfs {size: 1Gi}}' <<'SH'
if mkdir /data/first-run; then a=x; while :; do a=$a$a; done; fi
until [ -e /data/fill ]; do sleep 0.05; done
exec dd if=/dev/zero of=/tmp/upload bs=4096
SH
    echo 'web: {image: img.v1, config: /config/web.yaml}' | processes
    start_tree --log-level info
    is_ready() { [ "$(starts app/web.0)" -eq "$1" ] && grep -q '"ready":true' "$L/run/knots/app/web.0.exit"; }

    # The cgroup still counts the OOM kill of the first run.
    eventually is_ready 2
    grep -q '"earlier_oom_kills":1' "$L/run/knots/app/web.0.exit"
    knot=$(knot_of app/web.0)
    kill -KILL "$knot"
    eventually grep -q "(pid: $knot) killed by signal SIGKILL.9.$" "$L/log/master.log"

    eventually is_ready 3
    knot=$(knot_of app/web.0)
    # The kernel picks the largest process, which is the init only by chance.
    echo 1000 > "/proc/$knot/oom_score_adj"
    touch "$L/host/fill"
    eventually grep -qF "(pid: $knot) killed by signal SIGKILL[9], out of memory" "$L/log/master.log"
    grep -q 'Tmpfs volumes and /dev/shm count against memory-limit' "$L/log/master.log"
}

# bats test_tags=root
@test "a fork bomb is stopped by pids-limit; the tree goes on, and at the stop everything ends" {
    printf '%s\n' 'executable: /bin/sh' 'arguments: [/config/bomb.sh]' 'environ: {PATH: /bin}' 'pids-limit: 50' \
        'kill-timeout: 1' | container web
    cat > "$IMAGE/config/bomb.sh" <<'BOMB'
trap '' TERM
# A shell that cannot fork ends; what it has started stays.
bomb() { while :; do sleep 1000 & done; }
bomb 2> /dev/null &
bomb 2> /dev/null &
exec sleep 1000
BOMB
    sleeper job
    printf '%s\n' 'web: {image: img.v1, config: /config/web.yaml}' 'job: {image: img.v1, config: /config/job.yaml}' | processes
    start_tree --log-level info
    many() { [ "$(value app:web.0 pids.current)" -ge 30 ]; }
    eventually many
    for _ in 1 2 3 4 5; do
        current=$(value app:web.0 pids.current)
        [ "$current" -le 50 ]
    done
    sleeper more
    printf '%s\n' 'web: {image: img.v1, config: /config/web.yaml}' 'job: {image: img.v1, config: /config/job.yaml}' \
        'more: {image: img.v1, config: /config/more.yaml}' | processes
    reload
    eventually running 3
    echo 'job: {image: img.v1, config: /config/job.yaml}' | processes
    reload
    eventually running 1
    nobody() { ! value app:web.0 cgroup.procs | grep -q .; }
    eventually nobody
}

# bats test_tags=root
@test "the sandbox has the last word: its ceilings hold, whatever the image asks for" {
    printf '%s\n' 'max-memory: 32Mi' 'max-pids: 20' 'max-cpu: 30' | sandbox
    sleeper web 'memory-limit: 64Mi' 'pids-limit: 1000' 'cpu-quota: 90'
    sleeper job
    printf '%s\n' 'web: {image: img.v1, config: /config/web.yaml}' 'job: {image: img.v1, config: /config/job.yaml}' | processes
    start_tree --log-level info
    eventually running 1
    sleep 0.2
    # What asks for more is refused or cut, what asks for nothing gets the ceiling; nobody gets more.
    for name in web job; do
        [ -s "$L/run/knots/app/$name.0.json" ] || continue
        [ "$(value "app:$name.0" memory.limit_in_bytes memory.max)" -le 33554432 ]
        [ "$(value "app:$name.0" pids.max)" -le 20 ]
        [[ "$(value "app:$name.0" cpu.cfs_quota_us cpu.max)" =~ ^30000 ]]
    done
    [ -n "$(knot_of app/job.0)" ]
}

# bats test_tags=root
@test "groups go with what is removed, and with the tree's orderly end" {
    sleeper web
    sleeper job
    printf '%s\n' 'web: {image: img.v1, config: /config/web.yaml}' 'job: {image: img.v1, config: /config/job.yaml}' | processes
    start_tree
    eventually running 2
    find /sys/fs/cgroup -maxdepth 4 -path "*/$SLICE/app:web.0.scope" | grep -q .
    echo 'job: {image: img.v1, config: /config/job.yaml}' | processes
    reload
    gone() { ! find /sys/fs/cgroup -maxdepth 4 -path "*/$SLICE/app:$1.0.scope" | grep -q .; }
    eventually gone web
    ! gone job || false
    kill -TERM "$TREE"; wait "$TREE"; TREE=
    gone job
}

# bats test_tags=root
@test "workers that are killed for want of memory are in the log while their parent goes on" {
    shell web 'while sleep 0.2; do tail /dev/zero; done' 'memory-limit: 20Mi'
    echo 'web: {image: img.v1, config: /config/web.yaml}' | processes
    start_tree
    eventually grep -qE 'WARN.*app/web.0: out of memory: the OOM killer killed (a process|[0-9]+ processes)' "$L/log/app.log"
    running 1
    [ "$(starts app/web.0)" -le 1 ]
}

# bats test_tags=root
@test "a controller of version 1 that has to be filled first is: cpuset" {
    mount | grep -q 'type cgroup .*cpuset' || skip 'no cpuset of version 1 here'
    echo 'cgroup-controllers: [cpuset, memory]' >> "$L/master.yaml"
    sleeper web
    echo 'web: {image: img.v1, config: /config/web.yaml}' | processes
    start_tree
    eventually running 1
    knot=$(knot_of app/web.0)
    value app:web.0 cgroup.procs | grep -qx "$knot"
}

# bats test_tags=root
@test "a limit that the host cannot enforce is refused, but an installed service still starts" {
    ! grep -qs '\[bfq\]' /sys/block/*/queue/scheduler || skip 'a disk here goes by weights'
    local problem='this host cannot enforce (io-weight|io limits): '
    sleeper web 'io-weight: 200'
    sleeper other 'io-weight: 300'
    echo 'web: {image: img.v1, config: /config/web.yaml}' | processes
    run -1 lithos_check -C "$L/master.yaml"
    [[ $output =~ ERROR.*app/web:\ $problem ]]
    start_tree
    eventually running 1
    eventually grep -qE "app/web.0: $problem" "$L/log/app.log"

    echo 'web: {image: img.v1, config: /config/other.yaml}' >new.yaml
    run -1 lithos_switch --master "$L/master.yaml" app new.yaml
    [[ $output =~ $problem ]]
    grep -q web.yaml "$L/processes/app.yaml"
    echo 'web: {image: img.v1, config: /config/web.yaml, instances: 2}' >new.yaml
    lithos_switch --master "$L/master.yaml" app new.yaml
    eventually running 2

    sleeper web
    sandbox <<<'max-io: {/proc: {read-bytes: 1Mi}, /no/such: {read-bytes: 1Mi}}'
    run -1 lithos_check -C "$L/master.yaml"
    contains "$output" 'cannot enforce the I/O limits for the disk that holds /proc read-bytes'
    contains "$output" 'cannot enforce the I/O limits for the disk that holds /no/such read-bytes'
}
