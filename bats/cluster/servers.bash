# Servers with lithos, cantal and verwalter on machines of machines.bash, with the sandboxes and templates of examples/cluster. After machines.bash.
#
# servers_empty SOURCE NAME…   machines as the package of that tree leaves them; servers_boot NAME… starts them
# image_plain DIR              an image of busybox, as vagga would export it to DIR; $IMAGE is its name
# server_new DIR NAME…         machines with everything installed, the image of DIR and the configuration
# servers_join NAME…           tells the first agent of the others; returns when all know all, and have a leader
# server_options TEXT [CANTAL] more options of verwalter, and of cantal, for the servers that are made after
# announce VERSION             tells all servers that the image may run, as a build system does
# front                        an answer of the site by the address that clients know
# status NAME [KEY]            what verwalter says there: all, or the value of a key, `leader.hostname`
# leader NAME…                 the leader that all of these agree about
# find_leader NAME…            the same, as the value of $LEADER; for use with `took`
# agree NAME…                  all of these have the same schedule
# instances NAME…              how many instances of the site run there
# proxy NAME…                  the machine among these where the proxy runs, which has the address
# outage NAME REST…            kills it; milliseconds until the site answers, the rest agrees about a leader among themselves, and all
#                              instances run there

EXAMPLES=$(cd "$(dirname "${BASH_SOURCE[0]}")/../../examples/cluster" && pwd)
FRONT=10.77.0.10
# As in scheduler.lua.
INSTANCES=6

servers_empty() {
    local name unit disk source=$1; shift
    cp "$MACHINES/systemctl" "$CLUSTER/bin/"
    machine_new "$@"
    for name; do
        disk=$CLUSTER/$name
        mkdir -p "$disk"/etc/{lithos/{sandboxes,processes},systemd/system} "$disk"/{lib,log}/lithos
        for unit in "$source"/packaging/*.service; do
            sed "s|@BINDIR@|/usr/local/bin|; s|\$VERWALTER_OPTIONS|& ${VERWALTER_OPTIONS:-}|; s|\$CANTAL_OPTIONS|& ${CANTAL_OPTIONS:-}|" "$unit" \
                > "$disk/etc/systemd/system/${unit##*/}"
        done
        # Control groups are those of the real machine.
        echo 'cgroup-name: null' > "$disk/etc/lithos/master.yaml"
    done
}

servers_boot() {
    local name
    machine_start "$@"
    for name; do
        # Its disk is mounted then.
        took 20 on "$name" pgrep -x sleep -P 1 > /dev/null
        on "$name" lithos_mkdev /var/lib/lithos/dev > /dev/null
    done
}

# By default a node keeps a tenth of its disk free, which the test host may not have. Nodes that join later copy the setting.
use_whole_disk() { echo 'free: 0%' >> "$CLUSTER/$1/etc/verwalter/accept.yaml"; }

image_plain() {
    local root name
    IMAGE=plain root=$1/export/images/plain
    mkdir -p "$root"/{bin,dev,sys,proc,tmp,etc,config,backends}
    cp "$(command -v busybox)" "$root/bin/busybox"
    for name in sh hostname httpd sleep; do ln -s busybox "$root/bin/$name"; done
    : > "$root/etc/hosts"
    printf '%s\n' 'executable: /bin/sleep' 'arguments: ["100000"]' 'kill-timeout: 1' 'user-id: 1' > "$root/config/web.yaml"
    # What a proxy would be told by somebody else it says itself.
    cat > "$root/config/front.yaml" <<YAML
executable: /bin/sh
arguments: ["-c", "echo proxy > /tmp/index.html; exec /bin/httpd -f -p 80 -h /tmp"]
environ: {PATH: /bin}
kill-timeout: 1
user-id: 1
volumes: {/tmp: !Tmpfs {}}
YAML
    chmod -R a+rX "$root"
}

server_options() { VERWALTER_OPTIONS=$1 CANTAL_OPTIONS=${2:-}; }

