# lithos snapshot with killed processes, power failures and volumes that change during the copy.
# bats file_tags=root,young,long
load lithos.bash
load world.bash
load groups.bash
load snapshot.bash

setup() { setup_snapshots; }

# start_database [KEYS…]
start_database() {
    sleeper db "$MOUNT" "$@"
    daemons db
    start_tree
    eventually running 1
    DATABASE=$(knots)
}

kill_tree() { kill -KILL "$TREE"; wait "$TREE" || true; }

survives_kills() {
    start_database
    snapshot
    hold_freeze
    [ "$(frozen)" = db.0 ]
    run -1 snapshot
    contains "$output" 'another lithos snapshot'
    kill -KILL "$COPIER"
    resume_copier 137
    eventually is_thawed

    hold_freeze
    kill_tree
    resume_copier 1
    is_thawed
    start_tree

    hold_freeze --max-pause 3s
    kill -STOP "$TREE"
    resume_copier 1
    is_thawed
    kill -CONT "$TREE"

    hold_freeze
    kill_tree
    kill -KILL "$COPIER"
    resume_copier 137
    [ "$(frozen)" = db.0 ]
    start_tree
    is_thawed
    snapshot
    [ "$(knots)" = "$DATABASE" ]
}

@test "killing the copier, the supervisor or both leaves nothing frozen and reports no success" {
    survives_kills
}

@test "killed processes also leave nothing frozen with cgroup v1" {
    hide_cgroup_v2
    survives_kills
}

@test "a reload or a restart ends the freeze, and the snapshot starts again" {
    start_database
    for action in reload "lithos restart --master $L/master.yaml app/db"; do
        hold_freeze
        $action
        is_thawed
        thawed_at=$(date +%s%3N)
        resume_copier 0
        [ "$(jq .taken_at "$L/summary")" -gt "$thawed_at" ]
    done
}

# bats test_tags=release,fixture:release-0_17_0
@test "a container that the previous release started is frozen" {
    [ -d "$VAGGA_FIXTURES/release-0.17.0" ] || skip "this clone lacks the release's commit"
    PATH=$VAGGA_FIXTURES/release-0.17.0/bin:$PATH start_database
    kill_tree
    start_tree
    hold_freeze
    [ "$(frozen)" = db.0 ]
    resume_copier 0
    eventually is_thawed
    [ "$(knots)" = "$DATABASE" ]
}

@test "a container that started without cgroups makes the snapshot fail" {
    sed -i.enabled 's/^cgroup-name:.*/cgroup-name: null/' "$L/master.yaml"
    start_database
    mv "$L/master.yaml.enabled" "$L/master.yaml"
    reload
    run -1 snapshot
    contains "$output" 'lithos restart app/db.0'
}

@test "a freeze does not count toward the readiness timeout" {
    start_database 'ready: {file: /data/ready, timeout: 8}'
    hold_freeze
    sleep 8
    resume_copier 0
    not grep '"ready":false' "$L/run/knots/app/db.0.exit"
    within 20 grep '"ready":false' "$L/run/knots/app/db.0.exit"
}

@test "a freeze does not fail a liveness probe that is in progress" {
    echo '[ -e /data/first ] && exec touch /data/second; touch /data/first; sleep 1000' > "$IMAGE/probe"
    start_database 'environ: {PATH: /bin}' 'health: {command: [/bin/sh, /probe], interval: 1, timeout: 8, failures: 1}'
    eventually test -e "$VOLUME/first"
    snapshot
    within 20 test -e "$VOLUME/second"
    [ "$(knots)" = "$DATABASE" ]
}

@test "a freeze suspends the liveness check of a container without volumes, which may depend on the database" {
    sleeper db "$MOUNT"
    sleeper web "health: {command: [/bin/test, '!', -e, /database-is-down], interval: 2, failures: 1}"
    daemons db web
    start_tree
    eventually running 2
    hold_freeze
    touch "$IMAGE/database-is-down"
    sleep 4
    not grep unhealthy "$L/log/app.log"
    resume_copier 0
    eventually grep 'web.0 is unhealthy' "$L/log/app.log"
}

@test "a write to a dirty mapped page is detected, with few and with many files" {
    start_tree
    python3 - "$VOLUME" lithos snapshot --master "$L/master.yaml" app --to "$SNAPSHOT" <<'PY'
import mmap, os, subprocess, sys, time
pages = []
for number in range(50):
    fd = os.open(f"{sys.argv[1]}/{number}", os.O_CREAT | os.O_RDWR)
    os.ftruncate(fd, 4096)
    pages.append(mmap.mmap(fd, 0))
for value, count in enumerate([50, 50, 1, 1], 1):
    for page in pages[:count]:
        page[0] = value
    time.sleep(2.1)
    subprocess.run(sys.argv[2:], check=True)
PY
    is_identical
}

@test "symlinks that are swapped in during the copy expose no host file" {
    mkdir "$L/private"
    echo host-only > "$L/private/file"
    script swap "$MOUNT" <<SH
cd /data; mkdir dir; echo own | tee file > dir/file; ln -s $L/private dir.link; ln -s $L/private/file file.link
while :; do for name in dir file; do mv \$name old; mv \$name.link \$name; mv old \$name.link; done; done
SH
    daemons swap
    start_tree
    eventually test -L "$VOLUME/file"
    for _ in {1..20}; do
        # The delay lets the container swap an entry between the copier's check and its use.
        strace -y -o trace -e trace=openat -e inject=openat:delay_enter=3ms \
            lithos snapshot --master "$L/master.yaml" app --to "$SNAPSHOT" --max-pause 1m
        not grep "$L/private" trace
        [ "$(find "$SNAPSHOT/data" -type f -exec cat {} + | paste -sd " ")" = 'own own' ]
    done
    [ "$(cat "$L"/private/*)" = host-only ]
}

@test "a finished mirror survives a power failure, and an interrupted one is repaired" {
    create_disk ext4
    rewrite() { head -c 8M /dev/urandom | split -b 1M - "$VOLUME/"; sleep 2.1; }
    rewrite
    start_tree
    snapshot
    cut_power
    restore_power
    is_identical
    start_tree
    for has_power_failure in false true; do
        rewrite
        run -137 strace -o trace -e trace=pwrite64 -e inject=pwrite64:signal=KILL:when=20 \
            lithos snapshot --master "$L/master.yaml" app --to "$SNAPSHOT"
        if "$has_power_failure"; then cut_power; restore_power; start_tree; fi
        [ ! -e "$SNAPSHOT/complete" ]
        snapshot
        is_identical
    done
}

@test "btrfs falls back to a mirror for a nested subvolume, a mount point or another file system" {
    create_disk btrfs
    btrfs subvolume create "$L/disk/app"
    use_volumes "$L/disk/app"
    start_database
    uses() { snapshot | grep "\"method\":\"$1\"" && is_identical; }
    uses btrfs
    not touch "$SNAPSHOT/data/new"
    btrfs subvolume create "$VOLUME/nested"
    echo data > "$VOLUME/nested/file"
    uses mirror
    hold_freeze
    [ "$(frozen)" = db.0 ]
    resume_copier 0
    btrfs subvolume delete "$VOLUME/nested"
    mount -n -t tmpfs -o X-mount.mkdir tmpfs "$SOURCE/mounted"
    echo data > "$SOURCE/mounted/file"
    uses mirror
    umount -n "$SOURCE/mounted"
    SNAPSHOT=$L/outer/snapshot uses mirror
    uses btrfs
    snapshot --remove
    [ ! -e "$SNAPSHOT" ]
}
