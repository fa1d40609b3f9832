# The history over a restart.
# bats file_tags=ranges,quick
load cantal.bash

setup() { setup_cantal; }
teardown() { end_cantal; }

passes() {
    get 1 /v2/query -d '{"rules": {"load": {"series": {"source": "Fine", "condition": ["Eq", "metric", "load_avg_1min"]},
        "extract": ["HistoryByNum", 9999], "functions": []}}}' | python3 -c 'import json, sys; print(len(json.load(sys.stdin)["values"]["load"]["times"]))'
}
more() { [ "$(passes)" -gt "$1" ]; }

@test "an agent that is started again has what it had" {
    agent 1 --interval 100 --storage-dir "$PWD/kept"
    eventually more 20
    kill -TERM "${AGENTS[0]}"
    wait "${AGENTS[0]}"
    ls kept
    [ "$(ls -A kept)" = history ]
    agent 1 --interval 100 --storage-dir "$PWD/kept"
    more 20
    [ "$(log_lines 1)" = 0 ]
}

@test "machines find each other again after all were off" {
    agent 1 --cluster-name shop --storage-dir "$PWD/1"
    agent 2 --cluster-name shop --storage-dir "$PWD/2" --join "$(at 1)"
    eventually holds 1 /v2/status 'a["num_peers"] == 1'
    eventually holds 1 /v2/peers 'a["peers"][0]["last_roundtrip"]'
    kill -TERM "${AGENTS[@]}"
    wait "${AGENTS[@]}"
    agent 2 --cluster-name shop
    agent 1 --cluster-name shop --storage-dir "$PWD/1"
    eventually holds 2 /v2/status 'a["num_peers"] == 1'
}

@test "a file that is no history is left out, and a folder that cannot be written stops nothing" {
    mkdir kept
    head -c 100000 /dev/urandom > kept/history
    agent 1 --storage-dir "$PWD/kept"
    grep -q "kept/history: not a cantal history file, or written by an incompatible version; starting with an empty history" 1.log
    : > file
    agent 2 --storage-dir "$PWD/file/kept"
    grep -q 'Not a directory' 2.log
}

@test "a relative folder, what a killed writer left and a file without end are no trouble" {
    mkdir kept
    truncate -s 3G kept/history
    echo half > kept/history.tmp
    agent 1 --interval 100 --storage-dir kept --keep-history 3h
    grep -q 'kept/history: not a cantal history file, or written by an incompatible version' 1.log
    eventually more 5
    kill -TERM "${AGENTS[0]}"
    wait "${AGENTS[0]}"
    [ "$(ls -A kept)" = history ]
    cp kept/history before
    agent 1 --interval 100 --storage-dir kept
    more 5
    # Power that fails leaves what was there.
    kill -KILL "${AGENTS[1]}"
    wait "${AGENTS[1]}" || true
    cmp before kept/history
}

# bats test_tags=root
@test "a disk that is full keeps the history that it has" {
    agent 1 --interval 100 --storage-dir "$PWD/kept"
    eventually more 5
    kill -TERM "${AGENTS[0]}"
    wait "${AGENTS[0]}"
    mkdir small
    # Room for half a history more. The shell inside has a file system of its own.
    # shellcheck disable=SC2016
    unshare --mount --propagation private bash -c '
        . "$VAGGA_BATS/wait.bash"
        mount -t tmpfs -o size=$(($(stat -c %s kept/history) * 3 / 2)) tmpfs small
        cp kept/history small/
        cantal-agent --host "$1" --interval 100 --storage-dir small 2> 2.log 3>&- &
        eventually curl -fs "http://$1:$2/v2/status"
        kill -TERM $!
        wait $! || exit 1
        cmp kept/history small/history
        ls -A small > left' _ "$NET.2" "$PORT"
    [ "$(xargs < left)" = history ]
    grep -q 'cannot save the metric history to .*small/history: No space left on device' 2.log
}