server_new() {
    local name disk from=$1; shift
    machine_new "$@"
    for name; do
        disk=$CLUSTER/$name
        mkdir -p "$disk"/etc/{lithos/processes,verwalter/{sandbox,scheduler/v1}}
        cp -r "$EXAMPLES/configuration/sandboxes" "$disk/etc/lithos/"
        cp -r "$EXAMPLES/configuration/templates" "$disk/etc/verwalter/"
        cp "$MACHINES/scheduler.lua" "$disk/etc/verwalter/scheduler/v1/main.lua"
        touch "$disk"/etc/lithos/processes/{site,front}.yaml
        echo 'log-dirs: {lithos: /var/log/lithos/stderr}' > "$disk/etc/verwalter/sandbox/logs.yaml"
        # Control groups are those of the real machine.
        printf '%s\n' 'log-level: info' 'cgroup-name: null' > "$disk/etc/lithos/master.yaml"
        mkdir -p "$disk"/lib/verwalter "$disk"/log/{lithos,verwalter} "$disk"/srv/backends
        share "$name" "$from/export/images" /var/lib/lithos/images/site
        share "$name" "$from/export/images" /var/lib/lithos/images/front
        install_cluster_key "$name"
        service "$name" lithos <<< '[ -e /var/lib/lithos/dev ] || lithos_mkdev /var/lib/lithos/dev > /dev/null; exec lithos_tree'
        service "$name" cantal <<< "exec cantal-agent --host 0.0.0.0 --cluster-name example ${CANTAL_OPTIONS:-}"
        service "$name" verwalter <<< "exec verwalter --host 0.0.0.0 ${VERWALTER_OPTIONS:-}"
    done
}

servers_join() {
    local first=$1 name; shift
    for name; do took 20 on "$first" cantal add-host "$(machine_address "$name"):22682" > /dev/null; done
    took 60 acquainted "$first" "$@" > /dev/null
    took 60 leader "$first" "$@" > /dev/null
}

acquainted() {
    local name
    for name; do [ "$(status "$name" peers)" = $(($# - 1)) ] || return 1; done
}

announce() {
    local config
    for config in "$CLUSTER"/*/etc/verwalter; do
        mkdir -p "$config/runtime/site"
        echo "image: $IMAGE" > "$config/runtime/site/$1.yaml"
    done
}

front() { outside curl -fs --max-time 1 "http://$FRONT/"; }

# login_header NAME: a login that the node's key has signed. The node need not run.
login_header() { echo "Cluster-Login: $("$CLUSTER/bin/cantal" login --cluster-key "$CLUSTER/$1/etc/orchestration.key" | cut -d = -f 2)"; }

status() {
    outside curl -fs --connect-timeout 1 --max-time 5 -H "$(login_header "$1")" "http://$(machine_address "$1"):8379/v1/status.gron" |
        if [ -n "${2:-}" ]; then sed -n "s/^json\.$2 = //p" | tr -d '"' | grep .; else cat; fi
}

leader() {
    local name all
    all=$(for name; do status "$name" leader.hostname || echo "none for $name"; done | sort -u)
    [ "$(wc -l <<< "$all")" = 1 ] && [[ $all != none* ]] && echo "$all"
}

# shellcheck disable=SC2034 # The tests read it.
find_leader() { LEADER=$(leader "$@"); }

agree() { [ "$(for name; do status "$name" schedule_id; done | sort | uniq -c | awk '{ print $1 }')" = $# ]; }

instances() {
    local name
    for name; do on "$name" lithos_ps; done | grep -cE '─[0-9]+ site/web\.[0-9]+ '
}

# lithos_ps lists a starting container twice, which must not make up for a missing one.
complete() {
    local name listed
    listed=$(for name; do on "$name" lithos_ps | sed -nE "s#.*─[0-9]+ (site/web\.[0-9]+) .*#$name \1#p"; done | sort)
    [ "$(grep -c . <<< "$listed")" = "$INSTANCES" ] && [ -z "$(uniq -d <<< "$listed")" ]
}

proxy() {
    local name
    for name; do
        ! on "$name" lithos_ps | grep -qE '─[0-9]+ front/proxy\.0 ' || { echo "$name"; return; }
    done
    return 1
}

# leads_instead DEAD NAME…: for a while they go on to believe in a leader that is dead.
leads_instead() {
    local new dead=$1; shift
    new=$(leader "$@") && [ "$new" != "$dead" ]
}

outage() {
    local times=$CLUSTER/times question waiting=() dead=$1; shift
    machine_kill "$dead"
    for question in front "leads_instead $dead $*" "complete $*"; do
        # shellcheck disable=SC2086 # A command and its words.
        took 120 $question > "$times.${question%% *}" &
        waiting+=($!)
    done
    wait "${waiting[@]}"
    cat "$times.front" "$times.leads_instead" "$times.complete"
}
