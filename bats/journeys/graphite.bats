#!/usr/bin/env bats
# The metrics of two applications in real Graphite, Prometheus and Chromium, with the cgroup names of real systemd.
# Set SCREENSHOTS to a directory to keep the chart and the page.
# bats file_tags=root,young,fixture:systemd,long
load ../systemd/servers

export TINY_VARIANT=tiny-compose

setup_file() {
    require_servers
    for program in carbon-cache graphite-manage prometheus chromium; do command -v "$program" >/dev/null || skip "needs $program"; done
    cluster_create alpha
    cp "$VAGGA_BATS/fixtures/counting-worker" worker.sh
    printf '%s\n' '#!/bin/sh' 'grep -q fixed ../version || printf "Status: 500 Broken\r\n"' 'printf "Content-Type: text/plain\r\n\r\n"' >www/cgi-bin/pay
    chmod +x www/cgi-bin/pay
    git add www
    cluster_set_up
    for name in shop blog; do
        application_create "$name" --data alpha
        app "$name" _deploy --version v1 || { show_logs; return 1; }
    done
}

teardown_file() { [ -z "${CLUSTER:-}" ] || cluster_destroy; }
setup() { shop_reset; HELPERS=(); }
teardown() {
    for pid in "${HELPERS[@]}"; do kill -KILL -- "-$pid"; wait "$pid" || true; done 2>/dev/null
    [ -n "${BATS_TEST_COMPLETED:-}" ] || tail -n 20 "$BATS_TEST_TMPDIR/helpers.log" || true
    shop_report
}

# start_helper COMMAND…: runs a program of the host in the server's network, until the test ends.
start_helper() {
    with_us env -C "$BATS_TEST_TMPDIR" nsenter --target "$(<"$CLUSTER/alpha/first")" --net "$@" 2>>"$BATS_TEST_TMPDIR/helpers.log"
    HELPERS+=($!)
}

in_server_network() { nsenter --target "$(<"$CLUSTER/alpha/first")" --net "$@"; }
request() { in_server_network curl -fsSG --noproxy '*' --max-time 30 "http://127.0.0.1:$1" "${@:2}"; }

# start_visitors APPLICATION COUNT: repeats one payment and COUNT other requests.
start_visitors() {
    local host=$1.example.com
    start_helper sh -c 'while sleep 0.5; do curl "$@"; done' _ -s --noproxy '*' --cacert "$CLUSTER/ca/root.pem" \
        --resolve "$host:443:$(machine_address alpha)" "https://$host/cgi-bin/pay" "https://$host/version?[1-$2]"
}

error_rate() {
    local responses="cantal.*.*.apps.$1.proxy.responses.status"
    echo "asPercent(sumSeries($responses.5xx), sumSeries($responses.*))"
}

# chart_shows TARGET CONDITION: the target is one series, and the jq condition holds for its values since $SINCE.
chart_shows() {
    request 8080/render -d format=json -d "from=$SINCE" --data-urlencode "target=$1" |
        jq "select(length == 1) | [.[0].datapoints[][0] | values] | debug | $2" | grep -qx true
}

carbon_names() { request 8080/metrics/index.json | jq -r '.[]'; }

@test "Prometheus selects the metrics of containers by application, service and release" {
    has_one_series() { request 9090/api/v1/query --data-urlencode "query=$1" | jq '.data.result | length' | grep -x 1; }
    echo "scrape_configs: [{job_name: cantal, scrape_interval: 3s, authorization: {credentials: '$(on alpha cantal read-token)'},
        static_configs: [{targets: ['127.0.0.1:22682']}]}]" \
        >"$BATS_TEST_TMPDIR/prometheus.yml"
    start_helper prometheus --config.file prometheus.yml --storage.tsdb.path data --web.listen-address 127.0.0.1:9090
    labels='application="blog", service="worker", instance="127.0.0.1:22682", exported_instance=""'
    within 90 has_one_series "cantal_app_cart_orders_total{$labels, release=\"v1\", method=\"card\"}"
    within 30 has_one_series "cantal_cgroup_cpu_seconds_total{$labels, release=\"v1\", cgroup=\"system.lithos.lithos.blog:worker.0\"}"
    within 30 has_one_series "cantal_app_processes_blog_worker_running{$labels}"
}

@test "Graphite plots the error rate of one application across a release" {
    start_helper "$VAGGA_BATS/fixtures/carbon-cache" 127.0.0.1
    start_helper "$VAGGA_BATS/fixtures/graphite-web" 127.0.0.1
    start_visitors shop 3
    start_visitors blog 9
    printf '%s\n' 'host: 127.0.0.1' 'interval: 2' 'enable-application-metrics: true' 'only: [apps.shop.*, apps.blog.*]' |
        install -D -m 644 /dev/stdin "$CLUSTER/alpha/etc/cantal/main.carbon.yaml"
    on alpha systemctl reload cantal
    SINCE=$EPOCHSECONDS orders='cantal.*.*.apps.shop.worker.groups.cart.orders.method.card'
    within 120 chart_shows "$(error_rate shop)" 'map(select(round == 25)) | length >= 3'
    within 60 chart_shows "$orders" 'add > 0'
    names=$(carbon_names) database=$(instances db)

    echo fixed >www/version
    shop _deploy --version v2
    released_at=$EPOCHSECONDS
    within 120 chart_shows "$(error_rate shop)" 'any(round == 25) and .[-3:] == [0, 0, 0]'
    chart_shows "$orders" 'min >= 0 and max < 4'
    SINCE=$released_at within 60 chart_shows "$orders" 'add > 0'
    SINCE=$released_at within 60 chart_shows "$(error_rate blog)" 'any(round == 10)'
    # A job is measured only if a scan coincides with it.
    diff <(grep -v migrate <<<"$names") <(carbon_names | grep -v migrate)
    chart=${SCREENSHOTS:-$BATS_TEST_TMPDIR}/cantal-graphite.png
    request 8080/render -d "from=$SINCE&width=800&lineMode=connected" -o "$chart" \
        --data-urlencode "target=alias($(error_rate shop), 'shop')" --data-urlencode "target=alias($(error_rate blog), 'blog')"
    head -c 4 "$chart" | grep -aq PNG

    for version in v1 v2; do prints "release=$version" on alpha cantal query orders application=shop --rate --by release --last 30m; done
    [ "$(instances db)" = "$database" ]
    prints 'shop:db' on alpha cantal query cgroup.cpu.usage service=db release=v2
}

@test "the page App metrics groups metrics and states, and every process has a name" {
    https alpha https://blog.example.com/version
    in_server_network env PYTHONPATH="$VAGGA_BATS/fixtures" python3 - "${SCREENSHOTS:-$BATS_TEST_TMPDIR}" "$(on alpha cantal login)" <<'PY'
import sys
from browser import Browser
with Browser() as browser:
    page = browser.open(sys.argv[2].replace("/#", "/applications#"))
    row = page.wait("#blog-metrics tbody tr", "method=card")
    assert "worker.0" in row and "v1" in row, row
    page.wait("#shop-states tbody tr", "waiting for orders")
    page.picture(sys.argv[1] + "/cantal-applications.png")
    page.click("summary", "proxy")
    page.wait("#blog-built-in tbody tr", "status=5xx")
    page.picture(sys.argv[1] + "/cantal-applications-proxy.png")
PY
    within 30 not on alpha pgrep -x exe
}
