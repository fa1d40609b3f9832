# Drives verwalter's web UI in a browser on the workstation of shop.bash.

console_allow_browser() { workstation verwalter setup --yes --listen-also "$CLUSTER_NET.1/32"; }

# console [WIDTH]: runs the Python code on standard input. There, `page` shows the first page of a follower after a login, and
# `confirm(SELECTOR, TEXT)` presses a button and confirms its dialog. LOGIN is another login link than that of `verwalter login`.
console() {
    local follower login
    within 60 leader
    follower=$(running_nodes | grep -vx "$(leader)" | head -n 1)
    follower=${follower:-$(leader)}
    login=${LOGIN:-$(on "$follower" verwalter login --node "$(machine_address "$follower")")}
    workstation env PYTHONPATH="$SITE_FILES/../fixtures" TEST_TIMEOUT_SCALE="$((2 * ${TEST_TIMEOUT_SCALE:-1}))" python3 -B -c '
import sys
from browser import Browser

def confirm(selector, text):
    page.click(selector + ":enabled", text)
    page.click("dialog button", "Confirm")
    page.wait(".message .good")
    page.click(".message button")

def fits():
    return page.run("document.documentElement.scrollWidth <= innerWidth")

def reload():
    page.run("window.isOld = true")
    page.ask("Page.reload")
    page.until("!window.isOld")

with Browser(hosts=sys.argv[1]) as browser:
    page = browser.open(sys.argv[2], width=int(sys.argv[3]))
    page.wait("header button", "Log out")
    exec(sys.stdin.read())
' "$CLUSTER_NET.*" "$login" "${1:-1200}"
}

# console_link KEY: prints a login link of the key in $CLUSTER/home/KEY, for the first running node.
console_link() {
    local node
    node=$(running_nodes | head -n 1)
    background verwalter console --no-browser --to "ssh://$node" --key "$CLUSTER/home/$1"
    within 30 grep -q '#pass=' "$CLUSTER/output" || { cat "$CLUSTER/output" >&2; return 1; }
    background_stop
    echo "http://$(machine_address "$node"):8379/$(grep -o '#pass=.*' "$CLUSTER/output")"
}

# console_key KEY ACCESS
console_key() {
    ssh-keygen -q -t ed25519 -N '' -f "$CLUSTER/home/$1"
    workstation verwalter keys add "$CLUSTER/home/$1.pub" --console "$2"
}
