#!/usr/bin/env bats
# The commands that show what an application is doing. The server has its own cgroups.
# bats file_tags=root,young
load shop
load console

setup_file() {
    SITE_BACKUPS=1 cluster_create alpha
    cp "$BATS_TEST_DIRNAME/../fixtures/stuck-worker" worker.sh
    printf '%s\n' '#!/bin/sh' 'printf "Status: 500 Broken\r\n\r\n"' >www/cgi-bin/broken
    chmod +x www/cgi-bin/broken
    echo 'memory: {worker: 32Mi}' >>shop.deploy.yaml
    cluster_set_up
    application_create shop --data alpha
    shop _deploy --version v1 || { show_logs; return 1; }
    within 60 serves one
}
teardown_file() { cluster_destroy; }
setup() { shop_reset; }
teardown() { shop_report; }

STUCK='^  job: waiting for the payment provider, [0-9]+d'

@test "top shows requests, instances and states, also outside the project" {
    cd "$CLUSTER/home"
    run -22 https alpha https://shop.example.com/cgi-bin/broken
    within 60 prints '^shop: [0-9.]+ requests/s, [0-9.]*[1-9][0-9.]*% errors \(5xx\), median [0-9]' shop top
    within 60 prints "$STUCK" workstation vagga top --on shop
    within 60 prints '^worker\.0 +alpha +v1 +[0-9.]+% +[0-9.]+[KM]iB +32.0MiB +0 +0 +ready$' shop top
    run -0 workstation vagga stats --on shop --no-stream --json web
    [ "$(grep '"service"' <<<"$output" | uniq -c | xargs)" = '3 service: web,' ]
    prints 'choose one of cache, db, web, worker' shop top www
}

# bats test_tags=long
@test "top refreshes on a terminal, unless --no-stream is given" {
    has_refreshed() { [ "$(grep -c INSTANCE "$CLUSTER/output")" -gt 1 ]; }
    workstation timeout 60 script -qec 'vagga top --on shop --no-stream' /dev/null </dev/null
    background script -qefc 'vagga top --on shop' /dev/null
    within 60 has_refreshed
}

@test "top counts the OOM kills of a worker across its restarts" {
    for count in 1 2; do
        within 60 shop exec worker touch /dev/shm/leak
        within 90 prints "^worker\.0 .*iB +32.0MiB +$count +$count +ready" shop top worker
    done
    prints '^  last exit: out of memory$' shop top worker
    # This kill spares the main process.
    run ! shop exec worker sh -c 'text=leak; while :; do text=$text$text; done'
    within 90 prints '^worker\.0 .* 32.0MiB +2 +3 +ready' shop top worker
}

# bats test_tags=long
@test "top reports unknown metrics while cantal hangs" {
    agent=$(on alpha pgrep -o cantal)
    on alpha kill -STOP "$agent"
    run within 60 prints 'the metrics of alpha are unknown: cannot query cantal' shop top
    screen=$(shop top db) || true
    on alpha kill -CONT "$agent"
    [ "$status" -eq 0 ]
    contains "$screen" 'shop: the request rate is unknown'
    prints '^db\.0 +alpha +v1 +\? +\? +\? +0 +\? +ready$' echo "$screen"
}

# bats test_tags=long
@test "ps waits for a server that is too busy to respond" {
    distribution=$(on alpha pgrep -f '^verwalter-carrier')
    on alpha kill -STOP "$distribution"
    { sleep 4.5; on alpha kill -CONT "$distribution"; } 3>&- &
    prints '^db +alpha' shop ps
    wait $!
}

# activity_status KEY APPLICATION: the HTTP status of a signed request. A refused client stops before it reaches this route.
activity_status() {
    local path=/v1/activity/$2 expiry=$((EPOCHSECONDS + 60)) files=$BATS_TEST_TMPDIR signature
    # A PKCS #8 header, followed by the seed from the OpenSSH key.
    { base64 -d <<<MC4CAQAwBQYDK2VwBCIEIA==; grep -v '^-' "$1" | base64 -d | tail -c +162 | head -c 32; } >"$files/key"
    printf 'verwalter-deploy-v1\nGET %s\n%s\n%s' "$path" "$expiry" "$(b2sum -l 256 /dev/null | cut -d' ' -f1)" >"$files/request"
    signature=$(openssl pkeyutl -sign -rawin -keyform DER -inkey "$files/key" -in "$files/request" | base64 -w0)
    on alpha curl -s --noproxy '*' -o /dev/null -w '%{http_code}' "http://127.0.0.1:8380$path" \
        -H "verwalter-client: 1.0.0" -H "Authorization: Deploy $(ssh-keygen -lf "$1" | cut -d' ' -f2) $expiry $signature"
}

