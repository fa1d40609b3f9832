# Sourced by every .bats file of this folder: agents on loopback addresses of this test only.
#
# agent N [OPTION…]     starts one at $(at N), waits until it answers; its log is N.log
# get N PATH            what it answers, with the read token if it has a --cluster-key
# holds N PATH PYTHON   true if the expression is, with the answer as `a`
bats_require_minimum_version 1.5.0
load ../wait.bash

PORT=22682

setup_cantal() {
    cd "$BATS_TEST_TMPDIR" || return 1
    NET=127.$((RANDOM % 250 + 1)).$((RANDOM % 250 + 1))
    AGENTS=()
}

end_cantal() {
    local pid
    for pid in "${AGENTS[@]}"; do kill "$pid" 2>/dev/null; done
    for pid in "${AGENTS[@]}"; do wait "$pid" 2>/dev/null; done
    [ -n "${BATS_TEST_COMPLETED:-}" ] || tail -n 20 ./*.log
}

at() { echo "$NET.$1:$PORT"; }

agent() {
    local n=$1
    shift
    KEY_FILES[n]=$(printf '%s\n' "$@" | sed -n '/^--cluster-key$/ { n; p; }')
    : > "$n.log" # before anything waits for a line of it
    cantal-agent --host "$NET.$n" --override-machine-id "$(printf '%032x' "$n")" --node-name "n$n" "$@" 2> "$n.log" 3>&- &
    AGENTS+=($!)
    eventually get "$n" /v2/status
}

# How many lines an agent has logged. Alerts do not count: they are about this machine, on which other tests run out of memory on purpose.
log_lines() { grep -cv '\] alert ' "$1.log" || true; }

# token_header KEY_FILE
token_header() { echo "Cluster-Read-Token: $(cantal read-token --cluster-key "$1")"; }

get() {
    local token=()
    [ -z "${KEY_FILES[$1]:-}" ] || token=(-H "$(token_header "${KEY_FILES[$1]}")")
    curl -fsS --max-time 5 "${token[@]}" "http://$(at "$1")$2" "${@:3}"
}

holds() {
    get "$1" "$2" | python3 -c 'import json, sys; a = json.load(sys.stdin); sys.exit(not eval(sys.argv[1]))' "$3"
}

