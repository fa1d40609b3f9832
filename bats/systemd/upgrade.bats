#!/usr/bin/env bats
# The package of release 0.10.0 is upgraded under real systemd. Building that release takes too long for the tier `system`.
# bats file_tags=root,young,long
load servers

setup() {
    [ -d "${PREVIOUS_RELEASE:-}/packaging" ] || skip 'needs PREVIOUS_RELEASE, the directory that bats/fixtures/previous-release prints'
    require_servers
    cluster_create alpha
}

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
    build_package "$PREVIOUS_RELEASE" "$PREVIOUS_RELEASE/bin" "$CLUSTER/previous.deb"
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
