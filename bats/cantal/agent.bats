# One agent: what it answers, and what cannot stop it.
# bats file_tags=ranges
load cantal.bash

setup() { setup_cantal; }
teardown() { end_cantal; }

# Root sees more of others.
# bats test_tags=refused,quick
@test "the machine and its processes are shown as JSON" {
    agent 1 --interval 200
    eventually holds 1 /v2/status 'a["series"] > 100 and a["processes"] > 1 and a["boot_time"] > 10**9'
    # Command lines come from the helper process, which a scan does not always wait for.
    eventually holds 1 /v2/processes "[p for p in a['all'] if p['pid'] == ${AGENTS[0]}][0]['cmdline'].startswith('cantal-agent\0--host')"
    holds 1 /all_metrics.json 'any(m["key"] == {"metric": "memory.MemTotal"} and m["value"] > 10**6 for m in a["metrics"])'
    # A rate: all processors together count a hundred ticks a second each.
    rule='{"series":{"source":"Fine","condition":["RegexLike","metric","^cpu\\.(user|nice|system|idle|iowait|irq|softirq|steal)$"]},
        "extract":["HistoryByNum",5],"functions":[["NonNegativeDerivative"],["Sum","Ignore"]]}'
    has_four_rates() {
        get 1 /v2/query -d "{\"rules\": {\"cpu\": $rule}}" > answer &&
            python3 -c "import json; assert len(json.load(open('answer'))['values']['cpu']['series'][0]['values']) >= 4"
    }
    eventually has_four_rates
    python3 -c "import json, os; v = json.load(open('answer'))['values']['cpu']['series'][0]['values']
assert len(v) == 4 and 0.5 < sum(v) / 4 / 100 / os.cpu_count() < 1.5, v"
}

@test "connections are shown by users and ports" {
    agent 1
    curl -s --max-time 3 "http://$(at 1)/v2/sockets" > answer
    python3 - "$PORT" <<'PY'
import json, os, sys
port = json.load(open("answer"))["passive"][str(os.getuid())][sys.argv[1]]
assert port["listeners"][0]["state"] == "LISTEN" and port["clients"], port
PY
}

# bats test_tags=quick
@test "the page is there, and the table of the API" {
    agent 1
    get 1 / -D head | grep -q '<script type="module" src="./machine.js">'
    grep -qi "^Content-Security-Policy: default-src 'none'" head
    get 1 /machine.js | grep -q 'from "./live.js"'
    get 1 /api | grep -q 'POST&nbsp;/v2/peers'
}

# bats test_tags=quick
@test "Prometheus gets the numbers under the names that it knows" {
    agent 1 --interval 200
    eventually holds 1 /v2/status 'a["series"] > 100'
    get 1 /metrics -D head > text
    grep -qi '^Content-Type: text/plain; version=0.0.4' head
    grep -q "^node_uname_info{sysname=\"Linux\",nodename=\"$(uname -n)\"" text
    grep -qE '^node_cpu_seconds_total\{cpu="0",mode="idle"\} [0-9.]+$' text
    grep -qE '^node_filesystem_avail_bytes\{.*mountpoint="/.*"\} [0-9]+$' text
    get 1 /metrics -H 'Accept: application/openmetrics-text;version=1.0.0' | tail -n 1 | grep -qx '# EOF'
}

@test "wrong usage is one line that says what is right" {
    run -2 --separate-stderr cantal-agent --host alpha
    [[ $stderr == *'--host alpha: expected an IP address'* ]]
    run -2 --separate-stderr cantal-agent --port 99999
    [[ $stderr == *'--port 99999: expected a number from 1 to 65535'* ]]
    run -2 cantal-agent --nonsense
    run -0 --separate-stderr cantal-agent --version
    [[ $output == *[0-9].[0-9]* && -z $stderr ]]
    run -0 --separate-stderr cantal-agent --help
    [[ $output == *--cluster-name* && -z $stderr ]]
    agent 1
    run -2 --separate-stderr cantal-agent --host "$NET.1"
    [ "${#stderr_lines[@]}" = 1 ]
    [[ $stderr == *"$(at 1): Address already in use"*'--host and --port'* ]]
}

# bats test_tags=quick
@test "it ends with 0 when it is asked to" {
    agent 1
    kill -TERM "${AGENTS[0]}"
    wait "${AGENTS[0]}"
    [ "$(log_lines 1)" = 0 ]
}

