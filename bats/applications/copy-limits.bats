#!/usr/bin/env bats
# The login and the limits of copies, on a server with 1 GiB of memory and a small disk. The tests continue one another.
# `preview` is a copy of `shop`, which has a volume. `draft` is a copy of `blog`, which has none.
# bats file_tags=root,young,long
load shop

setup_file() {
    export SITE_BACKUPS=1
    cluster_create alpha
    limit_server
    workstation verwalter setup --yes root@alpha
    on alpha sed -i -e '$a free: 120M' -e '/^free:/d' /etc/verwalter/accept.yaml
    git rm -q vagga.yaml shop.deploy.yaml
    git add -f busybox.tar
    # A request to the shop fails if the disk is full.
    sed -i 's|^printf|head -c 4096 /dev/zero >>/data/orders \&\& &|' www/cgi-bin/echo
    cat >headers <<'SH'
#!/bin/sh
seen=$(while read -r name value && [ -n "$value" ]; do echo "$name $value"; done | tr -d '\r' | grep -E '^(Authorization|Cookie):')
printf 'HTTP/1.0 200 OK\r\nSet-Cookie: own=1\r\n\r\n[%s]\n' "$seen"
SH
    # A scan every few seconds suffices for a real disk. The writer is as much slower as this disk is smaller.
    printf '%s\n' '#!/bin/sh' 'trap "" TERM' 'while sleep 0.2; do head -c 3000000 /dev/zero >>"$1"; done' >fill
    chmod +x headers fill
    printf '%s\n' 'FROM scratch' 'ADD busybox.tar /' 'ENV PATH=/bin' 'COPY www /www' 'COPY headers fill /bin/' >Dockerfile
    create_pair blog draft staging.example.com 'command: nc -ll -p 8000 -e /bin/headers'
    create_pair shop preview preview.example.com 'command: httpd -f -p 8000 -h /www, volumes: ["data:/data"]'
}

teardown_file() { cluster_destroy; }
setup() { shop_reset; }

teardown() {
    [ -n "${BATS_TEST_COMPLETED:-}" ] || echo "${output:-}"
    shop_report
}

limit_server() {
    local group file
    while read -r _ group; do
        for file in "$group"/memory.{limit_in_bytes,max}; do [ ! -e "$file" ] || echo 1G >"$file"; done
    done <"$CLUSTER/alpha/cgroups"
    on alpha sh -ec 'truncate -s 600M /srv/image; mkfs.ext4 -q -m 0 /srv/image; mount -o loop,X-mount.mkdir /srv/image /srv/disk
        for dir in /etc/lithos /etc/verwalter /var/lib/lithos /var/lib/lithos-data /var/lib/verwalter /var/log/lithos /var/log/verwalter; do
            mkdir -p "$dir" "/srv/disk$dir"; mount --bind "/srv/disk$dir" "$dir"
        done'
}

# write_compose SERVICE_KEYS
write_compose() { printf '%s\n' "services: {web: {build: ., ports: ['8000:8000'], init: true, $1}}" 'volumes: {data: {}}' >compose.yaml; }

# create_pair PARENT COPY DOMAIN SERVICE_KEYS
create_pair() {
    write_compose "$4"
    commit "Add $1"
    workstation verwalter new "$1" --domain "$1.example.com"
    app "$1" deploy
    within 20 https alpha "https://$1.example.com/version"
    [ "$1" = blog ] || app "$1" backup
    workstation verwalter new "$2" --copy-of "$1" --domain "$3" | sed -nE 's/^Save the login.*: (\w+) (\w+)$/\1:\2/p' >"$CLUSTER/$2.login"
    app "$2" deploy
}

draft_page() { https alpha "https://staging.example.com$1" "${@:2}"; }
caddy_ticks() { on alpha sh -c 'cat "/proc/$(pgrep -ox caddy)/stat"' | awk '{ print $14 + $15 }'; }
has_free_mib() { [ "$(on alpha df -m --output=avail /srv/disk | tail -n 1)" -ge "$1" ]; }

@test "the login sets a cookie, leaves Authorization to the application, and reaches neither the service nor a log" {
    local login cookie before attempt jar=$BATS_TEST_TMPDIR/jar
    login=$(<"$CLUSTER/draft.login") cookie=__Host-copy-login=$(printf %s "$login" | base64 -w 0)
    within 30 draft_page / --user "$login"
    [ "$(draft_page /api --anyauth --user "$login")" = '[]' ]
    draft_page /.copy-login --user "$login" --cookie-jar "$jar"
    [ "$(draft_page /api --cookie "$jar")" = '[]' ]
    [ "$(draft_page /api --cookie "$jar" --header 'Authorization: Bearer token')" = '[Authorization: Bearer token]' ]
    [ "$(draft_page /api --cookie "$jar" --user a:b)" = '[Authorization: Basic YTpi]' ]
    for attempt in "$cookie; a=1; b=2" "a=1; $cookie; b=2" "a=1; b=2; $cookie"; do
        [ "$(draft_page /api --cookie "$attempt")" = '[Cookie: a=1; b=2]' ]
    done
    [ "$(draft_page /api --user "$login" --include | grep -ci '^set-cookie')" -eq 2 ]
    prints '^cache-control: private' draft_page /api --cookie "$jar" --include

    before=$(caddy_ticks)
    for attempt in "D${login#d}" draft:guess{1,2} drafts:guess{1,2}; do
        prints 401 draft_page /api --user "$attempt"
        prints 401 draft_page /app.js --cookie "__Host-copy-login=$(printf %s "$attempt" | base64 -w 0)"
    done
    [ $(($(caddy_ticks) - before)) -lt 50 ]
    prints 401 draft_page /api --header 'Authorization: Bearer token'
    prints 401 https alpha https://preview.example.com/version --cookie "$cookie"
    not on alpha grep -rqF -e "${login#*:}" -e "${cookie#*=}" /var/log /etc/caddy
}

