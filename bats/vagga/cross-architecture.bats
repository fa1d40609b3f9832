#!/usr/bin/env bats
# `_deploy` from an x86-64 host to ARM nodes. Build steps run real arm64 programs under Debian's qemu-user-static.
# The real verwalter reads the architecture from a static web server, and a stand-in records the upload.
# bats file_tags=ranges,only:ranges,network,fixture:apk,release
load project
load application

setup_file() {
    [ "$(uname -m)" = x86_64 ] || skip 'needs an x86-64 host'
    export ARM=$BATS_FILE_TMPDIR/arm-programs
    REAL_VERWALTER=$(command -v verwalter)
    export REAL_VERWALTER
    unemulated true || skip 'a private binfmt_misc needs Linux 6.7'
    "$VAGGA_BATS/fixtures/arm-programs" "$ARM"
    PATH=$ARM/bin:$PATH emulated "$VAGGA_BATS/fixtures/busybox-root" "$BATS_FILE_TMPDIR/arm64.tar"
}

teardown() {
    [ -z "${SERVERS[*]}" ] || kill "${SERVERS[@]}"
    clean_project
}

# Runs a command with an empty binfmt_misc. It belongs to a new user namespace, so the host's handlers do not change.
unemulated() {
    unshare --user --map-root-user --map-auto --mount sh -ec 'mount -t binfmt_misc none /proc/sys/fs/binfmt_misc; exec "$@"' sh "$@"
}

emulated() {
    local rule
    rule=$(sed "s|:/usr/|:$ARM/usr/|; s|:OPF$|:${FLAGS:-OPF}|" "$ARM/usr/lib/binfmt.d/qemu-aarch64.conf")
    unemulated sh -ec 'printf %s "$0" >/proc/sys/fs/binfmt_misc/register; exec "$@"' "$rule" "$@"
}

nodes_are() { echo "{\"architectures\": {\"alpha\": \"$1\", \"beta\": \"${2:-$1}\"}, \"plain_hash_nodes\": []}" >"$RECORD/v1/terms/shop"; }

# arm_project STEPS [SETTINGS]: an application with the container `app`, for ARM nodes.
arm_project() {
    local bin=$BATS_TEST_TMPDIR/bin
    write_project <<YAML
containers:
  app: { auto-clean: ${AUTO_CLEAN:-true}, setup: [ $1 ] }
commands:
  serve: !Supervise { children: { worker: !Command { container: app, run: [/bin/sleep, "60"] } } }
YAML
    echo 'group: serve' >shop.deploy.yaml
    commit
    mkdir -p "$RECORD"/v1/{terms,deployed}
    echo '{}' >"$RECORD/v1/deployed/shop"
    nodes_are aarch64
    "$VAGGA_BATS/fixtures/serve" "$RECORD" "$RECORD/port" 3>&- &
    SERVERS+=($!)
    mv "$bin/verwalter" "$bin/recorder"
    printf '%s\n' '#!/bin/sh' '[ "$1" != app ] || exec "$REAL_VERWALTER" "$@"' 'exec recorder "$@"' >"$bin/verwalter"
    printf '%s\n' '#!/bin/bash' 'cp "${@: -1}/bin/busybox" "$RECORD/"' >"$bin/verwalter_ctl"
    chmod +x "$bin"/verwalter*
    ssh-keygen -q -t ed25519 -N '' -f "$RECORD/key"
    eventually test -s "$RECORD/port"
    VAGGA_SETTINGS="{deploy-to: ['127.0.0.1:$(<"$RECORD/port")'], deploy-key: $RECORD/key, ${2:-}}"
}

# Serves busybox for both architectures as $IMAGE.
start_registry() {
    PYTHONPATH=$VAGGA_BATS/fixtures python3 -B - "$RECORD/registry" "$VAGGA_FIXTURES/busybox.tar" "$BATS_FILE_TMPDIR/arm64.tar" <<'PYTHON'
import json, sys, oci
layout = oci.Layout(sys.argv[1])
images = [{**layout.image([oci.layer([], base=root)], arch=arch, add=False), "platform": {"os": "linux", "architecture": arch}}
          for arch, root in zip(["amd64", "arm64"], sys.argv[2:])]
layout.add(layout.blob(json.dumps({"schemaVersion": 2, "manifests": images}).encode(), oci.INDEX), "one")
PYTHON
    python3 "$VAGGA_BATS/fixtures/oci.py" serve "$RECORD/registry" "$RECORD/registry.port" 3>&- &
    SERVERS+=($!)
    eventually test -s "$RECORD/registry.port"
    IMAGE=127.0.0.1:$(<"$RECORD/registry.port")/app:one
}

# uploaded PATH: checks that the uploaded image has a file with the contents of standard input.
uploaded() { grep -q "^$1 .* $(md5sum | cut -d ' ' -f 1)$" "$RECORD/app/files"; }

native_state() {
    unemulated vagga _version_hash app
    find .vagga/{app,.roots,.layers,.cache} -printf '%p %i %T@ %l\n' | sort
}

