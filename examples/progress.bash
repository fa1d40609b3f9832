# Helper functions for the demo scripts.
#
# `progress TEXT COMMAND…` runs a command and shows a status line with TEXT, the elapsed time and the last line of output.
# The full output goes to $DEMO_LOG, and its end is printed if the command fails.
# `foreground COMMAND…` runs a command attached to the terminal.
# `next TEXT` announces a step. On a terminal, it waits for Enter unless DEMO_SECONDS is set.
# `needs ADDRESS:PORT…` exits if one of the ports is in use, before anything is built.
#
# Commands run as background jobs so that the script can forward signals to them. Ctrl-C does not count as a failure.

: "${DEMO_LOG:?run the demo through make, which sets the path of the log file}"
job='' drawer=''
trap 'leave INT' INT
trap 'leave TERM' TERM

# Stops the current job and exits with status $2. The terminal sends Ctrl-C to the job too; any other signal $1 must be forwarded.
leave() {
    trap '' INT TERM
    undraw
    if [ -n "$job" ]; then
        [ "$1" = INT ] || kill -TERM "$job" 2>/dev/null || true
        wait "$job" || true
    fi
    echo
    # make reports an error if its child exits before make has received the signal itself.
    sleep 0.3
    exit "${2:-0}"
}

say() { echo "demo: $*"; }

next() {
    echo
    if [ -t 0 ] && [ -z "${DEMO_SECONDS:-}" ]; then
        # Discard the input that was typed during the previous step.
        while read -rt 0.05; do :; done
        say "press Enter for step $*"
        # The timeout lets bash handle signals, which it does only between commands.
        until read -rt 1; do [ $? -gt 128 ] || break; done
    else
        say "$*"
    fi
}

needs() {
    local address
    for address; do
        if ss -Hltn 2>/dev/null | awk '{ print $4 }' | grep -qxE "(0\.0\.0\.0|\*|\[::\]|${address%:*}):${address##*:}"; then
            echo "demo: $address is already in use, possibly by a demo in another terminal; stop that program first" >&2
            exit 1
        fi
    done
}

# By default, the shell makes background commands ignore Ctrl-C.
start() {
    env --default-signal=INT,QUIT "$@" <&0 &
    job=$!
}

foreground() {
    local status=0
    start "$@"
    wait "$job" || status=$?
    job=''
    [ "$status" -lt 128 ] || exit 0
    return "$status"
}

progress() {
    local text=$1 started=$SECONDS from status=0
    shift
    from=$(wc -l <"$DEMO_LOG")
    [ -t 1 ] || echo "demo: $text"
    start "$@" >>"$DEMO_LOG" 2>&1
    if [ -t 1 ]; then
        draw &
        drawer=$!
    fi
    wait "$job" || status=$?
    job=''
    undraw
    [ -t 1 ] && printf '\r\033[K'
    [ "$status" -lt 128 ] || exit 0
    if [ "$status" -ne 0 ]; then
        tail -n "+$((from + 1))" "$DEMO_LOG" | tail -n 100
        echo "demo: $text: failed, see above; the full log is in $DEMO_LOG"
        exit "$status"
    fi
    if [ -t 1 ]; then echo "demo: $text: done in $(since "$started")"; fi
}

# A separate process draws the status line, because bash mishandles signals that arrive during a `$(…)` substitution and the
# main script must not miss any.
draw() {
    local pause
    exec {pause}<> <(:)
    while :; do
        show "demo: $text: $(since "$started")  $(tail -n "+$((from + 1))" "$DEMO_LOG" | tr '\r' '\n' | grep '[^[:space:]]' | tail -n 1 | tr -cd '[:print:]')"
        read -rt 1 -u "$pause" || true
    done
}

undraw() {
    [ -z "$drawer" ] || { kill "$drawer" && wait "$drawer"; } 2>/dev/null || true
    drawer=''
}

since() { printf '%d:%02d' $(((SECONDS - $1) / 60)) $(((SECONDS - $1) % 60)); }

# Overwrites the status line, truncated to the terminal width.
show() {
    local columns
    columns=$({ stty size </dev/tty | cut -d ' ' -f 2; } 2>/dev/null) || columns=80
    printf '\r\033[K%s' "${1:0:$((columns > 1 ? columns - 1 : 79))}"
}
