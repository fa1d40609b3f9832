#!/usr/bin/env bats
# `verwalter ci` and its workflow, and the replacement of a lost owner key. The tests run in order.
# bats file_tags=root,young,fixture:actionlint
load shop
load ci

setup_file() {
    cluster_create alpha
    runner_create
    "$SITE_FILES/../fixtures/busybox-root" "$CLUSTER/busybox.tar"
    PYTHONPATH=$SITE_FILES/../fixtures python3 -B - "$RUNNER_FILES/registry" "$CLUSTER/busybox.tar" <<'PY'
import platform, sys, oci
architecture = {"x86_64": "amd64", "aarch64": "arm64"}[platform.machine()]
oci.Layout(sys.argv[1]).image([oci.layer([], base=sys.argv[2])], env=["PATH=/bin"], arch=architecture, tag="1")
PY
    touch "$RUNNER_FILES/registry/blobs/sha256/continue"
    runner_serve registry-port python3 /srv/oci.py serve /srv/registry
    compose_project "127.0.0.1:$(<"$RUNNER_FILES/registry-port")/app:1"
    # Only the workstation knows this alias.
    printf '%s\n' 'Host first' "HostName $(machine_address alpha)" >>"$CLUSTER/home/.ssh/config"
    workstation verwalter setup --yes root@first
    server_use_whole_disk alpha
    workstation verwalter new shop --domain shop.example.com
    workflow_create
}
teardown_file() { cluster_destroy; }
setup() { cd "$PROJECT" || return; }
teardown() { shop_report; }

# compose_project IMAGE. The random files stand for dependencies that differ with each build, and belong to a subordinate ID.
# The build waits until the registry has the blob `continue`.
compose_project() {
    git rm -qrf .
    mkdir -p www
    echo one >www/version
    cat >Dockerfile <<EOF
FROM $1 AS worker
RUN until wget -qO- http://${1%%/*}/v2/app/blobs/sha256:continue; do sleep 0.2; done
RUN head -c 3000000 /dev/urandom >/dependencies && chown 1000 /dependencies
FROM worker AS web
COPY www /www
EOF
    cat >compose.yaml <<EOF
services:
  web: {build: {context: ., target: web}, command: httpd -f -p 8000 -h /www, ports: ["8000:8000"], init: true}
  worker: {build: {context: ., target: worker}, command: sleep 100000, init: true}
  cache: {image: "$1", command: sleep 100000, init: true}
EOF
    commit 'Use Compose'
}

# Each deployment also reads the image's metadata, to find out whether its tag has moved. Only the layer is larger than 20 KiB.
layer_requests() { grep -F "$(find "$RUNNER_FILES/registry/blobs" -type f -size +20k -printf '%f\n')" "$RUNNER_FILES/registry-port.log"; }

sent_bytes() { on runner cat /sys/class/net/eth0/statistics/tx_bytes; }

# preloaded_files [FIND_TEST…]: lists the open files without a name in the server's image directory.
preloaded_files() { on alpha sh -c 'for fd in $(find /proc/[0-9]*/fd -lname "*/images/shop/#*" 2>/dev/null); do find -L "$fd" "$@"; done' _ "$@" | grep .; }

@test "the workflow passes actionlint, and contains no key" {
    not grep -F -e 'PRIVATE KEY' -e "$(cut -d . -f 2 "$CLUSTER/secret")" "$RUNNER_FILES/deploy.yml"
    [ -x "$VAGGA_FIXTURES/actionlint/bin/actionlint" ] || skip 'actionlint needs micromamba'
    "$VAGGA_FIXTURES/actionlint/bin/actionlint" "$RUNNER_FILES/deploy.yml"
}

