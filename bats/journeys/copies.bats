#!/usr/bin/env bats
# A team tries its branches on a sealed copy of a Django application with PostgreSQL. The tests continue one another.
# bats file_tags=root,young
load ../applications/shop
load ../applications/real-programs
load ../applications/crm

setup_file() {
    export SITE_BACKUPS=1
    cluster_create alpha
    cluster_set_up
    crm_project
    crm_deploy || { show_logs; return 1; }
    within 60 serves one
    for customer in 'name=ada&phone=123' name=bob 'name=ada&phone=456'; do shop_page / --data "$customer"; done
    # The provider is down, so the webhook is still queued in the backup.
    shop_page /charge --request POST
    shop backup
    mkdir "$CLUSTER/provider"
    touch "$CLUSTER/provider/charged"
    with_us "$CLUSTER/workstation/run" python3 -m http.server --bind "$CLUSTER_NET.1" --directory "$CLUSTER/provider" 9000 \
        2>"$CLUSTER/provider.log"
    echo $! >"$CLUSTER/provider.pid"
    within 30 has_charges 1
    for path in / /customers/{1,2,3} /rates; do shop_page "$path"; done
    copy_create
}

teardown_file() {
    [ ! -e "$CLUSTER/provider.pid" ] || kill "$(<"$CLUSTER/provider.pid")"
    cluster_destroy
}

setup() { shop_reset; }

teardown() {
    [ -n "${BATS_TEST_COMPLETED:-}" ] || { echo "${output:-}"; preview ps; } || true
    shop_report
}

preview() { app preview "$@"; }
shop_page() { https alpha "https://shop.example.com$1" "${@:2}"; }
has_charges() { [ "$(grep -c 'GET /charged' "$CLUSTER/provider.log")" -eq "$1" ]; }
caddy_loads() { grep -c 'load complete' "$CLUSTER/alpha/log/caddy.log"; }
copy_files() { on alpha find /var/lib/lithos-data -maxdepth 1 -name '*preview*'; }

# add_migration OPERATION
add_migration() {
    printf '%s\n' 'from django.db import migrations, models' 'class Migration(migrations.Migration):' \
        '    dependencies = [("crm", "0001_initial")]' "    operations = [migrations.$1]" >app/crm/migrations/0002_change.py
    git add app/crm/migrations
}

# connects APPLICATION HOST PORT
connects() { app "$1" exec web nc -w 3 "$2" "$3" -e true </dev/null; }

# sends_dns_query APPLICATION
sends_dns_query() {
    app "$1" exec web python -c "import socket; socket.socket(type=socket.SOCK_DGRAM).sendto(bytes(17), ('$CLUSTER_NET.1', 53))" </dev/null
}

@test "a branch runs on production's data and secrets behind a password, and production does not notice" {
    local containers loads backups
    containers=$(instances '[a-z]+') loads=$(caddy_loads) backups=$(shop backups --json | jq -c '[.backups[].id]')
    REQUESTS_PER_SECOND=5 POST_PATH=/echo load_start shop.example.com alpha
    set_version branch
    run -0 preview deploy
    load_stop
    prints '^job \S+ took [0-9]+s; the data is \S+ old \(backup \w+ of shop\)' echo "$output"
    contains "$output" 'compared 6 of 6 recent GET paths of shop; query strings, POST requests and pages behind a login are not covered'
    contains "$output" "refused a connection to $CLUSTER_NET.1:9000"
    contains "$output" "a rollback would work: production's release serves 6 of 6 paths"
    [ "$(preview_page /version)" = branch ]
    [ "$(preview_page /)" = 'ada bob ada' ]
    prints 401 https alpha https://preview.example.com/
    preview_page /.copy-login --cookie-jar "$CLUSTER/cookies"
    [ "$(https alpha https://preview.example.com/version --cookie "$CLUSTER/cookies" --header 'Authorization: Bearer own')" = branch ]
    [ "$(instances '[a-z]+')" = "$containers" ]
    [ "$(caddy_loads)" = "$loads" ]
    [ "$(shop backups --json | jq -c '[.backups[].id]')" = "$backups" ]
    [ "$(grep -c '/customers/2' "$CLUSTER/alpha/log/caddy/verwalter.log")" -eq 1 ]
    git diff --exit-code -- "*.yaml"
}

@test "the copy has one instance of each service, no schedule and no backup, and yields memory and CPU time" {
    local pid
    has_instances 1 web preview
    prints 'next at' shop ps
    not prints 'next at' preview ps
    run -1 preview backup
    pid=$(on alpha pgrep --newest --full 'python worker.py$')
    [ "$(on alpha cat "/proc/$pid/oom_score_adj")" -eq 1000 ]
    [ "$(on alpha ps -o nice= -p "$pid")" -gt 0 ]
    prints '^[12]$' on alpha find /sys/fs/cgroup -regex '.*/preview:worker[^/]*/cpu\.\(weight\|shares\)' -exec cat {} +
    prints '^[0-9]{8,13}$' on alpha find /sys/fs/cgroup -regex '.*/lithos-copies.slice/memory\.\(max\|limit_in_bytes\)' -exec cat {} +
}

