# The machines in NAMES, and what they say of their cluster.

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
roles_show() { on "$1" verwalter_ctl roles | grep -E "$2"; }

# They start, find one another, and are to run v1.
boot() {
    machine_start "${NAMES[@]}"
    servers_join "${NAMES[@]}"
    announce v1
}

# The same until it runs and all say that all is well; sets LEADER.
boot_until_well() {
    boot
    took 60 complete "${NAMES[@]}"
    took 30 well
    took 30 find_leader "${NAMES[@]}"
}
