# What is wrong, by rules and without any, and machines that fall silent.
# bats file_tags=ranges
load cantal.bash

setup() { setup_cantal; }
teardown() {
    [ -z "${PROGRAM:-}" ] || kill "$PROGRAM" 2>/dev/null
    end_cantal
}

# alerts EXIT: what a checker gets.
alerts() { run "-$1" cantal alerts --agent "$(at 1)"; }

# bats test_tags=quick
@test "an alert begins and ends, is told to checkers, and runs a command" {
    mkdir config
    cat > config/alerts.yaml <<'Y'
run: ls -l /proc/self/fd > descriptors; echo "$CANTAL_ALERT $CANTAL_STATE $CANTAL_VALUE" >> told
built-in: false
rules:
  long-queue:
    metric: queue
    with: {group: web}
    above: 10
    severity: warning
Y
    printf 'level 8 signed: {"group": "web", "metric": "queue"}\n' > app.meta
    printf '\5\0\0\0\0\0\0\0' > app.values
    CANTAL_PATH=$PWD/app sleep 1000 3>&- &
    PROGRAM=$!
    agent 1 --interval 200 --config-dir "$PWD/config"
    eventually holds 1 /all_metrics.json 'any(m["key"].get("group") == "web" for m in a["metrics"])'
    alerts 0
    [ "${lines[0]}" = 'CANTAL OK - 0 alerts, 1 rules' ]
    printf '\17\0\0\0\0\0\0\0' | dd of=app.values conv=notrunc status=none
    within 15 test -s told
    # The log, and nothing of the agent: the third is what ls itself reads, the first its output.
    if grep -E 'socket:|anon_inode|/proc/?$' descriptors; then false; fi
    alerts 1
    [[ ${lines[0]} == 'CANTAL WARNING - 1 alerts, 1 rules' && ${lines[1]} == 'warning: long-queue: 15, group=web metric=queue '* ]]
    printf '\1\0\0\0\0\0\0\0' | dd of=app.values conv=notrunc status=none
    within 15 grep -q ok told
    alerts 0
    diff told - <<< $'long-queue warning 15\nlong-queue ok 15'
    holds 1 /v2/events '[e["is_wrong"] for e in a["events"]] == [False, True]'
    grep -q 'WARN.*alert long-queue is firing: group=web metric=queue' 1.log
}

@test "an alert outlives a crash of the agent: it is not told again, and its end is" {
    mkdir config
    # shellcheck disable=SC2016 # For the shell of the agent.
    printf 'run: echo $CANTAL_STATE >> told\nbuilt-in: false\nrules: {old: {metric: uptime, above: 0}}\n' > config/alerts.yaml
    start() { agent 1 --interval 200 --config-dir "$PWD/config" --storage-dir "$PWD/storage"; }
    start
    within 15 grep -q old storage/alerts.json
    within 15 grep -q old storage/events.json
    eventually test -s told
    kill -9 "${AGENTS[0]}"
    wait "${AGENTS[0]}" || true
    start
    alerts 2
    sed -i /^rules/d config/alerts.yaml
    kill -HUP "${AGENTS[1]}"
    eventually grep -q ok told
    diff told - <<< $'critical\nok'
    kill "${AGENTS[1]}"
    wait "${AGENTS[1]}"
    [ "$(< storage/alerts.json)" = '[]' ]
    start
    holds 1 /v2/events '[e["is_wrong"] for e in a["events"]] == [False, True]'
}

@test "the command of the manual hands its letter to mail, outside of the rights of the agent" {
    mkdir config bin
    sed -n '/^run: /,/ mail /p' "$VAGGA_DOCS/cantal/index.md" > config/alerts.yaml
    printf 'built-in: false\nrules: {old: {metric: uptime, above: 0}}\n' >> config/alerts.yaml
    printf '#!/bin/sh\n{ printf "%%s|" "$@"; cat; } > draft; mv draft letter\n' > bin/systemd-run
    chmod +x bin/systemd-run
    PATH=$PWD/bin:$PATH agent 1 --interval 200 --config-dir "$PWD/config"
    within 15 test -s letter
    [[ $(< letter) == "--quiet|--pipe|mail|-s|old on $(hostname) is critical|root|"*metric=uptime* ]]
}

# webhook [https]: starts a receiver, and writes its URL to config/webhook. See webhook.py for its files.
webhook() {
    export no_proxy='*'
    if [ "${1:-}" = https ]; then
        openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=test \
            -addext "subjectAltName=IP:$NET.9" -keyout key.pem -out cert.pem 2> openssl.log
    fi
    python3 "$BATS_TEST_DIRNAME/../fixtures/webhook.py" "$NET.9" 3>&- &
    PROGRAM=$!
    eventually test -s port
    (umask 077; echo "${1:-http}://$NET.9:$(< port)/hooks/s3cret" > config/webhook)
}

