# The pages in a browser, on a real daemon: what an operator sees, and what a press of a button does.
# bats file_tags=ranges,long
load verwalter.bash

setup() {
    command -v chromium > /dev/null || skip "there is no chromium"
    setup_verwalter
    mkdir -p conf/scheduler/v1 conf/templates/containers/v1 conf/runtime/shop lib log
    printf '%s\n' 'templates: {note: note.trm}' 'commands:' "- !Copy {src: '{{ files.note }}', dest: '$PWD/note', mode: 0644}" \
        > conf/templates/containers/v1/note.render.yaml
    echo '{{ daemons.web.image }}' > conf/templates/containers/v1/note.trm
    export PYTHONPATH="$VAGGA_BATS/fixtures" URL="http://$NET.1:8379"
}

teardown() { end_verwalter; }

buttons_example() {
    sed -n '/^<!-- test: file=buttons.lua -->$/,/^```$/{/^<!--/d;/^```/d;p}' "$VAGGA_DOCS/schedulers/lua-api.md"
}

daemon() {
    agent 1
    start_verwalter "$@"
    eventually curl -s --max-time 5 "$URL/"
}

@test "a button tells what it changes, and changes it; the example of the manual" {
    buttons_example > conf/scheduler/v1/main.lua
    for version in v1 v2; do echo 'fine: true' > "conf/runtime/shop/$version.yaml"; done
    daemon
    eventually grep -qx shop.v2 note
    python3 - <<'PY'
import os
from browser import Browser

with Browser() as browser:
    page = browser.open(os.environ["URL"])
    page.wait("td.good", "healthy")
    page.click("td a", "The shop")
    page.wait("h1", "v2")
    page.wait(".log", 'Role "shop" is applied')
    page.click("button", "Switch to v1")
    preview = page.wait("dialog .changes", "daemons.web.image")
    assert "shop on n1" in preview and "shop.v2 → shop.v1" in preview, preview
    # It has only been looked at.
    page.press("Escape")
    page.until("!document.querySelector('dialog')")
    assert open("note").read() == "shop.v2\n"
    # With the keyboard: what has opened the question does not answer it.
    page.run("[...document.querySelectorAll('button')].find(b => b.textContent == 'Switch to v1').focus()")
    page.press("Enter")
    page.wait("dialog .changes")
    assert page.run("document.activeElement.textContent") == "Cancel"
    page.click("dialog button", "Confirm")
    page.wait(".message", "done")
    page.wait("h1", "v1")
    page.wait("button", "Switch to v2")
PY
    eventually grep -qx shop.v1 note
}

# bats test_tags=system
@test "names are texts whatever is in them, and a role that fails is found" {
    echo "commands: [!Sh 'echo no disk; exit 3']" > conf/templates/containers/v1/note.render.yaml
    cat > conf/scheduler/v1/main.lua <<'LUA'
local evil = "<img src=x onerror=document.title='evil'>"
return { scheduler = function(state)
    for _, action in pairs(state.actions) do error("no " .. action.button.action) end
    local about = { template = "containers/v1", versions = { evil }, frontend = { kind = "version", title = evil, badge = evil, info = { [evil] = evil },
        shortinfo = { { "num", evil, evil } }, global_actions = { { id = "go", title = evil, confirm = evil } } } }
    local load = { series = { source = "Fine", condition = { "Eq", "metric", "load_avg_1min" } }, extract = { "HistoryByTime", 60000 }, functions = {} }
    return { query_metrics = { rules = { [evil .. ".load"] = load } }, roles = { [evil] = about }, changes = { evil }, nodes = { n1 = { roles = { [evil] = { daemons = { [evil] = { image = evil } } } } } } }
end }
LUA
    daemon
    eventually grep -q RoleError log/.index/latest
    python3 - <<'PY'
import os
from browser import Browser

EVIL = "<img src=x onerror=document.title='evil'>"
with Browser() as browser:
    for path in "/", "/logs":
        page = browser.open(os.environ["URL"] + path, width=360)
        page.wait("main .bad", EVIL)
        assert page.run("document.documentElement.scrollWidth <= innerWidth"), path
        page.click("td a", EVIL)
        page.wait(".log .bad", "ERROR")
        if path == "/":
            page.wait("figure", "load")
            page.wait("figure li", "n1")
        assert page.run("[document.images.length, document.title.startsWith('evil')]") == [0, False], path
    page = browser.open(os.environ["URL"])
    page.click("td a", EVIL)
    page.click("button", EVIL)
    page.wait("dialog .bad", "no go")
    assert page.run("document.images.length") == 0
    # That the scheduler refuses is an answer with status 500, of which the browser tells on its console.
    assert all("500" in error for error in page.errors), page.errors
    page.errors.clear()
PY
}

