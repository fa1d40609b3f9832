#!/usr/bin/env bats
# The previous release is upgraded under real systemd.
# bats file_tags=root,young,fixture:systemd,release,fixture:release-0_17_0
load servers

setup() { require_servers; }

teardown() {
    [ -n "${CLUSTER:-}" ] || return 0
    shop_report
    cluster_destroy
}

start_container() {
    local image=$CLUSTER/alpha/lib/lithos/images/site/v1
    mkdir -p "$image"/{bin,dev,sys,proc,config,www}
    cp "$(command -v busybox)" "$image/bin/httpd"
    echo old >"$image/www/index.html"
    printf '%s\n' 'executable: /bin/httpd' 'arguments: [-f, -p, "8000", -h, /www]' 'user-id: 1' >"$image/config/web.yaml"
    printf '%s\n' 'image-dir: /var/lib/lithos/images/site' 'allow-users: [1]' 'allow-groups: [0]' \
        >"$CLUSTER/alpha/etc/lithos/sandboxes/site.yaml"
    echo 'web: {image: v1, config: /config/web.yaml}' >"$CLUSTER/alpha/etc/lithos/processes/site.yaml"
    on alpha systemctl reload lithos
}

serves_site() { [ "$(outside curl -fsS --noproxy '*' "http://$(machine_address alpha):8000/")" = old ]; }

@test "an upgrade from the previous release keeps a container running, and the node then accepts an application" {
    [ -d "$VAGGA_FIXTURES/release-0.17.0" ] || skip "this clone lacks the release's commit"
    cluster_create alpha
    build_package "$VAGGA_FIXTURES/release-0.17.0" "$VAGGA_FIXTURES/release-0.17.0/bin" "$CLUSTER/previous.deb"
    build_package "$VAGGA_SOURCE" "$VAGGA_BIN" "$CLUSTER/current.deb"
    install_package alpha "$CLUSTER/previous.deb"
    ssh-keygen -q -t ed25519 -N '' -f "$CLUSTER/owner"
    on alpha verwalter_ctl init --owner /dev/stdin <"$CLUSTER/owner.pub"
    start_container
    eventually serves_site
    container=$(on alpha pgrep -x httpd) supervisor=$(main_pid alpha lithos)

    install_package alpha "$CLUSTER/current.deb"
    eventually runs_installed_programs alpha
    [ "$(main_pid alpha lithos)" = "$supervisor" ]
    [ "$(on alpha pgrep -x httpd)" = "$container" ]
    serves_site
    within 60 prints '^Leader +alpha' on alpha verwalter status

    # The cluster's configuration directory must contain every sandbox.
    mkdir -p cluster/sandboxes
    cp "$CLUSTER/alpha/etc/lithos/sandboxes/site.yaml" cluster/sandboxes/
    workstation verwalter setup --yes --key "$CLUSTER/owner" root@alpha
    echo 'free: 0%' >>"$CLUSTER/alpha/etc/verwalter/accept.yaml"
    application_create shop
    shop _deploy
    within 60 serves one
    on alpha test -e "/proc/$container"

    server_reboot alpha
    within 90 serves one
    eventually serves_site
}

@test "after an upgrade from the previous release, a crashed lithos adopts its containers, which leave its unit only under systemd 258" {
    [ -d "$VAGGA_FIXTURES/release-0.17.0" ] || skip "this clone lacks the release's commit"
    PATH=$VAGGA_FIXTURES/release-0.17.0/bin:$PATH shop_create alpha
    cgroup_of_db() { on alpha cat "/proc/$(instances db | cut -d: -f2)/cgroup"; }
    containers=$(instances '[a-z]+')
    cluster_upgrade

    on alpha systemctl kill --kill-whom main --signal KILL lithos
    eventually prints '^1$' on alpha systemctl show --value --property NRestarts lithos
    eventually on alpha systemctl is-active lithos
    [ "$(instances '[a-z]+')" = "$containers" ]
    prints '^0::/system.slice/lithos.service/lithos.slice/shop:db' cgroup_of_db
    prints '/lithos.service/lithos.slice/supervisor$' on alpha cat "/proc/$(main_pid alpha lithos)/cgroup"
    shop _backup

    # Debian 13 has systemd 257, so this checks only the precondition of a restart under 258: a unit without controllers.
    printf '%s\n' '#!/bin/sh' '[ "$*" != --version ] || exec echo "systemd 258 (258.1-1)"' 'exec /usr/bin/systemctl "$@"' |
        install /dev/stdin "$CLUSTER/alpha/local/bin/systemctl"
    server_reboot alpha
    within 90 serves one
    within 60 prints '^0::/lithos.slice/shop:db' cgroup_of_db
    containers=$(instances '[a-z]+')
    on alpha systemctl kill --kill-whom main --signal KILL lithos
    eventually prints '^1$' on alpha systemctl show --value --property NRestarts lithos
    eventually on alpha systemctl is-active lithos
    [ "$(instances '[a-z]+')" = "$containers" ]
    prints '^0::/system.slice/lithos.service$' on alpha cat "/proc/$(main_pid alpha lithos)/cgroup"
    run -0 on alpha cat /sys/fs/cgroup/system.slice/lithos.service/cgroup.subtree_control
    [ -z "$output" ]
}
