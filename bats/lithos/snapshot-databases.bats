# Snapshots of real databases under load.
# bats file_tags=root,young,long
load lithos.bash
load world.bash
load groups.bash
load snapshot.bash

setup() {
    setup_snapshots
    mkdir "$IMAGE/usr"
    ln -s usr/lib usr/lib64 "$IMAGE/"
    echo 'db:x:1:0::/tmp:/bin/sh' > "$IMAGE/etc/passwd"
    cp "$VAGGA_BATS/fixtures/database_workload.py" "$IMAGE/"
    sed "s|/: $SOURCE|/: $L/restored|" "$L/sandboxes/app.yaml" > "$L/sandboxes/restored.yaml"
    echo '{}' > "$L/processes/restored.yaml"
    workload verify verify
}

# workload NAME ARGUMENTS
workload() {
    script "$1" 'volumes: {/data: !Persistent /data, /usr: !Readonly /usr, /tmp: !Tmpfs {}}' 'kill-timeout: 1' \
        <<< "PATH=/usr/bin:/usr/sbin exec /usr/bin/python3 -S /database_workload.py $2 \"\$@\""
}

start_databases() {
    local engine
    for engine; do workload "$engine" "write $engine"; done
    daemons "$@"
    start_tree
    for engine; do within 90 test -s "$VOLUME/$engine.acked" || { tail -n 40 "$L/log/stderr/app.log"; return 1; }; done
}

acknowledged() { stat -c %s "$1/data/$2.acked"; }

# verify DIR ENGINE…: starts the databases from a copy of DIR, in another sandbox.
verify() {
    local engine
    rm -rf "$L/restored"
    cp -a "$1" "$L/restored"
    for engine in "${@:2}"; do
        lithos cmd --master "$L/master.yaml" --image img.v1 restored verify "$engine" < /dev/null &> verify.log ||
            { tail -n 30 verify.log; return 1; }
    done
}

@test "50 snapshots of PostgreSQL, MariaDB, SQLite, Redis and an mmap writer have all acknowledged writes" {
    engines=(postgres mariadb sqlite redis mmap)
    declare -A before
    start_databases "${engines[@]}"
    containers=$(knots)
    for _ in {1..50}; do
        for engine in "${engines[@]}"; do before[$engine]=$(acknowledged "$SOURCE" "$engine"); done
        snapshot --max-pause 1m
        verify "$SNAPSHOT/data" "${engines[@]}"
        for engine in "${engines[@]}"; do
            [ "$(acknowledged "$SNAPSHOT/data" "$engine")" -ge "${before[$engine]}" ]
            [ "$(acknowledged "$SOURCE" "$engine")" -gt "${before[$engine]}" ]
        done
    done
    [ "$(knots)" = "$containers" ]
}

@test "the same check fails without the freeze" {
    start_databases mmap
    # This sandbox has the same volumes but no containers, so its snapshots freeze nothing.
    cp "$L"/sandboxes/{app,unfrozen}.yaml
    # strace slows the copy down, as a larger database would.
    slow_snapshot() {
        strace -o trace -e trace=pread64 -e inject=pread64:delay_enter=100ms \
            lithos snapshot --master "$L/master.yaml" "$1" --to "$SNAPSHOT" --max-pause 1m
    }
    slow_snapshot app
    verify "$SNAPSHOT/data" mmap
    slow_snapshot unfrozen
    run ! verify "$SNAPSHOT/data" mmap
    contains "$output" 'AssertionError: inconsistent'
}

@test "databases on btrfs need no freezer, and they and their snapshot survive a power failure" {
    create_disk btrfs
    btrfs subvolume create "$L/disk/app"
    use_volumes "$L/disk/app"
    sed -i 's/^cgroup-name:.*/cgroup-name: null/' "$L/master.yaml"
    start_databases postgres sqlite
    for _ in 1 2 3; do
        snapshot | grep '"method":"btrfs".*"pause_ms":0'
        verify "$SNAPSHOT/data" postgres sqlite
    done
    minimum=$(acknowledged "$SOURCE" postgres)
    snapshot > summary
    cut_power
    restore_power
    cmp summary "$SNAPSHOT/complete"
    [ "$(acknowledged "$SNAPSHOT/data" postgres)" -ge "$minimum" ]
    verify "$SNAPSHOT/data" postgres sqlite
    verify "$SOURCE" postgres sqlite
}
