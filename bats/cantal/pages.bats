# The pages in a real browser, as somebody sees them who looks what the machine does.
# bats file_tags=root,young,long
load cantal.bash

setup() {
    command -v chromium > /dev/null || skip 'no chromium here'
    setup_cantal
}
teardown() { end_cantal; }

# see PYTHON: runs it with a browser and the address of the first agent; it is an error if a page complains on
# its console.
see() {
    { printf 'from browser import Browser\nhome, pid = "http://%s", %s\nwith Browser() as browser:\n' "$(at 1)" "${PROGRAM:-0}"
        sed 's/^/    /'; } > see.py
    PYTHONPATH=$BATS_TEST_DIRNAME/../fixtures python3 see.py
}

# program NAME…: one that sleeps under this name.
program() {
    python3 -c 'import ctypes, sys, time; ctypes.CDLL(None).prctl(15, sys.argv[1].encode()); time.sleep(300)' "$@" 3>&- &
    PROGRAM=$!
    AGENTS+=("$PROGRAM")
    eventually grep -qxF "${1:0:15}" "/proc/$PROGRAM/comm"
}

# bats test_tags=system
@test "the machine is seen at a glance, and all pages can be opened" {
    agent 1 --interval 300
    see <<'PY'
page = browser.open(home)
page.wait("h1", "n1")
page.wait(".tile", "Memory")
page.until("[...document.querySelectorAll('figcaption')].map(e => e.textContent).join().startsWith('CPU usage,Memory,Disk I/O')")
# Something is drawn: not all points of the canvas are empty.
page.until("(c => c.getContext('2d').getImageData(0, 0, c.width, c.height).data.some(byte => byte > 0))(document.querySelector('canvas'))")
page.wait(".legend li", "user")
for name in "Processes", "Containers", "App metrics", "Network", "Cluster", "Alerts", "Graph", "API":
    page.click("nav a", name)
    page.wait("h1", name)
    page.wait("header [aria-current]", name)
PY
}

# bats test_tags=system
@test "a process is found by typing, and names are never markup" {
    program '<img src=x>' '<img src=x onerror=document.title="run">'
    agent 1 --interval 300
    see <<'PY'
page = browser.open(home + "/processes")
page.wait("tbody tr")
page.type("input[type=search]", "<IMG onerror")
page.until("document.querySelectorAll('tbody tr').length === 1")
assert "<img src=x>" == page.wait("tbody td a")
assert page.run("document.images.length") == 0
page.click("tbody td a")
page.wait("h1", "<img src=x>")
page.wait("pre", 'onerror=document.title="run"')
page.wait(".legend li", "resident")
assert page.run("document.images.length") == 0 and page.run("document.title") != "run"
PY
}

@test "tables are sorted by a click, and the address keeps it" {
    agent 1 --interval 300
    see <<'PY'
page = browser.open(home + "/processes")
sizes = "[...document.querySelectorAll('tbody tr')].map(row => row.cells[1].textContent * 1)"
page.click("th button", "PID")
page.wait("th[aria-sort=descending]", "PID")
page.until(f"{sizes}.every((pid, at, all) => !at || all[at - 1] > pid)")
page.click("th button", "PID")
page.wait("th[aria-sort=ascending]", "PID")
assert page.run(f"{sizes}[0]") == 1
again = browser.open(page.run("location.href"))
again.wait("th[aria-sort=ascending]", "PID")
PY
}

@test "any number is drawn, and the address is the question" {
    agent 1 --interval 300
    eventually holds 1 /v2/status 'a["time"] - a["startup_time"] > 3000'
    see <<'PY'
page = browser.open(home + "/graph")
page.type("input[type=search]", "memory.memt")
page.wait("tbody a", "memory.MemTotal")
page.type("input[name=q]", "net.interface.[rt]x.bytes interface=\"lo\"")
page.press("Enter")
page.until("new URLSearchParams(location.search).get('q')?.endsWith('interface=\"lo\"')")
page.wait(".legend li", "net.interface.rx.bytes")
assert "B/s" in page.wait(".legend li", "net.interface.tx.bytes"), "what is counted is drawn as a rate"
# A time that is marked becomes the one that is shown.
page.mouse("mousePressed", page.point("canvas", x=0.95))
page.mouse("mouseReleased", page.point("canvas", x=0.99))
page.until("new URLSearchParams(location.search).has('from')")
page.wait("button", "Earlier")
page.wait(".legend li", "rx.bytes")
wrong = browser.open(home + "/graph?q=cpu.user+nonsense")
wrong.wait("main .bad", "expected LABEL=VALUE")
wrong.type("input[name=q]", "cpu(")
wrong.press("Enter")
wrong.until("location.search.startsWith('?q=cpu%28')")
wrong.wait("form + .bad", 'Cannot plot the query: "cpu(" is not a valid')
assert wrong.run("document.querySelector('[name=q]').value") == "cpu("
wrong.errors = [error for error in wrong.errors if "400" not in error]
PY
}

