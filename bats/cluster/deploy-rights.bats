# Who may deploy what, and configuration that the cluster carries.
# bats file_tags=root,young,long
bats_require_minimum_version 1.5.0
load machines.bash
load deploy.bash
load servers.bash

NAMES=(alpha beta gamma)

setup() { carriers_begin; }
teardown() { carriers_end; }

DIRECTORIES='configuration: {keys: /etc/verwalter/keys, sandboxes: /etc/lithos/sandboxes, templates: /etc/verwalter/templates, scheduler: /etc/verwalter/scheduler}'

configure() { outside "$CLUSTER/bin/verwalter_ctl" deploy --configuration etc --to "${ENTRY:-10.77.0.11}" --key ops "$@"; }

# Machines without any configuration but their accept.yaml.
empty() {
    local name
    carriers_new "$@"
    for name; do
        rm -r "$CLUSTER/$name"/etc/{verwalter/{scheduler,templates},lithos/sandboxes}
        accept "$name" "$DIRECTORIES"
    done
    configuration_new etc
    mkdir etc/keys
    printf 'key: %s\napplications: [shop]\n' "$(cat ci.pub)" > etc/keys/ci.yaml
}

# signal_daemon NODE SIGNAL. A stopped daemon cannot report changed files to its distribution process, which keeps running.
signal_daemon() { on "$1" sh -c 'kill "-$0" "$(pgrep -ox verwalter)"' "$2"; }

# All files of a machine are those of etc.
alike() {
    local dir
    for dir in verwalter/keys lithos/sandboxes verwalter/templates verwalter/scheduler; do
        diff -r "etc/${dir#*/}" "$CLUSTER/$1/etc/$dir" || return 1
    done
}

@test "without accept.yaml the port is closed, and a broken one leaves the former rules in force" {
    carriers_new alpha
    rm "$CLUSTER/alpha/etc/verwalter/accept.yaml"
    machine_start alpha
    took 60 knows alpha 1
    run ! port_is_open alpha
    run -1 spread image
    [[ $output == *'the deployment port is closed'*'ssh://HOST'* ]]
    errors() { on alpha verwalter_ctl status --json | grep -o '"carrier": .*'; }
    accept alpha 'free: much'
    took 20 errors
    [[ $(errors) == *'accept.yaml:3:7: '*'percent'* ]]
    run ! port_is_open alpha
    accept alpha
    took 20 port_is_open alpha
    took 20 not errors
    accept alpha 'configuration: {all: /etc/verwalter}'
    run -0 spread image
    took 20 errors
    [[ $(errors) == *'accept.yaml:3:'*'cannot replace /etc/verwalter because that would also replace /etc/verwalter/accept.yaml'* ]]
}

@test "a node reads its sandboxes from the sandboxes-dir of lithos" {
    local lithos=$CLUSTER/alpha/etc/lithos
    carriers_new alpha
    mv "$lithos/sandboxes" "$lithos/applications"
    echo 'sandboxes-dir: ./applications' >> "$lithos/master.yaml"
    carriers_start alpha
    run -0 spread image
    has "$(image_of "$output")" alpha
}

