#!/usr/bin/env bats
# The first week of a team with a Compose project and one server, as an ordinary user. packaging/test-release runs this file with the
# programs of an archive or package, so it must work offline, on x86-64 and ARM64, and with only the packages of `make test`.
# bats file_tags=root,young
load compose-shop
load ../applications/data
load ../applications/faults

setup_file() {
    CA=pebble cluster_create alpha
    add_database_pages
    commit 'Add the database pages'
    workstation_drop_root
    cluster_set_up
    workstation verwalter new shop --domain shop.example.com
    shop secret SECRET_KEY --random
    workstation git commit -qam 'Add the secret'
    shop deploy || { show_logs; return 1; }
    within 60 serves one
}
teardown_file() { cluster_destroy; }

setup() {
    cd "$PROJECT" || return
    workstation sh -c 'git reset -q --hard && git clean -qfd'
}
teardown() {
    workstation vagga down
    shop_report
}

@test "the project runs on the workstation, without root and without a daemon" {
    workstation vagga build web
    workstation vagga up -d --wait
    prints '^one$' workstation curl -fs http://127.0.0.1:8000/version
    prints 'worker one started' workstation vagga logs worker
    prints '^one$' workstation vagga exec -T db cat /data/migrations
    run -7 workstation vagga run --no-deps web sh -c 'exit 7'
    workstation vagga down
    not workstation curl -fs http://127.0.0.1:8000/version
}

# bats test_tags=quick
@test "setup, new and deploy give HTTPS with an ACME certificate on one server, without WireGuard" {
    serves one
    [ "$(rows migrations)" = one ]
    has_instances 3 web
    has_instances 3 'db|cache|worker'
    https alpha https://shop.example.com/cgi-bin/cache
    not on alpha ip link show wg-apps
    within 10 request_log_is_private alpha
    [ -z "$(find cluster -name '*.lua' -o -name templates)" ]
    run -0 shop ps
    prints '^web .*3 of 3' echo "$output"
    prints '^shop v[0-9.]+: healthy ' echo "$output"
    prints '^shop +healthy +v[0-9.]+ +alpha ' workstation verwalter apps
}

@test "a restore returns to the latest backup, and --undo reverses it" {
    write_row wanted
    shop backup
    write_row unwanted
    [ "$(served_rows | xargs)" = 'wanted unwanted' ]
    shop restore --yes
    [ "$(served_rows)" = wanted ]
    shop restore --yes --undo
    [ "$(served_rows | xargs)" = 'wanted unwanted' ]
}

@test "a restore undoes a destructive migration together with its release" {
    write_row teapot
    sed -i 's|^    command: sh migrate.sh|&\n    volumes: ["db:/data"]|' compose.yaml
    echo 'echo destroyed >/data/writes' >>migrate.sh
    release two
    [ "$(served_rows)" = destroyed ]
    within 60 backup_before_migration
    shop restore --yes "$(backup_before_migration | head -n 1)"
    serves_row teapot
    serves one
}

# Scripts select columns by position, so a later release may only append some. backups.bats checks the columns of `backups`, and
# vagga/other-terminals.bats those of the local `ps`.
@test "tables keep the column order of 0.14.0" {
    has_columns() { prints "^${1// / +}( |\$)" "${@:2}"; }
    has_columns 'NAME STATE VERSION DATA MAINTENANCE DOMAINS' workstation verwalter apps
    has_columns 'NAME DEFAULT NODES DIRECTORY' workstation verwalter clusters
    has_columns 'DOMAIN APPLICATION SERVICE CERTIFICATE' workstation verwalter domains
    has_columns 'TIME USER SOURCE NODE ACTION RESULT' workstation verwalter events --audit
    has_columns 'IMAGE VERSION DEPLOYED BY NODES RETAINED HERE' workstation verwalter images
    has_columns 'NAME STATE APPLICATIONS CONSOLE UNTIL' workstation verwalter keys
    has_columns 'NODE STATE ERRORS ROLES' workstation verwalter nodes
    has_columns 'ROLE VERSION APPLIED READY' workstation verwalter roles
    has_columns 'VERSION TIME COMMIT AUTHOR KEY TYPE RESULT' shop releases
    has_columns 'shop v[0-9.]+: [a-z]+' shop ps
    has_columns 'PROCESS NODES STATE' shop ps
}

