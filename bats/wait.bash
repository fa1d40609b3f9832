# Helpers that wait for a condition. Each test directory loads this file through its own helpers.
#
# eventually COMMAND…        repeats the command until it succeeds, for at most 10 seconds
# within SECONDS COMMAND…    the same, for at most SECONDS
# not COMMAND…               negates the command, as in `eventually not pgrep NAME`
#
# TEST_TIMEOUT_SCALE multiplies the timeouts. After a timeout, the command runs once more with its output shown.

# pause_before_retry WAIT_START ATTEMPT_START, both in microseconds. Most waits are short. Longer ones back off to 100 ms, or further
# if an attempt is expensive, to leave the CPU to the program under test. MAX_POLL_INTERVAL_MS lowers the limit for measurements.
pause_before_retry() {
    local now=${EPOCHREALTIME/[^0-9]/} limit
    local pause=$((20 + (now - $1) / 8000)) attempt_ms=$(((now - $2) / 1000))
    for limit in $((attempt_ms > 25 ? 4 * attempt_ms : 100)) "${MAX_POLL_INTERVAL_MS:-500}"; do
        pause=$((pause < limit ? pause : limit))
    done
    printf -v pause 0.%03d "$pause"
    sleep "$pause"
}

within() {
    # bats' DEBUG trap records a stack trace before every command. The polled command does not need one.
    local -
    set +T
    local wait_start=${EPOCHREALTIME/[^0-9]/} attempt_start
    local end=$((wait_start + $1 * ${TEST_TIMEOUT_SCALE:-1} * 1000000))
    shift
    while [ "${EPOCHREALTIME/[^0-9]/}" -lt "$end" ]; do
        attempt_start=${EPOCHREALTIME/[^0-9]/}
        "$@" >/dev/null 2>&1 && return
        pause_before_retry "$wait_start" "$attempt_start"
    done
    echo "timed out waiting for: $*"
    "$@"
}

eventually() { within 10 "$@"; }

not() { ! "$@"; }