@test "top shows a deploy key only its application" {
    ci_top() { workstation verwalter app top --to ssh://alpha --key "$CLUSTER/home/ci" "$1"; }
    ssh-keygen -q -t ed25519 -N '' -f "$CLUSTER/home/ci"
    application_create staging --deploy-key "$CLUSTER/home/ci.pub"
    sed -i 's/payment provider/staging provider/' worker.sh
    app staging _deploy
    within 60 prints 'staging provider' ci_top staging
    run -0 ci_top staging
    [[ $output != *payment* && $output != *32.0MiB* ]]
    run -1 ci_top shop
    [ "$(activity_status "$CLUSTER/home/ci" staging) $(activity_status "$CLUSTER/home/ci" shop)" = '200 403' ]
}

@test "the application's page shows the worker's state and counter" {
    console_allow_browser
    console <<'PY'
import re
page.click(".application", "shop")
row = page.wait("#instances tr:has(.published-state)", "worker.0")
assert re.search(r"job: waiting for the payment provider, \d+d", row), row
assert page.run("document.querySelectorAll('.published-state').length") == 1
page.wait("#published tbody tr", "orders.shipped")
cells = page.run("[...document.querySelectorAll('#published td')].map(cell => cell.innerText)")
assert len(cells) == 7 and cells[:3] + cells[4:5] == ["orders.shipped", "worker.0", "alpha", "7"], cells
PY
}

@test "an application has tabs, old anchors open them, and a single server hides the cluster" {
    console_allow_browser
    for order in 17 18 '<img%20src=x>'; do run -22 https alpha "https://shop.example.com/cgi-bin/broken/$order"; done
    echo "$(date -u +%FT%TZ) shop/web.0: <img src=x> \`date\`" >>"$CLUSTER/alpha/log/lithos/stderr/shop.log"
    console 360 <<'PY'
import re

def check_page():
    text = page.run("document.body.innerText")
    assert not re.search(r"leader|\brole|schedule\b|drain|rebalance|updated in", text, re.IGNORECASE), text
    assert page.run("[document.images.length, document.documentElement.scrollWidth]") == [0, 360]

def check_tab(title):
    page.wait(".tabs [aria-current]", title)
    assert page.run("[...document.querySelectorAll('.panel:not([hidden])')].map(panel => panel.id)") == [title.lower()]
    check_page()

for title, selector, text in ("Servers", "#nodes .usage", "Memory"), ("History", "td", "shop"), ("Applications", ".application", "shop"):
    page.click("header a", title)
    page.wait(selector, text)
    check_page()
page.click(".application", "shop")
page.wait("h1 .pill.good", "Healthy")
assert page.run("document.querySelector('button.primary')") is None
page.until(r"[...document.querySelectorAll('#instances tr')].some(row => /^worker\.0.*CPU [\d.]+ %Memory [\d.]+[KM]iB of 32.0MiB/.test(row.textContent))")
page.wait("#pages tr:has(summary)", "3 requests" + "3 errors")
page.click("#pages summary", "GET /cgi-bin/broken/:id")
page.wait("#pages details[open] li", "/cgi-bin/broken/18")
page.click("#pages button", "30d")
page.wait("#metrics [aria-pressed=true]", "30d")
assert "range=30d" in page.run("location.search")
check_tab("Overview")
for title, selector, text in [("Logs", ".output", "web.0 <img src=x> `date`"), ("Releases", "#releases tr", "Add shop"),
                              ("Backups", "#backups", "ackup"), ("Settings", "#domains tr", "shop.example.comweb")]:
    page.click(".tabs a", title)
    page.wait(selector, text)
    check_tab(title)

page.wait("#variables tr", "SECRET_KEYSecretweb")
page.wait("#variables tr", "DB_URLVariable")
page.wait("#variables tr", "GREETINGVariableweb")
variables = page.run("import('/live.js').then(({ get }) => get('/v1/applications/shop/variables'))")["variables"]
assert all(set(variable) == {"name", "kind", "processes"} for variable in variables), variables
page.run("history.back()")
check_tab("Backups")

url = page.run("location.href").split("#")[0]
for anchor, title, selector, text in [("requests", "Logs", ".output", "/cgi-bin/broken/17 500"), ("logs", "Logs", ".output", "web.0"),
                                      ("releases", "Releases", "#releases tr", "v1"), ("jobs", "Overview", "#jobs tr", "migrate")]:
    page = browser.open(f"{url}#{anchor}", width=360)
    page.wait(selector, text)
    check_tab(title)
    assert (page.run("scrollY") > 0) == (anchor == "jobs")
PY
}

# bats test_tags=long
@test "deploy warns when an old instance runs out of memory" {
    echo 'until wget -qO- "$DB_URL/cgi-bin/table?proceed" | grep yes; do sleep 1; done' >>migrate.sh
    background vagga deploy --on shop
    within 60 grep 'job migrate is running' "$CLUSTER/output"
    not grep OOM "$CLUSTER/output"
    shop exec worker touch /dev/shm/leak
    within 90 grep '^warning: worker ran out of memory (OOM) on alpha; raise' "$CLUSTER/output"
    shop exec web wget -qO- --post-data yes 'http://db:5432/cgi-bin/table?proceed'
    background_wait
}
