# What the machines in NAMES say of their cluster.

# says TEXT [NAME…]: these machines, or all, do, and that something is wrong.
says() {
    local name code text=$1; shift
    [ $# != 0 ] || set -- "${NAMES[@]}"
    for name in "$@"; do
        code=0
        on "$name" verwalter_ctl status > "$CLUSTER/said" || code=$?
        [ "$code" = 10 ] && tr -s ' ' < "$CLUSTER/said" | grep -qE "$text" || return 1
    done
}
well() {
    local name
    for name in "${NAMES[@]}"; do on "$name" verwalter_ctl status > /dev/null || return 1; done
}
event() { on "$1" verwalter_ctl events | grep -q "$2"; }
