#!/usr/bin/env bats
# `verwalter setup --archive`. The servers have the host's CPU, so a replaced `uname` stands in for an ARM server.
# bats file_tags=root,young,long
load shop

setup() {
    [ "$(uname -m)" = x86_64 ] || skip 'needs an x86-64 host'
    VERSION=$(verwalter --version)
    cluster_create alpha beta
}

teardown() { [ -z "${CLUSTER:-}" ] || cluster_destroy; }

report_arm() {
    printf '%s\n' '#!/bin/sh' '/usr/bin/uname "$@" | sed s/x86_64/aarch64/' >"$CLUSTER/$1/local/bin/uname"
    chmod 755 "$CLUSTER/$1/local/bin/uname"
}

# refuses_archive VERSION-ARCH PROGRAM SERVER MESSAGE: all programs of the archive are copies of PROGRAM.
refuses_archive() {
    local name
    for name in verwalter lithos cantal-agent; do install -D "$2" "orchestration-$1-linux/bin/$name"; done
    tar -czf bad.tar.gz --remove-files "orchestration-$1-linux"
    refuses "$4" --archive bad.tar.gz "root@$3"
}

refuses() {
    run -1 workstation verwalter setup --yes "${@:2}"
    contains "$output" "$1"
}

@test "setup installs an archive only if it has the server's architecture and this version" {
    report_arm beta
    refuses "add --archive orchestration-$VERSION-aarch64-linux.tar.gz" root@beta
    refuses_archive 0.1.0-aarch64 /bin/true beta 'it contains "orchestration-0.1.0-aarch64-linux"'
    refuses_archive "$VERSION-aarch64" /bin/true beta 'is not a program for aarch64'
    refuses_archive "$VERSION-x86_64" /bin/true beta 'its architecture is aarch64'
    refuses_archive "$VERSION-x86_64" /bin/true alpha "instead of $VERSION, so no program was replaced"
    { head -c 18 /bin/true; printf '\xb7\0'; } >arm-header
    refuses_archive "$VERSION-aarch64" arm-header beta 'does not run on this server'
    truncate -s -4 bad.tar.gz
    refuses 'cannot use the archive' --archive bad.tar.gz root@beta
    [ -z "$(find "$CLUSTER"/{alpha,beta}/local/bin -mindepth 1 ! -name uname)" ]

    make -s -C "$VAGGA_SOURCE" dist-files OUT="$CLUSTER/bin" DIST="$PWD/dist" HOST=x86_64 ZIP='gzip -1' >/dev/null
    workstation verwalter setup --yes --archive dist/*.tar.gz root@alpha
    cmp "$CLUSTER"/{,alpha/local/}bin/cantal-agent
    refuses 'its architecture is aarch64, but alpha is x86_64' root@beta
    run workstation verwalter nodes add --yes --archive bad.tar.gz root@beta
    [[ $status != 0 && $output == *'cannot use the archive'* ]]

    server_use_whole_disk alpha
    application_create shop
    [ "$(workstation verwalter app architecture --to ssh://alpha --key "$CLUSTER/home/.config/verwalter/owner" shop)" = x86_64 ]
    shop _deploy

    # A node that has this version needs no archive, unless its installation was interrupted.
    report_arm alpha
    NODES=alpha setup_changes_nothing
    mkdir "$CLUSTER/alpha/local/bin/.verwalter-setup"
    refuses 'add --archive'
}
