# What is told of processes, and to whom.
# bats file_tags=root
load cantal.bash

setup() { setup_cantal; }
teardown() { end_cantal; }

@test "once /proc hides the processes of others, the agent tells no command lines" {
    cat > alone <<'B'
ip link set lo up
sleep 4711 &
cantal-agent -c none -i 100 2> agent.log &
tells() { curl -fsS http://127.0.0.1:22682/v2/processes > answer && grep -qF 'sleep\u00004711' answer; }
eventually tells
mount -o remount,hidepid=2 /proc
within 20 not tells
grep -q '"name":"sleep"' answer
mount -o remount,hidepid=0 /proc
within 20 tells
B
    timeout 100 unshare -nmpf --mount-proc --kill-child bash -e -c 'source "$1"; source ./alone' - "$BATS_TEST_DIRNAME/../wait.bash"
}

@test "a new busy process is not idle in the first scan that has it" {
    agent 1 --interval 1000
    # It waits until it has worked, so that no scan sees it before.
    kill -STOP "${AGENTS[0]}"
    sh -c 'while :; do :; done' 3>&- &
    AGENTS+=($!)
    has_worked() { [ "$(cut -d ' ' -f 14 "/proc/${AGENTS[1]}/stat")" -gt 20 ]; }
    within 60 has_worked || true
    kill -CONT "${AGENTS[0]}"
    seen() { cantal top --json --agent "$(at 1)" > top && grep -q "\"pid\":${AGENTS[1]}," top; }
    eventually seen
    python3 -c 'import json, sys
print(*[one["percent"] for one in json.load(open("top"))["processes"] if one["process"]["pid"] == int(sys.argv[1])])' "${AGENTS[1]}" > percent
    awk '{ exit !($1 >= 1 && $1 <= 100) }' percent
}

@test "what a job has written is not added to those who have started it" {
    [ -e /proc/self/io ] && [ "$(stat -f -c %T .)" != tmpfs ] || skip "no bytes are counted here"
    mkfifo go
    echo 'import os; os.write(os.open("file", os.O_CREAT | os.O_WRONLY), bytes(20 << 20)); open("go").read()' > job.py
    # As cron does it: the job and its shell end together.
    sh -c 'sh -c "python3 job.py; true"; exec sleep 100' 3>&- &
    AGENTS+=($!)
    local cron=$!
    agent 1 --interval 200
    # The job opens the FIFO after its write. Bytes that no scan has seen would count for the parent.
    exec 7> go
    written=$(awk '$1 == "write_bytes:" { print $2 }' "/proc/$(pgrep -P "$(pgrep -P "$cron")")/io")
    [ "$written" -gt 20000000 ]
    within 30 holds 1 /v2/processes "[p for p in a['all'] if p['cmdline'].endswith('job.py\0') and p['write_bytes'] == $written]"
    # No scan sees one of them without the other.
    kill -STOP "${AGENTS[1]}"
    exec 7>&-
    eventually grep -qx sleep "/proc/$cron/comm" || true
    kill -CONT "${AGENTS[1]}"
    eventually holds 1 /v2/processes "[p for p in a['all'] if p['pid'] == $cron and p['name'] == 'sleep']"
    awk '$1 == "write_bytes:" { exit $2 < 20e6 }' "/proc/$cron/io"
    holds 1 /v2/processes "[p for p in a['all'] if p['pid'] == $cron and p['write_bytes'] < 1e6]"
}

@test "the start of the machine and of its processes move when the clock is set" {
    cat > alone <<'B'
ip link set lo up
sed 's/^btime.*/btime 1000000000/' /proc/stat > stat
mount --bind stat /proc/stat
cantal-agent -c none -i 100 2> agent.log &
get() { curl -fsS "http://127.0.0.1:22682$1"; }
began() {
    get /metrics | awk -v at="$1" '$1 == "node_boot_time_seconds" && $2 == at { found = 1 } END { exit !found }' &&
        get /v2/processes | python3 -c 'import json, sys; a = json.load(sys.stdin)
assert {p["start_timestamp"] - p["start_time"] for p in a["all"]} == {a["boot_time"] * 1000} == {int(sys.argv[1]) * 1000}' "$1"
}
eventually began 1000000000
sed 's/^btime.*/btime 1800000000/' stat > later
cat later 1<> stat
eventually began 1800000000
B
    timeout 100 unshare -nmpf --mount-proc --kill-child bash -e -c 'source "$1"; source ./alone' - "$BATS_TEST_DIRNAME/../wait.bash"
}