@test "a development secret is refused before the upload" {
    cp "$SITE_FILES/tiny-compose/shop.deploy.yaml" .
    releases=$(shop releases --json)
    run -126 shop deploy
    contains "$output" 'vagga secret --on shop SECRET_KEY'
    [ "$(shop releases --json)" = "$releases" ]
}

# bats test_tags=quick
@test "a command reaches the database and returns its exit code, and logs shows the services" {
    run -0 --separate-stderr shop query migrations
    [ "${lines[0]}" = one ]
    run -7 --separate-stderr shop run web sh -c 'cat; exit 7' <<<'from the workstation'
    [ "$output" = 'from the workstation' ]
    prints 'worker.*alpha.*worker one started|alpha.*worker.*worker one started' shop logs worker
}

@test "a console has a terminal, and receives Ctrl-C" {
    cat >"$CLUSTER/console.py" <<'PY'
start("vagga", "--on", "shop", "run", "web", "sh", "-c", "trap 'exit 7' INT; test -t 0 && echo has a terminal; while :; do sleep 1; done")
expect("has a terminal", 30)
send("\x03")
assert end(30) == 7
PY
    workstation python3 "$VAGGA_BATS/fixtures/terminal.py" "$CLUSTER/console.py"
}

@test "logs names an invalid accept.yaml" {
    echo 'colour: red' >>"$CLUSTER/alpha/etc/verwalter/accept.yaml"
    # sshd refuses the key, so only a direct connection to the daemon can name the invalid line.
    through_ssh=$(not shop logs 2>&1)
    install -m 600 "$CLUSTER/home/.config/verwalter/owner" "$CLUSTER/alpha/root/owner"
    run on alpha verwalter app logs --to 127.0.0.1 --key /root/owner shop
    sed -i '/^colour/d' "$CLUSTER/alpha/etc/verwalter/accept.yaml"
    [ "$status" -eq 1 ]
    prints 'alpha may refuse logs.*accept.yaml.*colour' echo "$output"
    contains "$through_ssh" 'accept.yaml is invalid'
}

@test "setup changes nothing on a finished server" {
    setup_changes_nothing
}

@test "setup keeps the host keys whatever sshd prints" {
    keys=$(<cluster/known_hosts)
    filter_sshd() { printf '#!/bin/sh\n/usr/sbin/sshd "$@" | sed "%s"\n' "$1" | install /dev/stdin "$CLUSTER/alpha/local/sbin/sshd"; }
    # OpenSSH 10.4 capitalizes its keywords.
    filter_sshd 's/^hostkey/HostKey/'
    run -0 workstation verwalter setup --yes
    filter_sshd '/^hostkey/Id'
    run workstation verwalter setup --yes
    rm "$CLUSTER/alpha/local/sbin/sshd"
    [ "$status" -eq 1 ]
    contains "$output" 'cannot read an SSH host key of alpha'
    [ "$(<cluster/known_hosts)" = "$keys" ]
}

@test "without subordinate IDs, deploy refuses an image whose owners would be lost" {
    workstation git clone -q . ../single
    workstation cp busybox.tar ../single/
    cd ../single
    ranges=("$(<"$CLUSTER/workstation/subuid")" "$(<"$CLUSTER/workstation/subgid")")
    truncate --size 0 "$CLUSTER"/workstation/sub[ug]id
    echo 'RUN mkdir /pages && chown 1000 /pages' >>Dockerfile
    run shop deploy
    echo "${ranges[0]}" >"$CLUSTER/workstation/subuid"
    echo "${ranges[1]}" >"$CLUSTER/workstation/subgid"
    [ "$status" -ne 0 ]
    contains "$output" 'root owns all files of an image'
    contains "$output" 'sudo usermod --add-subuids'
}

