# Machines that take images of the application shop, and write down which one they were told to run; without lithos. After machines.bash.
#
# carriers_begin               a network, and in the test's directory the keys ops, ci and stranger and the directory image
# carriers_new NAME…           their disks; those named w… are in the zone west
# carriers_start NAME…         boots, and returns when these take images and know one another
# accept NAME [LINE…]          its accept.yaml, with more lines
# deploy PATH [OPTION…]        to the first machine, as the owner ops
# spread PATH [OPTION…]        the same, but only until a second machine has it
# image_of TEXT                the name of the image in what these print
# has IMAGE NAME…              all of these have it
# runs "VERSION IMAGE" NAME…   all of these were told so
# received NAME                bytes that have come to its network card
# limit NAME RATE              what it sends, and what it gets

carriers_begin() {
    local key
    cluster_begin "$BATS_TEST_TMPDIR/c" "$(dirname "$(command -v verwalter)")"
    cd "$BATS_TEST_TMPDIR" || return
    for key in ops ci stranger; do ssh-keygen -q -t ed25519 -N '' -C "$key" -f "$key"; done
    image_new image
}

carriers_end() {
    [ -n "${BATS_TEST_COMPLETED:-}" ] || tail -n 9 "$CLUSTER"/*/log/*.log
    cluster_end
}

# A directory with all that an image can have.
image_new() {
    mkdir -p "$1"/{bin,etc/empty,srv}
    head -c 300k /dev/urandom > "$1/srv/data"
    echo 'x' > "$1/bin/tool"
    echo 'with blank' > "$1/etc/a name"
    : > "$1/etc/nothing"
    ln -s ../../../../etc/passwd "$1/etc/link"
    chown -R 510000:510001 "$1"
    chmod 4755 "$1/bin/tool"
    chmod 1777 "$1/srv"
    chmod 600 "$1/etc/a name"
    touch -d '2025-01-02 03:04:05' "$1/srv/data" "$1/bin/tool" "$1/etc" "$1"
    touch -hd '2025-01-02 03:04:05' "$1/etc/link"
}

# configuration_new DIR: the scheduler gives every machine the newest version at once, and looks at nothing.
configuration_new() {
    mkdir -p "$1"/{scheduler/v1,templates/shop/v1,sandboxes}
    cat > "$1/scheduler/v1/main.lua" <<'LUA'
local cluster, version = require "toolbox/cluster", require "toolbox/version"
return { scheduler = function(state)
    local plan, names = cluster.plan(state), version.version_numbers(state.runtime.shop or {})
    local newest = names[#names]
    if newest then
        plan:role("shop", { template = "shop/v1", version = newest, image = state.runtime.shop[newest].image })
        plan:spread("shop", "web", #plan.hosts, {}, { at_most = 1 })
    end
    return plan:schedule()
end }
LUA
    printf '%s\n' 'templates: {run: run.trm}' 'commands:' '- !Cmd [sh, "{{ files.run }}"]' > "$1/templates/shop/v1/shop.render.yaml"
    echo 'cd /srv/images && test -e {{ image }} && test ! -e {{ image }}/bad && echo {{ version }} {{ image }} > /srv/runs' > "$1/templates/shop/v1/run.trm"
    echo 'image-dir: /srv/images' > "$1/sandboxes/shop.yaml"
}

# upgrading NAME…: their scheduler goes from machine to machine, and back.
upgrading() {
    local name
    for name; do
        cat > "$CLUSTER/$name/etc/verwalter/scheduler/v1/main.lua" <<'LUA'
local cluster = require "toolbox/cluster"
return { scheduler = function(state)
    local plan = cluster.plan(state)
    plan:role("shop", { template = "shop/v1" })
    plan:spread("shop", "web", #plan.hosts, {}, { at_most = 1 })
    plan:upgrade("shop", state.runtime.shop, { healthy = 0 })
    return plan:schedule()
end }
LUA
    done
}

carriers_new() {
    local name etc zone
    machine_new "$@"
    for name; do
        etc=$CLUSTER/$name/etc zone=east
        [[ $name != w* ]] || zone=west
        configuration_new "$etc/verwalter"
        mkdir -p "$etc/lithos" "$CLUSTER/$name"/{lib/verwalter,log/verwalter}
        mv "$etc/verwalter/sandboxes" "$etc/lithos/"
        echo 'cgroup-name: null' > "$etc/lithos/master.yaml"
        install_cluster_key "$name"
        accept "$name"
        service "$name" cantal <<< 'exec cantal-agent --host 0.0.0.0 --cluster-name shop --join 10.77.0.11:22682 --join 10.77.0.12:22682'
        service "$name" verwalter <<< "exec verwalter --host 0.0.0.0 --zone $zone"
    done
}

carriers_start() {
    local name
    machine_start "$@"
    for name; do took 60 port_is_open "$name" > /dev/null; done
    for name; do took 60 knows "$name" $# > /dev/null; done
}

accept() {
    local file=$CLUSTER/$1/etc/verwalter/accept.yaml; shift
    printf '%s\n' "owners: [\"$(cat ops.pub)\"]" 'applications: {"*": {}}' "$@" > "$file.new"
    grep -q '^free:' "$file.new" || echo 'free: 0%' >> "$file.new"
    mv "$file.new" "$file"
}

port_is_open() { on "$1" bash -c ': < /dev/tcp/127.0.0.1/8380'; }

# At least so many machines, itself among them.
knows() { [ "$(daemon_curl "$1" http://127.0.0.1:8379/v1/status.gron | sed -n 's/^json.peers = //p')" -ge $(($2 - 1)) ]; }

deploy() {
    local path=$1; shift
    outside "$CLUSTER/bin/verwalter_ctl" deploy "$path" --application shop --to "${ENTRY:-10.77.0.11}" --key ops "$@"
}

spread() { deploy "$@" --wait 0; }

image_of() { sed -n 's/^\(shop\.[0-9a-f]*\): .*/\1/p' <<< "$1" | head -n 1; }

has() {
    local image=$1 name; shift
    for name; do [ -e "$CLUSTER/$name/srv/images/$image" ] || return 1; done
}

runs() {
    local what=$1 name; shift
    for name; do [ "$(cat "$CLUSTER/$name/srv/runs")" = "$what" ] || return 1; done
}

content() { tar -C "$1" --format=gnu --sort=name --numeric-owner --hard-dereference -c . | sha256sum; }

# says NAME TEXT: its status does.
says() { on "$1" verwalter_ctl status | grep -- "$2"; }

# Of a link at the bridge: what has gone into it, and what has come out of it.
received() { outside sed -n "s/^ *$1://p" /proc/net/dev | awk '{ print $9 }'; }
sent() { outside sed -n "s/^ *$1://p" /proc/net/dev | awk '{ print $1 }'; }

limit() {
    local place
    for place in "outside tc qdisc replace dev $1" "on $1 tc qdisc replace dev eth0"; do
        # A burst holds the largest packet that the kernel makes, which would otherwise be cut up; behind it the usual queue of a card.
        $place root handle 1: tbf rate "$2" burst 96k latency 50ms
        $place parent 1:1 pfifo_fast
    done
}
