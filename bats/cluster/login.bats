# One login for the whole cluster.
# bats file_tags=root,young
bats_require_minimum_version 1.5.0
load machines.bash
load servers.bash
load deploy.bash

setup() { carriers_begin; }
teardown() { carriers_end; }

# remote NODE:PORT/PATH [CURL_OPTION…]: prints the body and then the status of a request from outside the cluster.
remote() { outside curl -s --noproxy '*' --max-time 60 -w ' %{http_code}' "http://$(machine_address "${1%%:*}"):${1#*:}" "${@:2}"; }

# responds PATTERN NODE:PORT/PATH [CURL_OPTION…]
responds() {
    local response
    response=$(remote "${@:2}")
    # shellcheck disable=SC2053 # The first argument is a pattern.
    [[ $response == $1 ]] || { echo "$2: ${response:0:500}"; return 1; }
}

@test "a cluster from init requires a login, and one login reaches every daemon through a follower" {
    servers_empty "$VAGGA_SOURCE" alpha beta
    servers_boot alpha beta
    on alpha verwalter init --owner /dev/stdin < ops.pub
    use_whole_disk alpha
    cp -p "$CLUSTER"/{alpha,beta}/etc/orchestration.key
    on beta verwalter join alpha
    configuration_new configuration
    outside "$CLUSTER/bin/verwalter" deploy configuration --configuration --to 10.77.0.11 --key ops
    # A healthy status needs the schedule and the health reports of the other node.
    for node in alpha beta; do took 60 on "$node" verwalter status; done
    leader=alpha follower=beta
    on alpha verwalter status | grep -q '^Leader  *alpha' || leader=beta follower=alpha

    # Anonymous clients get pages, but no data from any route, whether it is forwarded or not.
    for prefix in '' /v1/leader "/v1/node/$follower"; do
        responds '*<title>* 200' "$follower:8379$prefix/"
        responds '*<title>* 200' "$follower:8379$prefix/v1/cantal/alerts"
        responds '*requires a login* 401' "$follower:8379$prefix/v1/status"
        responds '*requires a login* 401' "$follower:8379$prefix/v1/cantal/metrics"
    done
    for table in 8379/v1/api 22682/v2/openapi.json; do
        daemon_curl beta "http://127.0.0.1:$table" | python3 -c 'import json, re, sys
table = json.load(sys.stdin)
if "paths" in table:
    table = [{"method": method.upper(), "path": path} for path, methods in table["paths"].items() for method in methods]
for route in table:
    if route.get("gives") != "page":
        print(route["method"], re.sub("{[^}]*}", "x", route["path"]))' > routes
        [ "$(wc -l < routes)" -gt 20 ]
        while read -r method path; do responds '* 401' "beta:${table%%/*}$path" -X "$method"; done < routes
    done
    websocket=(-H 'Connection: Upgrade' -H 'Upgrade: websocket')
    responds '* 401' beta:8379/v1/graphql "${websocket[@]}"
    responds '* 401' beta:22682/graphql "${websocket[@]}"

    # The read token allows reading, but no secrets and no actions.
    token=(-H "Authorization: Bearer $(on alpha cantal read-token)")
    responds '*node_load1* 200' beta:22682/metrics "${token[@]}"
    responds "*\"hidden\"* 200" "$follower:8379/v1/leader/v1/schedule" "${token[@]}"
    responds "*\"hidden\"* 200" "$follower:8379/v1/cantal/v2/processes" "${token[@]}"
    responds '* 401' "$follower:8379/v1/node/$follower/v1/events" "${token[@]}"
    responds '* 401' "$follower:8379/v1/leader/v1/force_render_all" -d null "${token[@]}"

    # A login from one node is valid for everything.
    url=$(on "$leader" verwalter login)
    login=(-H "Cluster-Login: ${url#*=}")
    responds '*only the leader* 503' "$follower:8379/v1/action" -d '{}' "${login[@]}"
    responds '{"registered":* 200' "$follower:8379/v1/leader/v1/action" -d '{}' "${login[@]}"
    responds "*\"hostname\":\"$leader\"* 200" "$follower:8379/v1/node/$leader/v1/cantal/v2/status" "${login[@]}"
    responds '????? 206' "$follower:8379/v1/leader/v1/log/index/latest" -r 0-4 "${login[@]}"
    responds '*unknown node* 404' "$follower:8379/v1/node/gamma/v1/status" "${login[@]}"
    run -0 remote "$follower:8379/v1/cantal/v2/cluster/query?wait=3000" -d '{"rules": {}}' "${login[@]}"
    [[ $output == *'"name":"alpha","values"'* && $output == *'"name":"beta","values"'* ]]

    # Commands work with the key from anywhere.
    on "$follower" verwalter nodes
    on "$follower" verwalter action '{}' --dry-run
    on alpha cantal query load_avg_1min --agent 10.77.0.12:22682
    on alpha cantal add-host --agent 10.77.0.12:22682 10.77.0.11:22682

    # Loopback is not a login, even for root, as which a reverse proxy may run.
    for path in 8379/v1/{status,events,leader/v1/events,cantal/metrics} 22682/{metrics,v2/processes}; do
        run -0 on "$follower" curl -s --noproxy '*' -w ' %{http_code}' "http://127.0.0.1:$path"
        [[ $output == *'cantal read-token'*' 401' ]]
    done
    run -1 on "$follower" setpriv --reuid 65534 --regid 65534 --clear-groups verwalter status
    [[ $output == *'run the command as root'* ]]
    run -1 outside "$CLUSTER/bin/verwalter" status --node 10.77.0.11
    [[ $output == *'run the command as root on a node, or pass --cluster-key'* ]]

    # The daemons ignore the probes of the port check.
    run -1 grep -i 'packet from' "$CLUSTER"/*/log/{cantal,verwalter}.log
}
