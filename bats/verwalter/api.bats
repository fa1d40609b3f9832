# What the daemon answers over HTTP, and what it makes of its disk.
# bats file_tags=ranges,quick
load verwalter.bash

setup() {
    setup_verwalter
    mkdir -p conf/{scheduler/v1,sandbox,runtime} lib/schedule log/web ext
    echo 'return { scheduler = function(state) return { fine = true } end }' > conf/scheduler/v1/main.lua
}

teardown() { end_verwalter; }

daemon() {
    start_verwalter
    eventually ask /v1/status
}

ask() { curl -s --path-as-is --max-time 5 "http://$NET.1:8379$1" "${@:2}"; }
# CODE PATH [OPTION…]
code() { [ "$(ask "$2" -o answer -w '%{http_code}' "${@:3}")" = "$1" ] || { echo "$2: not $1: $(cat answer)"; return 1; }; }

@test "what is on the disk at the start is served if it is whole, and not applied before there is a leader" {
    # No agent answers, so nobody leads.
    echo '{"timestamp": 5, "hash": "bf21a9e8fbc5a3846fb05b4fa0859e0917b2202f", "data": {"x": 1}, "origin": "11111111111111111111111111111111"}' \
        > lib/schedule/schedule.json
    daemon
    code 404 /v1/schedule
    grep -q 'schedule.json: .*hash' verwalter.log
    kill "${DAEMONS[0]}"
    wait "${DAEMONS[0]}"
    sed -i 's/{"x": 1}/{}/' lib/schedule/schedule.json
    daemon
    code 200 /v1/schedule
    grep -q '"data":{}' answer
    ask /v1/status.gron > status
    grep -qx 'json.schedule_id = null' status
    grep -qx 'json.leader = null' status
    grep -qx 'json.schedule_status = "unstable"' status
}

@test "requests are answered as they deserve" {
    agent 1
    printf 'log-dirs: {ext: %s/ext}\n' "$PWD" > conf/sandbox/logs.yaml
    printf 0123456789 > ext/a.log
    daemon
    eventually code 200 /v1/schedule
    code 400 /v1/action -d '{' -H 'Content-Type: application/json'
    code 405 /v1/force_render_all
    log=/v1/log/external/ext/a.log
    code 206 "$log" -H 'Range: bytes=-3'
    [ "$(cat answer)" = 789 ]
    code 206 "$log" -H 'Range: bytes=5-6'
    [ "$(cat answer)" = 56 ]
    code 416 "$log" -H 'Range: bytes=50-'
    code 403 /v1/log/external/etc/passwd
    code 404 /v1/log/external/ext/none
    run ! code 200 /v1/log/external/ext/../conf/scheduler/v1/main.lua
    run ! code 200 /v1/log/external/ext/%2e%2e/conf/scheduler/v1/main.lua
    ask /v1/status.gron | head -n 1 | grep -q '^json'
    [ "$(ask /v1/schedule.pretty | python3 -c 'import json, sys; print(json.load(sys.stdin)["data"])')" = "{'fine': True}" ]
}

@test "clients that speak HTTP in other ways than ours are understood" {
    (umask 077; echo 'the first secret of all' > key)
    agent 1
    start_verwalter --cluster-key key
    ask() { curl -s --max-time 5 -H "$(token_header key)" "http://$NET.1:8379$1" "${@:2}"; }
    eventually code 200 /v1/status -D head
    [ $(($(date +%s) - $(date -d "$(sed -n 's/^Date: //p' head | tr -d '\r')" +%s))) -lt 60 ]
    code 200 /v1/status -H 'Host:'
    code 200 / --request-target "http://$NET.1:8379/v1/status"
    grep -q '"hostname":"n1"' answer
    # The name in the address counts, also against pages of other sites.
    code 403 / --request-target http://other.example/v1/status -H 'Accept-Language: en'
    code 401 /v1/pending_actions -D head
    grep -q '^WWW-Authenticate: Cluster' head
}

@test "a key that stands twice in runtime/ is in the log, and no error" {
    printf 'image: a\nimage: b\n' > conf/runtime/shop.yaml
    agent 1
    daemon
    eventually code 200 /v1/schedule
    grep -q 'runtime/shop.yaml:2:1: duplicate key "image"' verwalter.log
    ask /v1/status | grep -q '"errors":{}'
}