# bats test_tags=system
@test "a deploy key may do what its file says until that is removed" {
    carriers_new alpha
    accept alpha "$DIRECTORIES"
    mkdir "$CLUSTER/alpha/etc/verwalter/keys"
    key=$CLUSTER/alpha/etc/verwalter/keys/ci.yaml
    printf 'key: %s\napplications: [blog]\n' "$(cat ci.pub)" > "$key"
    carriers_start alpha
    refused() {
        local words=$1; shift
        run -1 spread image "$@"
        [[ $output == *"$words"* ]]
        [ -z "$(find "$CLUSTER"/alpha/{lib/verwalter/carry,srv} -type f ! -name revoked.json)" ]
    }
    refused 'is a public key' --key ops.pub
    refused 'an owner must add it' --key stranger
    refused 'ci may deploy blog, but not shop' --key ci
    sed -i 's/blog/shop/' "$key"
    refused 'not allowed with a deploy key' --key ci --set 'note=$(id)'
    refused 'cannot set variable "template" with a deploy key' --key ci --set template=proxy/v1
    refused 'web/image must name a deployed image of shop' --key ci --set daemons/web/image=bank.v1
    refused 'invalid version name' --key ci --version 'v1$(id)'
    configuration_new etc
    run -1 configure --key ci
    [[ $output == *'only an owner key may deploy the configuration' ]]
    echo 'image-keys: [/etc/release.pub]' >> "$CLUSTER/alpha/etc/lithos/sandboxes/shop.yaml"
    cp stranger.pub "$CLUSTER/alpha/etc/release.pub"
    refused 'pass such a key with --sign-key'
    "$CLUSTER/bin/lithos_crypt" sign -i ci image
    refused 'pass such a key with --sign-key'
    run -0 spread image --key ci --sign-key stranger
    "$CLUSTER/bin/lithos_crypt" verify -k stranger.pub "$CLUSTER/alpha/srv/images/$(image_of "$output")"
    "$CLUSTER/bin/lithos_crypt" sign -i stranger image
    run -0 spread image --key ci
    # Without a key nothing is answered.
    for request in GET:v1/{terms/shop,follow/shop/v1,index/x,version/shop/v1,welcome} POST:v1/{news,version,blocks/x,far/x} PUT:v1/{blocks/x,index/x/0/1} GET:x; do
        [[ "$(outside curl -s -o /dev/null -w '%{http_code} %header{www-authenticate}' -X "${request%:*}" -d '' \
            "http://10.77.0.11:8380/${request#*:}")" == '401 '@(Deploy|Cluster) ]]
    done
    echo 'until: 2020-02-03' >> "$key"
    run -1 spread image --key ci
    [[ $output == *'ci expired at 2020-02-03'* ]]
    rm "$key"
    run -1 spread image --key ci
    [[ $output == *'an owner must add it'* ]]
}

# bats test_tags=system
@test "configuration gets to empty machines, a key is taken back at one for all, and what it has deployed stays" {
    empty "${NAMES[@]}"
    carriers_start alpha beta
    # As git leaves them for somebody with another umask.
    chown -R 1234 etc
    chmod -R g+w etc
    chmod 700 etc/templates/shop/v1/run.trm
    mkdir etc/.git etc/other
    echo 'for people' > etc/README.md
    run -1 configure
    [[ $output == *'etc/other: alpha accepts only keys, sandboxes, scheduler, templates; see `configuration` in its accept.yaml' ]]
    rmdir etc/other
    run -0 configure --dry-run
    [ "$output" = $'keys: new\nsandboxes: new\nscheduler: new\ntemplates: new' ]
    [ ! -e "$CLUSTER/alpha/etc/verwalter/keys" ]
    run -0 configure
    [ "${lines[-1]}" = 'applied on 2 of 2 nodes' ]
    alike alpha
    alike beta
    [ "$(cd "$CLUSTER/beta/etc/verwalter" && stat -c '%u %a' keys keys/ci.yaml templates/shop/v1/run.trm | xargs)" = '0 755 0 644 0 700' ]
    run -0 spread image --key ci --version v1
    first=$(image_of "$output")
    took 60 runs "v1 $first" alpha beta

    # Templates that change are rendered; directories that are not sent stay.
    sed -i 's/echo /echo new /' etc/templates/shop/v1/run.trm
    rm etc/keys/ci.yaml
    mv etc/scheduler .
    run -0 configure
    [ "$output" = $'keys: ci.yaml removed\nsandboxes: unchanged\ntemplates: shop/v1/run.trm changed\nscheduler: not sent, keeping v1 (an empty scheduler/ would remove everything)\napplied on 2 of 2 nodes' ]
    mv scheduler etc/
    # The announcement of a revocation can delete the key before the directory is replaced, so .keys.former may lack it.
    [ ! -e "$CLUSTER/beta/etc/verwalter/keys/ci.yaml" ]
    run -1 grep 'echo new' "$CLUSTER/beta/etc/verwalter/.templates.former/shop/v1/run.trm"
    ENTRY=10.77.0.12 run -1 spread image --key ci --version v2
    [[ $output == *'an owner must add it'* ]]
    took 60 runs "new v1 $first" alpha beta

    machine_start gamma
    took 60 runs "new v1 $first" gamma
    alike gamma

    # So is another scheduler.
    sed -i 's/version = newest/version = "other"/' etc/scheduler/v1/main.lua
    configure
    took 60 runs "new other $first" "${NAMES[@]}"
}

# bats test_tags=system
@test "removing keys/ revokes its keys, and the deployment fails until every node has confirmed that" {
    empty "${NAMES[@]}"
    carriers_start "${NAMES[@]}"
    run -0 configure --wait 0
    [[ ${lines[-1]} == 'installed on '*', but not verified: --wait 0 skips the check' ]]
    # The deployment skips a node that the distribution process on alpha has not reached yet.
    has_keys() { [ "$(ls "$CLUSTER/$1/etc/verwalter/keys")" = "$2" ]; }
    for name in "${NAMES[@]}"; do took 60 has_keys "$name" ci.yaml; done
    mv etc/keys revoked-keys
    run -0 configure --partial --wait 0
    [[ $output == *'keys: not sent, keeping ci.yaml'* ]]
    mv etc/{sandboxes,templates} .
    run -0 configure --wait 0
    [[ $output == *'warning: keys/ is missing, but alpha has ci.yaml'*'stay valid'* ]]
    mv sandboxes templates etc/
    has_keys alpha ci.yaml

    machine_kill gamma
    # A broken accept.yaml keeps the former rules, but not the former keys.
    accept beta 'free: much'
    run -11 configure --wait 0
    [[ $output == 'keys: ci.yaml removed'*'gamma is unreachable and may still accept the revoked key ci'* ]]
    for entry in 10.77.0.11 10.77.0.12; do
        ENTRY=$entry run -1 spread image --key ci
        [[ $output == *'an owner must add it'* ]]
    done
    run -11 configure --wait 0
    machine_start gamma
    took 60 has_keys gamma ''
    took 60 configure --wait 0

    # The node that missed the revocation also refuses the key's return.
    mv revoked-keys etc/keys
    ENTRY=10.77.0.13 run -1 configure --force --wait 0
    [[ $output == *'keys/ci.yaml has a revoked key'* ]]
    ENTRY=10.77.0.13 configure --force --add-key ci --wait 0
    for name in "${NAMES[@]}"; do took 60 has_keys "$name" ci.yaml; done
}

@test "a configuration is verified, and a role is removed together with its sandbox and template" {
    empty alpha
    echo 'on-remove: [!Cmd [rm, /srv/runs]]' >> etc/templates/shop/v1/shop.render.yaml
    carriers_start alpha
    configure
    run -0 spread image --version v1
    took 60 runs "v1 $(image_of "$output")" alpha

    echo 'false' >> etc/templates/shop/v1/run.trm
    run -11 configure
    [[ $output == *'alpha: role shop fails: '* ]]
    run -11 configure
    echo 'return {' > etc/scheduler/v1/main.lua
    run -11 configure
    [[ $output == *'the scheduler fails on alpha: '*main.lua* ]]

    echo 'return { scheduler = function() return {} end }' > etc/scheduler/v1/main.lua
    rm -r etc/sandboxes/shop.yaml etc/templates/shop
    run -0 configure
    [ "${lines[-1]}" = 'applied on 1 of 1 nodes' ]
    [ ! -e "$CLUSTER/alpha/srv/runs" ]
    run ! says alpha 'Role shop'
}

@test "a configuration that changes only a sandbox repairs a failed role at once" {
    empty alpha
    carriers_start alpha
    configure
    run -0 spread image --version v1
    took 60 runs "v1 $(image_of "$output")" alpha
    echo 'grep -q allow-users /etc/lithos/sandboxes/shop.yaml && touch /srv/repaired' >> etc/templates/shop/v1/run.trm
    run -11 configure
    [[ $output == *'alpha: role shop fails: '* ]]

    echo 'allow-users: [1]' >> etc/sandboxes/shop.yaml
    run -0 configure
    [ "${lines[-1]}" = 'applied on 1 of 1 nodes' ]
    [ -e "$CLUSTER/alpha/srv/repaired" ]
}

@test "an edit of accept.yaml applies to the next release that arrives from another node" {
    empty alpha beta
    carriers_start alpha beta
    configure
    took 60 alike beta
    signal_daemon beta STOP
    accept beta "$DIRECTORIES" 'free: 1000T'
    run spread image --wait 3s
    took 20 grep 'not enough disk space' "$CLUSTER/beta/log/verwalter.log"

    # A configuration may use the reserve.
    echo 'allow-groups: [1]' >> etc/sandboxes/shop.yaml
    configure --wait 0
    took 20 alike beta
}

@test "join copies an edit of accept.yaml that the daemon has not noticed yet" {
    servers_empty "$VAGGA_SOURCE" alpha beta
    servers_boot alpha beta
    on alpha verwalter init --owner /dev/stdin < ops.pub
    cp -p "$CLUSTER"/{alpha,beta}/etc/orchestration.key
    signal_daemon alpha STOP
    use_whole_disk alpha
    on beta verwalter join alpha 3>&- &
    local join=$!
    # join requests the file from the distribution process, and then waits for the daemon.
    is_waiting() { on beta ss -Htn dport = :8379 | grep ESTAB; }
    took 20 is_waiting
    signal_daemon alpha CONT
    wait "$join"
    cmp "$CLUSTER"/{alpha,beta}/etc/verwalter/accept.yaml
}

@test "a deploy key may pass --set version, and an image for an emulated CPU is accepted" {
    empty alpha
    # Ordinary files stand in for binfmt_misc, because a real registration would affect the host.
    mkdir "$CLUSTER/alpha/srv/binfmt" riscv
    echo enabled > "$CLUSTER/alpha/srv/binfmt/status"
    printf '%s\n' enabled 'offset 0' 'magic 7f454c460201010000000000000000000200f300' > "$CLUSTER/alpha/srv/binfmt/qemu-riscv64"
    service alpha verwalter <<< 'mount --bind /srv/binfmt /proc/sys/fs/binfmt_misc; exec verwalter --host 0.0.0.0'
    sed -i 's/version = newest/version = state.runtime.shop[newest].version or newest/' etc/scheduler/v1/main.lua
    carriers_start alpha
    configure --wait 0
    { printf '\177ELF\2\1'; head -c 12 /dev/zero; printf '\363\0'; } > riscv/program
    chmod +x riscv/program
    run -0 spread riscv --key ci --version v1 --set version=1.2
    [[ $output == *'warning: the variable "version" is ignored'* ]]
    took 60 runs "v1 $(image_of "$output")" alpha
}

@test "setuid files are refused while other users can enter the image-dir" {
    carriers_new alpha beta
    mkdir -m 755 "$CLUSTER/beta/srv/images"
    chmod 755 "$CLUSTER/beta/srv"
    carriers_start alpha beta
    took 20 says beta 'Warning.*chmod 700 /srv/images'
    ENTRY=10.77.0.12 run -1 spread image
    [[ $output == *'beta: run `chmod 700 /srv/images` on this node'*'setuid or setgid file (/bin/tool)' ]]
    # The same check applies to an image that comes from another node.
    run -11 deploy image --wait 1s
    image=$(image_of "$output")
    took 20 says beta "Error.*chmod 700 /srv/images.*$image"
    run ! has "$image" beta
    chmod 700 "$CLUSTER/beta/srv/images"
    took 30 has "$image" beta
    took 20 not says beta 'Warning.*chmod'
}

# bats test_tags=system
@test "a machine with the key of the cluster and an owner of its own changes the configuration of no other" {
    empty alpha beta
    sed -i "s|^owners: \[|&\"$(cat stranger.pub)\", |" "$CLUSTER/beta/etc/verwalter/accept.yaml"
    carriers_start alpha beta
    configure
    echo 'allow-root: true' >> etc/sandboxes/shop.yaml
    ENTRY=10.77.0.12 run -11 configure --key stranger --wait 10s
    [[ $output == *'alpha has received 0 %: rejected configuration v'*': key SHA256:'* ]]
    alike beta
    run ! grep allow-root "$CLUSTER/alpha/etc/lithos/sandboxes/shop.yaml"
    took 20 says alpha 'is not listed under .owners.'
    sed -i /allow-root/d etc/sandboxes/shop.yaml
    configure
    alike beta
    is_over() { ! says alpha 'not listed under .owners.'; }
    took 20 is_over
}

@test "init and join overwrite nothing, and join wants the key of the other machine" {
    servers_empty "$VAGGA_SOURCE" alpha beta
    servers_boot alpha beta
    cp ops ops.pub "$CLUSTER/alpha/srv/"
    run -1 on alpha verwalter_ctl init --owner /srv/ops
    [[ $output == *'/srv/ops: '* && $output != *PRIVATE*KEY*b3Bl* ]]
    run -0 on alpha verwalter_ctl init --owner /srv/ops.pub
    [[ ${lines[-1]} == *'verwalter join 10.77.0.11' ]]
    key=$(cat "$CLUSTER/alpha/etc/orchestration.key")
    run -0 on alpha verwalter_ctl init --owner /srv/ops.pub
    [[ $output != *wrote* && $(cat "$CLUSTER/alpha/etc/orchestration.key") == "$key" ]]
    run -1 on alpha verwalter_ctl init --owner /srv/ops.pub --zone east
    [[ $output == *'/etc/default/verwalter already exists with different content'* ]]

    run -1 on beta verwalter_ctl join alpha
    [[ $output == *'/etc/orchestration.key is missing; copy it from alpha'* ]]
    (umask 077; echo 'the key of another cluster' > "$CLUSTER/beta/etc/orchestration.key")
    run -1 on beta verwalter_ctl join alpha
    [[ $output == *'different cluster key'* && ! -e $CLUSTER/beta/etc/default/cantal ]]
    echo "$key" > "$CLUSTER/beta/etc/orchestration.key"
    run -0 on beta verwalter_ctl join alpha --zone west
    [ "${lines[-1]}" = '2 nodes: alpha, beta' ]
    cmp "$CLUSTER"/{alpha,beta}/etc/verwalter/accept.yaml
    on beta verwalter_ctl status --json | grep '"zone": "west"'
}
