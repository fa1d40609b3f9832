#!/usr/bin/env bats
# Visitors' traffic to nginx on two servers: connection reuse, rollouts, certificates, published ports, metrics and the request log.
# alpha runs the host's Caddy, and beta runs a current one if bats/run could download it.
# bats file_tags=root,young,fixture:caddy,long
load shop
load nginx
load console
load faults

setup_file() {
    cluster_create alpha beta
    if [ -x "$VAGGA_FIXTURES/caddy/bin/caddy" ]; then
        on beta sh -ec 'rm /usr/bin/caddy; cat >/usr/bin/caddy; chmod 755 /usr/bin/caddy; systemctl restart caddy' <"$VAGGA_FIXTURES/caddy/bin/caddy"
    fi
    cluster_set_up
    console_allow_browser
    nginx_project dnsmasq etcd
    cat >>vagga.yaml <<'YAML'
      dns: !Command
        container: app
        ready: {tcp: 5353}
        run: exec dnsmasq --no-daemon --no-resolv --conf-file=/dev/null --port=5353 "--txt-record=version,$(cat www/version)"
YAML
    write_assets one
    commit "Serve with nginx"
    workstation verwalter new shop --domain shop.example.com
    shop _deploy || { show_logs; return 1; }
    within 60 serves one
    cp cluster/sandboxes/shop.yaml "$CLUSTER/sandbox"
}
teardown_file() { cluster_destroy; }
setup() { shop_reset; }
teardown() { shop_report; }

URL=https://shop.example.com

write_assets() {
    rm -rf www/*.css www/app
    mkdir www/app
    echo "$1" | tee "www/$1.css" >"www/app/$1.css"
    echo '<p>The start page' >www/index.html
    git add www
}

# configure [LINE…]: applies the original sandbox, with more lines under `application`, and with standard input appended.
configure() {
    local line
    cat "$CLUSTER/sandbox" - >cluster/sandboxes/shop.yaml
    for line; do sed -i "s|^application:|&\n  $line|" cluster/sandboxes/shop.yaml; done
    workstation verwalter new shop
}

# new_connections NODE [CURL_OPTION…]: prints how many of 1,000 requests were the first of their connection to nginx, and the seconds.
new_connections() {
    local start=$SECONDS
    https "$1" "$URL/uses?[1-1000]" --parallel --parallel-max 8 --no-progress-meter "${@:2}" >"$BATS_TEST_TMPDIR/uses" || return
    echo "$(grep -cx 1 "$BATS_TEST_TMPDIR/uses") $((SECONDS - start + 1))"
}

reuses_connections() {
    local count seconds
    read -r count seconds < <(new_connections "$@")
    echo "$count connections in $seconds seconds"
    [ "$count" -le $((50 * seconds)) ] && [ "$count" -lt 800 ]
}

# serving_nodes NODE: prints the number of nodes whose instances get the new connections of this node's Caddy.
serving_nodes() { https "$1" "$URL/instance?[1-6]" --data order | cut -d . -f 3 | sort -u | wc -l; }
has_no_connection() { [ "$(on "$1" ss --tcp --numeric state established dst "10.201.0.0/24:$2" | wc -l)" = 1 ]; }
metrics() { daemon_curl "$1" 'http://127.0.0.1:22682/metrics' | grep '^cantal_app_proxy'; }
logged() { cat "$CLUSTER"/*/log/lithos/stderr/shop.log | grep -c -- "$1"; }

@test "the nodes run two versions of Caddy" {
    [ -x "$VAGGA_FIXTURES/caddy/bin/caddy" ] || skip "a current Caddy needs micromamba"
    [ "$(on alpha caddy version)" != "$(on beta caddy version)" ]
}

@test "GET reuses connections, POST does not, and a failed GET is repeated only a few times" {
    for node in $NODES; do
        reuses_connections "$node"
        prints '^1000 ' new_connections "$node" --data order
        prints '^3$' on "$node" sysctl -n net.netfilter.nf_conntrack_tcp_timeout_time_wait
        # The first requests leave an idle connection. Two attempts over new connections follow.
        run ! https "$node" "$URL/abort-$node" "$URL/version?[1-200]"
        within 10 logged "/abort-$node"
        [ "$(logged "/abort-$node")" -le 3 ]
    done
}

@test "under constant load, Caddy replaces its connections every second" {
    for node in $NODES; do
        # The response is the number of requests that its connection has carried.
        run -0 https "$node" "$URL/uses?[1-120]" --rate 50/s
        [ "$(sort -n <<<"$output" | tail -n 1)" -le 55 ]
        within 2 has_no_connection "$node" 8000
    done
}

