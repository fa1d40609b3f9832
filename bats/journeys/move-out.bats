#!/usr/bin/env bats
# Runs docs/move-out.md on a server with real Docker and nginx. systemd/move-out.bats compares the files and packages.
# bats file_tags=root,young,fixture:docker
load ../applications/shop
load ../applications/real-programs
load ../applications/docker-server
load ../applications/move-out

teardown() {
    [ -n "${CLUSTER:-}" ] || return 0
    shop_report
    cluster_destroy
}

create_project() {
    local prefix
    cp -r "$SITE_FILES/procedures" "$CLUSTER/home/shop"
    cd "$CLUSTER/home/shop" || return
    tee busybox.tar <"$VAGGA_FIXTURES/busybox.tar" >postgres/busybox.tar
    prefix=$(printf '%s\n' /usr/lib/postgresql/* | tail -n 1)
    postgres_archive psql.tar "$prefix" psql
    postgres_archive postgres/postgres.tar "$prefix" "${POSTGRES_PROGRAMS[@]}"
    sed -i '/^ADD /a RUN mkdir -p -m 1777 /tmp' postgres/Dockerfile
    printf '%s\n' .vagga cluster >.gitignore
    workstation git init -q
    commit 'Add the shop'
}

orders() { https alpha "https://shop.example.com/cgi-bin/orders${1:-}" "${@:2}"; }
serves_blog() { https alpha https://blog.example.com/hostname; }

@test "after moving out, Docker and nginx still work, and Docker Compose runs the shop with its data" {
    [ -d "$VAGGA_FIXTURES/docker" ] || skip "needs the fixture docker"
    site_begin "$(mktemp -d "$TMPDIR/site.XXXX")" "$(dirname "$(command -v verwalter)")"
    export NODES=alpha
    create_project
    docker_server_create alpha "$VAGGA_FIXTURES/docker"
    docker_on alpha import - blog <busybox.tar
    docker_on alpha run --detach --restart always --publish 8001:80 blog /bin/httpd -f -h /etc
    docker_server_site alpha blog 8001
    docker_server_site alpha shop 8080
    within 30 serves_blog
    network_state alpha >"$CLUSTER/before"

    workstation verwalter setup --yes root@alpha --behind-proxy 127.0.0.1:8080
    server_use_whole_disk alpha
    workstation verwalter new shop --domain shop.example.com
    shop _secret DB_PASSWORD --random
    shop _deploy
    within 60 orders '?teapot' -X POST
    prints VERWALTER network_state alpha

    move_out 1
    move_out_of alpha 2 3 4 5
    serves_blog
    on alpha systemctl stop docker
    machine_kill alpha
    server_boot alpha
    within 60 serves_blog
    network_state alpha | diff "$CLUSTER/before" -
    run -1 on alpha pgrep 'verwalter|lithos|cantal|caddy|wireguard'

    mkdir -p "$CLUSTER/alpha/srv/shop"
    tar -c --exclude .vagga . | tar -x -C "$CLUSTER/alpha/srv/shop"
    sed -n 's/^POSTGRES_PASSWORD/DB_PASSWORD/p' "$CLUSTER/home/shop-db.env" >"$CLUSTER/alpha/srv/shop/.env"
    export STEP_RUNNER='on alpha env -i -C /srv/shop HOME=/root PATH=/usr/bin'
    follow move-out 'Continue with Docker Compose' 1 2
    docker_server_site alpha shop 8000
    within 60 prints '^teapot$' orders
    run -1 follow move-out 'Continue with Docker Compose' 1
    contains "$output" 'not empty'
}
