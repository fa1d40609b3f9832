#!/usr/bin/env bats
# Incidents, handled in a browser on a node that is not the leader.
# bats file_tags=root,young,long
load shop
load console

setup_file() {
    shop_create alpha beta gamma
    console_allow_browser
}

teardown_file() { cluster_destroy; }
setup() { shop_reset; }
teardown() { shop_report; }

# A crash loop within this many seconds after a deployment counts against the release.
WATCH_SECONDS=180

@test "an operator finds the cause of a late crash loop and rolls back" {
    cat >worker.sh <<'SH'
trap 'exit 0' TERM
until order=$(wget -qO- "$DB_URL/cgi-bin/table?orders" | grep .); do sleep 1; done
echo "fatal: cannot parse order $order" >&2
exit 3
SH
    commit "Process orders"
    shop _deploy
    holds_for "$WATCH_SECONDS" has_instances 1 worker
    node=$(node_of worker)
    echo '<img src=x>' >"$(dirname "$(find "$CLUSTER/gamma/lib/lithos-data" -name migrations)")/orders"
    console <<PY
page.wait(".application .pill.bad", "Failing")
page.click("header a", "Servers")
page.wait("#nodes tr:has(.pill.bad)", "$node")
page.click(".problems a", "shop/worker")
page.wait(".verdict.bad", "worker on $node is in a crash loop: exit code 3")
page.wait(".verdict.bad pre", "fatal: cannot parse order <img src=x>")
page.until("document.querySelector('figure').model.marks[0]?.label == '$(git rev-parse --short=7 HEAD)'")
page.click(".verdict.bad button", "View logs")
page.wait(".output .bad", "$node worker.0 fatal: cannot parse order <img src=x>")
assert "web.0" not in page.wait(".output") and page.run("document.images.length") == 0
page.click(".tabs a", "Releases")
assert "Ada" in page.wait("#releases tr:has(.pill.bad)", "$(git rev-parse --short=10 HEAD)")

page.click("button.primary", "Roll back")
page.wait("dialog", "$(git rev-parse --short=10 HEAD^)")
page.click("dialog button", "Cancel")
confirm("button.primary", "Roll back")
page.wait(".verdict.busy", "Rolling back to")
page.wait("h1 .pill.good", "Healthy")
assert page.run("document.querySelector('button.primary')") is None
page.wait("#releases tr:has(.pill.bad)", "by root@")
assert page.run("document.querySelectorAll('#releases .pill.bad').length") == 1
PY
    prints 'root@[a-z]+ +rollback to .* current' shop _releases
    git reset -q --hard HEAD^
}

@test "a release that was rolled back automatically looks failed, also on a phone" {
    echo 'exit 1' >worker.sh
    echo 'rollback-on-errors: always' >>shop.deploy.yaml
    run -10 shop _deploy
    console 360 <<'PY'
page.click(".application", "Release failed")
page.wait(".verdict.warn", "crash loop")
page.wait("#jobs tr", "migrate")
page.click("header a", "Alerts")
page.until(page.find("#alerts tr", "was rolled back") + "?.querySelector('button').click() === undefined && document.querySelector('[name=rule]')?.value")
assert page.run("['rule', 'application', 'node'].map(name => document.forms.silence[name].value)") == ["release-rolled-back", "shop", ""]
page.click("#silence button", "Create silence")
page.until(page.find("#alerts tr", "was rolled back") + "?.textContent.includes('silenced for')")
page.click("#silences button", "End now")
page.wait("#silence", "The silence was ended")
assert fits() and page.run("document.querySelector('header nav a').offsetHeight") >= 44
page.click("#alerts a", "was rolled back")
page.wait(".tabs [aria-current]", "Releases")
page.click(".tabs a", "Overview")
page.wait("#jobs tr", "migrate")
FITS = "[document.documentElement, ...document.querySelectorAll('.scroll')].every(e => e.scrollWidth <= e.clientWidth)"
assert page.run(FITS)
page.click(".tabs a", "Releases")
assert "rolled back" in page.wait("#releases tbody tr:first-child .pill.bad")
assert page.run(FITS)
PY
    for action in 'create a 2h' 'end the'; do
        prints " $action silence of application=shop rule=release-rolled-back " workstation verwalter events --audit
    done
}

