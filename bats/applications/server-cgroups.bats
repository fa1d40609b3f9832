#!/usr/bin/env bats
# The cgroups that cluster.bash gives to a server with SITE_BACKUPS=1.
# bats file_tags=root,young,long
load cluster

teardown() { site_end; }

cgroups_of() { find /sys/fs/cgroup -type d -name "bats-$1-*.slice"; }

@test "each server has its own cgroups, which a power failure removes even if they are frozen" {
    site_begin "$BATS_TEST_TMPDIR/site" "$VAGGA_BIN"
    SITE_BACKUPS=1 server_create alpha beta
    cp "$CLUSTER"/bin/lithos{,_tree,_knot} "$CLUSTER/alpha/local/bin/"
    on alpha sh -ec 'lithos mkdev /var/lib/lithos/dev; cd /etc/lithos; mkdir sandboxes processes /srv/app; : > master.yaml
        echo "{image-dir: /srv, writable-paths: {/: /srv/app}}" > sandboxes/app.yaml; setsid -f lithos_tree' >&2 3>&-
    eventually on alpha lithos snapshot app --to /srv/snapshot
    [ -z "$(on beta find /sys/fs/cgroup -name lithos.slice)" ]
    for group in $(cgroups_of alpha); do
        [ ! -e "$group/freezer.state" ] || echo FROZEN >"$group/freezer.state"
        [ ! -e "$group/cgroup.freeze" ] || echo 1 >"$group/lithos.slice/cgroup.freeze"
    done
    machine_kill alpha
    [ -z "$(cgroups_of alpha)" ]
    server_boot alpha
    [ -n "$(cgroups_of alpha)" ]
    site_end
    [ -z "$(cgroups_of alpha; cgroups_of beta)" ]
}