@test "Caddy's memory stays level in front of a service that closes each connection" {
    for node in $NODES; do
        https "$node" "$URL/close?[1-100]" --rate 20/s >/dev/null
        before=$(caddy_live_heap "$node")
        https "$node" "$URL/close?[1-400]" --rate 20/s >/dev/null
        [ $(($(caddy_live_heap "$node") - before)) -lt 150000 ]
    done
}

@test "a tunnel that loses large packets is avoided and named" {
    prints '^2$' serving_nodes alpha
    begin_small_mtu beta
    within 15 prints '^1$' serving_nodes alpha
    names_cause() { on alpha verwalter status | grep -E "$cause"; }
    within 30 names_cause
    end_small_mtu beta
    within 60 on alpha verwalter status
    within 30 prints '^2$' serving_nodes alpha
}

@test "an unhealthy instance loses its traffic, unless all instances are unhealthy" {
    sed -i '/:8000\/version/a\        health: {command: [test, "!", -e, /tmp/unhealthy], interval: 1s}' vagga.yaml
    echo 'restart-unhealthy: false' >>shop.deploy.yaml
    shop _deploy
    fail_checks() { on "$1" sh -c 'for pid in $(pgrep -x nginx); do touch "/proc/$pid/root/tmp/unhealthy"; done'; }
    within 30 prints '^2$' serving_nodes alpha
    fail_checks alpha
    for node in $NODES; do within 15 prints '^1$' serving_nodes "$node"; done
    fail_checks beta
    for node in $NODES; do within 15 prints '^2$' serving_nodes "$node"; done
    shop_reset
    shop _deploy
}

@test "a GET whose connection is refused waits for another instance" {
    for node in $NODES; do
        on "$node" nft 'add table inet fault; add chain inet fault rules { type filter hook output priority 0; };
            add rule inet fault rules tcp dport 8000 tcp flags syn / syn,ack numgen inc mod 3 < 2 reject with tcp reset'
        run https "$node" "$URL/version?[1-5]" --fail-early
        on "$node" nft delete table inet fault
        [ "$status ${#lines[@]}" = '0 5' ]
    done
}

@test "during a release, no request fails, and each page finds its assets" {
    load_start shop.example.com $NODES
    write_assets two
    # A slow start lengthens the time in which both releases run.
    sed -i 's/run: httpd/run: sleep 2; httpd/' vagga.yaml
    echo two >www/version
    background vagga --on shop _deploy
    run -0 workstation python3 "$SITE_FILES/page_loads.py" "$CLUSTER/ca/root.pem" "$CLUSTER/exit-code" \
        "$(machine_address alpha)" "$(machine_address beta)"
    background_wait
    load_stop
    # Both releases have served pages at the same time.
    contains "${lines[*]}" 'two one'
    for node in $NODES; do
        within 30 not on "$node" sh -c 'ls /run/verwalter-rollouts/*'
        prints '<center>nginx' https "$node" "$URL/one.css" --no-fail
    done
}

@test "requests appear in the metrics and in a log without credentials" {
    for node in $NODES; do
        https "$node" "$URL/app?token=hunter2&[1-7]" --user hunter2:hunter2 --cookie session=hunter2 --header 'X-Api-Key: hunter2' \
            --referer "$URL/?hunter2" >/dev/null
        within 30 prints '^cantal_app_proxy_responses_total\{.*application="shop".*status="3xx".*\} 7$' metrics "$node"
        prints '^cantal_app_proxy_duration_seconds_bucket\{.*application="shop".*le="\+Inf".*\} [1-9]' metrics "$node"
        within 10 prints "$node.* $CLUSTER_NET.1 GET shop.example.com/app 301 [0-9]+ B [0-9.]+ ms" shop _logs @requests
        not grep -r hunter2 "$CLUSTER/$node/log"
    done
    not prints @requests shop _logs
}

@test "sustained server errors appear in the status, in an alert and on the application's page, until they end" {
    local problem='beta returns server errors \(5xx\)'
    background curl -s --rate 4/s --connect-to "::$(machine_address beta):" "$URL/broken?[1-2000]"
    within 60 prints "$problem" shop _ps
    run -10 on alpha verwalter status
    # This page has never worked.
    within 30 prints "warning.*$problem.*shop/web" on beta cantal alerts
    console <<'PY'
page.wait(".verdict.bad", "returns server errors")
page.wait(".application.is-bad", "shop")
page.click(".verdict.bad a", "request log")
page.wait(".output", "/broken")
page.click(".tabs a", "Releases")
page.wait("#releases .pill.bad", "current, failing")
page.click(".tabs a", "Overview")
page.wait(".verdict.bad button", "View requests")
page.wait("#pages tbody tr", "GET /broken")
page.wait("figure", "Response time")
page.wait(".legend .c6", "server errors")
curves = page.run("Object.fromEntries([...document.querySelectorAll('figure')].flatMap(f => f.model.series.map(s => [s.name, s.values])))")
assert 1 < curves["server errors (5xx)"][-1] < 10 and 0 < curves["median"][-1] < 1, curves
PY
    background_stop
    is_healthy_after_visit() { https beta "$URL/version" && on alpha verwalter status; }
    within 60 is_healthy_after_visit
}

