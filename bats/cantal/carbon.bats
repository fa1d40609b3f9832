# Numbers for Graphite: a real carbon server stores them in its whisper files.
# bats file_tags=ranges
load cantal.bash

setup() {
    setup_cantal
    SERVER=''
}
teardown() {
    stop_server
    end_cantal
}

# Debian's carbon-cache at $NET.9, with files of 2 s steps in storage/.
server() {
    command -v carbon-cache > /dev/null || skip 'carbon-cache is not installed'
    "$BATS_TEST_DIRNAME/../fixtures/carbon-cache" "$NET.9" > carbon.log 2>&1 3>&- &
    SERVER=$!
}
stop_server() {
    [ -z "$SERVER" ] || { kill "$SERVER"; wait "$SERVER"; } 2>/dev/null || true
    SERVER=''
}

# stored NAME COUNT: so many values have been stored one after another, without a gap.
stored() {
    local file=storage/whisper/cantal/prod/$HOST/${1//.//}.wsp
    whisper-fetch --json --from=$(($(date +%s) - 300)) "$file" | python3 -c '
import json, sys
values = json.load(sys.stdin)["values"]
while values and values[0] is None: values.pop(0)
while values and values[-1] is None: values.pop()
sys.exit(None in values or len(values) < int(sys.argv[1]))' "$2"
}

@test "a carbon server gets the machine, its groups and programs, and later what it missed" {
    HOST=$(uname -n | tr . _)
    mkdir config
    printf 'host: %s\ninterval: 2\nenable-application-metrics: yes\n' "$NET.9" > config/wrong.carbon.yaml
    printf 'host: %s\ninterval: 2\nenable-application-metrics: true\nonly: [machine.memory.Mem*, machine.cpu.*, apps.*]\n' "$NET.9" > config/graphite.carbon.yaml
    server
    agent 1 --interval 1000 --cluster-name prod --config-dir "$PWD/config"
    grep -q 'wrong.carbon.yaml:3' 1.log
    within 30 stored machine.memory.MemTotal 3
    eventually stored apps.cantal.groups.agent.series 3
    stop_server
    within 30 holds 1 /v2/status 'a["carbon"][0]["behind"] > 5'
    server
    within 60 holds 1 /v2/status 'a["carbon"][0]["behind"] < 4'
    within 30 stored machine.cpu.user 8
}

@test "a carbon server gets pickles, also one that is configured while the agent runs" {
    HOST=$(uname -n | tr . _)
    mkdir config
    server
    agent 1 --interval 1000 --cluster-name prod --config-dir "$PWD/config"
    printf 'host: %s\ninterval: 2\nprotocol: pickle\nonly: [machine.memory.*]\n' "$NET.9" > config/graphite.carbon.yaml
    kill -HUP "${AGENTS[0]}"
    within 30 stored machine.memory.MemTotal 3
    holds 1 /v2/status 'a["carbon"][0]["port"] == 2004'
    # What is wrong is named, and changes nothing.
    echo 'hosst: x' > config/graphite.carbon.yaml
    echo 'rules: {full: {metric: x}}' > config/alerts.yaml
    kill -HUP "${AGENTS[0]}"
    eventually grep -q 'graphite.carbon.yaml:1:.*keeping the previous settings for this carbon server' 1.log
    eventually grep -q 'alerts.yaml: rule full .*; 0 alert rules are active' 1.log
    within 30 stored machine.memory.MemTotal 6
}

# bats test_tags=root
@test "every address of a name is tried, and only the chosen names are sent" {
    HOST=$(uname -n | tr . _)
    mkdir config
    printf 'host: graphite\ninterval: 2\nonly: [machine.cpu.*]\n' > config/graphite.carbon.yaml
    printf '%s graphite\n' "$NET.7" "$NET.8" "$NET.9" > hosts
    server
    # shellcheck disable=SC2016 # For the inner shell.
    unshare --mount sh -c 'mount --bind hosts /etc/hosts && exec cantal-agent --host "$0" -i 1000 -n prod -c config' "$NET.1" 2> 1.log 3>&- &
    AGENTS+=($!)
    within 30 stored machine.cpu.user 2
    [ "$(ls "storage/whisper/cantal/prod/$HOST/machine")" = cpu ]
}