# received PYTHON: true if the expression is, with the list of accepted messages as `a`.
received() { python3 -c 'import json, sys; a = [json.loads(line) for line in open("received")]; sys.exit(not eval(sys.argv[1]))' "$1"; }

# shows NODE TEXT [OPTION…]: true if the output of `cantal alerts` contains the text.
shows() { cantal alerts --agent "$(at "$1")" ${KEY_FILES[$1]:+--cluster-key "${KEY_FILES[$1]}"} "${@:3}" | grep -F "$2"; }

@test "a firing alert is repeated, and the heartbeat has its own URL" {
    mkdir config
    printf 'repeat: 1s\nbuilt-in: false\nrules: {old: {metric: uptime, above: 0}}\n' > config/alerts.yaml
    webhook
    (umask 077; sed 's/hooks/alive/' config/webhook > config/heartbeat)
    agent 1 --interval 200 --config-dir "$PWD/config"
    within 30 received 'sum(m.get("status") == "firing" for m in a) > 1'
    eventually received '[sorted(m) for m in a if m["path"] == "/alive/s3cret"] == [["node", "path"]]'
    echo 404 > status
    kill -HUP "${AGENTS[0]}"
    eventually grep 'cannot send the heartbeat: .* 404' 1.log
    run -1 grep s3cret 1.log
    # Uptime Kuma 1 accepts only GET, which no other receiver gets.
    sed -i 's|alive|api/push|' config/heartbeat
    kill -HUP "${AGENTS[0]}"
    eventually received '[m["path"] for m in a if m.get("method") == "GET"] == ["/api/push/s3cret"]'
}

# bats test_tags=quick
@test "a test alert succeeds only if the webhook accepts it, and the URL stays secret" {
    mkdir config bin
    echo 'built-in: false' > config/alerts.yaml
    printf '#!/bin/sh\n{ echo "$@"; env; } >> curl.log\nexec %s "$@"\n' "$(command -v curl)" > bin/curl
    chmod +x bin/curl
    PATH=$PWD/bin:$PATH no_proxy='*' CURL_CA_BUNDLE=$PWD/trusted.pem agent 1 --interval 200 --config-dir "$PWD/config"
    fails() {
        run -1 cantal test-alert --agent "$(at 1)"
        [[ $output == *"$1"* && $output != *s3cret* ]]
    }
    fails 'no receiver for alerts is configured'
    webhook https
    fails "cannot verify the server's TLS certificate"
    cp cert.pem trusted.pem
    echo 404 > status
    fails 'HTTP status 404'
    shows 1 'delivery failed: webhook: the server responded with HTTP status 404'
    get 1 /v2/alerts > api.log
    rm status
    run -0 cantal test-alert --agent "$(at 1)"
    [ "$output" = 'delivered the test alert to the webhook' ]
    received '[(m["rule"], m["path"], m["text"][:14]) for m in a] == [("test", "/hooks/s3cret", "[WARNING] n1: ")]'
    not shows 1 'delivery failed'
    echo 'run: exit 3' >> config/alerts.yaml
    kill -HUP "${AGENTS[0]}"
    fails 'to the command: it failed (exit status: 3)'
    chmod o+r config/webhook
    fails 'accessible to all users'
    not grep s3cret 1.log curl.log api.log
}

@test "a failed webhook delivery is retried, also after a restart" {
    mkdir config
    printf '%s\n' 'built-in: false' "rules: {'<old \"\\ é>': {metric: uptime, above: 0}}" > config/alerts.yaml
    webhook
    echo 503 > status
    start() { agent 1 --interval 200 --config-dir "$PWD/config" --storage-dir "$PWD/storage"; }
    start
    eventually shows 1 'HTTP status 503; check the URL and the receiver (1 pending)'
    kill "${AGENTS[0]}"
    wait "${AGENTS[0]}"
    start
    eventually shows 1 '(1 pending)'
    sed -i /^rules/d config/alerts.yaml
    kill -HUP "${AGENTS[1]}"
    eventually shows 1 '(2 pending)'
    rm status
    within 30 received '[m["status"] for m in a] == ["firing", "resolved"]'
    received 'a[0]["rule"] == "<old \"\\ é>" and "&lt;old" in a[0]["text"] and "<old" in a[0]["content"]'
    eventually not shows 1 'delivery failed'
}

