# Agents that find each other.
# bats file_tags=ranges
load cantal.bash

setup() { setup_cantal; }
teardown() { end_cantal; }

join() { get "$1" /v2/peers -d "{\"addr\": \"$(at "$2")\"}"; }
sees() { holds "$1" /v2/peers "sorted(p['name'] for p in a['peers'] if p['is_alive']) == '$2'.split()"; }

# bats test_tags=quick
@test "three agents know each other after each was told of one" {
    for n in 1 2 3; do agent "$n" --cluster-name shop; done
    join 2 1
    join 3 1
    eventually sees 1 'n2 n3'
    eventually sees 2 'n1 n3'
    eventually sees 3 'n1 n2'
    # What verwalter relies on.
    holds 2 /v2/peers "all(isinstance(p[k], str) for p in a['peers'] for k in ['id', 'hostname', 'name', 'primary_addr'])"
    holds 2 /v2/peers "sorted(p['primary_addr'] for p in a['peers']) == ['$(at 1)', '$(at 3)']"
    holds 2 /v2/peers "all(0 <= p['last_report_direct'] - p['known_since'] < 60000 for p in a['peers'])"
    holds 2 /v2/status 'a["num_peers"] == 2 and a["num_stale"] == 0'
}

@test "machines that all have the same list find each other, in whatever order they start" {
    list=(--cluster-name shop --join "$(at 1)" --join "$(at 2)")
    agent 2 "${list[@]}"
    agent 3 "${list[@]}"
    agent 1 "${list[@]}"
    for n in 1 2 3; do eventually holds "$n" /v2/status 'a["num_peers"] == 2'; done
    eventually sees 3 'n1 n2'
}

@test "others, twins and nonsense are left out with a line each" {
    agent 1 --cluster-name shop
    agent 2 --cluster-name bank
    agent 3 --cluster-name shop --override-machine-id "$(printf '%032x' 1)"
    join 2 1
    join 3 1
    for _ in $(seq 50); do
        printf 'nonsense' > "/dev/udp/$NET.1/$PORT"
        head -c 9000 /dev/zero > "/dev/udp/$NET.1/$PORT"
    done
    eventually grep -q 'belongs to another cluster, "bank"' 1.log
    eventually grep -q 'has the same machine ID as this node' 1.log
    eventually grep -q 'malformed gossip packet' 1.log
    holds 1 /v2/peers 'a["peers"] == []'
    [ "$(log_lines 1)" = 3 ]
}

# bats test_tags=quick
@test "with a cluster key only those that have it are heard" {
    (umask 077; echo 'correct horse battery' > key; echo 'another horse battery' > other)
    agent 1 --cluster-name shop --cluster-key key
    agent 2 --cluster-name shop --cluster-key key --join "$(at 1)"
    agent 3 --cluster-name shop --cluster-key other --join "$(at 1)"
    agent 4 --cluster-name shop --join "$(at 1)"
    eventually sees 1 n2
    eventually sees 2 n1
    eventually grep -q 'is not signed with this node.s cluster key' 1.log
    holds 1 /v2/status 'a["num_peers"] == 1'
    holds 3 /v2/status 'a["num_peers"] == 0'
    holds 4 /v2/status 'a["num_peers"] == 0'
}

@test "a host that does not answer is shown as pending" {
    agent 1 --cluster-name shop
    join 1 9
    holds 1 /v2/peers "a['pending'][0]['addr'] == '$(at 9)'"
    agent 9 --cluster-name shop
    eventually sees 1 n9
    holds 1 /v2/peers 'a["pending"] == []'
}

# bats test_tags=quick
@test "any machine answers for all" {
    for n in 1 2 3; do agent "$n" --cluster-name shop --join "$(at 1)" --interval 200; done
    eventually sees 3 'n1 n2'
    rules='{"rules": {"q": {"series": {"source": "Fine", "condition": ["Eq", "metric", "load_avg_1min"]}, "extract": ["HistoryByNum", 2], "functions": []}}}'
    has_two_samples() { get "$1" /v2/query -d "$rules" | python3 -c 'import json, sys; assert len(json.load(sys.stdin)["values"]["q"]["times"]) == 2'; }
    for n in 1 2 3; do eventually has_two_samples "$n"; done
    get 3 /v2/cluster/query -d "$rules" > all.json
    python3 -c 'import json; a = json.load(open("all.json"))["machines"]; assert [(int(id), len(v["values"]["q"]["series"][0]["values"])) for id, v in sorted(a.items())] == [(1, 2), (2, 2), (3, 2)], a'
}

# The first agent has ten passes without a long pause.
holds_passes() {
    get 1 /v2/query -d '{"rules": {"q": {"series": {"source": "Fine", "condition": ["Eq", "metric", "load_avg_1min"]}, "extract": ["HistoryByNum", 10], "functions": []}}}' |
        python3 -c 'import json, sys; t = json.load(sys.stdin)["values"]["q"]["times"]; assert len(t) == 10 and t[0] - t[-1] < 9000, t'
}

