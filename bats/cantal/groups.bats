# Control groups, of whichever versions this machine has.
# bats file_tags=root,young
load cantal.bash

setup() {
    setup_cantal
    NAME=bats-cantal$$
    GROUPS_MADE=()
}
teardown() {
    [ -z "${BUSY:-}" ] || { kill "$BUSY"; wait "$BUSY"; } 2>/dev/null
    end_cantal
    for group in "${GROUPS_MADE[@]}"; do rmdir "$group" || rmdir "$group"; done
}

# busy TYPE: something that works in a group of its own in every hierarchy of a type of file system.
busy() {
    bash -c 'while :; do :; done' 3>&- &
    BUSY=$!
    # As systemd and container managers make them; cpuset would want processors first.
    while read -r top; do
        [[ $top == *cpuset* ]] && continue
        mkdir "$top/$NAME.slice" 2>/dev/null || continue
        GROUPS_MADE+=("$top/$NAME.slice")
        echo "$BUSY" > "$top/$NAME.slice/cgroup.procs"
    done < <(awk -v type="$1" '$3 ~ type { print $2 }' /proc/mounts)
    [ ${#GROUPS_MADE[@]} -gt 0 ] || skip 'no such control groups here'
}

measured() {
    agent 1 --interval 200
    eventually holds 1 /all_metrics.json "[m for m in a['metrics'] if m['key'] == {'cgroup': '$NAME', 'metric': 'user_time', 'pid': '$BUSY'}]"
    holds 1 /v2/processes "[p['cgroup'] for p in a['all'] if p['pid'] == $BUSY] == ['$NAME']"
    eventually holds 1 /all_metrics.json "[m for m in a['metrics'] if m['key'] == {'cgroup': '$NAME', 'metric': 'cgroup.cpu.usage'} and m['value'] > 10000]"
}

@test "groups of all hierarchies that there are" {
    busy '^cgroup2?$'
    measured
}

@test "groups of version 2 alone" {
    busy '^cgroup2$'
    measured
}

@test "a service that restarts in a new group of the same name keeps its numbers" {
    busy '^cgroup2?$'
    measured
    # As between two scans.
    kill -STOP "${AGENTS[0]}"
    kill "$BUSY"
    wait "$BUSY" || true
    for group in "${GROUPS_MADE[@]}"; do eventually rmdir "$group"; done
    GROUPS_MADE=()
    busy '^cgroup2?$'
    kill -CONT "${AGENTS[0]}"
    eventually holds 1 /all_metrics.json "[m for m in a['metrics'] if m['key'] == {'cgroup': '$NAME', 'metric': 'user_time', 'pid': '$BUSY'}]"
    eventually eval "cantal query cgroup.cpu.usage cgroup=$NAME --agent $(at 1) | grep $NAME"
}

@test "files that a group has written are not memory that it needs" {
    busy '^cgroup2?$'
    [ "$(stat -f -c %T .)" != tmpfs ] || skip "files are memory here"
    # shellcheck disable=SC2016 # The inner shell enters the groups.
    sh -c 'for group; do echo $$ > "$group/cgroup.procs"; done; head -c 100M /dev/zero > file; sync file' - "${GROUPS_MADE[@]}"
    measured
    size() { echo "[m['value'] for m in a['metrics'] if m['key'] == {'cgroup': '$NAME', 'metric': 'cgroup.memory.$1'}]"; }
    holds 1 /all_metrics.json "max($(size current) + [0]) > 20e6" || skip "memory of groups is not counted here, or no files are kept"
    eventually holds 1 /all_metrics.json "$(size working_set)[0] < 5e6"
}