@test "a silence holds on all nodes and after a restart, and its end sends the alerts that still fire" {
    mkdir config
    echo 'built-in: false' > config/alerts.yaml
    (umask 077; echo 'a secret of this cluster' > key)
    webhook
    node() { agent "$1" --interval 200 --config-dir "$PWD/config" --cluster-name shop --cluster-key key "${@:2}"; }
    at_node() { cantal "$2" --agent "$(at "$1")" --cluster-key key "${@:3}"; }
    node 1
    node 2 --join "$(at 1)" --storage-dir "$PWD/storage"
    eventually grep -q 'node n2 is up' 1.log
    run -1 cantal silence 1h --agent "$(at 1)"
    [[ $output == *'requires a login'* ]]
    run -1 at_node 1 silence 31d
    [[ $output == *'up to 30d'* ]]
    run -0 at_node 1 silence 1h node=n2 rule=old --comment 'new disk'
    [[ $output =~ ^silence\ ([0-9a-f]+):\ node=n2\ rule=old\ until\ .*new\ disk ]]
    local id=${BASH_REMATCH[1]}
    shows 2 "silence $id"

    # Node 2 restarts while it is alone, so the silence must come from its disk.
    kill "${AGENTS[@]}"
    wait "${AGENTS[@]}"
    echo 'rules: {old: {metric: uptime, above: 0}}' >> config/alerts.yaml
    node 2 --storage-dir "$PWD/storage"
    eventually shows 2 'silenced: old:'
    run -0 at_node 2 alerts
    # Node 1 has no storage, so it must get the silence from node 2.
    node 1 --join "$(at 2)"
    within 20 shows 1 "silence $id"
    eventually received '[m["node"] for m in a] == ["n1"]'
    run -2 at_node 1 alerts --cluster
    [[ $output == 'CANTAL CRITICAL - 1 alerts, 2 nodes'*'n1: critical: old:'*'n2: silenced: old:'* ]]

    at_node 1 silence 1s rule=old
    at_node 1 unsilence "$id"
    eventually received '[m["node"] for m in a] == ["n1", "n2"]'
    not shows 2 'silence'
}

@test "an error in verwalter's status that all nodes show is raised by one of them" {
    command -v verwalter > /dev/null || skip 'verwalter is not built'
    mkdir -p conf/scheduler/v1
    echo 'return { scheduler = function() return [[{"problems": {"shop/web": "no room", "shop/db": "no disk"}}]] end }' > conf/scheduler/v1/main.lua
    (umask 077; echo 'a secret of this cluster' > key)
    for n in 1 2; do agent "$n" --interval 200 --cluster-name shop --cluster-key key --join "$(at 1)"; done
    eventually grep -q 'node n2 is up' 1.log
    for n in 1 2; do
        mkdir "lib$n" "log$n"
        verwalter --config-dir conf --storage-dir "lib$n" --log-dir "log$n" --host "$NET.$n" --cantal "$(at "$n")" --hostname "n$n" \
            --cluster-key key --override-machine-id "$(printf '%032x' "$n")" 2> "verwalter$n.log" 3>&- &
        AGENTS+=($!)
    done
    has_error() { curl -fsS -H "$(token_header key)" "http://$NET.$1:8379/v1/status" | grep -q 'no room'; }
    for n in 1 2; do within 40 has_error "$n"; done
    within 20 holds 1 /v2/cluster/alerts '["shop/db", "shop/web"] == [alert["key"]["subject"] for node in a["machines"].values()
        for alert in node["values"]["waiting"] + node["values"]["alerts"] if alert["rule"] == "scheduling-problem"]'
}

@test "without an agent checkers learn that nothing is known" {
    run -3 --separate-stderr cantal alerts --agent "$NET.1:1"
    [[ $stderr == "cantal: cannot reach the cantal agent at $NET.1:1: Connection refused"* ]]
}

@test "wrong rules are said at the start, and the rest goes on" {
    mkdir config
    printf 'rules:\n  full: {metric: x}\n' > config/alerts.yaml
    agent 1 --config-dir "$PWD/config"
    grep -q 'alerts.yaml: rule full needs `above` or `below`, or `missing`; 0 alert rules are active' 1.log
    run cantal alerts --agent "$(at 1)"
    [[ $status != 0 && $output == *'warning: rules-refused: cannot load alerts.yaml'* ]]
}

