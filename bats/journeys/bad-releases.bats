#!/usr/bin/env bats
# The node requests the home page of a new instance. The public service is gunicorn, without a health check.
# bats file_tags=root,young
load ../applications/shop
load ../applications/real-programs
load ../applications/guestbook

setup_file() {
    cluster_create alpha
    cluster_set_up
    guestbook_project <<<"services: {web: {build: ., command: $GUNICORN, ports: ['8000:8000']}}"
    guestbook_deploy
}
teardown_file() { cluster_destroy; }

setup() {
    shop_reset
    shop deploy
    serves one
}
teardown() { shop_report; }

start_bad_release() {
    edit_code broken 500
    background vagga deploy --on shop
    within 120 has_instances 2 web
}

# bats test_tags=long
@test "without visitors, a release whose home page redirects to a failing page is rolled back" {
    run -10 release_code broken broken-login
    contains "$output" 'https://shop.example.com/login returns status 500'
    serves one
}

@test "a home page that changes to 404 or redirects endlessly is rolled back, and loses no request" {
    start_visitors
    run -10 release_code moved 404
    contains "$output" 'https://shop.example.com/ returns status 404'
    contains "$output" 'vagga deploy --on shop --accept broken-home-page'
    run -10 release_code looping redirect-loop
    contains "$output" 'https://shop.example.com/ redirects endlessly'
    serves one
    load_stop
}

# bats test_tags=long
@test "a release that listens on another port is rolled back, and the reason names that port" {
    sed -i 's/0.0.0.0:8000/0.0.0.0:8080/' compose.yaml
    echo 'timeout: {web: 15s}' >shop.deploy.yaml
    run -10 shop deploy
    prints 'rolled back: .*nothing listens on port 8000, but the service listens on port 8080' shop releases
}

# bats test_tags=long
@test "a release that requires a login stays" {
    release_code private login-required
    serves private
}

# bats test_tags=long
@test "a home page that has failed before proves nothing" {
    edit_code two broken-home
    shop deploy --accept broken-home-page
    run -0 release_code three broken-home
    contains "$output" 'did not work before the release either'
    serves three
}

@test "a release with a syntax error loses no request" {
    start_visitors
    echo 'def' >>app/guestbook.py
    run -10 shop deploy
    load_stop
    [[ $output == *SyntaxError*'Visitors get the earlier release'*'deploy again'* && ${lines[-1]} == 'shop v'*' was rolled back to '* ]]
    [ "$(own_lines)" -le 30 ]
}

# bats test_tags=long
@test "deploy prints a line for each phase, in colour on a terminal, and repeats no fact" {
    run -0 release_code two
    [ "$(own_lines)" -le 10 ]
    [[ $output == *'update service web'*'uploaded '*'rolled out on alpha'* && $output != *'public service'* ]]
    sed -i 's/build: \./&, cap_add: [NET_RAW]/' compose.yaml
    echo 'ignore: ["cap_add:web=NET_RAW"]' >shop.deploy.yaml
    run -0 release_code three
    [[ $output != *warning* && $output != *'public service'* ]]
    run -0 shop deploy --verbose
    [[ $output == *'public service: web'*'AN UPDATE'* ]]
    cat >"$CLUSTER/phases.py" <<'PY'
start("vagga", "deploy", "--on", "shop")
size(80, 50)
screen = on_screen(lambda lines: any(" is running: " in line for line in lines), 120)
assert end() == 0 and "\x1b[J" in state["seen"]
assert any(line.startswith("✔ rolled out on alpha (") for line in screen) and not any("waiting for" in line for line in screen), screen
assert ("\x1b[32mshop v" in state["seen"]) == (not os.environ["NO_COLOR"]), state["seen"]
PY
    for no_color in '' 1; do
        edit_code "colour$no_color"
        workstation env TERM=xterm NO_COLOR="$no_color" python3 "$VAGGA_BATS/fixtures/terminal.py" "$CLUSTER/phases.py"
    done
}

@test "an outage with several alerts is one notification, which names the service and the page" {
    local notified=$CLUSTER/alpha/lib/cantal/notified
    # The alerts about the bad releases of other tests would count as a part of this outage.
    within 180 not prints 'crash-loop|not-ready|request-path-broken|application-failing' on alpha cantal alerts
    echo 'run: echo "$CANTAL_STATE $CANTAL_TEXT" | grep -v release-rolled-back >>/var/lib/cantal/notified; true' |
        install -D -m 644 /dev/stdin "$CLUSTER/alpha/etc/cantal/alerts.yaml"
    on alpha systemctl restart cantal
    echo 'rollback-on-errors: false' >shop.deploy.yaml
    release_code two broken-home
    background curl -s --rate 4/s --connect-to "::$(machine_address alpha):" 'https://shop.example.com/?[1-2000]'
    is_crash_looping() { on alpha sh -c 'kill -KILL $(pgrep -f "gunicorn --bin[d]")'; sleep 1; prints crash-loop on alpha cantal alerts; }
    within 60 is_crash_looping
    within 60 prints request-path-broken on alpha cantal alerts
    within 30 grep '^critical .*requests to shop/web, most often for GET /' "$notified"
    holds_for 15 prints '^1$' grep -c . "$notified"
}

# bats test_tags=long
@test "a fix replaces a bad release whose deployment was interrupted, and loses no request" {
    start_visitors
    start_bad_release
    background_stop
    release_code fixed
    serves fixed
    load_stop
}

# bats test_tags=long
@test "after a power failure during a bad release, the old instance is gone, so the release stays until a rollback" {
    start_bad_release
    background_stop
    machine_kill alpha
    server_boot alpha
    within 150 prints 'is unstable: .*returns status 500.*vagga rollback --on shop' shop ps
    shop rollback
    serves one
}