# bats test_tags=quick
@test "a failed migration stops its release, the next release works, and rollback restores the first" {
    database=$(instances db)
    echo 'echo "no such column"; exit 3' >>migrate.sh
    run -10 release broken
    [ "$(grep -c 'migrate | no such column' <<<"$output")" -eq 1 ]
    not grep 'migrated to one' <<<"$output"
    serves one

    workstation git checkout -q migrate.sh
    echo 'environ: {GREETING: welcome}' >>shop.deploy.yaml
    run -0 release two
    contains "${lines[-1]}" 'is running: https://shop.example.com'
    serves two
    [ "$(https alpha 'https://shop.example.com/cgi-bin/variable?GREETING')" = welcome ]

    shop rollback
    serves one
    [ "$(https alpha 'https://shop.example.com/cgi-bin/variable?GREETING')" = hello ]
    [ "$(rows migrations | xargs)" = 'one broken two' ]
    [ "$(instances db)" = "$database" ]

    run -0 shop releases
    contains "$output" "$(workstation git rev-parse --short=7 HEAD)"
    contains "$output" Ada
    contains "$output" 'job failed'
    prints 'dirty|uncommitted' echo "$output"
}

@test "cantal measures the containers of a release" {
    within 60 prints '^cantal_cgroup_memory_bytes\{.*shop.*web.* [1-9][0-9]*$' daemon_curl alpha http://127.0.0.1:22682/metrics
    within 60 prints ' release=.' on alpha cantal query cgroup.cpu.usage application=shop service=web --by release
}

@test "new warns about a domain that does not resolve, and the other application keeps serving" {
    run -0 workstation verwalter new forum --domain forum.example.com
    contains "$output" 'forum.example.com does not resolve'
    contains "$output" 'DNS records'
    serves one
}

@test "a scheduled command reaches the database, the timer takes backups, and old ones are pruned" {
    count_scheduled() { shop backups --json | jq '[.backups[] | select(.reason == "scheduled")] | length'; }
    has_new_backup() { [ "$(count_scheduled)" -gt "$scheduled" ]; }
    has_rows 0 . reports
    echo 'schedule: {report: every 1m}' >>shop.deploy.yaml
    echo '# changed' >>migrate.sh
    shop deploy
    within 60 backup_before_migration
    id=$(backup_before_migration | head -n 1)
    set_backup '{every: 1m, keep: {recent: 0s, hourly: 0, daily: 0, weekly: 0, before-jobs: 0}}'
    scheduled=$(count_scheduled)
    within 120 prints . rows reports
    within 120 has_new_backup
    shop backup --check
    run -0 shop backups
    [[ $output == *manual* && $output != *"$id"* ]]
    set_backup on
}

@test "ps does not count the instances of a frozen lithos as ready" {
    web=$(instances web | head -n 1)
    signal_unit alpha STOP lithos
    on alpha kill -KILL "${web#*:}"
    run within 30 prints '^web .* 0 of 3 ready, not reported by lithos on alpha' shop ps
    signal_unit alpha CONT lithos
    [ "$status" -eq 0 ]
    within 60 prints '^shop v[0-9.]+: healthy ' shop ps
}