@test "a misspelt metric is told at once" {
    mkdir config
    printf 'built-in: false\nrules:\n  low: {metric: memory.MemAvailabel, below: 1}\n' > config/alerts.yaml
    agent 1 --config-dir "$PWD/config"
    said='unknown metric memory.MemAvailabel; did you mean memory.MemAvailable?'
    eventually grep -qF "alerts.yaml: rule low: $said" 1.log
    alerts 0
    [ "${lines[1]}" = "unmatched: low: $said" ]
}

@test "the death of a machine and its return are told by one of the others" {
    mkdir config
    # shellcheck disable=SC2016 # For the shell of the agent.
    echo 'run: test $CANTAL_ALERT != machine-silent || echo "$CANTAL_STATE $CANTAL_TEXT" >> told' > config/alerts.yaml
    machine() { agent "$1" --interval 500 --config-dir "$PWD/config" --cluster-name shop --join "$(at 2)"; }
    for n in 1 2 3; do machine "$n"; done
    for n in 2 3; do within 30 grep -q 'node n1 is up' "$n.log"; done
    within 30 grep -q 'node n2 is up' 3.log
    # It is the one that speaks for all.
    kill -9 "${AGENTS[0]}"
    for n in 2 3; do within 40 grep -q 'node n1 is unreachable' "$n.log"; done
    holds 3 /v2/events '[e["is_wrong"] for e in a["events"] if e["subject"] == "n1"] == [True, False]'
    run -2 cantal alerts --agent "$(at 3)"
    [[ $output == *'critical: machine-silent: node n1 is unreachable'* ]]
    machine 1
    for n in 2 3; do within 30 holds "$n" /v2/alerts 'all(one["rule"] != "machine-silent" for one in a["alerts"])'; done
    eventually grep -q ^ok told
    diff told - <<< $'critical node n1 is unreachable\nok node n1 is up'
}

# bats test_tags=root
@test "without any rule a disk that is full or read-only is an alert, and one that is gone has no numbers" {
    cat > inner <<'S'
. "$VAGGA_BATS/wait.bash"
ip link set lo up
mkdir full failing
for place in full failing; do mount -t tmpfs -o size=2m tmpfs $place; done
cantal-agent --interval 200 --config-dir none 2> inner.log &
says() { cantal alerts | grep -F "$1"; }
measured() { cantal query filesystem.size "mountpoint=$PWD/failing" | grep .; }
eventually measured
not says "$PWD"
head -c 2M /dev/zero > full/file
mount -o remount,ro failing
eventually says "critical: disk-full: $PWD/full is 100 % full, 0B left"
eventually says "critical: disk-read-only: $PWD/failing has become read-only"
umount failing
within 5 not measured
not says "$PWD/failing"
S
    unshare --net --mount --propagation private --pid --fork --kill-child --mount-proc bash -e inner 3>&-
}

@test "a scheduler that fails is on its way to be an alert" {
    command -v verwalter > /dev/null || skip 'verwalter is not built'
    mkdir -p conf/scheduler/v1 lib log
    echo 'return { scheduler = function() error("no") end }' > conf/scheduler/v1/main.lua
    agent 1 --interval 200 --cluster-name shop
    CANTAL_PATH=$PWD/metrics verwalter --config-dir conf --storage-dir lib --log-dir log --host "$NET.1" --cantal "$(at 1)" --hostname n1 \
        --override-machine-id "$(printf '%032x' 1)" 2> verwalter.log 3>&- &
    PROGRAM=$!
    within 40 holds 1 /v2/alerts 'any("not applied the schedule (the scheduler fails)" in one["text"] for one in a["waiting"] + a["alerts"])'
}

# bats test_tags=root
@test "an array from which a disk was removed is an alert" {
    cat > inner <<'S'
. "$VAGGA_BATS/wait.bash"
ip link set lo up
# Not every kernel has the file, and none can be added to /proc.
mkdir real
mount --rbind /proc real
mount -t tmpfs tmpfs /proc
ln -s "$PWD"/real/{self,1,stat,meminfo} /proc
array() { printf 'md%s : active raid1 %s\n      1046528 blocks super 1.2 %s\n\n' "$@"; }
{ array 0 'sdb1[1] sda1[0]' '[2/2] [UU]'; array 1 'sda2[0]' '[2/1] [U_]'; } > /proc/mdstat
cantal-agent --interval 200 --config-dir none 2> inner.log &
says() { cantal alerts | grep -F "$1"; }
eventually says "warning: raid-degraded: RAID array md1 is missing 1 of its disks"
not says md0
S
    unshare --net --mount --propagation private --pid --fork --kill-child --mount-proc bash -e inner 3>&-
}