@test "the queued webhook never reaches its mock, and nothing else leaves the copy, also without the node's firewall" {
    local database destination
    prints charged preview exec db psql -Atc 'table crm_webhook' </dev/null
    database=$(shop exec web awk '/\<db\>/ { print $1; exit }' /etc/hosts </dev/null)
    connects preview db 5432
    connects shop "$CLUSTER_NET.1" 9000
    connects shop "$database" 5432
    sends_dns_query shop
    prints PermissionError sends_dns_query preview
    # musl waits for its timeout after any result other than "no such name".
    prints 'Errno -2' preview exec web python -c 'import socket
try: socket.getaddrinfo("pay.example.com", 443)
except OSError as error: print(error)' </dev/null
    on alpha nft flush ruleset
    for destination in "$CLUSTER_NET.1 9000" "$database 5432" "$(machine_address alpha) 22" "$(machine_address alpha) 443"; do
        # shellcheck disable=SC2086 # It has two words.
        not connects preview $destination
    done
    has_charges 1
}

@test "a constraint that fails on real rows is caught" {
    add_migration 'AddConstraint("Customer", models.UniqueConstraint(fields=["name"], name="unique_name"))'
    run -10 preview deploy
    contains "$output" 'Key (name)=(ada) is duplicated'
    [[ $output != *Visitors* && $output != *'vagga restore'* ]]
    [ "$(shop exec db psql -Atc 'select count(*) from django_migrations' </dev/null)" -eq 1 ]
}

@test "a page that fails on NULL is caught, and its release stays for inspection" {
    # Like Flask with SERVER_NAME, this release responds with 404 to production's host name.
    echo 'def handler400(request, exception): return HttpResponse(status=404)' >>app/crm/urls.py
    set_version dashes
    sed -i 's/{found.phone}/{found.phone.strip()}/' app/crm/urls.py
    run -11 preview deploy
    contains "$output" 'https://shop.example.com/customers/2 returns status 500'
    contains "$output" 'breaks 1 of 6 paths'
    [ "$(preview_page /version)" = dashes ]
    shop_page /customers/2
    run -11 preview deploy --keep-data
}

# bats test_tags=long
@test "a page that fails because of the seal, or is gone, needs an exception, and --keep-data keeps the copy's writes" {
    preview deploy
    preview_page / --data name=tester
    sed -i -e 's/^FETCHES_RATES = .*/FETCHES_RATES = True/' -e 's|"customers/<|"clients/<|' app/crm/urls.py
    run -11 preview deploy --keep-data
    prints "^error: .*/rates returns status 500.*$CLUSTER_NET.1:9000" echo "$output"
    contains "$output" '/customers/3 returns status 404'
    contains "$output" 'ignore: ["/customers/:id", "/rates"]'
    sed -n 's/^ *ignore: /ignore: /p' <<<"$output" >>preview.deploy.yaml
    run -0 preview deploy --keep-data
    contains "$output" 'compared 2 of 2'
    [ "$(preview_page /)" = 'ada bob ada tester' ]
}

# bats test_tags=long
@test "a preview that sends its tester to production fails" {
    sed -i 's|return HttpResponse(" ".join(.*|return HttpResponse(status=302, headers={"Location": os.environ["SITE_URL"]})|' app/crm/urls.py
    sed -i 's|^      SITE_HOST: .*|&\n      SITE_URL: "${SITE_URL}"|' compose.yaml
    sed -i 's|^environ: {|&SITE_URL: "https://shop.example.com/version", |' shop.deploy.yaml
    run -11 preview deploy --keep-data
    contains "$output" 'https://preview.example.com/ redirects to shop.example.com; that domain is in SITE_URL'
    contains "$output" 'ignore: ["production-links"]'
}

# bats test_tags=long
@test "an interrupted refill is repaired by the next one, in which a renamed column passes, but rules out a rollback" {
    printf '%s\n' '#!/bin/sh' 'case "$*" in *--reflink*) touch /var/lib/copying; exec sleep 600 ;; esac' 'exec /usr/bin/cp "$@"' |
        install -m 755 /dev/stdin "$CLUSTER/alpha/local/bin/cp"
    background vagga --on preview deploy
    within 120 test -e "$CLUSTER/alpha/lib/copying"
    background_stop
    rm "$CLUSTER/alpha/local/bin/cp"
    within 60 prints 'has no data' preview ps
    has_instances 0 '[a-z]+' preview
    add_migration 'AlterField("Customer", "name", models.TextField(db_column="title"))'
    sed -i 's/name = models.TextField(/&db_column="title"/' app/crm/models.py
    run -0 preview deploy
    prints "^a rollback would break 4 of [0-9]+ paths: with production's release on the migrated data, .* returns status 500" echo "$output"
    [ "$(preview_page /)" = 'ada bob ada' ]
    [ "$(on alpha find /var/lib/lithos-data/{.,}preview -name PG_VERSION -not -path '*/base/*' | wc -l)" -eq 1 ]
}

