#!/usr/bin/env bats
# Good and bad releases of gunicorn and a worker behind the project's own nginx. The project has no health check.
# bats file_tags=root,young,long
load ../applications/shop
load ../applications/real-programs

setup_file() {
    cluster_create alpha
    cluster_set_up
    git rm -q vagga.yaml shop.deploy.yaml
    gunicorn_images
    mkdir app
    cat >app/site_app.py <<'PY'
import time

VERSION = "one"
if VERSION == "silent":
    time.sleep(600)


def application(environ, start_response):
    # The home page keeps working, so only the visitors' requests show a fault.
    if VERSION == "hanging" and environ["PATH_INFO"] != "/":
        time.sleep(600)
    if VERSION == "failing" and environ["PATH_INFO"] != "/":
        raise RuntimeError("broken release")
    if VERSION == "missing" and environ["PATH_INFO"] != "/":
        start_response("404 Not Found", [])
        return []
    if VERSION == "homeless" and environ["PATH_INFO"] == "/":
        raise RuntimeError("broken home page")
    body = environ["wsgi.input"].read() or VERSION.encode() + b"\n"
    start_response("200 OK", [("Content-Length", str(len(body)))])
    return [body]
PY
    cat >compose.yaml <<'YAML'
services:
  proxy:
    build: {context: ., dockerfile: Dockerfile.proxy}
    command: nginx -e stderr -c /nginx.conf
    ports: ["8080:8080"]
    depends_on: [app]
  app:
    build: .
    command: python -m gunicorn --bind 0.0.0.0:8000 --workers 2 site_app
    expose: [8000]
    stop_grace_period: 2s
  worker:
    build: .
    command: sh -c 'trap exit TERM; while sleep 1; do :; done'
YAML
    commit "Serve with nginx and gunicorn"
    workstation verwalter new shop --domain shop.example.com
    shop _deploy || { show_logs; return 1; }
    within 60 serves one
}
teardown_file() { cluster_destroy; }

# The visitors arrive before the release, so that the node has seen the pages work.
setup() {
    shop_reset
    RUNNING=$(https alpha https://shop.example.com/version)
    REQUESTS_PER_SECOND=20 load_start shop.example.com alpha
    within 60 prints '^(healthy|release_failed)$' application_state
}
teardown() { shop_report; }

application_state() { shop _ps --json | jq -r .state; }

release_gunicorn() {
    sed -i "s/^VERSION = .*/VERSION = \"$1\"/" app/site_app.py
    shop _deploy
}

# has_served_for SECONDS: the request log has only successes since then, in each second. The load pauses between two tests.
has_served_for() {
    jq -es --argjson secs "$1" 'map(select(.ts > now - $secs - 3)) | all(.status == 200) and (map(.ts | floor) | unique | length) >= $secs + 1' \
        "$CLUSTER/alpha/log/verwalter-requests/shop.log"
}

# Prints the seconds between the sending of the first and of the last failed request.
failure_duration() { grep -oP 'sent at \K[0-9]+' "$CLUSTER/load.log" | jq -es 'max - min'; }

# failures_end_within SECONDS
failures_end_within() { [ "$(failure_duration)" -lt $(($1 * ${TEST_TIMEOUT_SCALE:-1})) ]; }

@test "a good release behind nginx loses no request" {
    local proxy worker
    proxy=$(instances proxy) worker=$(instances worker)
    release_gunicorn two
    serves two
    load_stop
    [ "$(instances proxy)" = "$proxy" ]
    shares_no_line "$worker" "$(instances worker)"
}

@test "a release behind nginx that accepts no connection is rolled back with the reason, and loses no request" {
    sed -i 's/0.0.0.0:8000/127.0.0.1:8000/' compose.yaml
    run -10 release_gunicorn dead
    contains "$output" 'listens on 127.0.0.1:8000 only'
    serves "$RUNNING"
    load_stop
}

@test "a release behind nginx that breaks the home page has responded, and stays" {
    run -11 release_gunicorn homeless
    prints 'https://shop.example.com/ returns status 500, but worked before.*vagga rollback --on shop' echo "${lines[*]}"
    serves homeless
    shop rollback
    within 10 serves "$RUNNING"
}

# bats test_tags=system
@test "a release behind nginx whose visitors get errors stays, and names the page and the rollback" {
    run -11 release_gunicorn failing
    prints '(GET /version|POST /cgi-bin/echo) .*it keeps running.*vagga rollback --on shop' echo "${lines[*]}"
    holds_for 10 not serves "$RUNNING"
    shop rollback
    serves "$RUNNING"
}

@test "a release whose pages return 404 is unstable and raises one alert, until a later release succeeds" {
    run -11 release_gunicorn missing
    prints '(GET /version|POST /cgi-bin/echo) returns status 404, but worked before' echo "$output"
    within 120 prints 'is unstable: .* returns status 404.*vagga rollback --on shop' on alpha cantal alerts
    run on alpha cantal alerts
    [ "$(grep -c 'status 404' <<<"$output")" -eq 1 ]
    release_gunicorn repaired
    within 60 not prints 'status 404' on alpha cantal alerts
}

@test "with rollback-on-errors: always, a release whose requests hang is rolled back within a minute" {
    echo 'rollback-on-errors: always' >shop.deploy.yaml
    within 60 has_served_for 12
    # Without spare threads, the hanging requests would also block the home page.
    sed -i 's/--workers 2/--threads 200/' compose.yaml
    run -10 release_gunicorn hanging
    prints 'was rolled back: .*(GET /version|POST /cgi-bin/echo)' echo "$output"
    within 10 serves "$RUNNING"
    run ! load_stop
    failures_end_within 60
}

# gunicorn listens before it has loaded the application, so a slow start and a complete hang look alike.
@test "a release behind nginx that answers no request gets a minute to start, and is rolled back within another" {
    within 60 has_served_for 12
    run -10 release_gunicorn silent
    contains "$output" 'https://shop.example.com does not respond'
    within 10 serves "$RUNNING"
    run ! load_stop
    [ "$(failure_duration)" -ge 60 ]
    failures_end_within 120
}