@test "the migration, the jobs and the hooks of a Compose file need no line in the deploy file" {
    echo 'wget -qO /dev/null --post-data "$*" "http://db:5432/cgi-bin/table?events"' >record.sh
    cat >compose.override.yaml <<'YAML'
services:
  worker:
    pre_start: [{command: sh record.sh migrated}]
    post_start: [{command: [sh, -c, 'sh record.sh started $${#KEY}'], environment: {KEY: "${SECRET_KEY:-}"}}]
    pre_stop: [{command: sh record.sh stopping}]
jobs:
  import: {build: {context: ., target: app}, command: sh record.sh imported, triggers: {manual: true}}
  tick: {extends: import, command: sh record.sh tick, triggers: {schedule: ["* * * * *"]}}
YAML
    workstation git add -A
    run -0 shop deploy
    contains "$output" 'job worker-pre-start-1 succeeded'
    shop run import
    [[ $(rows events | grep -v tick | xargs) =~ ^migrated\ started\ [1-9][0-9]\ imported$ ]]
    within 120 prints '^tick$' rows events

    worker=$(instances worker)
    sed -i 's/record.sh migrated/record.sh prepared/' compose.override.yaml
    run -0 shop deploy
    contains "$output" 'restarts with worker-pre-start-1'
    [ "$(instances worker)" != "$worker" ]

    # The step would run again with its service, and a release that has migrated the data is not rolled back.
    sed -i '/pre_start/d; s/sh record.sh started/echo no cache; exit 3;/' compose.override.yaml
    run -10 shop deploy
    contains "$output" 'post-start hook 1 failed'
    within 30 prints '^stopping$' rows events
}

@test "verwalter finds the default cluster, and names vagga's commands for an application" {
    workstation mkdir -p "$CLUSTER/home/elsewhere"
    cd "$CLUSTER/home/elsewhere"
    prints '^web ' workstation verwalter app ps shop
    prints 'vagga logs --on shop' workstation verwalter logs shop
    run -1 workstation verwalter rollback shop
    contains "$output" 'vagga rollback --on shop'
    run -1 workstation verwalter restore shop
    contains "$output" 'vagga restore --on shop'
    server_create spare
    prints 'besides alpha; .* `verwalter nodes add root@spare`' workstation verwalter setup root@spare </dev/null
}

@test "running containers get the name servers that the host learns after their start" {
    containers=$(instances '[a-z]+')
    with_us nsenter --target "$(<"$CLUSTER/network")" --net python3 -B "$BATS_TEST_DIRNAME/../compose/dns.py" "$CLUSTER_NET.1" late
    server=$!
    on alpha sh -c 'echo nameserver 127.0.0.53 >/etc/resolv.conf && mkdir -p /run/systemd/resolve &&
        echo "nameserver $0" >/run/systemd/resolve/resolv.conf' "$CLUSTER_NET.1"
    within 30 prints "^Address: $CLUSTER_NET.1$" shop exec web nslookup late.test </dev/null
    [ "$(instances '[a-z]+')" = "$containers" ]
    kill "$server"
    on alpha truncate --size 0 /etc/resolv.conf /run/systemd/resolve/resolv.conf
}

@test "HTTPS works within a minute after a domain starts to point at the cluster" {
    point_domain_at() {
        local file text
        for file in "$CLUSTER/workstation/hosts" "$CLUSTER/alpha/etc/hosts"; do
            text=$(sed 's/ live.example.com//' "$file")
            printf '%s\n' "$text" "$1 live.example.com" >"$file"
        done
    }
    point_domain_at "$CLUSTER_NET.1"
    # Like every Go program, the certificate authority caches the hosts file for five seconds.
    sleep 5
    workstation verwalter domains add shop live.example.com
    # After its second failure, Caddy pauses for two minutes.
    within 120 grep 'will retry.*live.example.com.*"attempt":2' "$CLUSTER/alpha/log/caddy.log" ||
        { grep -hv 'TLS handshake\|no certificate' "$CLUSTER/alpha/log/caddy.log" | tail -n 40; tail -n 20 "$CLUSTER/pebble.log"; false; }
    point_domain_at "$(machine_address alpha)"
    within 60 https alpha https://live.example.com/version
    [ "$(grep -c 'but has become reachable' "$CLUSTER/alpha/log/verwalter.log")" -eq 1 ]
}