@test "requests that are none change nothing" {
    agent 1
    code() { curl -s -o body -w '%{http_code}' "http://$(at 1)$1" "${@:2}"; }
    [ "$(code /v2/query -d nonsense)" = 400 ]
    grep -q 'not valid JSON: expected .* at line 1 column 2' body
    [ "$(code /v2/peers -d '{"addr": "alpha:1"}')" = 400 ]
    [ "$(code /v2/peers -d "{\"addr\": \"$(at 2)\"}")" = 409 ]
    grep -q -e --cluster-name body
    head -c 70000 /dev/zero > large
    [ "$(code /v2/query --data-binary @large)" = 413 ]
    [ "$(code /v2/query -d '{}' -H 'Content-Length: -1')" = 400 ]
    [ "$(code /v2/query -d '{"rules": {}}' -H 'Transfer-Encoding: chunked')" = 200 ]
    [ "$(code /nowhere)" = 404 ]
    for path in /js/../../cantal-agent /css/%2e%2e/x /css/..%2fx /x%00y; do
        [[ $(code "$path" --path-as-is) == 40[04] ]]
    done
    [ "$(code /v2/status -X POST)" = 405 ]
    [ "$(code /v2/status -d '{}')" = 405 ]
    [ "$(code /v2/status -X DELETE)" = 405 ]
    [ "$(code /v2/query)" = 405 ]
    # The page of another site asks in the name of a reader.
    [ "$(code /v2/peers -H 'Origin: http://elsewhere' -d "{\"addr\": \"$(at 2)\"}")" = 403 ]
    get 1 /v2/status
}

@test "responses have the stable field names of /v2" {
    agent 1 --interval 100
    eventually holds 1 /v2/status 'a["self_report"]'
    python3 - "http://$(at 1)" <<'PY'
import json, sys, urllib.request
def get(path, body=None):
    return json.load(urllib.request.urlopen(sys.argv[1] + path, body, 5))
def has(answer, names):
    assert set(names.split()) <= set(answer), (names, answer)
status = get("/v2/status")
has(status, "version startup_time scan_duration storage boot_time self_report threads_report num_peers num_stale")
has(status["self_report"], "timestamp duration start_time system_uptime global_cpu_usage process_cpu_usage memory_rss memory_virtual "
    "gross_cpu_usage memory_swap memory_rss_peak memory_virtual_peak memory_swap_peak disk_read disk_write disk_cancelled "
    "io_read io_write io_read_ops io_write_ops")
own = status["self_report"]
assert 0 <= own["global_cpu_usage"] <= 100 and 10**6 < own["memory_rss"] <= own["memory_rss_peak"] < 10**8, own
processes = get("/v2/processes")
assert processes["boot_time"] == status["boot_time"]
has(processes["all"][0], "pid ppid uid gid name state vsize rss swap num_threads start_time start_timestamp user_time system_time "
    "child_user_time child_system_time cmdline read_bytes write_bytes cgroup")
assert [one["pid"] for one in processes["all"]] == sorted(one["pid"] for one in processes["all"])
sockets = get("/v2/sockets")
has(sockets, "global by_user passive active")
has(sockets["global"], "by_state rx_queue tx_queue")
# Closed connections belong to root, whoever has listened.
port = sys.argv[1].rpartition(":")[2]
server = [ports[port] for ports in sockets["passive"].values() if port in ports and ports[port]["listeners"]][0]
has(server, "stats listeners clients")
has(server["listeners"][0], "local_address remote_address state tx_queue rx_queue uid")
assert get("/v2/peers")["peers"] == []
PY
}

@test "many questions at once keep nobody else waiting" {
    agent 1 --interval 100
    eventually holds 1 /v2/status 'a["time"] - a["startup_time"] > 2000'
    python3 - "$NET.1" "$PORT" "${AGENTS[0]}" <<'PY'
import json, os, select, signal, socket, sys
body = json.dumps({"rules": {str(n): {"series": {"source": "Fine", "condition": ["Has", "metric"]}, "extract": ["HistoryByNum", 20],
    "functions": [["NonNegativeDerivative"], ["Sum", "Ignore"]]} for n in range(5)}})
request = "POST /v2/query HTTP/1.1\r\nHost: %s\r\nContent-Length: %d\r\n\r\n%s" % (sys.argv[1], len(body), body)
clients = [socket.create_connection((sys.argv[1], int(sys.argv[2])), 30) for _ in range(101)]
# The speed of this program must not matter: the agent finds all requests at once, and epoll keeps the order of the responses.
responses = select.epoll()
os.kill(int(sys.argv[3]), signal.SIGSTOP)
try:
    for client, text in zip(clients, [request] * 100 + ["GET /v2/peers HTTP/1.1\r\nHost: %s\r\n\r\n" % sys.argv[1]]):
        responses.register(client, select.EPOLLIN | select.EPOLLONESHOT)
        client.sendall(text.encode())
finally:
    os.kill(int(sys.argv[3]), signal.SIGCONT)
for client in clients:
    assert client.recv(15) == b"HTTP/1.1 200 OK"
answered = [fd for fd, _ in responses.poll(0)].index(clients[-1].fileno())
assert answered < 50, answered
PY
}

# bats test_tags=root
@test "without rights it shows what it may, and without a machine id it says so" {
    # The shell inside sees another machine-id.
    # shellcheck disable=SC2016
    unshare --mount --propagation private bash -c '
        [ ! -e /etc/machine-id ] || mount --bind /dev/null /etc/machine-id
        exec setpriv --reuid 23456 --regid 23456 --clear-groups cantal-agent --host "$1" --cluster-name shop --interval 100' _ "$NET.1" \
        2> 1.log 3>&- &
    AGENTS+=($!)
    eventually get 1 /v2/status
    grep -q 'machine-id.*a new random machine ID at each start' 1.log
    eventually holds 1 /v2/processes "[(p['uid'], p['rss'] > 0, p['read_bytes']) for p in a['all'] if p['pid'] == $BASHPID] == [(0, True, None)]"
}

# bats test_tags=root
@test "an agent at all addresses of IPv6 is reached by IPv4, too, and journald learns the levels of its lines" {
    [ -e /proc/net/if_inet6 ] || skip 'no IPv6 here'
    mkdir config
    echo 'rules: {full: {metric: x}}' > config/alerts.yaml
    cat > inner <<'S'
. "$VAGGA_BATS/wait.bash"
ip link set lo up
: > inner.log
(umask 077; echo 'correct horse battery' > key)
JOURNAL_STREAM=$(stat -c %d:%i inner.log) cantal-agent --host :: --cluster-key key --bind-localhost --config-dir config 2>> inner.log &
for address in '[::1]' 127.0.0.1 127.0.0.2; do eventually curl -fsg "http://$address:22682/"; done
grep -q '^<4>.*WARN.*rule full' inner.log
S
    unshare --net --pid --fork --kill-child --mount-proc bash -e inner 3>&-
}
