# Runs the guides to a cluster with a custom scheduler, in order, on nodes made of namespaces.
# bats file_tags=root,young,long,fixture:apk
bats_require_minimum_version 1.5.0
load ../alpine.bash
load machines.bash
load servers.bash

setup() { cluster_begin "$BATS_TEST_TMPDIR/c" "$(dirname "$(command -v lithos_tree)")"; }
teardown() {
    [ -n "${BATS_TEST_COMPLETED:-}" ] || tail -n 9 "$CLUSTER"/*/log/{*.log,lithos/*.log,verwalter/shop/*}
    cluster_end
}

# The reader's workstation is on the nodes' network, resolves their names and has an Alpine mirror.
# Its home directory is /srv, so the pages' `~/cluster` is the `/srv/cluster` of their test markup.
at_the_desk() {
    local desk=$BATS_TEST_TMPDIR/desk
    mkdir -p "$desk"/{srv,bin}
    ln -s "$MACHINES/ssh" "$desk/bin/ssh"
    "$VAGGA_BATS/fixtures/alpine-repository" "$desk/mirror" --branch v3.22 --set web
    printf '%s\n' '[user]' 'name = test' 'email = test@example.org' > "$desk/srv/.gitconfig"
    printf '%s\n' "alpine-mirror: 'file:$desk/mirror'" "alpine-keys: $desk/mirror/fixture-5f3c.rsa.pub" > "$desk/srv/.vagga.yaml"
    export CLUSTER HOME=/srv PATH=$desk/bin:$CLUSTER/bin:$PATH
    # shellcheck disable=SC2016 # The inner shell expands it.
    outside unshare --mount --propagation private bash -euc '
        mount --bind "$1/srv" /srv
        mount --bind "$CLUSTER/hosts" /etc/hosts
        shift; "$@"' - "$desk" "$@"
}

@test "the guides to a cluster with a custom scheduler work, from empty servers to HTTPS" {
    needs_alpine
    command -v nginx > /dev/null || skip 'nginx is not installed'
    servers_empty "$VAGGA_SOURCE" alpha beta gamma delta
    servers_boot alpha beta gamma delta
    run at_the_desk "$VAGGA_BATS/fixtures/guide" run "$VAGGA_DOCS/schedulers/cluster.md" \
        "$VAGGA_BATS/cluster/examples/releases.md" "$VAGGA_SOURCE/examples/cluster/recipes.md"
    echo "$output"
    [ "$status" -eq 0 ]
}
