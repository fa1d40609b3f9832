# The `seed` of a persistent volume.
# bats file_tags=root,young,long
load lithos.bash

setup() {
    setup_lithos
    sandbox <<< "writable-paths: {/: $L/host}"
    VOLUME=$L/host/data
    mkdir "$IMAGE/data/dir"
    echo seed | tee "$IMAGE/data/dir/file" > "$IMAGE/data/top"
    ln -s /etc/passwd "$IMAGE/data/link"
    chown -hR 10001:10007 "$IMAGE/data"
    chmod 2750 "$IMAGE/data"
    find "$IMAGE/data" -exec touch -h -d 2020-01-01 {} +
    seeded /data <<< 'ls -A /data | xargs'
}

# seeded SEED [KEYS] < script
seeded() { script s "volumes: {/data: !Persistent {path: /data, mode: 0o755, seed: $1${2:+, $2}}}"; }
listing() { find "$1" -printf '%P %y %m %U:%G %T@ %l\n' | sort; }

@test "a new volume gets contents, owners, modes and times, even if it is read-only" {
    seeded /data 'read-only: true' <<< 'touch /data/new'
    ln "$IMAGE/data/top" "$IMAGE/data/dir/linked"
    echo 's: {image: img.v1, config: /config/s.yaml, kind: Command}' | processes
    lithos_check -C "$L/master.yaml"
    run inside s
    contains "$output" 'Read-only file system'
    diff <(listing "$IMAGE/data") <(listing "$VOLUME")
    [ ! "$VOLUME/top" -ef "$VOLUME/dir/linked" ]
}

@test "a volume with data is not changed" {
    mkdir "$VOLUME"
    touch "$VOLUME/.hidden"
    before=$(listing "$VOLUME")
    [ "$(inside s)" = .hidden ]
    [ "$(listing "$VOLUME")" = "$before" ]
}

@test "a missing or empty seed sets the owner once" {
    ln -s "$L/sandboxes" "$IMAGE/outside"
    seeded /outside <<< 'ls -A /data; stat -c %u:%a /data'
    [ "$(inside s)" = 0:755 ]
    install -d -o 10005 -m 775 "$IMAGE/empty"
    seeded /empty <<< 'stat -c %u:%a /data'
    [ "$(inside s)" = 5:775 ]
    chown 10009 "$VOLUME"
    [ "$(inside s)" = 9:775 ]
}

@test "a running container sees the seed in the empty volume that it has mounted" {
    script first 'volumes: {/data: !Persistent {path: /data, mkdir: true}}' \
        <<< 'echo started; until cat /data/top 2> /dev/null; do sleep 0.05; done'
    start first
    inside s
    eventually grep -qx seed "$L/out"
}

@test "containers that start together all see the whole seed" {
    touch "$IMAGE"/data/{1..300}
    seeded /data <<< 'ls -A /data | wc -l'
    starts=()
    for n in 1 2 3 4; do
        knot "app/cmd.s.$n" "$(instance s)" < /dev/null > "count.$n" &
        starts+=($!)
    done
    wait "${starts[@]}"
    [ "$(cat count.* | xargs)" = '303 303 303 303' ]
}

@test "the next start completes a seed that was killed at any step" {
    for step in fchownat:when={1,3} syncfs renameat2:when={1,2,3} fsync:when=2; do
        rm -rf "$VOLUME"
        run -137 strace -o /dev/null -e "inject=$step:signal=KILL" \
            lithos_knot --name app/cmd.s.1 --master "$L/master.yaml" --config "$(instance s)"
        [ "$(inside s)" = 'dir link top' ]
        diff <(listing "$IMAGE/data") <(listing "$VOLUME")
    done
}

@test "a seed puts no setuid file, capability, device or foreign owner on the host" {
    install -g 0 -m 6755 /dev/null "$IMAGE/data/program"
    python3 -c 'import os, struct, sys
os.setxattr(sys.argv[1], "security.capability", struct.pack("<5I", 0x2000001, 1, 0, 0, 0))' "$IMAGE/data/top"
    mknod "$IMAGE/data/device" c 1 3
    [ "$(inside s)" = 'dir link program top' ]
    [ "$(stat -c %a:%u:%g "$VOLUME/program")" = 755:10000:10000 ]
    python3 -c 'import os, sys; assert "security.capability" not in os.listxattr(sys.argv[1])' "$VOLUME/top"
}

@test "a seed that is a file makes a single-file volume" {
    chmod 4755 "$IMAGE/data/top"
    script s 'volumes: {/data/top: !Persistent {path: /files/top, seed: /data/top}}' \
        <<< 'stat -c %a /data/top; xargs < /data/top; echo more >> /data/top'
    ln "$IMAGE/data/top" "$IMAGE/data/dir/linked"
    echo 's: {image: img.v1, config: /config/s.yaml, kind: Command}' | processes
    lithos_check -C "$L/master.yaml"
    [ "$(inside s)" = $'755\nseed' ]
    [ "$(inside s)" = $'755\nseed more' ]
    [ "$(ls -A "$L/host/files")" = top ]
}

@test "a missing volume that is listed as required is neither seeded nor created" {
    printf '%s\n' other data > "$L/processes/.app.required-volumes"
    script nested 'volumes: {/data: !Persistent {path: /data/sub, mkdir: true}}' <<< true
    for name in s nested; do
        run ! inside "$name"
        contains "$output" 'the required volume "data" is missing'
        [ ! -e "$VOLUME" ]
    done
    echo database > "$L/processes/.app.required-volumes"
    inside s
    echo data > "$L/processes/.app.required-volumes"
    inside nested
}

@test "a container does not start on volumes that lack the required checkpoint" {
    inside s
    echo "20 $L/host/.checkpoint" > "$L/processes/.app.required-checkpoint"
    run ! inside s
    echo 19 > "$L/host/.checkpoint"
    run ! inside s
    contains "$output" 'the volumes are an outdated copy'
    echo 20 > "$L/host/.checkpoint"
    inside s
}
