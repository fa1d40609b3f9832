# A cluster that the previous release has set up is upgraded node by node while it serves requests.
# bats file_tags=root,young,release,fixture:release-0_17_0
bats_require_minimum_version 1.5.0
load machines.bash
load servers.bash

NAMES=(alpha beta gamma)

setup() {
    PREVIOUS=$VAGGA_FIXTURES/release-0.17.0
    [ -d "$PREVIOUS" ] || skip "this clone lacks the release's commit"
    CURRENT=$(dirname "$(command -v lithos_tree)")
    cluster_begin "$BATS_TEST_TMPDIR/c" "$PREVIOUS/bin"
    cd "$BATS_TEST_TMPDIR" || return
}
teardown() {
    [ -n "${CLUSTER:-}" ] || return 0
    touch "$BATS_TEST_TMPDIR/stop"
    [ -n "${BATS_TEST_COMPLETED:-}" ] || tail -n 12 "$CLUSTER"/*/log/{*.log,lithos/master.log} "$BATS_TEST_TMPDIR/failed"
    cluster_end
}

# Each node gets its own copy of the programs, so that it can be upgraded alone. The daemons inherit the environment, and TMPDIR does not exist on a node.
create_previous_cluster() {
    local name
    ssh-keygen -q -t ed25519 -N '' -C ops -f ops
    servers_empty "$PREVIOUS" "${NAMES[@]}"
    for name in "${NAMES[@]}"; do
        cp -al "$CLUSTER/bin" "$CLUSTER/$name/bin"
        share "$name" "$CLUSTER/$name/bin" /usr/local/bin
        mkdir "$CLUSTER/$name/srv/data"
    done
    servers_boot "${NAMES[@]}"
    on alpha env -u TMPDIR verwalter_ctl init --owner /dev/stdin < ops.pub
    use_whole_disk alpha
    for name in beta gamma; do
        cp -p "$CLUSTER/alpha/etc/orchestration.key" "$CLUSTER/$name/etc/"
        on "$name" env -u TMPDIR verwalter_ctl join alpha
    done
}

write_configuration() {
    mkdir -p configuration/{sandboxes,scheduler/v1,templates/shop/v1}
    printf '%s\n' 'image-dir: /var/lib/lithos/images/shop' 'allow-users: [1]' 'allow-groups: [0]' 'allow-tcp-ports: [8000]' \
        'writable-paths: {/: /srv/data}' {u,g}'id-map: [{inside: 0, outside: 310000, count: 2}]' > configuration/sandboxes/shop.yaml
    cat > configuration/scheduler/v1/main.lua <<'LUA'
return { scheduler = function(state)
    local plan = require("toolbox/cluster").plan(state)
    plan:role("shop", { template = "shop/v1" })
    plan:spread("shop", "web", #plan.hosts, { config = "/config/web.yaml" }, { at_most = 1 })
    plan:spread("shop", "db", 1, { config = "/config/db.yaml" }, { once = true })
    plan:upgrade("shop", state.runtime.shop)
    return plan:schedule()
end }
LUA
    printf '%s\n' '## for name, d in daemons' '{{ name }}: {image: {{ image }}, config: {{ d.config }}, instances: {{ d.instances }}}' \
        '## endfor' > configuration/templates/shop/v1/processes.trm
    printf '%s\n' 'templates: {processes: processes.trm}' \
        'commands: [!RootCommand [lithos_switch, --wait, --timeout, "10", "{{ role }}", "{{ files.processes }}"]]' \
        > configuration/templates/shop/v1/shop.render.yaml
}

# deploy PROGRAMS NODE TEXT: the verwalter_ctl in the directory PROGRAMS deploys a site that serves TEXT.
deploy() {
    mkdir -p image/{bin,dev,sys,proc,tmp,data,config,site}
    cp "$(command -v busybox)" image/bin/busybox
    echo "$3" > image/site/index.html
    printf '%s\n' 'executable: /bin/busybox' 'arguments: [httpd, -f, -p, "8000", -h, /site]' 'user-id: 1' > image/config/web.yaml
    printf '%s\n' 'executable: /bin/busybox' 'arguments: [sleep, "9999"]' 'user-id: 1' \
        'volumes: {/data: !Persistent {path: /db, mkdir: true, user: 1}}' > image/config/db.yaml
    chmod -R a+rX image
    outside "$1/verwalter_ctl" deploy image --application shop --to "$(machine_address "$2")" --key ops --wait 120s
}

# Requests the page from every node in turn, without retries, until the file `stop` exists.
send_requests() {
    local name
    while [ ! -e stop ]; do
        for name in "${NAMES[@]}"; do
            if outside curl -fs --max-time 2 "http://$(machine_address "$name"):8000/" > /dev/null; then
                echo "$name" >> succeeded
            else
                echo "$EPOCHREALTIME $name" >> failed
            fi
        done
        sleep 0.05
    done
}

container_ids() {
    local name
    for name in "${NAMES[@]}"; do on "$name" pgrep -x busybox; done
}

runs_current_programs() {
    local program
    for program in "${@:2}"; do
        on "$1" sh -c 'readlink "/proc/$(pgrep -o -x "$0")/exe"' "$program" | grep -qx "/usr/local/bin/$program" || return 1
    done
}

# upgrade NODE: the steps of the package's postinst, while clients send requests. No request may fail and no container may restart.
upgrade() {
    local name containers
    containers=$(container_ids)
    rm -f stop
    send_requests 3>&- &
    cp --remove-destination "$CURRENT"/{lithos*,cantal*,verwalter*} "$CLUSTER/$1/bin/"
    for name in render ctl plan simulate; do ln -f "$CLUSTER/$1/bin/verwalter" "$CLUSTER/$1/bin/verwalter_$name"; done
    on "$1" sh -c 'kill -QUIT "$(cat /run/lithos/master.pid)"'
    # The package restarts verwalter first. The other order can follow a crash, and is tested on beta.
    local daemons=(verwalter cantal-agent) daemon
    [ "$1" != beta ] || daemons=(cantal-agent verwalter)
    for daemon in "${daemons[@]}"; do
        on "$1" sh -c 'kill "$(pgrep -o -x "$0")"' "$daemon"
        took 30 runs_current_programs "$1" "$daemon"
        # Within this time, verwalter polls cantal, and the leader would move the node's instances.
        sleep 6
        took 60 on "$1" verwalter_ctl status
    done
    took 30 runs_current_programs "$1" lithos_tree
    took 60 agree "${NAMES[@]}"
    for name in "${NAMES[@]}"; do took 60 on "$name" verwalter_ctl status; done
    touch stop
    wait "$!"
    [ ! -e failed ]
    [ "$(container_ids)" = "$containers" ]
}

@test "a cluster of the previous release is upgraded node by node without a failed request" {
    create_previous_cluster
    write_configuration
    took 30 outside "$PREVIOUS/bin/verwalter_ctl" deploy --configuration configuration --to 10.77.0.11 --key ops
    deploy "$PREVIOUS/bin" alpha first

    upgrade alpha
    deploy "$CURRENT" beta 'new client, old node'
    upgrade beta
    deploy "$CURRENT" alpha 'new client, new node'
    upgrade gamma
    [ "$(wc -l < succeeded)" -gt 100 ]

    # The database stays pinned to the node that the previous release has chosen.
    home=$(basename "$(dirname "$(dirname "$(dirname "$CLUSTER"/*/srv/data/db)")")")
    run -10 on alpha verwalter_ctl drain "$home"
    [[ $output == *'persistent volume'* ]]
    on alpha verwalter_ctl drain --undo "$home"
    deploy "$CURRENT" gamma last
    for name in "${NAMES[@]}"; do [ "$(outside curl -fs "http://$(machine_address "$name"):8000/")" = last ]; done
    [ "$(echo "$CLUSTER"/*/srv/data/db)" = "$CLUSTER/$home/srv/data/db" ]
}
