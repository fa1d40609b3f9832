# The login form in a browser, and the start-up check for a cluster key. bats/cluster/login.bats tests a whole cluster.
# bats file_tags=ranges
load verwalter.bash

setup() {
    setup_verwalter
    mkdir conf lib log
}
teardown() { end_verwalter; }

@test "a daemon without a cluster key listens only on loopback, also after it has run there" {
    [ ! -e /etc/orchestration.key ] || skip 'this host has a cluster key'
    agent 1 --storage-dir history
    start_verwalter
    eventually test -e lib/election.json
    kill "${AGENTS[@]}" "${DAEMONS[@]}"
    wait "${AGENTS[@]}" "${DAEMONS[@]}"
    [ -e history/history ]
    # The test's own network namespace keeps a faulty daemon from being reachable.
    isolated=(unshare --map-current-user --net timeout 20)
    for options in '--host 0.0.0.0' '--mesh 10.200.0.1'; do
        # shellcheck disable=SC2086 # An option and its value.
        run -3 "${isolated[@]}" verwalter $options --config-dir conf --storage-dir lib --log-dir log --override-machine-id "$(printf '%032x' 1)"
        [[ $output == *'without a cluster key; '*'openssl rand'* ]]
        # shellcheck disable=SC2086
        run -2 "${isolated[@]}" cantal-agent $options --storage-dir history
        [[ $output == *'without a cluster key; '*'openssl rand'* ]]
    done
}

@test "the login page accepts a link, and the login also opens cantal's pages" {
    command -v chromium > /dev/null || skip 'there is no chromium'
    (umask 077; echo 'the first secret of all' > key)
    agent 1 --cluster-name test --cluster-key key
    start_verwalter --cluster-key key
    eventually curl -fs "http://$NET.1:8379/"
    PYTHONPATH=$VAGGA_BATS/fixtures LINK=$(verwalter login --node "$NET.1" --cluster-key key) python3 - <<'PY'
import os, subprocess, time
from browser import Browser

link = os.environ["LINK"]
url = link.split("#")[0]
with Browser() as browser:
    page = browser.open("about:blank")
    page.ask("Page.navigate", url=url)
    for text, problem in [("nonsense", "not a login link"), ("1.00", "has expired")]:
        page.type(".login-page input", text)
        page.press("Enter")
        page.wait(".login-page .bad", problem)
    page.type(".login-page input", link)
    page.click(".login-page button", "Log in")
    page.click("header a", "Servers")
    page.wait("main", "n1")
    page.ask("Page.navigate", url=url + "v1/cantal/processes")
    page.wait("main", "--cluster-key")
    page.wait("h1", "Serversn1")
    page.click("header button", "Log out")
    page.wait(".login-page", "verwalter login")
    # Opening the link changes only the fragment of the URL.
    page.run(f"location.hash = {link.split('#')[1]!r}")
    page.wait(".login-page .bad", "was logged out")
    # A token depends only on the second in which it was created.
    time.sleep(1)
    link = subprocess.check_output(["verwalter", "login", "--cluster-key", "key"], text=True).strip()
    page.run(f"location.hash = {link.split('#')[1]!r}")
    page.wait("header button", "Log out")
    page.errors = [error for error in page.errors if "401" not in error]
PY
}