@test "the logs of all nodes are live and can be filtered" {
    console >&3 <<PY
import time
page.click(".application", "shop")
page.click(".tabs a", "Logs")
for node in "alpha", "beta", "gamma":
    page.wait(".output .source", node + " web.")
page.type("#logs input", "NEEDLE")
page.wait("#logs p", "0 lines, live from 3 nodes")
for number, node in enumerate(["alpha", "beta", "gamma"]):
    with open(f"$CLUSTER/{node}/log/lithos/stderr/shop.log", "a") as log:
        log.write(time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime()) + f" shop/web.0: <b>needle {number}</b>\n")
    written = time.monotonic()
    page.wait(".output", f"{node} web.0 <b>needle {number}</b>")
    delay = time.monotonic() - written
    print(f"# a line from {node} appeared after {delay:.2f} s")
    assert delay < 2 * $TEST_TIMEOUT_SCALE
page.wait("#logs p", "3 lines")
assert page.run("document.querySelector('.output b')") is None
page.click(".tabs a", "Overview")
page.click("#services tbody tr button", "View logs")
page.wait("#logs p", "live from 1 node")
assert page.run("document.querySelector('#logs select').value") == "cache"
assert page.run("[location.hash, scrollY]") == ["#logs", 0]
PY
}

@test "the URL has the filter of the logs and of the history" {
    node=$(node_of worker)
    for text in 'payment 17 declined' 'declined payment 18'; do
        echo "$(date -u +%FT%TZ) shop/worker.0: $text" >>"$CLUSTER/$node/log/lithos/stderr/shop.log"
    done
    console <<'PY'
FILTER = "[...document.querySelectorAll('#logs :is(input, select)')].map(field => field.value)"
page.ask("Page.navigate", url=page.run("location.origin") + "/application/shop/?other=kept")
page.click("#instances tr:last-child button", "View logs")
page.wait(".output", "declined payment 18")
page.type("#logs input", '"17 declined"')
page.wait("#logs p", "1 line,")
chosen = page.run(FILTER)
assert chosen[:2] == ['"17 declined"', "worker"] and "other=kept" in page.run("location.search"), chosen
reload()
page.wait("#logs p", "1 line,")
assert page.run(FILTER) == chosen
page.click(".tabs a", "Overview")
page.click("#instances tbody tr:first-child button", "View logs")
page.until(FILTER + "[1] == 'cache'")
page.run("history.go(-2)")
page.wait(".output", "payment 17 declined")
assert page.run(FILTER) == chosen
page.run("location.hash = 'requests'")
page.until("location.search + location.hash == '?other=kept&service=%40requests#logs'")
reload()
page.wait(".output", "/version")

page.click("header a", "History")
page.type(".title > input", "logs shop")
page.click(".tabs a", "Audit history")
page.wait("#history tbody tr", "root@")
reload()
page.wait("#history tbody tr", "logs shop")
assert page.run("document.querySelectorAll('#history tbody tr').length") == 1, "each poll has a record"
PY
}

@test "a stop is called a stop, and an action names its person" {
    console_key bob operate
    shop stop worker
    LOGIN=$(console_link bob) console 360 <<'PY'
page.wait("header .login-user", "bob")
page.click(".application", "shop")
page.wait(".verdict.warn", "worker was stopped by root")
assert fits()
confirm(".service-tiles button", "Start")
page.click(".tabs a", "Releases")
page.wait("#releases tbody tr:first-child:has(.pill.good)", "Start of worker by bob")
page.wait("#releases tbody tr:nth-child(2)", "Stop of worker by root")
page.run("""import("/live.js").then(({ post }) => post("/v1/applications/shop/restart", { newest: "v0", service: "<b>" })).catch(() => {})""")
page.click("header a", "History")
page.wait("#history tr", "bob requested a restart of shop/<b>, which was refused: v0 is not the newest release")
page.errors = [error for error in page.errors if "409" not in error]
PY
    prints ' bob +start +current' shop _releases
    prints ' root .* stop shop worker as v.* accepted$' workstation verwalter events --audit
}