@test "only a key that may deploy the parent may use the copy" {
    local name
    for name in shop preview; do
        ssh-keygen -q -t ed25519 -N '' -C "$name-key" -f "$CLUSTER/home/$name-key"
        workstation verwalter keys add "$CLUSTER/home/$name-key.pub" "$name"
    done
    with_key() {
        mkdir -p "$CLUSTER/$1-home"
        sed "s|^deploy-key:.*|deploy-key: $CLUSTER/home/$1-key|" "$CLUSTER/home/.vagga.yaml" >"$CLUSTER/$1-home/.vagga.yaml"
        workstation env HOME="$CLUSTER/$1-home" vagga --on preview "${@:2}" </dev/null
    }
    with_key shop exec web true
    run ! with_key preview exec web true
    contains "$output" shop
    run ! with_key preview deploy
}

@test "after a reboot, the copy is sealed again" {
    machine_kill alpha
    server_boot alpha
    within 120 preview_page /
    not connects preview "$CLUSTER_NET.1" 9000
    within 60 shop ps
    has_charges 1
}

# bats test_tags=long
@test "a new index passes, and a rejected host name is named" {
    add_migration 'AddIndex("Customer", models.Index(fields=["name"], name="by_name"))'
    rm preview.deploy.yaml
    run -0 preview deploy
    contains "$output" 'rejects the host name preview.example.com'
    echo 'ALLOWED_HOSTS = ["preview.example.com"]' >>app/settings.py
    run -11 preview deploy --keep-data
    contains "$output" 'rejects the host name shop.example.com'
    sed -i '$d' app/settings.py
    has_charges 1
}

# bats test_tags=long
@test "a copy that does not fit is refused, and is erased when production needs its space" {
    sed -i "s/^free:.*/free: $(($(df -m --output=avail "$CLUSTER" | tail -n 1) - 5000))Mi/" "$CLUSTER/alpha/etc/verwalter/accept.yaml"
    run -1 preview deploy
    prints 'preview does not fit onto the disk of alpha.* free [0-9.]+[kMGT]iB' echo "$output"
    within 120 has_instances 0 '[a-z]+' preview
    within 60 prints 'preview was stopped and erased' preview ps
    sed -i 's/^free:.*/free: 0%/' "$CLUSTER/alpha/etc/verwalter/accept.yaml"
    echo 'MemAvailable: 1024 kB' >"$CLUSTER/alpha/lib/meminfo"
    on alpha mount --bind /var/lib/meminfo /proc/meminfo
    run -1 preview deploy
    on alpha umount --lazy /proc/meminfo
    prints 'preview does not fit into the memory of alpha: it needs [0-9.]+MiB like shop' echo "$output"
    serves one
    not prints preview workstation verwalter alerts
}

# bats test_tags=long
@test "a copy starts from a backup of the running release" {
    shop restart web
    shop_page / --data name=newest
    run -0 preview deploy
    contains "$output" 'backing up shop'
    [ "$(preview_page /)" = 'ada bob ada newest' ]
}

@test "removing the copy erases its data, and leaves its parent's images" {
    workstation verwalter domains remove preview.example.com
    prints '^Save the login' workstation verwalter domains add preview preview.example.com
    run ! workstation verwalter apps remove shop --yes
    workstation verwalter apps remove preview --yes
    within 60 not prints . copy_files
    shop restart web
    serves one
    has_charges 1
}

# bats test_tags=long
@test "an application without volumes can be copied once it has a release" {
    printf '%s\n' 'FROM scratch' 'ADD busybox.tar /' 'COPY version /www/' >Dockerfile
    echo 'services: {web: {build: ., command: httpd -f -p 8000 -h /www, ports: ["8000:8000"], stop_grace_period: 1s}}' >compose.yaml
    echo one >version
    git add version
    workstation verwalter new blog --domain blog.example.com
    workstation verwalter new draft --copy-of blog
    run -121 app draft deploy
    contains "$output" 'vagga deploy --on blog'
    app blog deploy
    echo two >version
    run -11 app draft deploy
    contains "$output" 'not compared: /'
    contains "$output" 'ignore: ["empty-rehearsal"]'
    echo 'ignore: [empty-rehearsal]' >draft.deploy.yaml
    app draft deploy --keep-data
    [ "$(app draft exec web cat /www/version </dev/null)" = two ]
    serves one blog
}