@test "published TCP and UDP ports reach the instances on every node, also after a release" {
    # A fixed source port keeps the flow alive across the release.
    query() {
        workstation python3 -c 'import socket, sys
client = socket.socket(type=socket.SOCK_DGRAM)
client.bind(("", 40000))
client.connect((sys.argv[1], 53))
client.settimeout(1)
client.send(b"id\1\0\0\1\0\0\0\0\0\0\7version\0\0\x10\0\1")
print(client.recv(512))' "$(machine_address "$1")"
    }
    fetch() { workstation curl -fs --max-time 5 --header 'Connection: close' "http://$(machine_address "$1"):8080/$2"; }
    not fetch alpha client
    configure 'ports: {8080: "web:8000", 53/udp: "dns:5353"}' </dev/null
    for node in $NODES; do
        run -0 fetch "$node" 'client?[1-6]'
        contains "$output" "$CLUSTER_NET.1"
        contains "$output" 10.201.
        within 10 query "$node"
    done
    release three
    # The service moves to another address.
    drained=$(node_of dns)
    on alpha verwalter drain "$drained"
    for node in $NODES; do within 10 prints three query "$node"; done
    on alpha verwalter drain --undo "$drained"
    configure </dev/null
    not fetch alpha client
    within 10 not query alpha
}

@test "a port that the node uses is not published" {
    on beta sh -c 'mkdir /run/own && echo own >/run/own/version && busybox httpd -p 2222 -h /run/own'
    run -11 configure 'ports: {2222: "web:8000"}' </dev/null
    contains "$output" 'cannot publish port 2222/tcp: a program of the node uses it'
    prints '^own$' workstation curl -s "http://$(machine_address beta):2222/version"
    configure </dev/null
}

@test "keep-alive applies connection reuse to all requests or to none" {
    configure <<<'sites: {shop.example.com: {keep-alive: all}}'
    for node in $NODES; do reuses_connections "$node" --data order; done
    configure <<<'sites: {shop.example.com: {keep-alive: none}}'
    for node in $NODES; do prints '^1000 ' new_connections "$node"; done
    configure </dev/null
}

@test "the text of the maintenance page stays text" {
    configure "maintenance: 'Back at 10. <b> \"{env.HOME}'" </dev/null
    for node in $NODES; do
        prints 'Back at 10. &#60;b&#62; &#34;&#123;env.HOME&#125;</p>503$' https "$node" "$URL/version" --no-fail --write-out '%{http_code}'
    done
    prints 'visitors get the maintenance page' shop _ps
    configure </dev/null
    https alpha "$URL/version"
}

@test "gRPC calls reach etcd through both versions of Caddy" {
    cat >>vagga.yaml <<'YAML'
      etcd: !Command
        container: app
        ready: {tcp: 2379}
        volumes: {/tmp: !Tmpfs {size: 300Mi}}
        run: [etcd, --data-dir=/tmp/etcd, "--listen-client-urls=http://0.0.0.0:2379", "--advertise-client-urls=http://etcd:2379"]
YAML
    shop _deploy
    workstation verwalter domains add shop live.example.com=etcd
    echo 'sites: {live.example.com: {grpc: true}}' >>cluster/sandboxes/shop.yaml
    workstation verwalter apply
    cp "$CLUSTER/workstation/hosts" "$BATS_TEST_TMPDIR/"
    etcdctl() { workstation etcdctl --endpoints https://live.example.com:443 --cacert "$CLUSTER/ca/root.pem" "$@"; }
    for node in $NODES; do
        echo "$(machine_address "$node") live.example.com" >"$CLUSTER/workstation/hosts"
        within 30 etcdctl put "$node" stored
        prints '^stored$' etcdctl get "$node"
        # An idle connection delays the exit of an old instance. Caddy 2.6 cannot close it.
        [[ $(on "$node" caddy version) == 2.6.* ]] || within 2 has_no_connection "$node" 2379
    done
    cp "$BATS_TEST_TMPDIR/hosts" "$CLUSTER/workstation/"
    configure </dev/null
}