@test "a read-only login is shown as one, and can log out" {
    console_key eve read
    link=$(console_link eve)
    has_status() { prints "^$2\$" outside curl -s --noproxy '*' -H "Cluster-Login: ${link#*=}" -o /dev/null -w '%{http_code}' "http://$(machine_address "$1"):8379/v1/status"; }
    has_status gamma 200
    LOGIN=$link console <<'PY'
def check(selector, text):
    page.wait(selector, text)
    page.wait("header .login-user", "eve (read-only)")
    page.wait("header button", "Log out")
    assert not any(words in page.run("document.body.innerText") for words in ["Log in", "--cluster-key", "Roll back", "Drain", "Create silence"])

check(".application", "shop")
page.click(".application", "shop")
for tab in "Logs", "Releases", "Settings":
    page.click(".tabs a", tab)
    check(".panel p", "are hidden, because key eve may only read")
for menu, selector, text in ("Servers", "#nodes td", "alpha"), ("Alerts", "h2", "Silences"), ("History", "#history", "key eve may only read"):
    page.click("header a", menu)
    check(selector, text)
page.click("header button", "Log out")
page.wait(".login-page")
page.errors = [error for error in page.errors if "401" not in error and "403" not in error]
PY
    for node in $NODES; do within 10 has_status "$node" 401; done
}

@test "a copy is marked as one, and an application without a release shows how to deploy it" {
    workstation verwalter new preview --copy-of shop --domain preview.example.com
    workstation verwalter new blog --domain blog.example.com
    console <<'PY'
page.click(".application:last-child", "Copy of shop")
for tab in "Overview", "Logs", "Releases", "Backups", "Settings":
    page.click(".tabs a", tab)
    page.wait("h1 .badge", "Copy of shop")
    page.wait("#copy", "It is sealed")
page.click("header a", "Applications")
page.click(".application", "blog")
page.wait(".verdict", "vagga deploy --on blog")
assert page.run("document.querySelector('#copy')") is None
PY
}

@test "a quiet service keeps its lines when a noisy one rotates the log" {
    node=$(node_of worker)
    log=$CLUSTER/$node/log/lithos/stderr/shop.log
    start=$(date -u +%FT%TZ)
    echo "$start shop/worker.0: payment 4711 failed" >>"$log"
    is_rotated() { [ "$(stat -c %s "$log")" -lt 1000000 ] && [ ! -e "$log.new" ]; }
    # Six rotations delete the file that has the worker's line.
    for round in 1 2 3 4 5 6; do
        yes "$(date -u +%FT%TZ) shop/web.0: round $round $(printf %04000d 0)" | head -n 5300 >>"$log"
        on "$node" systemctl reload lithos
        within 30 is_rotated
    done
    not grep -q 4711 "$log" "$log".[0-9]
    [[ $(stat -c %a "$log.archive") == *0 ]]

    prints "$node worker.0: payment 4711 failed" shop _logs worker
    prints 'payment 4711' shop _logs --since "$start" worker
    not prints 'payment 4711' shop _logs --since 1s worker
    shop _logs --since 1h web | cut -c 1-120 >"$BATS_TEST_TMPDIR/web"
    grep -q "$node web.*Log rotation deleted older lines" "$BATS_TEST_TMPDIR/web"
    [ "$(grep -c 'round [2-6]' "$BATS_TEST_TMPDIR/web")" = 26500 ]
    run -0 --separate-stderr shop _logs
    [ "${#lines[@]}" = 100 ]
    # shellcheck disable=SC2154
    contains "$stderr" 'the last 100 lines'
    prints 'invalid time "yesterday"' shop _logs --since yesterday
    console <<'PY'
page.click(".application", "shop")
page.click(".tabs a", "Logs")
page.wait("#logs p", "For older lines")
page.run("(select => { select.value = 'worker'; select.onchange(); })(document.querySelector('#logs select'))")
page.wait(".output", "worker.0 payment 4711 failed")
PY
}

