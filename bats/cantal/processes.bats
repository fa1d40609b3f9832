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
tells() { curl -fsS http://127.0.0.1:22682/all_processes.json > answer && grep -qF 'sleep\u00004711' answer; }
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