@test "a Dockerfile is built for the nodes, and development keeps its images, layers and caches" {
    start_registry
    arm_project '!Dockerfile Dockerfile'
    cat >Dockerfile <<DOCKERFILE
FROM --platform=\$BUILDPLATFORM $IMAGE AS tools
ARG BUILDARCH TARGETPLATFORM
RUN echo \$(uname -m) \$BUILDARCH \$TARGETPLATFORM >/tools
FROM $IMAGE AS base-amd64
FROM $IMAGE AS base-arm64
ENV STAGE=arm
FROM base-\$TARGETARCH
COPY --from=tools /tools /
RUN --mount=type=cache,target=/cache uname -m >>/cache/seen && echo \$STAGE \$(cat /cache/seen) >/machine
DOCKERFILE
    unemulated vagga _build app
    before=$(native_state)
    emulated vagga --on shop _deploy
    uploaded /bin/busybox <"$ARM/bin/busybox"
    uploaded /tools <<<'x86_64 amd64 linux/arm64'
    uploaded /machine <<<'arm aarch64'
    diff <(echo "$before") <(native_state)
    [ "$(unemulated vagga --no-build _run app cat /machine)" = x86_64 ]
    emulated vagga --no-build --on shop _deploy

    emulated vagga --no-build _deploy app --application shop
    cmp "$RECORD/busybox" "$ARM/bin/busybox"
    nodes_are aarch64 x86_64
    unemulated vagga --no-build --on shop _deploy
    uploaded /machine <<<x86_64
    nodes_are ../s390x
    run -121 unemulated vagga --on shop _deploy
    contains "$output" "cannot build for the nodes' architecture"
}

@test "a Compose build needs the emulator only to run a step, and the error names its package" {
    start_registry
    arm_project ''
    echo 'compose: {files: [compose.yaml]}' >vagga.yaml
    echo 'services: {app: {build: ., command: [/bin/sleep, "60"]}}' >compose.yaml
    echo '{}' >shop.deploy.yaml
    echo "FROM $IMAGE" >Dockerfile
    commit
    unemulated vagga --on shop _deploy
    uploaded /bin/busybox <"$ARM/bin/busybox"

    printf '%s\n' 'ARG TARGETARCH' 'RUN echo $TARGETARCH $(uname -m) >/machine' >>Dockerfile
    run -121 unemulated vagga --on shop _deploy
    contains "$output" 'install the package qemu-user-static'
    FLAGS=P run -121 emulated vagga --on shop _deploy
    contains "$output" 'install the package qemu-user-static'
    emulated vagga --on shop _deploy
    uploaded /machine <<<'arm64 aarch64'
    echo 'RUN false' >>Dockerfile
    run -121 emulated vagga --on shop _deploy
    lacks "$output" qemu-user-static
}

@test "cross builds use storage-dir and cache-dir, and _clean removes them" {
    start_registry
    mkdir "$RECORD"/{storage,cache}
    AUTO_CLEAN=false arm_project "!FromImage '$IMAGE', !CacheDirs {/cache: seen}, !Sh 'uname -m >/cache/one'" \
        "storage-dir: $RECORD/storage, cache-dir: $RECORD/cache"
    image_count() { find "$RECORD"/storage/*/.cross-aarch64/.roots -maxdepth 1 -type d -name 'app.*' | wc -l; }
    emulated vagga --on shop _deploy
    sed -i s,cache/one,cache/two, vagga.yaml
    emulated vagga --on shop _deploy
    [ "$(<"$RECORD/cache/.cross-aarch64/seen/two")" = aarch64 ]
    [ ! -e "$RECORD/cache/seen" ]
    [ "$(image_count)" = 2 ]
    unemulated vagga _clean --unused
    [ "$(image_count)" = 1 ]
    emulated vagga --no-build --on shop _deploy
    unemulated vagga _clean --global --unused --at-least 0s
    [ "$(image_count)" = 0 ]
    unemulated vagga _clean --everything
    [ -z "$(ls "$RECORD/storage")" ]
}

# The repository is a fixture. Its busybox is for arm64, but its apk is the host's.
@test "Alpine installs the packages of the nodes' architecture" {
    needs_alpine
    arm_project "!Alpine v3.20, !Sh 'uname -m >/machine'" "alpine-mirror: 'file:$RECORD/repo', alpine-keys: $RECORD/repo"
    PATH=$ARM/bin:$PATH "$VAGGA_BATS/fixtures/alpine-repository" "$RECORD/repo" --arch aarch64
    emulated vagga --on shop _deploy
    uploaded /etc/apk/arch <<<aarch64
    uploaded /machine <<<aarch64
}

# The repository is a fixture, in which scripts for the arm64 busybox stand in for dpkg and apt.
@test "Ubuntu installs the packages of the nodes' architecture" {
    arm_project "!UbuntuRelease {codename: noble, keyring: key.asc}, !Install [tool], !Sh 'uname -m >/machine'" \
        "ubuntu-mirror: 'file:$RECORD/repo'"
    PATH=$ARM/bin:$PATH emulated "$VAGGA_BATS/fixtures/debian-repository" "$RECORD/repo" noble --family ubuntu --arch arm64
    cp "$RECORD/repo/key.asc" .
    run -121 unemulated vagga --on shop _deploy
    contains "$output" qemu-user-static
    emulated vagga --on shop _deploy
    uploaded /machine <<<aarch64
}

@test "real Debian is installed with the dpkg and apt of arm64" {
    arm_project "!Debian trixie, !Install [hello], !Sh 'hello -g \$(dpkg --print-architecture) >/machine'"
    emulated vagga --on shop _deploy
    uploaded /machine <<<arm64
    ls -d .vagga/.images/.cross-aarch64/.roots/app.*/root/usr/lib/aarch64-linux-gnu
    [ ! -e .vagga/app ]
}
