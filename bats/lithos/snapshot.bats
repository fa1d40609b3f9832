# lithos snapshot. Faults are in snapshot-faults.bats, and real databases in snapshot-databases.bats.
# bats file_tags=root,young
load lithos.bash
load world.bash
load groups.bash
load snapshot.bash

setup() { setup_snapshots; }

inodes() { find "$SNAPSHOT/data" -printf '%P %i %C@\n' | sort; }

@test "the mirror follows all kinds of files and changes, and leaves unchanged files alone" {
    start_tree
    cd "$VOLUME"
    mkdir -p dir/sub becomes-file "$(printf 'deep/%.0s' {1..40})"
    echo text | tee dir/sub/file setuid linked other becomes-dir $'odd\n\xff' > /dev/null
    ln linked dir/link; ln linked split
    ln -s /etc/passwd symlink
    mkfifo fifo
    head -c 300000 /dev/urandom | tee shrinks > sparse
    truncate -s 20M sparse; echo end >> sparse
    python3 -c 'import os, socket; socket.socket(socket.AF_UNIX).bind("socket"); os.setxattr("dir", "user.a", b"1")'
    chown -hR 2000000999:10007 .
    chmod 4750 setuid
    setcap cap_net_raw=p setuid
    run -0 snapshot
    [[ $output =~ ^\{\"method\":\"mirror\",\"taken_at\":[0-9]{13},\"pause_ms\":0,\"bytes\":21271554\}$ ]]
    is_identical
    [ "$(stat -c %a "$SNAPSHOT")" = 700 ]
    before=$(inodes)
    snapshot
    [ "$(inodes)" = "$before" ]

    rm -r dir/sub becomes-file becomes-dir split
    mkdir becomes-dir; echo new | tee becomes-file split
    ln -f linked other
    ln -sfn /etc symlink
    echo TEXT > setuid; setcap cap_net_raw=p setuid
    truncate -s 5000 shrinks
    fallocate --punch-hole --offset 4096 --length 280000 sparse
    python3 -c 'import os; os.removexattr("dir", "user.a")'
    snapshot
    is_identical
    [ "$(stat -c %b "$SNAPSHOT/data/data/sparse")" -lt 400 ]
}

@test "unchanged files are not opened, and a damaged mirror is repaired" {
    [[ $(stat -fc %T .) =~ ext|xfs|btrfs ]] || skip 'the timestamps of this file system are unreliable'
    seq 1000 | split -l 1 -a 3 - "$VOLUME/file-"
    start_tree
    # A younger ctime is not trusted.
    sleep 2.1
    traced() { strace -f --seccomp-bpf -e "trace=$1" -o trace lithos snapshot --master "$L/master.yaml" app --to "$SNAPSHOT"; }
    traced fdatasync,fsync,syncfs
    [ "$(grep -c sync trace)" -lt 50 ]
    traced all
    not grep -E 'open.*file-|syncfs' trace
    [ "$(wc -l < trace)" -lt 3500 ]
    echo x > "$SNAPSHOT/data/data/file-aaa"
    touch -r "$VOLUME/file-aaa" "$SNAPSHOT/data/data/file-aaa"
    mv "$SNAPSHOT"/data/data/{file-aab,extra}
    snapshot
    is_identical
}

@test "the mirror is not read during the freeze, even for a file that changes just before it" {
    head -c 1M /dev/urandom | tee "$VOLUME/quiet" > "$VOLUME/busy"
    sleeper db "$MOUNT"
    daemons db
    start_tree
    eventually running 1
    snapshot
    # Only a file with an older ctime is skipped before the freeze.
    sleep 2.1
    snapshot
    echo before | dd of="$VOLUME/busy" conv=notrunc status=none
    TRACED=,pread64,pwrite64 hold_freeze
    for name in busy quiet; do echo during | dd of="$VOLUME/$name" bs=1k seek=500 conv=notrunc status=none; done
    resume_copier 0
    is_identical
    sed -n '/Frozen/,$p' "$L/trace" > frozen
    not grep "pread64.*$SNAPSHOT/data" frozen
    [ "$(grep "pwrite64.*/busy>" frozen | sed 's/.* = //')" = 4096 ]
}

freezes_volume_users() {
    sleeper db "$MOUNT"
    sleeper web
    script task "$MOUNT" <<< 'touch /data/$1; exec sleep $2'
    daemons db web
    start_tree
    eventually running 2
    task() { exec lithos cmd --master "$L/master.yaml" --image img.v1 app task "$@" < /dev/null 3>&-; }
    task early 1000 &
    local early=$! late count
    lithos exec --master "$L/master.yaml" app/db sh -c 'while sleep 0.02; do echo >> /data/exec; done' < /dev/null 3>&- &
    eventually test -e "$VOLUME/early" -a -e "$VOLUME/exec"
    hold_freeze
    [ "$(frozen)" = "cmd.task.$early db.0" ]
    count=$(wc -l < "$VOLUME/exec")
    task late 0 &
    late=$!
    eventually grep -E -- "-> FLOCK.*:$(stat -c %i "$L/run/freeze/app.starts") " /proc/locks
    resume_copier 0
    is_thawed
    wait "$late"
    [ "$(wc -l < "$SNAPSHOT/data/data/exec")" = "$count" ]
    [ ! -e "$SNAPSHOT/data/data/late" ]
    kill "$early"; wait "$early" || true
    stop_tree
    [ -z "$(scopes)" ]
}

@test "daemons, commands and exec sessions with a volume are frozen, and new containers wait" {
    freezes_volume_users
}

# bats test_tags=long
@test "the cgroup v1 freezer also freezes daemons, commands and exec sessions" {
    hide_cgroup_v2
    freezes_volume_users
}

@test "the supervisor ends the freeze of a stopped copier at max-pause" {
    sleeper db "$MOUNT"
    daemons db
    start_tree
    eventually running 1
    snapshot
    hold_freeze --max-pause "${TEST_TIMEOUT_SCALE}s"
    eventually is_thawed
    resume_copier 10
    grep 'increase max-pause.*btrfs' "$L/errors"
}

@test "--keep-free stops the copy and frees its space" {
    mkdir "$L/small"
    mount -n -t tmpfs -o size=8M tmpfs "$L/small"
    SNAPSHOT=$L/small/snapshot
    head -c 3M /dev/urandom > "$VOLUME/file"
    start_tree
    run -1 strace -o trace -e trace=pwrite64 lithos snapshot --master "$L/master.yaml" app --to "$SNAPSHOT" --keep-free 6Mi
    contains "$output" 'must stay free'
    [ "$(awk '/^pwrite/ { bytes += $NF } END { print bytes }' trace)" -le $((2 << 20)) ]
    [ -z "$(ls "$SNAPSHOT")" ]
    snapshot --keep-free 3Mi
    is_identical
}

@test "unsafe destinations and hosts without a freezer are refused, and --remove needs no sandbox" {
    run -2 snapshot --max-pause soon
    run -1 snapshot --to "$VOLUME/copy"
    contains "$output" overlaps
    run -1 snapshot --to "$L/images"
    run -1 snapshot --to "$L/images" --remove
    contains "$output" 'not a snapshot'
    run -1 snapshot
    contains "$output" 'start the supervisor'
    sed -i 's/^cgroup-name:.*/cgroup-name: null/' "$L/master.yaml"
    run -1 snapshot
    contains "$output" 'no cgroup freezer'
    rm "$L/sandboxes/app.yaml"
    snapshot --remove
    [ ! -e "$SNAPSHOT" ]
    snapshot --remove
}