@test "the first page says what crashes, whatever its name is, and cantal's pages have the same menu" {
    echo 'return { scheduler = function() return { nodes = { n1 = { roles = { ["<i>"] = { template = "containers/v1",
        daemons = { web = { image = "<img src=x>" } } } } } } } end }' > conf/scheduler/v1/main.lua
    # As lithos writes them.
    python3 - <<'PY'
import struct, time
open("metrics.meta", "w").write('state 64: {"state":"<i>/<img src=x>.0"}\n')
text = b"restarting, exit code 1, 27 restarts, every 2 s"
open("metrics.values", "wb").write(struct.pack("=Q56s", int(time.time() * 1000), text))
PY
    daemon --lithos "$PWD/metrics"
    python3 - <<'PY'
import os
from browser import Browser

with Browser() as browser:
    page = browser.open(os.environ["URL"], width=360)
    page.wait(".problems", "<i>/<img src=x> on n1 is in a crash loop: exit code 1, 27 restarts")
    page.wait("td.bad", "is in a crash loop on n1")
    assert page.run("[document.querySelector('main img, main i'), document.documentElement.scrollWidth <= innerWidth]") == [None, True]
    HEADER = "[...document.querySelectorAll('header a')].map(a => [a.textContent, a.href])"
    header = page.run(HEADER)
    assert [title for title, _ in header] == ["verwalter", "Applications", "Servers", "Alerts", "History"], header
    page.click("header a", "Servers")
    page.wait("#nodes .pill.bad", "<i> is in a crash loop")
    assert page.run("[document.querySelector('main img, main i'), document.documentElement.scrollWidth <= innerWidth]") == [None, True]
    page.wait("#nodes .usage", "Memory")
    page.click("#nodes a", "n1")
    page.click(".tabs a", "Processes")
    page.wait("main h1", "Processes")
    page.wait(".server-header h1", "n1")
    page.wait("header [aria-current]", "Servers")
    assert page.run(HEADER) == header and page.run("document.title") == "Processes · verwalter"
    page.click("header a", "Alerts")
    page.wait("h2", "Silences")
    page.wait("header [aria-current]", "Alerts")
    assert page.run(HEADER) == header and page.run("document.querySelector('.tabs')") is None
    page.click("nav a", "History")
    page.wait("td", "<i>/<img src=x> on n1 is in a crash loop")
PY
}

@test "with a key a login reads logs and presses buttons, and no other port of the machine gets it" {
    (umask 077; echo 'the first secret of all' > key)
    buttons_example > conf/scheduler/v1/main.lua
    for version in v1 v2; do echo 'fine: true' > "conf/runtime/shop/$version.yaml"; done
    daemon --cluster-key key
    eventually grep -qx shop.v2 note
    cp "$(command -v verwalter)" verwalter_ctl
    LOGIN=$(./verwalter_ctl login --node "$NET.1" --cluster-key key) python3 - <<'PY'
import os
from browser import Browser

with Browser() as browser:
    page = browser.open(os.environ["LOGIN"])
    page.wait("td a", "The shop")
    assert page.run("[location.hash, document.cookie]") == ["", ""]
    page.click("td a", "The shop")
    page.wait(".log", 'Role "shop" is applied')
    page.click("button", "Switch to v1")
    page.wait("dialog .changes")
    page.click("dialog button", "Confirm")
    page.wait(".message", "done")
    page = browser.open(os.environ["URL"] + "/logs")
    page.click("td a", "shop")
    page.click("a", "Full log")
    page.wait("pre", 'Role "shop" is applied')
PY
    eventually grep -qx shop.v1 note
}

