# `verwalter new --no-apply`, and the arguments of `verwalter setup`. The tests with servers are in bats/applications.
# bats file_tags=ranges
bats_require_minimum_version 1.5.0

setup() {
    cd "$BATS_TEST_TMPDIR" || return 1
    mkdir bin cluster home
    export HOME=$PWD/home PATH=$PWD/bin:$PATH
    # No test may reach a server or a name server.
    printf '%s\n' '#!/bin/sh' "echo \"\$*\" >> '$PWD/ssh.log'" 'echo "Connection refused" >&2; exit 255' > bin/ssh
    chmod 755 bin/ssh
    cat > cluster/nodes.yaml <<'YAML'
nodes:
- {name: alpha, ssh: root@alpha, address: 127.0.0.2, ips: [127.0.0.2], free-gib: 10}
- {name: beta, ssh: root@beta, address: 127.0.0.3, ips: [127.0.0.3], free-gib: 40}
YAML
}

new() { verwalter new --no-apply "$@"; }

public_key() {
    command -v ssh-keygen > /dev/null || skip 'no ssh-keygen'
    ssh-keygen -q -t ed25519 -N '' -f "$1"
}

@test "new gives each application its own IDs and network, and lithos accepts the sandboxes" {
    run -0 new shop
    [ "${lines[0]}" = 'wrote cluster/sandboxes/shop.yaml (user IDs from 2000000000, network 10.201.0.0/16, data on beta)' ]
    run -0 new staging --data alpha
    [ "${lines[0]}" = 'wrote cluster/sandboxes/staging.yaml (user IDs from 2000100000, network 10.202.0.0/16, data on alpha)' ]
    printf '%s\n' "sandboxes-dir: $PWD/cluster/sandboxes" "processes-dir: $PWD/home" > master.yaml
    echo '{}' | tee home/shop.yaml > home/staging.yaml
    run -1 lithos check --config master.yaml
    # This host lacks the bridges, and may lack the device files.
    [[ $output == *'sandbox shop: bridged-network: find device app-201'* ]]
    run -1 grep -v 'find device\|devfs-dir\|the check failed' <<< "$output"
}

@test "new avoids the IDs and networks of other sandboxes and of the nodes" {
    mkdir cluster/sandboxes
    printf '%s\n' 'gid-map: [{inside: 0, outside: 2000060000, count: 50000}]' \
        'bridged-network: {bridge: br0, network: 10.201.5.0/24}' > cluster/sandboxes/legacy.yaml
    sed -i 's/\[127.0.0.3\]/[10.202.0.3]/' cluster/nodes.yaml
    run -0 new shop
    [[ $output == *'user IDs from 2000200000, network 10.203.0.0/16'* ]]
    run -1 new legacy
    [[ $output == *'belongs to your own scheduler'* ]]
}

@test "new keeps the IDs, the network and manual edits of an existing application" {
    new first
    new shop
    rm cluster/sandboxes/first.yaml
    printf '%s\n' '# For the importer.' 'max-memory: 2Gi' >> cluster/sandboxes/shop.yaml
    cp cluster/sandboxes/shop.yaml before
    run -0 new shop
    [ "${lines[0]}" = 'cluster/sandboxes/shop.yaml is up to date' ]
    run -0 new shop --domain localhost=web
    [[ $output == *'Warning: localhost resolves to '*', which is not a node'* ]]
    run -1 diff before cluster/sandboxes/shop.yaml
    [ "$(grep '^[<>]' <<< "$output")" = $'<   domains: {}\n>   domains:\n>     "localhost": "web"' ]
    run -1 new staging --domain localhost
    [[ $output == *'the domain localhost belongs to the application shop'* ]]
    [ ! -e cluster/sandboxes/staging.yaml ]
}

@test "new names the line of a sandbox that lithos would reject" {
    new shop
    cp cluster/sandboxes/shop.yaml valid
    for line in 'max-memory: 512 megs' 'max-memroy: 1Gi' $'\tmax-cpu: 50'; do
        { cat valid; echo "$line"; } > cluster/sandboxes/shop.yaml
        run -1 new blog
        [[ $output == *"cluster/sandboxes/shop.yaml:$(($(wc -l < valid) + 1)):"* ]]
        [ ! -e cluster/sandboxes/blog.yaml ]
    done
}

@test "new adds an application to a known deploy key, and never replaces another key" {
    public_key ci
    new shop --deploy-key ci.pub
    cp ci.pub renamed.pub
    new staging --deploy-key renamed.pub
    [ "$(ls cluster/keys)" = ci.yaml ]
    grep -qxF 'applications: ["shop", "staging"]' cluster/keys/ci.yaml
    public_key home/ci
    run -1 new blog --deploy-key home/ci.pub
    [[ $output == *'belongs to another key'* ]]
    run -1 new blog --deploy-key ci
    [[ $output == *'this is a private key'* ]]
    [ ! -e cluster/sandboxes/blog.yaml ]
}

@test "new rejects invalid names, domains and nodes without writing a file" {
    for name in Shop ../shop 'a b' $'a\nb' application-network; do run -2 new "$name"; done
    for domain in https://a.test a.test:443 '*.a.test' 'a.test {' $'a.test\nb' 10.0.0.1 a.test= 'a.test=a b' ''; do
        run -2 new shop --domain "$domain"
        [[ $output == *invalid* ]]
    done
    run -1 new shop --data gamma
    [[ $output == *'unknown node "gamma"; pass one of these to --data: alpha, beta'* ]]
    run -1 new shop --directory elsewhere
    [[ $output == *'the directory "elsewhere" does not exist'* ]]
    run -1 verwalter new shop
    [[ $output == *'cannot use the owner key ~/.config/verwalter/owner'* ]]
    [ "$(ls cluster)" = nodes.yaml ]
}

@test "setup rejects invalid arguments before it runs ssh" {
    rm -r cluster
    run -2 verwalter setup --yes
    [[ $output == *'name at least one server'* ]]
    for server in root@ 'root@a b' 'root@a;b' root@-v -v; do
        run -2 verwalter setup --yes -- "$server"
        [[ $output == *'is not an SSH destination'* ]]
    done
    run -2 verwalter setup --yes --key cluster/owner root@alpha
    [[ $output == *'must be outside the cluster directory'* ]]
    [ ! -e ssh.log ]
}

@test "setup names every unreachable server and writes nothing" {
    cp cluster/nodes.yaml before
    run -1 verwalter setup --yes root@gamma
    for name in alpha beta gamma; do
        [[ $output == *"root@$name: the server is unreachable (Connection refused)"* ]]
    done
    cmp before cluster/nodes.yaml
    [ -z "$(ls -A home)" ]
}

@test "setup refuses invalid backup options and credentials before it connects" {
    run -2 verwalter setup --backups maybe
    run -2 verwalter setup --heartbeat maybe
    run -2 verwalter setup --backup-region auto
    run -2 verwalter setup --backup-region auto --backup-to sftp:ada@storage.invalid:backups
    run -2 verwalter setup --backup-to s3:https://ada:hunter2@storage.invalid/bucket
    [[ $output == *'standard input'* && $output != *hunter2* ]]
    run -2 verwalter setup --backups off --backup-to s3:storage.invalid/bucket
    run -2 verwalter setup --restore-from s3:storage.invalid/bucket
    run -2 verwalter setup --restore-from s3:storage.invalid/bucket --backup-to none root@delta
    run -1 verwalter setup --backup-to s3:storage.invalid/bucket <<< ada
    [[ $output == *'one per line'* ]]
    [ ! -e ssh.log ]
}