@test "the cluster is a grid of machines" {
    agent 1 --interval 300 --cluster-name shop
    agent 2 --interval 300 --cluster-name shop --join "$(at 1)"
    see <<'PY'
page = browser.open(home + "/cluster", width=360)
page.wait("p", "2 of 2 nodes are alive")
for name in "n1", "n2":
    page.until(page.find(".tile", name) + "?.textContent.includes('CPU')")
assert page.run("document.documentElement.scrollWidth") == 360, "nothing is wider than a phone"
page.click(".tile a", "n2")
page.wait("h1", "n2")
PY
}

@test "a machine that has left is removed by a click" {
    agent 1 --interval 300 --cluster-name shop
    agent 2 --interval 300 --cluster-name shop --join "$(at 1)"
    eventually holds 1 /v2/peers 'a["peers"][0]["is_alive"]'
    kill "${AGENTS[1]}"
    eventually holds 1 /v2/peers 'a["peers"][0]["has_left"]'
    see <<'PY'
page = browser.open(home + "/cluster")
page.wait("p", "1 of 1 nodes are alive")
page.wait("td", "left, unreachable for")
page.click("td button", "Remove")
page.wait("form", "n2 was removed.")
PY
    holds 1 /v2/peers 'a["peers"] == []'
}

@test "the page tells when the agent is gone, and goes on when it is back" {
    agent 1 --interval 300
    mkfifo gone back
    see <<'PY' 3>&- &
page = browser.open(home + "/alerts")
page.wait("h1", "Alerts")
open("gone", "w").close()
page.wait(".stale #state", "no response since")
open("back", "w").close()
page.until("!document.body.classList.contains('stale')")
page.errors.clear()  # of requests that nobody answered
PY
    local browser=$!
    read -r _ < gone || true
    kill "${AGENTS[0]}"
    wait "${AGENTS[0]}"
    read -r _ < back || true
    agent 1 --interval 300
    wait "$browser"
}

