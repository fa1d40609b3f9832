#!/usr/bin/env bats
# The life of a cluster under real systemd. alpha has the Debian package, beta has the archive, and gamma gets its programs from
# `verwalter setup`. The tests share the servers, and the last one takes the cluster apart.
# bats file_tags=root,young,fixture:systemd
load servers

setup_file() {
    require_servers
    cluster_create alpha beta gamma
    build_package "$VAGGA_SOURCE" "$VAGGA_BIN" "$CLUSTER/current.deb"
    install_package alpha "$CLUSTER/current.deb"
    make -s -C "$VAGGA_SOURCE" dist-files OUT="$VAGGA_BIN" DIST="$CLUSTER/dist" HOST=any ZIP=cat
    # An ordinary user unpacks the archive, and runs the installer with sudo.
    tar -xf "$CLUSTER"/dist/*.tar.gz -C "$CLUSTER/beta/root/srv" --transform 's|^[^/]*|archive|'
    on beta chown -R 1000 /srv/archive
    on beta /srv/archive/install.sh
    for node in alpha beta; do host_state "$node" >"$CLUSTER/$node/installed"; done

    cluster_set_up || { show_logs; return 1; }
    application_create shop --data alpha
    shop _deploy || { show_logs; return 1; }
}

teardown_file() { [ -z "${CLUSTER:-}" ] || cluster_destroy; }
setup() { shop_reset; }
teardown() { shop_report; }

host_state() {
    on "$1" sh -c 'find /etc/lithos /etc/needrestart /etc/apparmor.d/vagga /etc/apparmor.d/lithos /var/lib/lithos -printf "%p %M %U\n" | sort
        cat /etc/lithos/master.yaml /etc/apparmor.d/vagga
        stat -c "%a %U" "$(command -v verwalter)"
        systemctl list-unit-files --no-legend "verwalter*" lithos.service cantal.service | xargs -n 3
        systemctl is-active lithos cantal verwalter || true'
}

# Each daemon has started once, and the restrictions of its unit have caused no error.
has_healthy_units() {
    local unit state
    [ -z "$(on "$1" systemctl --failed --no-legend)" ] || { on "$1" systemctl --failed; return 1; }
    for unit in lithos cantal verwalter; do
        state=$(on "$1" systemctl show --property Type,SubState,NRestarts "$unit" | sort | xargs)
        contains "$state" 'NRestarts=0 SubState=running Type=notify' || return
    done
    ! on "$1" journalctl --boot --unit 'verwalter*' --unit lithos --unit cantal |
        grep -E 'not permitted|ermission denied|Read-only file|notification message|Unknown key|uses the same cgroup'
}

# The daemons and containers have exited. verwalter lets a running render finish after the daemon has exited.
has_stopped_everything() {
    run -1 on "$1" pgrep 'lithos_(tree|knot)|cantal|httpd'
    [ "$(main_pid "$1" verwalter)" = 0 ]
    within 30 prints '^0$' on "$1" pgrep -c 'lithos|verwalter'
}

@test "the package and the archive's installer leave the same host, with no service enabled" {
    diff "$CLUSTER"/{alpha,beta}/installed
    run -0 cat "$CLUSTER/beta/installed"
    contains "$output" '/var/lib/lithos/dev/null crw-rw-rw- 0'
    contains "$output" 'userns,'
    contains "$output" 'verwalter.service disabled'
    contains "$output" $'inactive\ninactive\ninactive'
}

@test "setup, new and _deploy give HTTPS, logs and commands on every node" {
    within 60 serves one
    run -0 --separate-stderr shop query migrations
    [ "${lines[0]}" = one ]
    prints 'worker one started' shop _logs worker
    prints '^inside$' shop _exec db echo inside </dev/null
    for node in $NODES; do has_healthy_units "$node"; done
    prints '^0::/system.slice/lithos.service/lithos.slice/shop:db' on alpha cat "/proc/$(instances db | cut -d: -f2)/cgroup"
    setup_changes_nothing
}

# write_old_options NODE: 0.16 wrote this option, which today's daemons refuse.
write_old_options() {
    on "$1" sed -i 's/ --mesh / --require-login&/' /etc/default/{cantal,verwalter}
    [ "$(on "$1" cat /etc/default/{cantal,verwalter} | grep -c -e --require-login)" = 2 ]
}

installed_files() { on "$1" sh -c 'stat -c %i "$(command -v verwalter)"; cat /etc/default/cantal /etc/default/verwalter'; }

# upgrade_node NODE: uses the means by which the node has got its programs.
upgrade_node() {
    case $1 in
        alpha) install_package alpha "$CLUSTER/current.deb" --reinstall ;;
        beta) on beta /srv/archive/install.sh ;;
        gamma) workstation verwalter setup --yes ;;
    esac
}

# Later tests add alert settings to one node, which setup would copy to the others.
@test "the package, the installer and setup change no node without a key, and remove the option --require-login" {
    for node in $NODES; do
        options=$(on "$node" cat /etc/default/{cantal,verwalter})
        write_old_options "$node"
        # setup replaces only a program that differs.
        [ "$node" != gamma ] || on gamma sh -ec 'cd /usr/local/bin; cp verwalter old; echo >>old; mv old verwalter'
        before=$(installed_files "$node")
        on "$node" mv /etc/orchestration.key /root/
        run upgrade_node "$node"
        on "$node" mv /root/orchestration.key /etc/
        [ "$status" -ne 0 ]
        [[ $output == *'nothing was changed'*'`verwalter rotate-key`'* ]]
        [ "$(installed_files "$node")" = "$before" ]

        daemons=$(main_pid "$node" verwalter; main_pid "$node" cantal)
        upgrade_node "$node"
        [ "$(on "$node" cat /etc/default/{cantal,verwalter})" = "$options" ]
        eventually runs_installed_programs "$node"
        shares_no_line "$daemons" "$(main_pid "$node" verwalter; main_pid "$node" cantal)"
        within 60 leader "$node"
    done
}

# bats test_tags=long
@test "backups and image transfers run beside the containers with a low weight, and are the OOM killer's first choice" {
    run -0 on alpha systemctl show --property ControlGroup,CPUWeight,IOWeight verwalter
    [ "$(sort <<<"$output" | xargs)" = 'CPUWeight=20 ControlGroup=/verwalter.service IOWeight=20' ]
    daemon=$(main_pid alpha verwalter)
    [ "$(on alpha cat "/proc/$daemon/oom_score_adj")" = 0 ]
    [ "$(on alpha cat "/proc/$(on alpha pgrep -P "$daemon" -f ^verwalter-carrier)/oom_score_adj")" = 1000 ]

    printf '%s\n' '#!/bin/sh' 'cat /proc/self/oom_score_adj /proc/self/cgroup >>/srv/restic' 'exec /usr/bin/restic "$@"' |
        install /dev/stdin "$CLUSTER/alpha/local/bin/restic"
    echo changed >www/changed
    git add www/changed
    shop _deploy
    within 30 grep -x 0::/verwalter.service "$CLUSTER/alpha/root/srv/restic"
    rm "$CLUSTER/alpha/local/bin/restic"
    [ "$(grep -v : "$CLUSTER/alpha/root/srv/restic" | sort -u)" = 1000 ]
}

@test "the units are confined, and cantal still sees other users' processes and cgroups" {
    # systemd rates a unit from 0 to 100, where 96 means no restrictions.
    for limit in cantal:35 verwalter-network:35 verwalter:85 lithos:90; do
        on alpha systemd-analyze security --threshold "${limit#*:}" "${limit%:*}" >/dev/null
    done
    prints '^Seccomp:.2' on alpha cat "/proc/$(main_pid alpha cantal)/status"
    login=$(on alpha cantal login)
    agent() { nsenter --target "$(<"$CLUSTER/alpha/first")" --net curl -fsS --noproxy '*' -H "Cluster-Login: ${login#*=}" "http://127.0.0.1:22682$1"; }
    eventually prints 'httpd.*5432' agent /v2/processes
    eventually prints 'shop.db' agent /metrics
}

# bats test_tags=long
@test "systemctl start fails if a daemon cannot start" {
    # A copy of each unit gets an address that the node does not have.
    for unit in cantal verwalter; do
        echo "${unit^^}_OPTIONS='--host 10.77.0.99'" >"$CLUSTER/gamma/root/srv/options"
        on gamma sh -c "sed 's|/etc/default/$unit|/srv/options|' /etc/systemd/system/$unit.service >/run/systemd/system/broken.service"
        on gamma sed -i '/^Restart=/d; /Directory=/d; s|/var/lib/cantal|/srv|' /run/systemd/system/broken.service
        on gamma systemctl daemon-reload
        run -1 on gamma systemctl start broken
        # The program's name identifies its line. journald omits the invocation ID if it reads the line after the unit has stopped.
        eventually in_journal gamma broken "^$unit.*: cannot .*10.77.0.99"
        on gamma systemctl reset-failed broken
    done
}

@test "a refused configuration fails the reload of lithos, and containers survive a crash of the supervisor" {
    containers=$(instances '[a-z]+')
    echo 'log-levle: info' >>"$CLUSTER/gamma/etc/lithos/master.yaml"
    run -1 on gamma systemctl reload lithos
    sed -i /log-levle/d "$CLUSTER/gamma/etc/lithos/master.yaml"
    eventually in_journal gamma lithos log-levle

    on gamma systemctl kill --kill-whom main --signal KILL lithos
    eventually prints '^1$' on gamma systemctl show --value --property NRestarts lithos
    eventually on gamma systemctl is-active lithos
    [ "$(instances '[a-z]+')" = "$containers" ]
}

# bats test_tags=long
@test "systemd restarts a killed Caddy and a frozen lithos, and the containers keep running" {
    containers=$(instances '[a-z]+')
    on alpha systemctl reload lithos
    restarts=$(on gamma systemctl show --value --property NRestarts lithos)
    on gamma systemctl kill --kill-whom main --signal STOP lithos
    on gamma systemctl kill --kill-whom main --signal KILL caddy
    eventually prints '^1$' on gamma systemctl show --value --property NRestarts caddy
    within 60 prints "^$((restarts + 1))$" on gamma systemctl show --value --property NRestarts lithos
    # systemd counts the restart before the new supervisor has adopted the containers.
    eventually on gamma systemctl is-active lithos
    within 30 serves one
    diff <(echo "$containers") <(instances '[a-z]+')
    # The daemons of this node have been running for longer than their timeouts, and lithos has re-executed itself.
    has_healthy_units alpha
    for unit in cantal verwalter; do prints '^1min$' on alpha systemctl show --value --property WatchdogUSec "$unit"; done
}

# bats test_tags=long
@test "leader changes, releases, rollbacks, failed roles and alerts reach the journal" {
    echo 'exit 1' >worker.sh
    echo 'rollback-on-errors: always' >>shop.deploy.yaml
    run -10 shop _deploy
    eventually in_journal alpha verwalter 'receiving release shop'
    for node in $NODES; do
        for event in 'became the leader' 'shop: v[0-9.]+ on ' 'shop: v[0-9.]+ is rolled back to .*crash loop'; do
            eventually in_journal "$node" verwalter "$event"
        done
    done
    worker_failed() { for node in $NODES; do in_journal "$node" lithos shop/worker --priority warning && return; done; }
    eventually worker_failed
    within 60 serves one

    # The role cannot replace its processes file while that is a mount point.
    processes=/etc/lithos/processes/shop.yaml
    on gamma sh -c "cp $processes /srv/processes && echo >>/srv/processes && mount --bind /srv/processes $processes"
    on gamma systemctl restart verwalter
    within 60 in_journal gamma verwalter 'role "shop" failed' --priority warning
    on gamma umount "$processes"
    within 60 in_journal gamma verwalter 'role "shop" no longer fails'

    mkdir -p "$CLUSTER/gamma/etc/cantal"
    printf '%s\n' 'run: echo "$CANTAL_ALERT" >>/var/lib/cantal/notified' 'rules: {always: {metric: memory.MemTotal, above: 1}}' \
        >"$CLUSTER/gamma/etc/cantal/alerts.yaml"
    on gamma systemctl reload cantal
    within 30 in_journal gamma cantal 'always' --priority warning
    eventually grep -x always "$CLUSTER/gamma/lib/cantal/notified"
}

# bats test_tags=long
@test "the confined cantal delivers a webhook over HTTPS" {
    echo '127.0.0.1 shop.example.com' >>"$CLUSTER/beta/etc/hosts"
    echo CURL_CA_BUNDLE=/etc/caddy/ca/root.pem >>"$CLUSTER/beta/etc/default/cantal"
    echo https://shop.example.com/cgi-bin/echo | install -D -m 600 /dev/stdin "$CLUSTER/beta/etc/cantal/webhook"
    on beta systemctl restart cantal
    within 60 serves one
    on beta cantal test-alert
}

@test "installing the same programs again restarts the daemons but no container, unless policy-rc.d forbids it" {
    within 60 has_instances 6 '[a-z]+'
    containers=$(instances '[a-z]+')
    on beta /srv/archive/install.sh
    eventually runs_installed_programs beta

    daemons=$(main_pid alpha verwalter; main_pid alpha cantal)
    printf '%s\n' '#!/bin/sh' 'exit 101' | install /dev/stdin "$CLUSTER/alpha/root/usr/sbin/policy-rc.d"
    install_package alpha "$CLUSTER/current.deb" --reinstall
    rm "$CLUSTER/alpha/root/usr/sbin/policy-rc.d"
    [ "$(main_pid alpha verwalter; main_pid alpha cantal)" = "$daemons" ]
    prints deleted on alpha readlink "/proc/$(main_pid alpha lithos)/exe"

    install_package alpha "$CLUSTER/current.deb" --reinstall
    eventually runs_installed_programs alpha
    [ "$(instances '[a-z]+')" = "$containers" ]
    serves one
}

@test "the application returns with its data after all nodes have rebooted" {
    migrations=$(rows migrations)
    shutdown_at=$EPOCHSECONDS
    server_reboot $NODES
    within 90 serves one
    # Caddy and web start from saved files. A command also needs verwalter and the database.
    within 90 shop _run app wget -qO- 'http://db:5432/cgi-bin/table?migrations'
    run -0 --separate-stderr shop query migrations
    [ "$output" = "$migrations" ]
    for node in $NODES; do
        has_healthy_units "$node"
        on "$node" systemctl is-active verwalter-network
        # An earlier test has made systemd kill a frozen daemon, so only the shutdown counts.
        ! on "$node" journalctl --boot -1 --since "@$shutdown_at" | grep -E 'timed out|Killing process' || false
    done
}

# bats test_tags=long
@test "a purge of the package leaves an installation in /usr/local running and configured" {
    install_package beta "$CLUSTER/current.deb" -o Dpkg::Options::=--force-confold
    echo '# edited' | on beta tee -a /etc/lithos/master.yaml
    pid=$(main_pid beta lithos)
    on beta apt-get purge -y orchestration
    [ "$(main_pid beta lithos)" = "$pid" ]
    has_healthy_units beta
    on beta grep -qx '# edited' /etc/lithos/master.yaml
    [ "$(on beta ls /etc/needrestart/conf.d)" = lithos.conf ]
}

@test "remove stops a node, a reinstallation restores it, and purge removes its keys and lists what it keeps" {
    on alpha apt-get remove -y orchestration
    has_stopped_everything alpha
    install_package alpha "$CLUSTER/current.deb"
    on alpha systemctl is-enabled lithos cantal verwalter verwalter-network
    within 90 serves one

    keys=$(on alpha sh -c 'cat /etc/orchestration.key /var/lib/verwalter/wireguard.key; sed -n 5p /etc/lithos/keys/cluster' | grep .)
    [ "$(wc -l <<<"$keys")" -eq 3 ]
    run -0 on alpha apt-get purge -y orchestration
    for kept in /var/lib/lithos-data /var/lib/lithos /etc/{lithos,verwalter} Caddy 'the user '{app,verwalter-backup}; do
        contains "$output" "keeping $kept"
    done
    run -1 on alpha grep -rlF --devices=skip "$keys" /etc /var /root /tmp
    run -0 on alpha find /etc /var/lib -name '*verwalter*' -o -name '*cantal*' -o -name '*orchestration*' -o -name vagga
    # The other nodes store the backups of the data node, so no backup password stays here.
    [ "$output" = /etc/verwalter ]
    [ -n "$(rows migrations)" ]

    on beta /srv/archive/install.sh --uninstall
    has_stopped_everything beta
    [ -z "$(on beta find /usr/local /etc/needrestart -type f)" ]
    for profile in vagga lithos; do [ ! -e "$CLUSTER/beta/etc/apparmor.d/$profile" ]; done
}
