# Deploys examples/patroni and measures its failovers, for patroni.bats and benches/failover-patroni. It needs cluster.bash.
# The current directory is the project, and $NODES lists the servers.

NOTES_URL=https://live.example.com/

notes() { workstation timeout 600 vagga --on notes "$@"; }

# patroni_project EXAMPLE DIR: copies the example to DIR, and builds it with the host's network. Only the images of an earlier run stay.
patroni_project() {
    local container
    mkdir -p "$2"
    cd "$2" || return
    find . -mindepth 1 -maxdepth 1 ! -name .vagga -exec rm -rf {} +
    [ ! -d .vagga/.volumes ] || find .vagga/.volumes/ -mindepth 1 -delete
    tar -C "$1" --exclude .vagga -c . | tar -x --no-same-owner
    for container in etcd patroni web; do HOME=${2%/*} XDG_DATA_HOME=${2%/*}/.local/share vagga _build "$container"; done
}

patroni_create() {
    local node
    server_create alpha beta gamma
    workstation verwalter setup --yes root@{alpha,beta,gamma}
    for node in $NODES; do server_use_whole_disk "$node"; done
    workstation verwalter new notes --domain live.example.com --data gamma
    notes _secret PGPASSWORD --random
    workstation sh -c 'git init -q && echo cluster >>.git/info/exclude && git add . && git commit -qm "Add the notes"'
    set_replica_nodes 'alpha, beta, gamma'
    notes _deploy
    took 120 has_both_standbys
}

set_replica_nodes() {
    sed -i -e '/^ *replica-nodes:/d' -e "/^application:/a\\  replica-nodes: [$1]" cluster/sandboxes/notes.yaml
    workstation verwalter new notes
}

sql() { notes psql -Atc "$1" </dev/null; }

has_both_standbys() {
    [ "$(sql "SELECT sync_state FROM pg_stat_replication WHERE state = 'streaming' ORDER BY 1" | xargs)" = 'async sync' ]
}

primary_node() {
    local node
    for node in $NODES; do
        if on "$node" pgrep -f 'postgres: notes: walwriter' >/dev/null; then echo "$node"; fi
    done | grep .
}

# Each server writes through its own proxy, so that an isolated primary gets writes too. An acknowledged write adds the line
# `NODE SENT_AT ACKNOWLEDGED_AT` to $CLUSTER/writes, in microseconds. The first two fields are the note.
writers_start() {
    local node
    WRITERS=()
    for node in $NODES; do
        on "$node" touch /run/writing
        # shellcheck disable=SC2016 # The inner shell expands these.
        on "$node" bash -c 'while [ -e /run/writing ]; do
                note="$0 ${EPOCHREALTIME/[.,]/}"
                curl -q -fs --noproxy "*" --max-time 8 --cacert /etc/caddy/ca/root.pem --connect-to "::$1:" --data "$note" "$2" |
                    grep -qx saved && echo "$note ${EPOCHREALTIME/[.,]/}"
                sleep 0.2
            done' "$node" "$(machine_address "$node")" "$NOTES_URL" </dev/null >>"$CLUSTER/writes" 2>/dev/null 3>&- 4>&- &
        WRITERS+=($!)
    done
    took 60 first_write_since "${EPOCHREALTIME/[.,]/}" >/dev/null
    sleep 5
}

# Stops the writers, and fails if the database lacks an acknowledged write.
writers_verify() {
    local node lost
    for node in $NODES; do on "$node" rm -f /run/writing; done
    wait "${WRITERS[@]}" || true
    sql 'SELECT body FROM notes' >"$CLUSTER/stored"
    lost=$(comm -23 <(cut -d ' ' -f 1,2 "$CLUSTER/writes" | sort) <(sort "$CLUSTER/stored") | wc -l)
    echo "$lost of $(wc -l <"$CLUSTER/writes") acknowledged writes lost"
    [ "$lost" -eq 0 ]
}

# first_write_since TIME: prints the first acknowledgement of a write that was sent after TIME.
first_write_since() { awk -v since="$1" '$2 > since { print $3; exit }' "$CLUSTER/writes" | grep .; }

isolate_node() { cluster_split "${NODES/$1/}" "$1"; }

# measure_failover FAULT REPAIR: calls both functions with the primary's node.
measure_failover() {
    local primary began failed
    primary=$(primary_node)
    writers_start
    began=${EPOCHREALTIME/[.,]/}
    "$1" "$primary"
    failed=${EPOCHREALTIME/[.,]/}
    took 120 first_write_since "$failed" >/dev/null
    LC_ALL=C printf 'writes resumed %.1f s after the loss of %s (target: 40 s), ' "$(($(first_write_since "$failed") - began))e-6" "$primary"
    sleep 5
    "$2" "$primary"
    took 180 has_both_standbys >/dev/null
    writers_verify
}