@test "the pages work below a path of a proxy" {
    buttons_example > conf/scheduler/v1/main.lua
    for version in v1 v2; do echo 'fine: true' > "conf/runtime/shop/$version.yaml"; done
    daemon --proxy-path /verwalter
    eventually grep -qx shop.v2 note
    for way in strip keep; do
        port=$((20000 + RANDOM % 10000))
        python3 "$VAGGA_BATS/fixtures/proxy.py" "$port" "$NET.1:8379" /verwalter "$way" 3>&- &
        proxy=$!
        eventually curl -fs "http://127.0.0.1:$port/verwalter/v1/status"
        URL="http://127.0.0.1:$port/verwalter/" python3 - <<'PY' || { kill $proxy; false; }
import os
from browser import Browser

with Browser() as browser:
    page = browser.open(os.environ["URL"])
    page.click("td a", "The shop")
    page.wait(".log", 'Role "shop" is applied')
    page.click("button", "Switch to v")
    page.wait("dialog .changes", "daemons.web.image")
    page.click("dialog button", "Confirm")
    page.wait(".message", "done")
    page.click("header a", "Alerts")
    page.wait("h2", "Silences")
    page.click("header a", "Servers")
    page.click("summary", "Advanced")
    page.click("a", "Apply log")
    page.wait("h1", "Apply log of n1")
PY
        kill $proxy
    done
}

@test "a page of your own runs its scripts and WebAssembly, and no script that gets into it later" {
    echo 'return { scheduler = function() return {} end }' > conf/scheduler/v1/main.lua
    mkdir -p conf/frontend/own/files
    printf '\0asm\1\0\0\0' > conf/frontend/own/files/empty.wasm
    printf '%s\r\n' '<!doctype html><meta charset=utf-8><link rel=icon href="data:,"><style>p { margin: 7px }</style>' '<p style="padding: 3px">wait</p>' \
        '<SCRIPT type="module">' 'await WebAssembly.instantiateStreaming(fetch("/~own/files/empty.wasm"));' \
        'document.querySelector("p").textContent = "läuft";' '</SCRIPT>' > conf/frontend/own/index.html
    daemon
    within 30 curl -fs -o /dev/null "$URL/v1/leader/v1/status"
    python3 - <<'PY'
import os
from browser import Browser

with Browser() as browser:
    browser.open(os.environ["URL"] + "/v1/leader/~own/").wait("p", "läuft")
    page = browser.open(os.environ["URL"] + "/~own/")
    page.wait("p", "läuft")
    assert page.run("(style => [style.margin, style.padding])(getComputedStyle(document.querySelector('p')))") == ["7px", "3px"]
    # The file is no font, but it is asked for.
    page.run("new FontFace('own', 'url(/~own/files/empty.wasm)').load().catch(() => null)")
    assert not page.errors, page.errors
    page.run("document.body.append(Object.assign(document.createElement('script'), {text: 'document.title = 1'}))")
    assert page.run("document.title") == "" and "Content Security Policy" in page.errors.pop()
PY
}

@test "the pages send the same requests for 3 nodes and for 300, and sort the nodes" {
    for nodes in 3 300; do
        echo "return { scheduler = function()
            local nodes, roles = {}, {}
            for number = 1, 10 do roles['role' .. number] = { version = 'v1', daemons = { web = { image = 'web.1', instances = 2 } } } end
            for number = 2, $nodes do nodes['n' .. number] = { roles = roles } end
            return { nodes = nodes }
        end }" > conf/scheduler/v1/main.lua
        python3 "$BATS_TEST_DIRNAME/simulated_agent.py" "$NET.1" "$nodes" 3>&- &
        DAEMONS+=($!)
        start_verwalter --debug-force-leader
        within 30 sh -c 'for route in schedule peers; do curl -fs "$URL/v1/$route" | grep -q "\"n$0\"" || exit; done' "$nodes"
        NODES=$nodes python3 - > "requests.$nodes" 2>&3 <<'PY'