@test "a browser logs in with a form" {
    workstation env PYTHONPATH="$SITE_FILES/../fixtures" python3 -B - "$(cut -d : -f 2 "$CLUSTER/draft.login")" <<'PY'
import sys
import browser
browser.FLAGS.append("--ignore-certificate-errors")
with browser.Browser(hosts="staging.example.com") as chromium:
    page = chromium.open("https://staging.example.com/orders")
    page.type("[name=user]", "draft")
    page.type("[name=password]", "guess")
    page.click("button")
    page.wait("[role=alert]", "is wrong")
    page.type("[name=password]", sys.argv[1])
    page.click("button")
    page.wait("body", "[]")
    seen = page.run("fetch('/api', {headers: {Authorization: 'Bearer token'}}).then(response => response.text())")
    assert seen == "[Authorization: Bearer token\nCookie: own=1]\n", seen
    assert page.run("document.cookie") == "own=1"
    page.errors.clear()
PY
}

@test "production fails no request while a copy exhausts memory, CPU and disk" {
    local containers
    containers=$(instances web)
    REQUESTS_PER_SECOND=10 load_start shop.example.com alpha
    app draft exec web sh -c 'for n in 1 2 3 4; do while :; do :; done & done; wait' </dev/null 3>&- &
    # Each allocation fits alone, but the copies have less than 700 MiB together.
    app preview exec web dd if=/dev/zero of=/dev/null bs=400M count=1 </dev/null
    app draft exec web sh -c 'dd if=/dev/zero bs=300M count=1 | { head -c 1 >/tmp/allocated; sleep 600; }' </dev/null 3>&- &
    within 60 app draft exec web test -s /tmp/allocated </dev/null
    run -137 app preview exec web dd if=/dev/zero of=/dev/null bs=400M count=1 </dev/null
    run -137 app preview exec web awk 'BEGIN { for (;;) leak[n++] = sprintf("%9999d", n) }' </dev/null

    run ! app draft exec web fill /tmp/junk </dev/null
    within 60 prints 'draft was stopped and erased' app draft ps
    within 60 prints 'preview was stopped and erased' app preview ps
    within 60 has_free_mib 400
    has_instances 0 web draft
    has_instances 0 web preview
    not prints . on alpha find /var/lib/lithos-data/{.,}preview -name orders
    load_stop
    [ "$(instances web)" = "$containers" ]
    run -1 app draft deploy --keep-data
}

@test "deploy reports that its job or its service has filled the disk, and the next one works" {
    local verdict='preview was stopped and erased, because production needs the disk space of alpha'
    echo 'jobs: [web fill /data/junk]' >>shop.deploy.yaml
    run -11 app preview deploy
    [[ ${lines[-1]} == *"$verdict"* && $output != *'still running'* ]]
    within 60 has_free_mib 400
    shop_reset
    write_compose 'command: fill /junk, volumes: ["data:/data"], healthcheck: {test: "false", start_period: 10m}'
    run -11 app preview deploy
    [[ ${lines[-1]} == *"$verdict"* ]]
    within 60 has_free_mib 400
    shop_reset
    app preview deploy
    https alpha https://preview.example.com/version --user "$(<"$CLUSTER/preview.login")"
}

@test "an eviction, stop and apps remove work on a full disk, and a removed copy leaves no logs" {
    fill_disk() { not on alpha sh -c 'dd if=/dev/zero bs=1M >>/srv/disk/filler; sync -f /srv/disk; dd if=/dev/zero bs=1k >>/srv/disk/filler'; }
    copy_logs() { on alpha find /var/log -name 'preview.log*' -not -path '*/config/*'; }
    # This writer fills the disk between two scans.
    run ! app preview exec web sh -c 'while :; do dd if=/dev/zero bs=1M >>/junk; sleep 0.1; done' </dev/null
    within 60 has_free_mib 400
    within 60 prints 'preview was stopped and erased' app preview ps
    prints stderr/preview.log copy_logs
    workstation verwalter apps remove preview --yes
    within 60 not prints . copy_logs
    on alpha fallocate -l $(($(on alpha df -m --output=avail /srv/disk | tail -n 1) - 10))M /srv/disk/large
    fill_disk
    app blog stop
    within 60 has_instances 0 web blog
    fill_disk
    workstation verwalter apps remove draft --yes
    fill_disk
    workstation verwalter apps remove shop --yes
    within 60 has_instances 0 web
}
