# Helpers for the tests of `lithos snapshot`. Load it after lithos.bash, world.bash and groups.bash.
#
# setup_snapshots       a host with cgroups whose volume `data` is $VOLUME, and whose snapshots go to $SNAPSHOT
# snapshot [OPTION…]    takes a snapshot
# is_identical          compares the snapshot with the volumes
# hold_freeze [OPTION…] starts a snapshot as $COPIER, and stops that process while the containers are frozen
# resume_copier CODE    continues that process, and checks its exit code
# create_disk TYPE      mounts a new file system on $L/disk; cut_power and restore_power simulate a power failure
# frozen                prints the names of the frozen containers on one line

# shellcheck disable=SC2034 # The tests use it.
MOUNT='volumes: {/data: !Persistent /data}'

setup_snapshots() {
    setup_lithos
    own_groups
    SNAPSHOT=$L/snapshot
    use_volumes "$L/host"
    processes <<< '{}'
}

use_volumes() {
    SOURCE=$1 VOLUME=$1/data
    printf '%s\n' "writable-paths: {/: $SOURCE}" 'readonly-paths: {/usr: /usr}' | sandbox
    install -d -o 10001 -g 10000 "$VOLUME"
}

# daemons NAME…: writes a processes file with these container files.
daemons() {
    local name
    for name; do echo "$name: {image: img.v1, config: /config/$name.yaml}"; done | processes
}

snapshot() { lithos snapshot --master "$L/master.yaml" app --to "$SNAPSHOT" "$@"; }

describe_tree() { python3 "$VAGGA_BATS/fixtures/describe_tree.py" "$1"; }

is_identical() {
    describe_tree "$SOURCE" > "$L/expected" && describe_tree "$SNAPSHOT/data" | diff "$L/expected" - && [ -s "$SNAPSHOT/complete" ]
}

frozen() {
    scopes | while read -r dir; do
        if grep -qsxE '1|FROZEN|FREEZING' "$dir"/{cgroup.freeze,freezer.state}; then basename "${dir#*app:}" .scope; fi
    done | sort | xargs
}

is_thawed() { [ -z "$(frozen)" ]; }

# The first response of the supervisor confirms the freeze. TRACED adds system calls to $L/trace.
hold_freeze() {
    rm -f "$L/trace"
    strace -D -y -o "$L/trace" -e "trace=recvfrom${TRACED:-}" -e inject=recvfrom:signal=STOP:when=1 \
        lithos snapshot --master "$L/master.yaml" app --to "$SNAPSHOT" --max-pause 10m "$@" > "$L/summary" 2> "$L/errors" 3>&- &
    COPIER=$!
    within 30 grep -q 'stopped by SIGSTOP' "$L/trace"
    grep -q Frozen "$L/trace"
}

resume_copier() {
    local code=0
    kill -CONT "$COPIER" 2>/dev/null || true
    wait "$COPIER" || code=$?
    COPIER=
    cat "$L/errors"
    [ "$code" -eq "$1" ]
    if [ "$code" -ne 0 ]; then [ ! -s "$L/summary" ] && [ ! -e "$SNAPSHOT/complete" ]; fi
}

# Makes this test's lithos programs see a host that has only cgroup v1.
hide_cgroup_v2() {
    local program
    [ -e /sys/fs/cgroup/freezer/tasks ] || skip 'no cgroup v1 freezer'
    mkdir "$L/bin"
    for program in lithos lithos_tree; do
        printf '%s\n' '#!/usr/bin/env -S unshare --mount sh' 'umount -n --lazy --all --types cgroup2' \
            "exec $(command -v "$program") \"\$@\"" > "$L/bin/$program"
        chmod +x "$L/bin/$program"
    done
    PATH=$L/bin:$PATH
}

# The image is on btrfs, where a reflink copies it at one instant.
create_disk() {
    mkdir "$L/outer" "$L/disk"
    truncate -s 1G "$L/outer.img"
    mkfs.btrfs -q "$L/outer.img"
    mount -n -o loop "$L/outer.img" "$L/outer" || skip 'cannot mount btrfs on a loop device'
    truncate -s 400M "$L/outer/disk.img"
    "mkfs.$1" -q "$L/outer/disk.img"
    mount -n -o loop "$L/outer/disk.img" "$L/disk"
    SNAPSHOT=$L/disk/snapshot
}

# Keeps only the writes that have reached the block device.
cut_power() { cp --reflink=always "$L/outer/disk.img" "$L/outer/crashed.img"; }

restore_power() {
    stop_tree
    umount -n "$L/disk"
    mv "$L/outer/crashed.img" "$L/outer/disk.img"
    # btrfs refuses a second device with the same UUID until the first one is released.
    eventually mount -n -o loop "$L/outer/disk.img" "$L/disk"
}

teardown() {
    [ -z "${COPIER:-}" ] || kill -KILL "$COPIER" 2>/dev/null || true
    [ -z "${TREE:-}" ] || kill -CONT "$TREE" 2>/dev/null || true
    scopes | while read -r dir; do [ ! -e "$dir/freezer.state" ] || echo THAWED > "$dir/freezer.state"; done
    stop_tree
    remove_groups
    findmnt -rno TARGET | grep "^$L/" | tac | xargs -r umount -n --lazy
}