@test "the pages work below a path of a proxy, whether it removes the path or not" {
    agent 1 --interval 300 --proxy-path /tools/cantal/
    for way in strip keep; do
        port=$((20000 + RANDOM % 10000))
        python3 "$BATS_TEST_DIRNAME/../fixtures/proxy.py" "$port" "$(at 1)" /tools/cantal "$way" 3>&- &
        AGENTS+=($!)
        eventually curl -fs "http://127.0.0.1:$port/tools/cantal/v2/status"
        sed "s/PORT/$port/" > page <<'PY'
page = browser.open("http://127.0.0.1:PORT/tools/cantal/")
page.wait("h1", "n1")
page.wait(".legend li", "user")
page.click("h2 a", "all")
page.wait("h1", "Processes")
page.wait("tbody tr")
page.type("input[type=search]", "cantal-agent --host")
page.until("document.querySelectorAll('tbody tr').length === 1")
page.click("tbody td a")
page.wait(".legend li", "resident")
page.click("nav a", "API")
page.click("td a", "/v2/status")
page.until("document.body.textContent.includes('startup_time')")
assert page.run("location.pathname") == "/tools/cantal/v2/status"
PY
        see < page
    done
    [ "$(curl -s -o /dev/null -w '%{http_code} %{redirect_url}' "http://$(at 1)/tools/cantal")" = "308 http://$(at 1)/tools/cantal/" ]
}

@test "the first page tells whether all is well, and on which machine it is not" {
    mkdir well wrong
    echo 'built-in: false' | tee well/alerts.yaml > wrong/alerts.yaml
    agent 1 --interval 300 --cluster-name shop --config-dir "$PWD/well"
    agent 2 --interval 300 --cluster-name shop --config-dir "$PWD/wrong" --join "$(at 1)"
    PROGRAM=${AGENTS[1]}
    see <<'PY'
import os, signal
page = browser.open(home, width=360)
page.wait(".verdict.good", "No alerts on this node or the other node.")
assert page.run("[...document.querySelectorAll('header nav a')].every(a => a.getBoundingClientRect().right <= 360)"), "all of the menu is seen"
with open("wrong/alerts.yaml", "a") as file:
    file.write("rules: {old: {metric: uptime, above: 0}}\n")
os.kill(pid, signal.SIGHUP)
page.click(".verdict.bad a", "n2: old: metric=uptime is")
page.wait("h1", "n2")
page.click(".verdict a", "old: metric=uptime is")
page.wait("td", "critical")

# The Alerts page of the healthy node shows the other node's alert, and can silence it.
page = browser.open(home + "/alerts")
page.wait("h1", "Alerts on 2 nodes")
page.wait("#alerts td", "n2")
page.click("#alerts button", "Silence")
page.type("input[name=comment]", "<b>maintenance</b>")
page.click("form button", "Create silence")
page.wait("#alerts td", "silenced for")
page.wait("#silences td", "node=n2 rule=old")
page.wait("#silences td", "<b>maintenance</b>")
page.click("#silences button", "End now")
page.wait("#alerts button", "Silence")
with open(os.open("wrong/webhook", os.O_CREAT | os.O_WRONLY, 0o600), "w") as file:
    file.write("not a URL")
page.wait("p.bad", "n2: cannot deliver alerts to the webhook")
PY
}

@test "a double-click creates or ends one silence" {
    agent 1 --interval 300
    see <<'PY'
import time
page = browser.open(home + "/alerts")
SILENCES = "fetch('/v2/alerts').then(response => response.json()).then(({ silences }) => silences.length)"
page.run("window.confirm = () => true")

def double_click(selector, pause):
    x, y = page.point(selector)
    for count in 1, 2:
        for kind in "mousePressed", "mouseReleased":
            page.ask("Input.dispatchMouseEvent", type=kind, x=x, y=y, button="left", clickCount=count)
        time.sleep(pause)
    time.sleep(0.5)

# The second click arrives before the response to the first one, or after it.
for count, pause in enumerate([0, 0.4, 0], 1):
    page.type("input[name=application]", "shop")
    double_click("#silence button", pause)
    page.until(f"document.querySelectorAll('#silences tbody tr').length == {count}")
    assert page.run(SILENCES) == count
for count, pause in (2, 0.4), (1, 0):
    double_click("#silences td button", pause)
    page.until(f"document.querySelectorAll('#silences tbody tr').length == {count}")
    assert page.run(SILENCES) == count
page.wait("#silences td", "application=shop")
PY
}

@test "pages and subscriptions work behind nginx with TLS, set up as the manual says" {
    command -v nginx > /dev/null || skip 'no nginx here'
    agent 1 --interval 300
    openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test -keyout key.pem -out cert.pem 2> openssl.log
    cat > nginx.conf <<C
daemon off; master_process off; pid $PWD/nginx.pid; events {}
http {
    access_log off;
    $(for kind in client_body proxy fastcgi uwsgi scgi; do echo "${kind}_temp_path $PWD/$kind;"; done)
    server {
        listen $NET.9:8443 ssl; ssl_certificate $PWD/cert.pem; ssl_certificate_key $PWD/key.pem;
        $(sed -n '/^location \/cantal/,/^}/p' "$VAGGA_DOCS/cantal/http-api.md" | sed "s/127.0.0.1:22682/$(at 1)/")
    }
}
C
    nginx -e "$PWD/nginx.log" -c "$PWD/nginx.conf" 3>&- &
    AGENTS+=($!)
    eventually curl -kfs "https://$NET.9:8443/cantal/v2/status"
    sed "s/PROXY/$NET.9:8443/g" > page <<'PY'
browser.ask("Security.setIgnoreCertificateErrors", ignore=True)
page = browser.open("https://PROXY/cantal/")
page.wait(".legend li", "user")
page.click("nav a", "Cluster")
page.wait(".tile", "CPU")
said = page.run("""new Promise((done, fail) => {
    const socket = new WebSocket("wss://PROXY/cantal/graphql", "graphql-transport-ws"), send = one => socket.send(JSON.stringify(one));
    socket.onerror = () => fail(new Error("refused"));
    socket.onopen = () => send({type: "connection_init"});
    socket.onmessage = ({data}) => data.includes("connection_ack")
        ? send({type: "subscribe", id: "1", payload: {query: "subscription { status { version } }"}}) : done(data);
})""")
assert '"version"' in said and "error" not in said, said
PY
    see < page
}

# crowd COUNT: so many machines. n1 is asked, n2 and n3 are agents that are well, and all others say what n3 says.
crowd() {
    local n
    for n in 1 2 3; do
        mkdir "$n"
        echo 'built-in: false' > "$n/alerts.yaml"
        agent "$n" --cluster-name shop --config-dir "$PWD/$n" --join "$(at 1)"
    done
    at 3 > model
    python3 "$BATS_TEST_DIRNAME/../fixtures/crowd.py" shop "$NET" $(($1 - 3)) "$(at 1)" 2> crowd.log 3>&- &
    AGENTS+=($!)
    within 30 holds 1 /v2/peers 'sum(peer["is_alive"] for peer in a["peers"])'" == $1 - 1"
}

# Times are those of the page: when it asks, and what it waits for. How fast a busy machine answers is not counted.
# The agent waits only 400 ms for each node, so this test needs an idle host.
# bats test_tags=exclusive
@test "the first page tells of 300 machines, asks them every two seconds, and names one cause once" {
    crowd 300
    export SECOND=${AGENTS[1]} THIRD=${AGENTS[2]}
    see <<'PY'
import os, signal
def spoil(n, pid, rule):
    with open(f"{n}/alerts.yaml", "a") as file:
        file.write("rules: {%s: {metric: uptime, above: 0}}\n" % rule)
    os.kill(int(os.environ[pid]), signal.SIGHUP)
asked = "performance.getEntriesByType('resource').filter(one => one.name.endsWith('%s'))"
page = browser.open(home, width=360)
page.wait(".verdict.good", "No alerts on this node or the 299 other nodes.")
assert page.run(asked % "/v2/peers" + ".length") == 0, "the long list is not needed while all is well"
spoil(2, "SECOND", "old")
page.wait(".verdict.bad a", "n2: old: metric=uptime is")
spoil(3, "THIRD", "ancient")
page.wait(".verdict b", "299 problems")
assert page.run("[...document.querySelectorAll('.verdict a')].map(a => a.textContent.split(': metric')[0])") == [
    "m1: ancient", "also on 297 other nodes", "n2: old"]
assert page.run("document.documentElement.scrollWidth") == 360
page.until(asked % "/v2/cluster/query?wait=400" + ".length > 1")
rounds = page.run(asked % "/v2/cluster/query?wait=400" + ".map(one => [one.startTime, one.responseEnd])")
pauses = [after[0] - before[1] for before, after in zip(rounds, rounds[1:])]
assert 1900 < min(pauses) < 2900, pauses
assert page.run(asked % "/v2/peers" + ".length") == 1
page.click(".verdict a", "n2: old")
page.wait("h1", "n2")
PY
}

@test "a machine that hangs does not keep the first page from telling of the others" {
    crowd 20
    export SECOND=${AGENTS[1]}
    see <<'PY'
import os, signal
page = browser.open(home)
page.wait(".verdict.good", "No alerts on this node or the 19 other nodes.")
with open("hung", "w") as file:
    file.write("m10")
page.wait(".verdict.warn a", "m10: status unknown")
# Queries without a short timeout now stall, so a page that waits for them never updates, however fast the host is.
page.run("""{
    const send = fetch, resumed = new Promise(resolve => (window.resume = resolve));
    window.stalled = 0;
    window.fetch = (url, ...rest) => url.endsWith("/v2/cluster/query") ? (stalled++, resumed.then(() => send(url, ...rest))) : send(url, ...rest);
}""")
page.until("stalled")
page.run("performance.clearResourceTimings()")
with open("2/alerts.yaml", "a") as file:
    file.write("rules: {old: {metric: uptime, above: 0}}\n")
os.kill(int(os.environ["SECOND"]), signal.SIGHUP)
page.wait(".verdict.bad a", "n2: old: metric=uptime is")
durations = "performance.getEntriesByType('resource').filter(one => one.name.endsWith('/v2/cluster/query?wait=400')).map(one => one.duration)"
page.until(durations + ".length > 2")
# An agent that ignores `wait` would take its default of three seconds.
assert min(page.run(durations)) < 3000, page.run(durations)
assert page.run("import('/verdict.js').then(module => module.PAUSE)") <= 2
page.run("resume()")
os.remove("hung")
page.wait(".verdict b", "1 problem")
PY
    run -22 get 1 '/v2/cluster/query?wait=soon' -d '{"rules": {}}'
}

@test "compilers that live for less than a scan are the first line of the busiest" {
    command -v gcc > /dev/null || skip 'no gcc here'
    printf '#include <stdio.h>\nint main(void) { return puts("x"); }\n' > x.c
    cat > see.py <<'PY'
from browser import Browser
with Browser() as browser:
    page = browser.open("http://127.0.0.1:22682")
    page.until("/^(cc1|as|gcc)\\b.* exited/.test(document.querySelector('.columns td')?.textContent)")
PY
    # The agent sees nothing but the compilers: the browser is outside of its namespace of processes.
    # A compiler that gets 1 % of a CPU lives for several scans. The priority prevents that on a busy host, and so does the session
    # where the kernel divides the CPU between sessions first.
    cat > inside <<'B'
cantal-agent -c none -i 1000 2> agent.log &
setsid -w nice -n -10 sh -c 'while :; do gcc -O2 -c x.c; done'
B
    cat > alone <<'B'
ip link set lo up
unshare -mpf --mount-proc --kill-child sh inside &
trap "kill -KILL $!" EXIT
is_first() { cantal top | grep -A 1 COMMAND | grep -E ' (cc1|as|gcc)\b.* \(exited\)$'; }
within 20 is_first
python3 see.py
B
    PYTHONPATH=$BATS_TEST_DIRNAME/../fixtures unshare -n bash -e -c 'source "$1"; source ./alone' - "$BATS_TEST_DIRNAME/../wait.bash" 3>&-
}

@test "the first page does not say that all is well before all machines have answered" {
    crowd 20
    echo m2 m10 > hung
    see <<'PY'
page = browser.open(home)
import time
seen = set()
for _ in range(300):
    seen.add(page.wait(".verdict"))
    if any("problem" in text for text in seen):
        break
    time.sleep(0.1)
assert not any("No alerts" in text for text in seen), seen
page.wait(".verdict.warn a", "m10: status unknown")
page.click("nav a", "Cluster")
page.wait("p", "20 of 20 nodes are alive")
# On a busy host, other nodes miss the page's deadline too, and precede m10 by name.
page.until("""(tiles => {
    const names = tiles.map(tile => tile.querySelector("b").textContent);
    const firstHealthy = tiles.findIndex(tile => !tile.textContent.includes("status unknown") && !tile.matches(".silent"));
    return /^m[1-9]$/.test(names[firstHealthy]) && names.slice(0, firstHealthy).includes("m10");
})([...document.querySelectorAll(".tile")])""")
PY
}

@test "the page Graph begins with plots, and says what each metric is" {
    agent 1 --interval 300
    see <<'PY'
page = browser.open(home + "/graph")
for title in "CPU usage", "Memory", "Network":
    page.wait("figcaption", title)
page.wait(".legend li", "GiB")
page.until("(c => c.getContext('2d').getImageData(0, 0, c.width, c.height).data.some(byte => byte > 0))(document.querySelector('canvas'))")
# Only areas are filled.
page.run("(fill => { CanvasRenderingContext2D.prototype.fill = function () { this.canvas.dataset.filled = 1; fill.call(this); }; })(CanvasRenderingContext2D.prototype.fill)")
page.until("document.querySelector('canvas').dataset.filled")
assert page.run("document.querySelectorAll('canvas[data-filled]').length") == 1, "processors add up, and nothing else does"
top = "document.querySelector('%s').getBoundingClientRect().top"
assert page.run(top % "canvas") < min(900, page.run(top % "tbody")), "plots come first"
about = page.run("fetch('/v2/names').then(answer => answer.json())")["metrics"]
bare = [name for name, one in about.items() if not one.get("about")]
assert len(about) > 100
for name in bare:
    page.type("input[type=search]", f"{name} group=cantal")
    page.wait("tbody tr", f"{name}Agent metric")
page.type("input[type=search]", "memory.MemTotal")
page.wait("tbody td", about["memory.MemTotal"]["about"])
PY
}