@test "the first page shows that it loads, releases have their subject, and a message covers no button" {
    console <<'PY'
page.wait(".application", "shop")
page.ask("Fetch.enable", patterns=[{"urlPattern": "*/v1/peers"}])
page.ask("Page.reload")
page.until("document.querySelector('main h1') && document.querySelector('main').innerText.includes('Loading')")
page.ask("Fetch.disable")
page.click(".application", "shop")
page.click(".tabs a", "Releases")
page.wait("#releases tbody tr", "Add shop")
page.wait(".facts", "Add shop")
page.run("""import("/act.js").then(({ ask }) => { ask("Restart", null, () => Promise.reject(new Error("refused ".repeat(40)))); })""")
page.click("dialog button", "Confirm")
page.wait(".message .bad", "refused")
page.run("scrollTo(0, document.body.scrollHeight)")
assert page.run("document.querySelector('main').getBoundingClientRect().bottom <= document.querySelector('.message').getBoundingClientRect().top + 1")
PY
}

@test "restart and drain act on the cluster" {
    cache=$(instances cache) web=$(instances web)
    console <<'PY'
page.click(".application", "shop")
confirm(".service-tiles .tile:first-child button", "Restart")
page.click(".tabs a", "Releases")
page.wait("#releases tbody tr:first-child:has(.pill.good)", "Restart of cache by root@")
PY
    shares_no_line "$cache" "$(instances cache)"
    [ "$(instances web)" = "$web" ]
    console <<'PY'
page.click("header a", "Servers")
page.wait("button", "Rebalance instances")
page.wait("#nodes .badge", "leader")
page.click("#nodes th button", "Node")
confirm("#nodes tbody tr:first-child button", "Drain")
page.wait("#nodes tbody tr:first-child", "drained for")
PY
    within 60 not prints '^alpha:' instances web
    console <<'PY'
page.click("header a", "Servers")
confirm("#nodes button", "Undo drain")
page.until("!document.querySelector('#nodes .pill.warn')")
PY
}

@test "a rollback needs a login, the newest release and a stored version" {
    url=http://$(machine_address beta):8379/v1/applications
    token=$(on beta verwalter login | sed 's/.*pass=//')
    api() { outside curl -s --noproxy '*' -H "Cluster-Login: $token" -H 'Content-Type: application/json' "$url/$1" "${@:2}"; }
    newest() { api shop/releases | python3 -c 'import json, sys; print(json.load(sys.stdin)["releases"][0]["version"])'; }
    before=$(newest)
    token=1.00 prints '^401$' api shop/rollback -d "{\"newest\": \"$before\"}" -o /dev/null -w '%{http_code}'
    for route in releases log failure variables; do token=1.00 prints '^401$' api "shop/$route" -o /dev/null -w '%{http_code}'; done
    prints 'v0 is not the newest release.*409$' api shop/rollback -d '{"newest": "v0"}' -w '%{http_code}'
    prints 'has no release' api shop/rollback -d "{\"newest\": \"$before\", \"version\": \"v0\"}"
    prints 'has no service' api shop/restart -d "{\"newest\": \"$before\", \"service\": \"www\"}"
    prints 'invalid application name' api 'A%20b/log'
    prints 'invalid `status`' api 'shop/log?status=404'
    prints 'invalid `after`' api 'shop/log?after=1.18446744073709551615'
    [ "$(newest)" = "$before" ]
}
