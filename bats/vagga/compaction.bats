#!/usr/bin/env bats
# Rebuilds without auto-clean reuse the directory trees of old images, and every old version stays available.
# bats file_tags=ranges,long
load project

teardown() {
    [ -z "${background:-}" ] || { kill "$background"; wait "$background"; } 2>/dev/null || true
    clean_project
}

# A container with $1 files. /stamp differs each time that the second step runs.
project_of_size() {
    write_project <<YAML
containers:
  c:
    setup:
    - !Tar { url: ./busybox.tar }
    - !Sh set +x; cat /proc/sys/kernel/random/uuid > /stamp; chown 5:6 /stamp; mkdir /data; cd /data; touch \$(seq $1)
    - !Copy { source: /work/version, path: /version }
  reader: { setup: [ !Build { container: c, source: /version, path: /version, content-hash: true } ] }
YAML
}

build_versions() { for version; do echo "$version" > version; vagga _build c; done; }
count_compacted() { find .vagga/.roots/ -maxdepth 1 -name '.compacted.*' | wc -l; }
describe_image() { (cd "$1" && cat stamp version && find . -printf '%p %y %m %U:%G %T@ %l\n' | sort); }

# strace prevents newuidmap from gaining privileges.
# bats test_tags=root
@test "the system calls of the first and of later rebuilds do not grow with the image" {
    for size in 1000 3000; do
        project_of_size $size
        build_versions 0
        for version in 1 2; do
            echo $version > version
            strace -qq -f -b execve -e trace=%file,getdents64 -o trace.$version.$size vagga _build c
            [ "$(cat .vagga/c/version)" = $version ]
            grep -q 'layers.json.*O_CREAT' trace.$version.$size
        done
        vagga _clean --everything
    done
    for version in 1 2; do
        small=$(grep -cv resumed trace.$version.1000) large=$(grep -cv resumed trace.$version.3000)
        echo "system calls of rebuild $version: $small, $large"
        [ "$large" -le $((small + 50)) ]
    done
}

@test "a compacted image returns without a build, even after --force and the pruning of layers" {
    project_of_size 1000
    build_versions 1
    first=$(realpath .vagga/c)
    describe_image "$first" > expected
    build_versions 2
    describe_image "$first" | diff expected -
    build_versions 3
    [ "$(count_compacted)" = 1 ]
    vagga _build --force c
    touch -d '8 days ago' .vagga/.layers/*/layer.json .vagga/.roots/.compacted.*/last_use
    build_versions 4
    vagga _clean --layers --at-least 0s --tmp
    echo 1 > version
    vagga _clean --unused
    vagga --no-build _run c true 3>&- &
    [ "$(vagga --no-build _run c cat /version)" = 1 ]
    wait $!
    [ "$(count_compacted)" = 0 ]
    build_versions 5 6 7
    describe_image "$first" | diff expected -
    vagga _clean --old
    vagga _clean --layers --at-least 0s
    [ -z "$(find .vagga/.layers/ -name layer.json)" ]
}

@test "a compacted image with a damaged layer is built again" {
    project_of_size 1000
    build_versions 1 2 3
    echo damaged > "$(grep -lx 1 .vagga/.layers/*/diff/version)"
    build_versions 1
    [ "$(cat .vagga/c/version)" = 1 ]
}

@test "images keep their trees if they run, are hashed, predate compaction or have lost a layer" {
    project_of_size 1000
    mkfifo go
    for reason in running hashed legacy pruned disabled; do
        build_versions $reason
        ln -s "$(realpath .vagga/c)" $reason
        case $reason in
            running)
                vagga _run c sh -c 'touch started; read line < go; cat /version' > seen 3>&- &
                background=$!
                eventually test -e started
                ;;
            hashed) vagga _build reader ;;
            legacy) rm .vagga/c/../compactable ;;
            pruned) rm -r "$(dirname "$(grep -lx pruned .vagga/.layers/*/diff/version)" | sed 's,/diff$,,')" ;;
            disabled) build_versions 1; VAGGA_SETTINGS='disable-auto-clean: true' build_versions 2 ;;
        esac
    done
    for reason in running hashed legacy pruned disabled; do [ "$(cat $reason/version)" = $reason ]; done
    echo > go
    wait "$background"
    background=
    [ "$(cat seen)" = running ]
}

# bats test_tags=root
@test "a kill during the update of a tree loses no version" {
    project_of_size 1000
    build_versions 1 2
    echo 3 > version
    run strace -f -qq -o trace -e trace=unlinkat -e inject=unlinkat:signal=KILL -P "$(stored .roots/.tmp.c/root)" vagga _build c
    [ "$status" -eq 121 ]
    for version in 2 1; do
        echo $version > version
        [ "$(vagga --no-build _run c cat /version)" = $version ]
    done
}
