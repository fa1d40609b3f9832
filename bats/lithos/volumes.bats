# Volumes that belong to one container, nested mounts, and `scratch-dir`.
# bats file_tags=root,young,quick
load lithos.bash
load world.bash

setup() {
    setup_lithos
    printf '%s\n' "writable-paths: {/: $L/host}" 'allow-exec-volumes: true' | sandbox
    mkdir -p "$IMAGE"/{.lithos/app,app/modules,run,var}
    ln -s /run "$IMAGE/var/run"
    echo project > "$IMAGE/.lithos/app/code"
    echo library > "$IMAGE/app/modules/lib"
    chown -hR 10000:10000 "$IMAGE"
}

# checked [IMAGE]: runs the script `s` with lithos cmd, after lithos check has accepted it.
checked() {
    echo "s: {image: ${1:-img.v1}, config: /config/s.yaml, kind: Command}" | processes
    lithos_check -C "$L/master.yaml" >&2 && lithos_cmd --master "$L/master.yaml" app s < /dev/null | xargs
}

scratch_is_empty() { [ -z "$(ls -A "$L/scratch")" ]; }

@test "!Image mounts come from the image or its base image, and their changes are discarded" {
    script s 'user-id: 0' 'volumes:' '  /app: !Image {path: /.lithos/app, writable: true}' \
        '  /app/modules: !Image {path: /app/modules, writable: true}' '  /mnt: !Image /.lithos/app' \
        '  /app/new/file: !Image {path: /.lithos/app/code, writable: true}' '  /etc/hosts: !Image /app/modules/lib' <<'SH'
ls -A /.lithos
for file in /app/code /app/modules/lib /app/new/file /mnt/code /etc/hosts; do echo + >> $file; cat $file; done 2> /dev/null
SH
    mkdir "$L/images/img.v2"
    ln -s img.v1 "$L/images/img.v2/.lithos-base"
    for image in img.v1 img.v2; do
        [ "$(checked "$image")" = 'project + library + project + project library' ]
    done
    scratch_is_empty
}

@test "an !Image path stays in the image, and a missing one is an error" {
    ln -s "$L/master.yaml" "$IMAGE/link"
    for writable in true false; do
        script s "volumes: {/etc/hosts: !Image {path: /link, writable: $writable}}" < /dev/null
        run -1 checked
        contains "$output" 'volume /etc/hosts: /link does not exist'
        run -1 inside s
        contains "$output" 'add the path to the image'
    done
}

@test "the process starts in a workdir that only the container's root can enter" {
    install -d -m 700 -o 10000 -g 10000 "$IMAGE/closed"
    script s 'workdir: /closed' <<< 'pwd; ls 2> /dev/null || echo denied'
    [ "$(checked)" = '/closed denied' ]
}

@test "mounts nest, and the container's root creates missing mount points and the workdir" {
    script s 'writable-root: true' 'workdir: /new/dir' 'timezone: Asia/Tokyo' 'volumes:' '  /var/run: !Tmpfs {files: {a/b: text}}' \
        '  /run/db: !Tmpfs {mode: 0o750}' '  /run/a/key: !File {content: "@{lithos:config_filename}", mode: 0o600}' \
        '  /srv/data: !Persistent {path: /outer, mkdir: true}' '  /srv/data/x/in: !Persistent {path: /inner, mkdir: true}' \
        '  /srv/data/code: !Image /.lithos/app/code' '  /etc/resolv.conf: !File {content: mine, user: 2}' <<'SH'
touch /srv/data/x/in/file
echo changed 2> /dev/null > /run/a/key
stat -c %a:%u /run/db /run/a/b /run/a/key /new/dir /etc/resolv.conf
grep -h . /run/a/b /run/a/key /srv/data/code /etc/resolv.conf
tail -n 1 /etc/localtime
SH
    [ "$(checked)" = '750:0 644:1 600:1 755:0 444:2 text /config/s.yaml project mine JST-9' ]
    [ -e "$L/host/inner/file" ]
    [ "$(stat -c %u:%g "$L"/host/outer/{x,x/in,code} | uniq)" = 10000:10000 ]
}

@test "subdirs stay in their tmpfs when another volume covers it" {
    ln -s /mnt "$IMAGE/other"
    script s 'volumes: {/mnt: !Tmpfs {subdirs: {a: {}}}, /other: !Persistent {path: /data, mkdir: true}}' < /dev/null
    inside s
    [ -z "$(ls -A "$L/host/data")" ]
}

@test "own-parents gives missing parents the owner of the volume" {
    script s 'volumes: {/data: !Persistent {path: /a/b/c, mkdir: true, user: 7, own-parents: true}}' < /dev/null
    inside s
    [ "$(stat -c %u:%a "$L"/host/{,a,a/b,a/b/c} | xargs)" = '0:755 10007:755 10007:755 10007:777' ]
}

