# An action is acknowledged once a majority has saved it, and a slow disk causes no election.
# bats file_tags=root,young
bats_require_minimum_version 1.5.0
load machines.bash
load deploy.bash

NAMES=(alpha beta gamma)

setup() {
    local name
    carriers_begin
    carriers_new "${NAMES[@]}"
    for name in "${NAMES[@]}"; do
        echo 'echo {{ note }} > /srv/runs' > "$CLUSTER/$name/etc/verwalter/templates/shop/v1/run.trm"
        cat > "$CLUSTER/$name/etc/verwalter/scheduler/v1/main.lua" <<'LUA'
return { scheduler = function(state)
    local note, nodes = (state.parents[1] or {}).note or "none", {}
    for _, action in pairs(state.actions) do note = action.button.action end
    for _, name in ipairs({ "alpha", "beta", "gamma" }) do nodes[name] = { roles = { shop = { note = note } } } end
    return { note = note, roles = { shop = { template = "shop/v1" } }, nodes = nodes }
end }
LUA
    done
}
teardown() { carriers_end; }

election() { daemon_curl "$1" http://127.0.0.1:8379/v1/election.gron | sed -n "s/^json\\.$2 = //p"; }
has_saved() { grep -q "\"note\":\"$2\"" "$CLUSTER/$1/lib/verwalter/schedule/schedule.json"; }
set_note() { on "$LEADER" verwalter action shop "$1"; }

find_leader() {
    local name
    LEADER='' FOLLOWERS=()
    for name in "${NAMES[@]}"; do
        [ "$(election "$name" is_stable)" = true ] || return 1
        if [ "$(election "$name" is_leader)" = true ]; then LEADER=$name; else FOLLOWERS+=("$name"); fi
    done
    [ "${#FOLLOWERS[@]}" = 2 ]
}

start_cluster() {
    carriers_start "${NAMES[@]}"
    took 60 runs none "${NAMES[@]}"
    took 60 find_leader
}

@test "an action waits until a majority has saved it, and fails if the leader is cut off first" {
    local name client
    start_cluster
    set_note first
    has_saved "${FOLLOWERS[0]}" first || has_saved "${FOLLOWERS[1]}" first

    for name in "${FOLLOWERS[@]}"; do on "$name" mount -o bind,ro /var/lib/verwalter/schedule /var/lib/verwalter/schedule; done
    set_note second > second.log 2>&1 3>&- &
    client=$!
    took 20 runs second "${NAMES[@]}"
    cluster_split "$LEADER" "${FOLLOWERS[*]}"
    not wait "$client"
    grep 'the leader stepped down before a majority of the nodes had saved the change' second.log

    on "${FOLLOWERS[0]}" umount /var/lib/verwalter/schedule
    cluster_heal
    took 60 find_leader
    set_note third
}

@test "a leader whose fsync is slower than the election timeout stays the leader" {
    local epoch
    command -v strace > /dev/null || skip 'no strace'
    start_cluster
    epoch=$(election "$LEADER" epoch)
    on "$LEADER" sh -c 'exec strace -e trace=fsync -e inject=fsync:delay_enter=1500ms -p "$(pgrep -of "^verwalter --host")"' > trace 2>&1 3>&- &
    took 20 grep -q attached trace
    set_note slow
    took 60 grep -q slow "$CLUSTER/$LEADER/lib/verwalter/roles/shop.json"
    grep -q DELAYED trace
    [ "$(election "$LEADER" is_leader) $(election "${FOLLOWERS[0]}" epoch)" = "true $epoch" ]
}

# bats test_tags=release,fixture:release-0_17_0
@test "actions survive leader changes between 0.17.0 and this release" {
    local name
    [ -d "$VAGGA_FIXTURES/release-0.17.0" ] || skip "this clone lacks the release's commit"
    for name in beta gamma; do
        share "$name" "$VAGGA_FIXTURES/release-0.17.0/bin" /usr/local/bin
        # A node without a scheduler leaves the election to the others.
        mv "$CLUSTER/$name/etc/verwalter/scheduler/v1/main.lua" "$name.lua"
    done
    start_cluster
    [ "$LEADER" = alpha ]
    set_note new
    took 30 runs new "${NAMES[@]}"

    for name in beta gamma; do cp "$name.lua" "$CLUSTER/$name/etc/verwalter/scheduler/v1/main.lua"; done
    machine_kill alpha
    has_new_leader() { for LEADER in beta gamma; do [ "$(election "$LEADER" is_leader)" != true ] || return 0; done; false; }
    took 60 has_new_leader
    took 60 set_note old
    machine_start alpha
    took 60 runs old "${NAMES[@]}"
}
