# Random faults in a cluster of servers.bash, and what has to be true in spite of them. After servers.bash.
#
# faults_begin DIR NAME…       boots servers with the image of DIR, which run an instance of the site each, and the witness
# faults SEED SECONDS          rounds of random faults, as many as begin in this time. After each round the network is whole and all machines
#                              have power: then every role has to run again, and nothing else. Fails with what is wrong.
# faults_end                   fails if a schedule was in force that no entitled leader had made; tells what the witness has heard
#
# $CLUSTER/faults says what happened. Most of the machines are always there, except when the whole cluster loses its power.

faults_begin() {
    local image=$1; shift
    SERVERS=("$@") DEAD=() CUT=() VERSION=0 INSTANCES=$#
    server_new "$image" "$@"
    sed -i "s/^local INSTANCES = .*/local INSTANCES = $#/" "$CLUSTER"/*/etc/verwalter/scheduler/v1/main.lua
    machine_start "$@"
    servers_join "$@"
    announce v0
    took 120 complete "$@"
    # The witness reads the packets of all nodes. With the CPU share of one node, it would drop votes on a busy host.
    with_us nice -n -20 nsenter --target "$(cat "$CLUSTER/network")" --net python3 "$MACHINES/witness.py" $# > "$CLUSTER/witness"
    WITNESS=$!
    took 20 grep -q listens "$CLUSTER/witness"
    # What it hears in its first seconds it takes as given.
    sleep 4
}

faults() {
    local end=$((SECONDS + $2)) count
    RANDOM=$1
    while [ "$SECONDS" -lt "$end" ]; do
        count=$((RANDOM % 8 + 3))
        while [ $((count--)) -gt 0 ]; do
            fault
            sleep $((RANDOM % 4)).$((RANDOM % 10))
        done
        recover || return 1
    done
}

faults_end() {
    kill -TERM "$WITNESS"
    wait "$WITNESS" && tail -n 1 "$CLUSTER/witness"
}

happens() { echo "$(date +%T) $*" >> "$CLUSTER/faults"; }

# Others than these, one a line.
besides() { printf '%s\n' "${SERVERS[@]}" | grep -vxF "$(printf '%s\n' "$@" none)"; }

# How many more machines may be missing.
spare() { echo $(((${#SERVERS[@]} - 1) / 2 - ${#DEAD[@]} - ${#CUT[@]})); }

fault() {
    local kind=$((RANDOM % 7)) number=$RANDOM order=$RANDOM spare there program
    spare=$(spare)
    mapfile -t there < <(besides "${DEAD[@]}" "${CUT[@]}" | shuf --random-source=<(yes "$order"))
    case $kind in
        0 | 1)
            [ "$spare" -gt 0 ] || return 0
            there=("${there[@]:0:number % spare + 1}")
            happens "no power: ${there[*]}"
            machine_kill "${there[@]}"
            DEAD+=("${there[@]}") ;;
        2) power ;;
        3)
            [ "$spare" -gt 0 ] && [ ${#CUT[@]} = 0 ] || return 0
            CUT=("${there[@]:0:number % spare + 1}")
            happens "cut off: ${CUT[*]}"
            cluster_split "${there[*]:number % spare + 1}" "${CUT[*]}" ;;
        4) heal ;;
        5)
            program=$(printf '%s\n' verwalter cantal-agent lithos_tree | sed -n "$((number % 3 + 1))p")
            happens "killed: $program on ${there[0]}"
            on "${there[0]}" sh -c "kill -KILL \$(pidof $program)" || true ;;
        6) new ;;
    esac
}

# All machines that are off boot again.
power() {
    [ ${#DEAD[@]} -gt 0 ] || return 0
    happens "power: ${DEAD[*]}"
    machine_start "${DEAD[@]}"
    DEAD=()
}

heal() {
    happens "the network is whole"
    cluster_heal
    CUT=()
}

new() {
    VERSION=$((VERSION + 1))
    happens "version $VERSION"
    announce "v$VERSION"
}

# The two counts differ while a container starts or stops. An orphan makes them differ for good.
runs_only_supervised() { [ "$(on "$1" pgrep -fxc '/bin/sleep 100000')" = "$(instances "$1")" ]; }

recover() {
    local name question time is_lost=''
    if [ $((RANDOM % 5)) = 0 ]; then
        mapfile -t there < <(besides "${DEAD[@]}")
        happens "no power anywhere"
        machine_kill "${there[@]}"
        DEAD=("${SERVERS[@]}") is_lost=yes
    fi
    heal
    power
    # Agents without a storage directory know nobody when all of them begin anew.
    [ -z "$is_lost" ] || servers_join "${SERVERS[@]}" || { happens "they do not find one another"; return 1; }
    for question in leader agree complete; do
        time=$(took 120 "$question" "${SERVERS[@]}") || { happens "never: $question"; return 1; }
        happens "$question after $time ms"
    done
    took 20 front > /dev/null || { happens "the site does not answer"; return 1; }
    # What runs there is what is supervised, and was not left by somebody who died.
    for name in "${SERVERS[@]}"; do
        took 20 runs_only_supervised "$name" > /dev/null || { happens "more than supervised: $name"; return 1; }
    done
}