@test "temporary files are on disk, private, and removed after an exit or a crash" {
    shell web 'stat -c %a:%u /tmp > /tmp/written; touch /written; exec sleep 1000' 'user-id: 0' 'writable-root: true' \
        'volumes: {/tmp: !Scratch {}}'
    echo 'web: {image: img.v1, config: /config/web.yaml}' | processes
    mkdir -p "$L/scratch/foreign"
    written() { [ "$(find "$L/scratch" -name written | wc -l)" -eq "$1" ]; }
    start_tree
    eventually written 2
    grep -qx 1777:0 "$L"/scratch/*/*/written
    grep -q ' / overlay .*volatile' "/proc/$(knot_of app/web.0)/mounts"
    [ -z "$(find "$L/run" -name written)" ]
    [ "$(stat -c %a:%u "$L"/scratch/*.lithos-scratch)" = 700:0 ]

    # The cleanup after another container keeps the files of this one.
    script s 'volumes: {/tmp: !Scratch {}}' <<< 'touch /tmp/written'
    inside s
    written 2

    first=$(echo "$L"/scratch/*.lithos-scratch)
    kill -KILL "$(knot_of app/web.0)"
    eventually test ! -e "$first"
    eventually written 2

    init=$(knot_of app/web.0)
    kill -KILL "$TREE" "$init"
    eventually has_exited "$init"
    rm -r "$L/run"
    processes <<< '{}'
    start_tree
    eventually written 0
    rmdir "$L/scratch/foreign"
    eventually scratch_is_empty
}

@test "keep-files keeps an instance's files until its settings change, and copies them into a new volume" {
    shell web 'exec sleep 1000' 'user-id: 0' 'writable-root: true' 'kill-timeout: 0.1' \
        'volumes: {/code: !Image {path: /.lithos/app, writable: true}}'
    shell next 'exec sleep 1000' 'user-id: 0' 'writable-root: true' 'kill-timeout: 0.1' \
        'volumes: {/code: !Persistent {path: /code, seed: /.lithos/app}, /srv: !Persistent {path: /old, mkdir: true}}'
    script s 'user-id: 0' 'volumes: {/app: !Persistent {path: /code, seed: /.lithos/app}}' <<< 'echo job > /app/newer'
    mkdir -p "$L/host/old/data"
    entry() { echo "web: {image: img.v1, config: /config/$1.yaml, keep-files: true, keep-surge: true, max-surge: 1, $2}" | processes; }
    root() { echo "/proc/$(knots)/root"; }
    layers() { [ "$(find "$L/scratch" -name 'mounts' | wc -l)" -eq "$1" ]; }
    replaced() { running 1 && [ "$(knots)" != "$init" ] && layers 1 && init=$(knots); }
    is_kept() { [ "$(cat "$(root)"/{written,code/upload} | xargs)" = 'root code' ] && [ ! -e "$(root)/code/code" ] && [ ! -e "$(root)/app/modules" ]; }
    entry web 'revision: 1'
    start_tree
    within 20 replaced
    lithos exec --master "$L/master.yaml" app/web /bin/sh -ec \
        'echo root > /written; echo code | tee /code/upload /code/newer; rm -r /code/code /app; mkdir -p /app /srv; echo old | tee /srv/lost /srv/exempt' < /dev/null
    run -1 grep volatile "/proc/$init/mounts"

    kill -KILL "$init"
    within 20 replaced
    is_kept

    # The successor starts first, with another number. After a reboot, the instance has its first number again.
    entry web 'revision: 2'
    reload
    within 20 replaced
    is_kept
    stop_tree
    rm -r "$L/run"
    start_tree
    within 20 replaced
    is_kept

    entry web 'instances: 0'
    reload
    eventually running 0
    inside s
    aside=$L/scratch/lithos-set-aside/app
    mkdir -p "$aside"
    echo '{"paths": ["/code", "/srv"], "exceptions": ["/srv/exempt"]}' > "$aside/web.json"
    entry next 'revision: 2'
    reload
    within 20 replaced
    [ ! -e "$(root)/written" ]
    [ "$(cd "$L/host" && grep -r '' code old | sort | xargs)" = 'code/newer:job code/upload:code' ]
    [ ! -e "$L/host/old/lost" ]
    # The protected files that no new volume has received are set aside, also if it had a newer one.
    [ "$(cd "$aside"/web.*/ && grep -r '' . | sort | xargs)" = './code/newer:code ./srv/lost:old' ]

    # Only the first start of a recreation discards the files, whether it starts or stops first.
    for surge in 1 0; do
        touch "$(root)/stale"
        echo "web: {image: img.v1, config: /config/next.yaml, keep-files: true, keep-surge: true, max-surge: $surge, recreation: $surge}" | processes
        reload
        within 20 replaced
        [ ! -e "$(root)/stale" ]
        touch "$(root)/kept"
        kill -KILL "$init"
        within 20 replaced
        [ -e "$(root)/kept" ]
    done

    processes <<< '{}'
    reload
    within 20 layers 0
}

@test "a failed mount appears in the output log of a daemon and of a job" {
    sleeper web 'kind: CommandOrDaemon' 'volumes: {/none: !Scratch {}}'
    printf '%s\n' 'web: {image: img.v1, config: /config/web.yaml}' 'job: {image: img.v1, config: /config/web.yaml, kind: Job}' | processes
    start_tree
    for name in web job; do
        eventually grep -q "Cannot start \"app/$name.0\": cannot mount /none" "$L/log/stderr/app.log"
    done
}
