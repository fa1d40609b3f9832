# docs/cluster.md is done from its first line to its last, on machines made of namespaces.
# bats file_tags=root,young,system
bats_require_minimum_version 1.5.0
load machines.bash
load servers.bash

setup() { cluster_begin "$BATS_TEST_TMPDIR/c" "$(dirname "$(command -v lithos_tree)")"; }
teardown() {
    [ -n "${BATS_TEST_COMPLETED:-}" ] || tail -n 9 "$CLUSTER"/*/log/{*.log,lithos/*.log,verwalter/shop/*}
    cluster_end
}

# The computer of the reader is in the same network, knows the machines by name, and has a mirror of Alpine.
at_the_desk() {
    local desk=$BATS_TEST_TMPDIR/desk
    mkdir -p "$desk"/{srv,bin,home}
    ln -s "$MACHINES/ssh" "$desk/bin/ssh"
    "$VAGGA_BATS/fixtures/alpine-repository" "$desk/mirror" --branch v3.22 --set web
    printf '%s\n' '[user]' 'name = test' 'email = test@example.org' > "$desk/home/.gitconfig"
    printf '%s\n' "alpine-mirror: 'file:$desk/mirror'" "alpine-keys: $desk/mirror/fixture-5f3c.rsa.pub" > "$desk/home/.vagga.yaml"
    export CLUSTER HOME=$desk/home PATH=$desk/bin:$CLUSTER/bin:$PATH
    # shellcheck disable=SC2016 # The inner shell expands it.
    outside unshare --mount --propagation private bash -euc '
        mount --bind "$1/srv" /srv
        mount --bind "$CLUSTER/hosts" /etc/hosts
        shift; "$@"' - "$desk" "$@"
}

@test "the page about a cluster does what it says, from empty machines to one that is replaced" {
    servers_empty "$VAGGA_SOURCE" alpha beta gamma delta
    servers_boot alpha beta gamma delta
    run at_the_desk "$VAGGA_BATS/fixtures/guide" run "$VAGGA_DOCS/cluster.md"
    echo "$output"
    [ "$status" -eq 0 ]
}