@test "a flood of packets stops neither answers nor measuring" {
    agent 1 --cluster-name shop --interval 200
    agent 2 --cluster-name shop --join "$(at 1)"
    eventually sees 1 n2
    python3 - "$NET.1" $PORT > sent 3>&- <<'P' &
import socket, sys, time
to = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
to.connect((sys.argv[1], int(sys.argv[2])))
end, count = time.monotonic() + 3, 0
while time.monotonic() < end and count < 150000:
    try:
        to.send(b"\x82\x64Ping\xa0")
    except OSError:
        pass
    count += 1
print(count)
P
    flood=$!
    for _ in 1 2 3 4 5; do get 1 /v2/status > /dev/null; done
    wait "$flood"
    [ "$(cat sent)" -gt 1000 ]
    sees 1 n2
    # Every pass is there, late ones among them.
    eventually holds_passes
    [ "$(log_lines 1)" -le 3 ]
}

# A question of 1 to 2 is answered. The key is that of 1.
talks() {
    local pongs
    pongs=$(get 1 /v2/peers | python3 -c 'import json, sys; print(sum(p["pongs_received"] for p in json.load(sys.stdin)["peers"]))')
    cantal add-host --agent "$(at 1)" --cluster-key key1 "$(at 2)"
    eventually holds 1 /v2/peers "a['peers'][0]['pongs_received'] > $pongs"
}

# Files of one agent, which reads them now instead of in a few seconds.
renewed() { kill -HUP "${AGENTS[$1 - 1]}"; }

@test "a cluster changes its key while all agents run" {
    (umask 077; echo 'correct horse battery' | tee key1 > key2; echo 'a newer horse battery' | tee key1.new > key2.new)
    mkdir -m 700 later
    mv key*.new later/
    agent 1 --cluster-name shop --cluster-key key1
    agent 2 --cluster-name shop --cluster-key key2 --join "$(at 1)"
    eventually sees 1 n2
    for n in 1 2; do mv later/key$n.new .; renewed $n; done
    talks
    for n in 1 2; do
        mv key$n key$n.old
        mv key$n.new key$n
        renewed $n
        talks
    done
    for n in 1 2; do rm key$n.old; renewed $n; done
    talks
    run -1 grep 'not signed' 1.log 2.log
    # A file that is wrong changes nothing.
    cp -p key1 right
    echo short > key1
    renewed 1
    eventually grep -q 'key1: a cluster key must be at least 16 bytes.* the previous cluster keys remain active' 1.log
    cp -p right key1
    talks
}

@test "in a cluster with a key only those who have it add machines" {
    (umask 077; echo 'correct horse battery' > key)
    agent 1 --cluster-name shop --cluster-key key
    run -1 --separate-stderr cantal add-host --agent "$(at 1)" "$(at 2)"
    [[ $stderr == 'cantal: this cluster requires a login '* ]]
    run -22 join 1 2
    cantal add-host --agent "$(at 1)" --cluster-key key "$(at 2)"
    # A browser that was logged in.
    page=$(cantal login --agent "$(at 1)" --cluster-key key)
    [[ $page == "http://$(at 1)/#pass="* ]]
    get 1 /v2/peers -H "Cluster-Login: ${page#*=}" -d "{\"addr\": \"$(at 3)\"}"
    holds 1 /v2/peers "[p['addr'] for p in a['pending']] == ['$(at 2)', '$(at 3)']"
    holds 1 /v2/status 'a["has_cluster_key"]'
}

@test "every request that changes something needs the key, and pages of other sites can make none" {
    (umask 077; echo 'a secret of this cluster' > key)
    agent 1 --cluster-name shop --cluster-key key
    questions=(/graphql /v2/query /v2/cluster/query)
    run python3 "$BATS_TEST_DIRNAME/../fixtures/strangers.py" "$(at 1)" "$(cantal read-token --cluster-key key)" /v2/openapi.json "${questions[@]}"
    [ "$status" -eq 0 ] || { echo "$output"; false; }
    [[ "$output" =~ ^([0-9]+)\ requests ]]
    [ "${BASH_REMATCH[1]}" -ge 3 ]
}

@test "a machine that leaves is not missed, and one that is gone can be removed" {
    for n in 1 2 3; do agent "$n" --cluster-name shop --join "$(at 1)"; done
    eventually sees 1 'n2 n3'
    eventually sees 3 'n1 n2'
    eventually grep -q 'node n2 is up' 1.log
    kill "${AGENTS[1]}"
    eventually grep -q 'node n2 has left' 1.log
    holds 1 /v2/events 'not any(e["is_wrong"] for e in a["events"])'
    [[ $(cantal peers --agent "$(at 1)") == *"left "*n2* ]]
    eventually holds 3 /v2/peers "[(p['is_alive'], p['has_left']) for p in a['peers'] if p['name'] == 'n2'] == [(False, True)]"
    run -1 --separate-stderr cantal remove-host --agent "$(at 1)" n3
    [[ $stderr == 'cantal: cannot remove "n3": the node is alive '* ]]
    cantal remove-host --agent "$(at 1)" n2
    holds 1 /v2/peers "[p['name'] for p in a['peers']] == ['n3']"
    eventually holds 3 /v2/peers "[p['name'] for p in a['peers']] == ['n1']"
    agent 2 --cluster-name shop --join "$(at 1)"
    eventually sees 3 'n1 n2'
}