import os, sys
from browser import Browser

with Browser() as browser:
    page = browser.open(os.environ["URL"])
    PATHS = "performance.getEntriesByType('resource').map(entry => new URL(entry.name).pathname)"
    page.wait("td a", "role10")
    page.until(PATHS + ".includes('/v1/cantal/v2/cluster/alerts')")
    print(sorted(set(page.run(PATHS))))
    page.click("header a", "Servers")
    page.wait("#nodes .usage")
    print(f"# {os.environ['NODES']} nodes: complete after {page.run('performance.now()'):.0f} ms", file=sys.stderr)
    page.click("#nodes th button", "Memory")
    assert page.wait("#nodes tbody .name") == "n" + os.environ["NODES"]
    page.until(PATHS + ".includes('/v1/cantal/v2/cluster/alerts')")
    print(sorted(set(page.run(PATHS))))
PY
        kill "${DAEMONS[@]}"
        wait "${DAEMONS[@]}" || true
        DAEMONS=()
    done
    grep -q /v1/status requests.3
    diff requests.3 requests.300
}

# Machines need host names of their own.
# bats test_tags=root
@test "a follower's page shows which machine has errors and which is silent, each once" {
    echo 'return { scheduler = function() local node = { roles = { shop = { template = "none/v1" } } }
        return { nodes = { n1 = node, n2 = node, n3 = node, n4 = node } } end }' > conf/scheduler/v1/main.lua
    # n4 is called so only by --hostname, of which followers hear nothing.
    cantal-agent() { exec unshare --uts sh -c 'hostname "$0" && exec cantal-agent "$@"' "$([ "$n" = 4 ] && echo other || echo "n$n")" "$@"; }
    for n in 1 2 3 4; do agent "$n" --cluster-name test --join "$(at 1)"; done
    for n in 1 2 3 4; do eventually holds "$n" /v2/peers 'len(a["peers"]) == 3'; done
    for n in 1 2 3 4; do
        mkdir "lib.$n" "log.$n"
        verwalter --config-dir conf --storage-dir "lib.$n" --log-dir "log.$n" --host "$NET.$n" --cantal "$(at "$n")" --hostname "n$n" \
            --override-machine-id "$(printf '%032x' "$n")" 2> "verwalter.$n.log" 3>&- &
        DAEMONS+=($!)
    done
    status() { curl -fs "http://$NET.$1:8379/v1/status.gron"; }
    ails() { [ "$(status "$1" | grep -c '^json.troubles.*kind = "errors"')" = 3 ]; }
    for n in 1 2 3 4; do within 30 ails "$n"; done
    leader=$(status 1 | sed -n 's/^json\.leader\.hostname = "n\(.\)"$/\1/p')
    other=$(((leader + 1) % 3 + 1))
    URL="http://$NET.$((leader % 3 + 1)):8379" OTHER=n$other PID=${DAEMONS[other - 1]} python3 - <<'PY'
import os, signal
from browser import Browser

other = os.environ["OTHER"]
with Browser() as browser:
    page = browser.open(os.environ["URL"] + "/servers")
    assert "has errors" in page.wait("#nodes tr:has(.pill.bad)", other)
    page.wait(".problems", f"failed on {other}")
    page.wait(".problems", "n4")
    assert f"--node {other}" not in page.wait(".problems")
    os.kill(int(os.environ["PID"]), signal.SIGKILL)
    assert page.wait("#nodes tr:has(.pill.bad)", "unreachable").startswith(other)
    assert page.wait(".problems", f"{other} is unreachable").count(f"{other} is unreachable") == 1
    page.errors.clear()  # of questions to the dead one
PY
}
