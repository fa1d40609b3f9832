# A machine is emptied while clients ask for the site. Three machines with lithos, cantal and verwalter.
# bats file_tags=root,young,quick
bats_require_minimum_version 1.5.0
load machines.bash
load servers.bash

setup() {
    image_plain "$BATS_TEST_TMPDIR/image"
    cat > "$BATS_TEST_TMPDIR/image/export/images/plain/config/http.yaml" <<'YAML'
executable: /bin/httpd
arguments: [-f, -p, "8000", -h, /etc]
kill-timeout: 1
user-id: 1
YAML
    cluster_begin "$BATS_TEST_TMPDIR/c" "$(dirname "$(command -v lithos_tree)")"
}
teardown() {
    [ -n "${BATS_TEST_COMPLETED:-}" ] || tail -n 15 "$CLUSTER"/*/log/*.log "$CLUSTER"/*/log/verwalter/*/latest "$BATS_TEST_TMPDIR/failed"
    cluster_end
}

# Two web servers, and on every machine a list of those that serve, as a proxy has it.
configure() {
    local conf
    for conf in "$CLUSTER"/*/etc/verwalter; do
        cat > "$conf/scheduler/v1/main.lua" <<'LUA'
local cluster, func = require "toolbox/cluster", require "toolbox/func"
return { scheduler = function(state)
    local plan = cluster.plan(state)
    plan:role("site", { template = "web/v1" })
    local serves = plan:spread("site", "web", 2, { image = "plain", config = "/config/http.yaml" })
    plan:role("list", { template = "list/v1", backends = func.keys(serves) })
    plan:spread("list", "reader", #plan.hosts, {}, { at_most = 1 })
    return plan:schedule()
end }
LUA
        mkdir -p "$conf"/templates/{web,list}/v1
        cp "$conf"/templates/containers/v1/processes.yaml.trm "$conf/templates/web/v1/"
        cat > "$conf/templates/web/v1/lithos.render.yaml" <<'YAML'
templates: {processes: processes.yaml.trm}
commands:
- !RootCommand [lithos_switch, --wait, "{{ role }}", "{{ files.processes }}"]
- !Sh "for i in $(seq 50); do curl -fs http://127.0.0.1:8000/hosts > /dev/null && exit; sleep 0.1; done; exit 1"
on-remove:
- !RootCommand [lithos_switch, --wait, "{{ role }}", "{{ files.processes }}"]
YAML
        printf '%s\n' '## syntax: indent' '## for host in backends' '{{ host }}' '## endfor' > "$conf/templates/list/v1/list.trm"
        cat > "$conf/templates/list/v1/list.render.yaml" <<'YAML'
templates: {list: list.trm}
commands: [!Copy {src: "{{ files.list }}", dest: /srv/backends/list, mode: 0o644}]
YAML
    done
}

# Asks each server on the list of a machine, again and again, and tries nothing twice.
clients() {
    local name
    while [ ! -e "$BATS_TEST_TMPDIR/enough" ]; do
        for name in $(cat "$CLUSTER/$1/srv/backends/list"); do
            if outside curl -fs --max-time 10 "http://$(machine_address "$name"):8000/hosts" > /dev/null; then
                echo "$name" >> "$BATS_TEST_TMPDIR/answered"
            else
                echo "$EPOCHREALTIME $name" >> "$BATS_TEST_TMPDIR/failed"
            fi
        done
    done
}

# listed NAME COUNT [NOT]: a machine knows so many servers, and this one is not among them.
listed() {
    local list=$CLUSTER/$1/srv/backends/list
    [ "$(grep -c . "$list")" = "$2" ] && ! grep -qx "${3:-none}" "$list"
}

settled() { agree alpha beta gamma && listed alpha 2 && listed beta 2 && listed gamma 2; }

@test "no request is lost when a machine is drained" {
    server_new "$BATS_TEST_TMPDIR/image" alpha beta gamma
    configure
    machine_start alpha beta gamma
    servers_join alpha beta gamma
    took 60 settled
    sleep 3
    took 60 settled
    drained=$(head -n 1 "$CLUSTER/alpha/srv/backends/list")
    read -r one other < <(printf '%s\n' alpha beta gamma | grep -vx "$drained" | xargs)
    touch "$BATS_TEST_TMPDIR"/{failed,answered}
    clients "$one" 3>&- &
    client=$!
    took 30 grep -qx "$drained" "$BATS_TEST_TMPDIR/answered"
    run on "$other" verwalter_ctl drain "$drained"
    echo "$output"
    [ "$status" = 0 ]
    [ "${lines[-1]}" = "$drained is empty" ]
    run ! grep site/web <(on "$drained" lithos_ps)
    listed "$one" 2 "$drained"
    sleep 1
    all_have_responded() {
        [ "$(wc -l < "$BATS_TEST_TMPDIR/answered")" -gt 20 ] && [ "$(sort -u "$BATS_TEST_TMPDIR/answered" | wc -l)" = 3 ]
    }
    took 30 all_have_responded
    touch "$BATS_TEST_TMPDIR/enough"
    wait "$client"
    [ ! -s "$BATS_TEST_TMPDIR/failed" ]
    # It takes over again when an operator has said so.
    on "$one" verwalter_ctl drain --undo "$drained"
    # The leader responds before it replicates the schedule, and it may be the node that dies next.
    took 30 agree alpha beta gamma
    machine_kill "$other"
    took 60 grep -qx "$drained" "$CLUSTER/$one/srv/backends/list"
}
