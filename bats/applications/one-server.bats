#!/usr/bin/env bats
# The main path on a single server: setup, new, _deploy and the daily commands.
# bats file_tags=root,young
load shop
load faults

setup_file() { CA=pebble shop_create alpha; }
teardown_file() { cluster_destroy; }
setup() { shop_reset; }
teardown() { shop_report; }

# bats test_tags=quick
@test "setup, new and _deploy give HTTPS with an ACME certificate on one server, without WireGuard" {
    serves one
    [ "$(rows migrations)" = one ]
    has_instances 3 web
    has_instances 3 'db|cache|worker'
    https alpha https://shop.example.com/cgi-bin/cache
    not on alpha ip link show wg-apps
    within 10 request_log_is_private alpha
    [ -z "$(find cluster -name '*.lua' -o -name templates)" ]
    run -0 shop _ps
    prints '^web .*3 of 3' echo "$output"
    prints '^shop v[0-9.]+: healthy ' echo "$output"
    prints '^shop +healthy +v[0-9.]+ +alpha ' workstation verwalter apps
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
    has_columns 'VERSION TIME COMMIT AUTHOR KEY TYPE RESULT' shop _releases
    has_columns 'shop v[0-9.]+: [a-z]+' shop _ps
    has_columns 'PROCESS NODES STATE' shop _ps
}

@test "a misspelt variable is refused before the build, and a development secret before the upload" {
    sed -i 's/^    - !Tar .*/&\n    - !Sh "exit 1"/' vagga.yaml
    sed -i 's/DB_URL/DB_ULR/' shop.deploy.yaml
    run ! shop _deploy
    contains "$output" DB_ULR
    contains "$output" DB_URL

    cp "$SITE_FILES/tiny/shop.deploy.yaml" .
    sed -i '/!Sh "exit 1"/d' vagga.yaml
    releases=$(shop _releases --json)
    run -126 shop _deploy
    contains "$output" '_secret SECRET_KEY'
    [ "$(shop _releases --json)" = "$releases" ]
}

# bats test_tags=quick
@test "a command reaches the database and returns its exit code, and _logs shows the services" {
    run -0 --separate-stderr shop query migrations
    [ "${lines[0]}" = one ]
    run -7 --separate-stderr shop _run app sh -c 'cat; exit 7' <<<'from the workstation'
    [ "$output" = 'from the workstation' ]
    prints 'worker.*alpha.*worker one started|alpha.*worker.*worker one started' shop _logs worker
}

@test "a console has a terminal, and receives Ctrl-C" {
    cat >"$BATS_TEST_TMPDIR/console.py" <<'PY'
start("vagga", "--on", "shop", "_run", "app", "sh", "-c", "trap 'exit 7' INT; test -t 0 && echo has a terminal; while :; do sleep 1; done")
expect("has a terminal", 30)
send("\x03")
assert end(30) == 7
PY
    workstation python3 "$VAGGA_BATS/fixtures/terminal.py" "$BATS_TEST_TMPDIR/console.py"
}

@test "_logs names an invalid accept.yaml" {
    echo 'colour: red' >>"$CLUSTER/alpha/etc/verwalter/accept.yaml"
    # sshd refuses the key, so only a direct connection to the daemon can name the invalid line.
    through_ssh=$(not shop _logs 2>&1)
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

# bats test_tags=quick
@test "a failed migration stops its release, the next release works, and _rollback restores the first" {
    database=$(instances db)
    echo 'echo "no such column"; exit 3' >>migrate.sh
    run -10 release broken
    [ "$(grep -c 'migrate | no such column' <<<"$output")" -eq 1 ]
    not grep 'migrated to one' <<<"$output"
    serves one

    git checkout -q migrate.sh
    echo '  GREETING: welcome' >greeting
    sed -i '/^environ:/r greeting' shop.deploy.yaml
    run -0 release two
    contains "${lines[-1]}" 'is running: https://shop.example.com'
    serves two
    [ "$(https alpha 'https://shop.example.com/cgi-bin/variable?GREETING')" = welcome ]

    shop _rollback
    serves one
    [ "$(https alpha 'https://shop.example.com/cgi-bin/variable?GREETING')" = hello ]
    [ "$(rows migrations | xargs)" = 'one broken two' ]
    [ "$(instances db)" = "$database" ]

    run -0 shop _releases
    contains "$output" "$(git rev-parse --short=7 HEAD)"
    contains "$output" Ada
    contains "$output" 'job failed'
    prints 'dirty|uncommitted' echo "$output"
}

@test "new warns about a domain that does not resolve, and the other application keeps serving" {
    run -0 workstation verwalter new forum --domain forum.example.com
    contains "$output" 'forum.example.com does not resolve'
    contains "$output" 'DNS records'
    serves one
}

@test "a scheduled command runs and reaches the database" {
    has_rows 0 . reports
    echo 'schedule: {report: every 1m}' >>shop.deploy.yaml
    shop _deploy
    within 120 prints . rows reports
}

@test "_ps does not count the instances of a frozen lithos as ready" {
    web=$(instances web | head -n 1)
    signal_unit alpha STOP lithos
    on alpha kill -KILL "${web#*:}"
    run within 30 prints '^web .* 0 of 3 ready, not reported by lithos on alpha' shop _ps
    signal_unit alpha CONT lithos
    [ "$status" -eq 0 ]
    within 60 prints '^shop v[0-9.]+: healthy ' shop _ps
}

@test "verwalter finds the default cluster, and names vagga's commands for an application" {
    mkdir -p "$CLUSTER/home/elsewhere"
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
    on alpha sh -c 'echo nameserver 127.0.0.53 >/etc/resolv.conf && mkdir -p /run/systemd/resolve &&
        echo "nameserver $0" >/run/systemd/resolve/resolv.conf' "$CLUSTER_NET.1"
    within 30 prints "^nameserver $CLUSTER_NET.1$" shop _exec web cat /etc/resolv.conf </dev/null
    [ "$(instances '[a-z]+')" = "$containers" ]
    on alpha truncate --size 0 /etc/resolv.conf /run/systemd/resolve/resolv.conf
}

# bats test_tags=long
@test "HTTPS works within a minute after a domain starts to point at the cluster" {
    point_domain_at() {
        local file text
        for file in "$CLUSTER/workstation/hosts" "$CLUSTER/alpha/etc/hosts"; do
            text=$(sed 's/ live.example.com//' "$file")
            printf '%s\n' "$text" "$1 live.example.com" >"$file"
        done
    }
    point_domain_at "$CLUSTER_NET.1"
    workstation verwalter domains add shop live.example.com
    # After its second failure, Caddy pauses for two minutes.
    within 120 grep 'will retry.*live.example.com.*"attempt":2' "$CLUSTER/alpha/log/caddy.log"
    point_domain_at "$(machine_address alpha)"
    within 60 https alpha https://live.example.com/version
    [ "$(grep -c 'but has become reachable' "$CLUSTER/alpha/log/verwalter.log")" -eq 1 ]
}
