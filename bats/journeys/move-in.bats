#!/usr/bin/env bats
# Runs docs/move-in.md on a server with real Docker Compose, nginx and PostgreSQL.
# bats file_tags=root,young,fixture:docker
load ../applications/shop
load ../applications/real-programs
load ../applications/manual-steps
load ../applications/docker-server

VOLUMES=(move-in 'Move in with volumes')
DUMP=(move-in 'Move in with a dump')

docker_shop_project() {
    local prefix
    cp -r "$SITE_FILES"/{procedures,docker-shop}/. .
    cp "$VAGGA_FIXTURES/busybox.tar" .
    cp busybox.tar postgres/
    prefix=$(printf '%s\n' /usr/lib/postgresql/* | tail -n 1)
    postgres_archive psql.tar "$prefix" psql
    postgres_archive postgres/postgres.tar "$prefix" "${POSTGRES_PROGRAMS[@]}"
    sed -i '/^ADD /a RUN mkdir -p -m 1777 /tmp' postgres/Dockerfile
    echo 'RUN mkdir -p /app/uploads && chown 33:33 /app/uploads' >>Dockerfile
    echo .vagga >.gitignore
    workstation git init -q
    commit 'Add the shop'
}

setup_file() {
    [ -d "$VAGGA_FIXTURES/docker" ] || skip "needs the fixture docker"
    site_begin "$(mktemp -d "$TMPDIR/site.XXXX")" "$(dirname "$(command -v verwalter)")"
    export NODES=alpha PROJECT=$CLUSTER/home/shop
    mkdir "$PROJECT" && cd "$PROJECT" || return
    docker_shop_project
    docker_server_create alpha "$VAGGA_FIXTURES/docker"
    docker_server_site alpha shop 8000
    install -D /dev/stdin "$CLUSTER/alpha/srv/shop/.env" <<<DB_PASSWORD=only-on-the-server
    docker_server_up alpha shop
    old exec db psql -v ON_ERROR_STOP=1 <<'SQL'
create table history as select id, repeat(md5(id::text), 32) as text from generate_series(1, 180000) id;
create role reporting;
grant select on history to reporting;
checkpoint;
SQL
    [ "$(old exec db psql -Atc "select pg_table_size('history')" </dev/null)" -ge 200000000 ]
    old exec web sh -ec 'cd /app/uploads; mkdir -m 700 .private; ln -s "photo 1" .private/link
        for number in $(seq 50); do head -c 200000 /dev/urandom >"photo $number"; done' </dev/null
    container_starts >"$CLUSTER/container-starts"
    workstation_drop_root

    visitor_start
    follow "${VOLUMES[@]}" 1 2 >"$CLUSTER/preparation" || { cat "$CLUSTER/preparation"; return 1; }
    server_use_whole_disk alpha
    # On a terminal, `deploy` asks for this.
    echo 'public: web' >>shop.deploy.yaml
    follow "${VOLUMES[@]}" 3 >>"$CLUSTER/preparation" || { cat "$CLUSTER/preparation"; show_logs; return 1; }
    background_stop
    cp "$CLUSTER/output" "$CLUSTER/visits-during-setup"
}

teardown_file() { [ -z "${CLUSTER:-}" ] || cluster_destroy; }

setup() { cd "$PROJECT" || return; }
teardown() { shop_report; }

old() { docker_on alpha compose --project-directory /srv/shop "$@"; }
container_starts() { docker_on alpha inspect --format '{{.State.Running}} {{.State.StartedAt}}' shop-{web,worker,db}-1; }
orders() { https alpha https://shop.example.com/cgi-bin/orders; }

# Both requests pass from `web` to `db`.
docker_works() { on alpha curl -fs --noproxy '*' --max-time 3 http://127.0.0.1:8000/cgi-bin/orders; }
cluster_works() { on alpha curl -fs --noproxy '*' --max-time 3 -H 'Host: shop.example.com' http://127.0.0.1:8080/cgi-bin/orders; }

# Places orders through nginx. $CLUSTER/output gets each acknowledged order, which is its time, or the word `failed`.
visitor_start() {
    background sh -c 'while sleep 0.3; do
        now=$(date +%s.%N)
        curl -fs -o /dev/null --max-time 20 -X POST "https://shop.example.com/cgi-bin/orders?$now" && echo "$now" || echo failed
    done'
    within 30 visitor_is_served
}

visitor_is_served() { tail -n 1 "$CLUSTER/output" | grep -qv failed; }

# Checks that no acknowledged order is lost, and sets $downtime.
visitor_stop() {
    within 30 visitor_is_served
    background_stop
    orders >"$CLUSTER/orders"
    run -1 grep -vxF -e failed -f "$CLUSTER/orders" "$CLUSTER/output"
    downtime=$(awk '!/failed/ { if (last && $1 - last > max) max = $1 - last; last = $1 } END { print int(max + 1) }' "$CLUSTER/output")
    echo "# downtime: $downtime s" >&3
}

# contents old|shop. BusyBox's tar does not restore the owner of a symlink.
contents() {
    "$1" exec db psql -Atc 'select count(*), sum(hashtext(id || text)) from history' </dev/null &&
        "$1" exec web sh -c 'cd /app/uploads && find . -type l -exec stat -c %N {} + -o \
            -exec stat -c "%n %u:%g %a" {} + -type f -exec md5sum {} + | sort' </dev/null
}

docker_volumes() { on alpha find /var/lib/docker/volumes/shop_{postgres,uploads} -printf '%p %s %C@\n' | sort; }

go_back() {
    follow move-in 'Go back to Docker' 1 2
    within 60 orders
}

@test "setup and the first deployment disturb no container of Docker, and cannot reach one" {
    container_starts | diff "$CLUSTER/container-starts" -
    not grep failed "$CLUSTER/visits-during-setup"
    grep DOCKER-USER "$CLUSTER/preparation"
    prints '^-P FORWARD DROP' on alpha iptables -S
    cluster_works
    # Docker itself blocks only the port that it does not publish.
    for target in db:5432 web:8000; do
        address=$(docker_on alpha inspect --format '{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}' "shop-${target%:*}-1")
        prints 'Connection refused' shop exec web psql "host=$address port=${target#*:} user=postgres connect_timeout=2" </dev/null
    done
    prints '^nothing to change' workstation verwalter setup
}

# bats test_tags=long
@test "the manual: move in with a dump, where an incomplete file is an error" {
    before=$(contents old)
    shop start
    visitor_start
    follow "${DUMP[@]}" 2 3
    for file in shop.dump uploads.tar.gz; do
        for size in 0 1024000; do
            head -c "$size" "../$file" >../incomplete
            STEP_EDITS="/$file/!d; s/$file/incomplete/" run ! follow "${DUMP[@]}" 4
            grep -E '^(pg_restore|tar): ' <<<"$output"
        done
    done
    follow "${DUMP[@]}" 4
    follow "${VOLUMES[@]}" 6
    visitor_stop
    contents shop | diff <(echo "$before") -
    go_back
}

@test "the manual: move in with volumes in ten commands and a minute of downtime, and go back" {
    # The dump of an earlier test must not be enough.
    old exec db psql -c 'delete from history where id = 1' </dev/null
    old exec web mv '/app/uploads/photo 2' /app/uploads/renamed </dev/null
    before=$(contents old)
    visitor_start
    move=$(follow "${VOLUMES[@]}" 4)
    volumes=$(docker_volumes)
    run -0 follow "${VOLUMES[@]}" 5 6
    [ "$(cat "$CLUSTER/preparation" - <<<"$move"$'\n'"$output" | grep -c '^+ ')" -le 10 ]
    visitor_stop
    [ "$downtime" -le $((60 * TEST_TIMEOUT_SCALE)) ]
    contents shop | diff <(echo "$before") -
    follow move-in 'After the move' 1
    [ "$(shop backups --download uploads/renamed | wc -c)" -eq 200000 ]
    shop exec web touch /app/uploads/new </dev/null
    not prints 'wrong owner' shop logs
    [ "$(docker_volumes)" = "$volumes" ]
    go_back
    contents old | diff <(echo "$before") -
}

# bats test_tags=long
@test "the manual: a failed copy of a volume is an error" {
    shop stop
    copy_fails() { STEP_EDITS="/^copy .* db /d; $1" run ! follow "${VOLUMES[@]}" 5 && contains "$output" "$2"; }
    copy_fails s/shop_uploads/typo/ 'No such file'
    copy_fails 's|/app/uploads|/www|' '/www is not a volume'
    copy_fails 's|/app/uploads|/dev/shm|' '/dev/shm is not a volume'
    # The left side of the pipe fails, although its archive is valid.
    copy_fails 's/-cf - \./& unreadable/' 'unreadable: Cannot stat'
}

# bats test_tags=long
@test "services reach each other after Docker restarts, after its chain is flushed, and after a boot in either order" {
    shop start
    on alpha systemctl restart docker
    within 60 docker_works
    cluster_works
    on alpha iptables -F DOCKER-USER
    within 60 cluster_works

    mkdir -p "$CLUSTER/alpha/etc/systemd/system/docker.service.d"
    for order in After Before; do
        machine_kill alpha
        echo "$order=verwalter-network.service" >"$CLUSTER/alpha/etc/systemd/system/docker.service.d/order.conf"
        server_boot alpha
        within 90 docker_works
        [ "$(on alpha iptables -S | grep -cE -- '-j (VERWALTER|DOCKER-USER)$')" -eq 2 ]
        within 90 cluster_works
    done
}

# bats test_tags=long
@test "a network that Docker uses is refused, and a volume with Docker's owners is named with its repair" {
    docker_on alpha network create --subnet 10.202.5.0/24 taken
    run -11 workstation verwalter new blog --domain blog.example.com
    contains "$output" '10.202.0.0/16 of blog is in use by br-'
    not prints 10.202 on alpha nft list table inet verwalter
    workstation sed -i 's/10\.202\./10.210./g' ../cluster/sandboxes/blog.yaml
    workstation verwalter apply

    old stop db
    on alpha sh -c 'mkdir -p /var/lib/lithos-data/blog && cp -a /var/lib/docker/volumes/shop_postgres/_data /var/lib/lithos-data/blog/postgres'
    old start db
    app blog secret --env-file ../shop.env
    echo 'public: web' >>blog.deploy.yaml
    run -10 app blog deploy --no-backup
    contains "$output" 'a volume has the wrong owner: host user 999'
    prints 'crash loop' on alpha verwalter status
    grep -o 'chown -hR [^`]*' <<<"$output" | on alpha sh -e
    # The repaired instance keeps running, and counts as failing until it has been up for a while.
    within 120 not prints 'crash loop' on alpha verwalter status
    app blog deploy --no-backup
}