@test "the workflow uploads the base image during the build, and its cache limits the next deployment to the changed code" {
    rm "$RUNNER_FILES/registry/blobs/sha256/continue"
    workflow_run >"$CLUSTER/first.log" 2>&1 3>&- &
    deployment=$! preload_status=0
    within 120 preloaded_files -size "+$(($(stat -Lc %s "$(command -v busybox)") - 1))c" || preload_status=$?
    touch "$RUNNER_FILES/registry/blobs/sha256/continue"
    wait "$deployment" || { cat "$CLUSTER/first.log"; false; }
    [ "$preload_status" = 0 ]
    # Only the random file remains. It is sent once, although two images contain it.
    prints 'uploaded 2.9 ?MiB' cat "$CLUSTER/first.log"
    not preloaded_files
    within 60 serves one
    prints github-shop shop _releases
    grep -q /blobs/ "$RUNNER_FILES/registry-port.log"
    not grep -rl 'PRIVATE KEY' "$CLUSTER/runner/home/runner/work/project"

    echo two >www/version
    commit 'Change one line'
    unchanged=$(instances 'worker|cache') requests=$(layer_requests) before=$(sent_bytes)
    workflow_run
    sent=$(($(sent_bytes) - before))
    echo "# the warm deployment sent $sent bytes" >&3
    serves two
    [ -d "$CLUSTER/runner/home/runner/work/project/.git" ]
    [ ! -e "$CLUSTER/runner/home/runner/work/project/.git/shallow" ]
    [ "$sent" -lt 1000000 ]
    [ "$(layer_requests)" = "$requests" ]
    has_instances 2 'worker|cache'
    [ "$(instances 'worker|cache')" = "$unchanged" ]
}

@test "the workflow runs no program that the owner has not signed, and the command refuses to replace a key" {
    local tools=/usr/local/lib/verwalter-tools
    on alpha sh -c "echo >>$tools/vagga"
    run -1 workflow_run
    contains "$output" 'did NOT match'
    on alpha sh -c "cd $tools && sha256sum vagga >SHA256SUMS"
    run ! workflow_run
    contains "$output" 'Could not verify signature'
    [ ! -e "$CLUSTER/runner/local/bin/vagga" ]
    prints 'store the signed tools' workstation verwalter setup --yes
    prints '^nothing to change' workstation verwalter setup
    workflow_run
    run -1 workstation verwalter ci shop
    contains "$output" 'verwalter keys remove github-shop'
}

# bats test_tags=long
@test "after an upgrade, the unchanged workflow deploys with the new programs" {
    for program in vagga verwalter lithos cantal-agent; do
        cp "$CLUSTER/bin/$program" "$CLUSTER/upgraded"
        echo upgraded >>"$CLUSTER/upgraded"
        mv "$CLUSTER/upgraded" "$CLUSTER/bin/$program"
    done
    workstation verwalter setup --yes
    echo three >www/version
    commit 'Change the line again'
    workflow_run
    serves three
    cmp "$CLUSTER"/{,runner/local/}bin/vagga
    cmp "$CLUSTER"/{,runner/local/}bin/verwalter
}

@test "setup replaces a lost owner key, and a node that joins later gets the configuration" {
    before=$(instances '[a-z]+')
    mv "$CLUSTER/home/.config/verwalter/owner" "$CLUSTER/home/lost"
    prints 'setup --replace-owner-key' workstation verwalter setup --yes
    replace=(workstation verwalter setup --replace-owner-key --key "$CLUSTER/home/new")
    run -1 "${replace[@]}" <<<no
    contains "$output" "revoke the owner key $(ssh-keygen -lf "$CLUSTER/home/lost" | cut -d ' ' -f 2)"
    [ ! -e "$CLUSTER/home/new" ]

    "${replace[@]}" --yes
    grep -x 'deploy-key: "~/new"' "$CLUSTER/home/.vagga.yaml"
    shop _ps
    run -1 workstation verwalter app ps --to ssh://alpha --key "$CLUSTER/home/lost" shop
    prints '^github-shop +active' workstation verwalter keys
    [ "$(instances '[a-z]+')" = "$before" ]
    run -1 "${replace[@]}" --yes
    contains "$output" 'is already the only owner key'

    server_create beta
    workstation verwalter nodes add --yes root@beta
    server_use_whole_disk beta
    within 60 test -e "$CLUSTER/beta/etc/verwalter/keys/github-shop.yaml"
}

# bats test_tags=long
@test "a node that was down keeps the old owner key only until the replacement is repeated" {
    [ -e "$CLUSTER/beta" ] || server_create beta
    server_create gamma
    cluster_set_up beta gamma
    machine_kill gamma
    replace=(workstation verwalter setup --yes --replace-owner-key --key "$CLUSTER/home/third")
    run -1 "${replace[@]}"
    contains "$output" 'root@gamma keeps its owner key'
    workstation verwalter keys
    server_boot gamma
    "${replace[@]}"
    for node in alpha beta gamma; do workstation verwalter app describe --to "ssh://$node" --key "$CLUSTER/home/third" shop; done
}

# bats test_tags=long
@test "the secret of an open cluster has the host keys too" {
    workstation verwalter setup --yes --transport open
    rm -f cluster/known_hosts
    workflow_create --name open --to ssh://alpha
    workflow_run
}
