# examples/demo-scheduler on a terminal, as a person uses it. Each test builds the site and three machines anew.
# bats file_tags=root,young,network,long
bats_require_minimum_version 1.5.0
load ../wait.bash

setup() {
    cd "$BATS_TEST_TMPDIR" || return 1
    mkdir tmp
    : > demo.log
}

# person PYTHON: starts the demonstration, plays that, and sees that it ends with 0 and leaves nothing.
person() {
    { cat <<'PY'; cat; } > person.py
import re, subprocess
start("env", "MAKE=true", f"DEMO_LOG={os.getcwd()}/demo.log", f"TMPDIR={os.getcwd()}/tmp", os.environ["VAGGA_SOURCE"] + "/examples/demo-scheduler")

def waits_for(step):
    expect(f"press Enter for step {step}.", 600)
    expect("\n")
    until = time.monotonic() + 2
    while time.monotonic() < until:
        read(0.1)
    assert not state["seen"][state["from"]:], "it has not waited"

def in_shell(name, command):
    shell = re.search(r"sudo (\S+/shell)", state["seen"])[1]
    done = subprocess.run([shell, name], input=command, text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    assert done.returncode == 0 and "10.77." not in (done.stdout if name == "you" else ""), done.stdout
    return done.stdout
PY
    echo 'assert end(600) == 0' >> person.py
    python3 "$VAGGA_BATS/fixtures/terminal.py" person.py 3>&-
    [ -z "$(ls tmp)" ]
    within 5 is_over
}

is_over() { ! grep -lsa "DEMO_LOG=$PWD/demo[.]log" /proc/[0-9]*/environ; }

@test "the demonstration waits for Enter, and all that it prints stays on this machine" {
    person <<'PY'
from browser import Browser
expect("3. deploy the site and its reverse proxy", 600)
send("\n")  # too early
waits_for(4)
with Browser() as browser:
    for url in re.findall(r"http://\S+", state["seen"].partition("in your browser")[2]):
        page = browser.open(url)
        page.wait("body", "Hello from" if ":8010" in url else "Healthy" if ":8379" in url else "Busiest")
        links = page.run("[...document.links].map(a => a.hostname)")
        assert all(re.fullmatch(r"127\.0\.0\.\d+|\w+\.localhost", host) for host in links), links
        page.ask("Page.navigate", url="about:blank")
    page = browser.open("http://127.0.0.11:8379")
    page.click("header a", "Servers")
    page.click("#nodes a[href$='/beta/logs']")
    page.wait("h1", "Apply log of beta")
    page.errors.clear()
assert "alpha" in in_shell("beta", "verwalter_ctl nodes")
in_shell("you", re.search(r"you\$ (verwalter deploy .*ops)", state["seen"])[1])
assert "Hello from" in in_shell("you", "curl -s http://127.0.0.1:8010/")
assert "gamma" in in_shell("you", "verwalter_ctl nodes --node 127.0.0.11 --cluster-key ../cluster/alpha/etc/orchestration.key")
send("\n")
expect("Good morning from", 300)
waits_for(5)
send("\x04")  # the end of input goes on, too
expect("requests during both", 300)
waits_for(6)
send("\n")
expect("the site was reachable again", 300)
waits_for(7)
send("\n")
expect("press Ctrl-C to stop the demo", 400)
assert "10.77." not in state["seen"]
send("\x03")
PY
}

@test "Ctrl-C while a machine dies ends the demonstration, also when it is pressed twice" {
    person <<'PY'
for step in 4, 5, 6:
    waits_for(step)
    send("\n")
time.sleep(1)
send("\x03")
expect("stopping the cluster", 30)
time.sleep(0.2)
send("\x03")
PY
}

@test "the demonstration ends with its terminal" {
    person <<'PY'
waits_for(4)
os.close(state["fd"])
read = time.sleep
PY
}

@test "Ctrl-C while a version is deployed ends the demonstration" {
    person <<'PY'
waits_for(4)
send("\n")
expect("built in", 120)
send("\x03")
expect("stopping the cluster", 30)
PY
}
