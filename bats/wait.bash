# Helpers that wait for a condition. Each test directory loads this file through its own helpers.
#
# eventually COMMAND…        repeats the command until it succeeds, for at most 10 seconds
# within SECONDS COMMAND…    the same, for at most SECONDS
# not COMMAND…               negates the command, as in `eventually not pgrep NAME`
#
# TEST_TIMEOUT_SCALE multiplies the timeouts. After a timeout, the command runs once more with its output shown.

within() {
    # bats' DEBUG trap records a stack trace before every command. The polled command does not need one.
    local -
    set +T
    local end=$((${EPOCHREALTIME/[^0-9]/} + $1 * ${TEST_TIMEOUT_SCALE:-1} * 1000000)) pause=20 pause_seconds
    shift
    while [ "${EPOCHREALTIME/[^0-9]/}" -lt "$end" ]; do
        "$@" >/dev/null 2>&1 && return
        # Most waits are short. Longer ones back off, to leave the CPU to the program under test.
        printf -v pause_seconds 0.%03d "$pause"
        sleep "$pause_seconds"
        pause=$((pause < 80 ? pause * 5 / 4 : 100))
    done
    echo "timed out waiting for: $*"
    "$@"
}

eventually() { within 10 "$@"; }

not() { ! "$@"; }
