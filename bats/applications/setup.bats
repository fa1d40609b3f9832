#!/usr/bin/env bats
# `verwalter setup` and certificates. Each test has its own servers.
# bats file_tags=root,young,long
load shop

teardown() {
    shop_report
    cluster_destroy
}

serial() {
    outside openssl s_client -connect "$(machine_address "$1"):443" -servername shop.example.com </dev/null 2>/dev/null |
        openssl x509 -noout -serial
}

@test "every node gets and renews a certificate although the CA validates at only one" {
    CA=pebble CERTIFICATE_SECONDS=90 cluster_create alpha beta gamma
    for node in $NODES; do echo 'renew_interval 5s' >"$CLUSTER/$node/etc/caddy/global.d/renew.caddy"; done
    cluster_set_up
    application_create shop
    shop _deploy
    within 120 serves one
    is_renewed() { [ "$(serial "$1")" != "${first[$1]}" ]; }
    declare -A first
    for node in $NODES; do first[$node]=$(serial "$node"); done
    for node in $NODES; do within 180 is_renewed "$node"; done
    serves one
}

@test "two nodes join a single server, one of them through sudo, and the database stays" {
    shop_create alpha
    database=$(instances db)
    server_create beta gamma
    NODES='alpha beta gamma'
    create_sudo_user beta
    # Cloud images refuse root in this way.
    on beta sed -i '1s/^/command="echo Log in as admin.; exit 142" /' /root/.ssh/authorized_keys
    run -1 workstation verwalter setup --yes root@beta
    contains "$output" 'Log in as admin.'
    run -1 workstation verwalter setup --yes admin@beta </dev/null
    contains "$output" 'sudo password on a terminal'
    set_up_with_sudo beta root@gamma
    server_use_whole_disk gamma
    within 90 serves one
    release two
    serves two
    [ "$(instances db)" = "$database" ]
    for node in $NODES; do https "$node" https://shop.example.com/cgi-bin/cache; done
}

@test "an interrupted setup can be repeated, and an unreachable server is named" {
    cluster_create alpha beta gamma
    background verwalter setup --yes root@alpha root@beta root@gamma
    within 60 test -e "$CLUSTER/alpha/local/bin/verwalter"
    background_stop

    machine_kill gamma
    run ! workstation verwalter setup --yes root@alpha root@beta root@gamma
    contains "$output" gamma
    within 60 leader beta
    cluster_set_up alpha beta
    application_create shop
    shop _deploy
    within 60 serves one

    # This time `join` fails after it has written its files.
    server_boot gamma
    on gamma sh -c 'printf "%s\n" "#!/bin/sh" "test ! -e /etc/default/verwalter && exec /usr/bin/systemctl \"\$@\"" >/usr/local/bin/systemctl'
    on gamma chmod 755 /usr/local/bin/systemctl
    run ! workstation verwalter setup --yes root@gamma
    on gamma test -e /etc/default/verwalter
    on gamma rm /usr/local/bin/systemctl
    cluster_set_up
    within 90 serves one
    within 60 grep -q query "$CLUSTER/gamma/etc/lithos/processes/shop.yaml"
    setup_changes_nothing
}

@test "a crashing first release asks for a fix, and a later one is listed as rolled back" {
    cluster_create alpha
    cluster_set_up
    application_create shop
    echo 'exit 1' >worker.sh
    run -11 shop _deploy
    contains "$output" 'fix the error above and deploy again'
    git checkout -q worker.sh
    release two
    echo 'exit 2' >worker.sh
    echo 'rollback-on-errors: always' >>shop.deploy.yaml
    run -10 shop _deploy
    prints 'rolled back: ' shop _releases
}

@test "a reinstalled server gets the secrets key from the cluster directory, also after the owner key was replaced" {
    cluster_create alpha
    cluster_set_up
    application_create shop
    shop _secret SECRET_KEY <<<survivor
    mv "$CLUSTER/home/.config/verwalter/owner" "$CLUSTER/home/lost"
    workstation verwalter setup --yes --replace-owner-key
    not grep -r 'PRIVATE KEY' cluster/
    setup_changes_nothing
    run -0 shop _deploy --dry-run
    contains "$output" 'a retired secrets key decrypts SECRET_KEY'

    server_create alpha
    rm cluster/nodes.yaml
    run -1 workstation verwalter setup --yes --key "$CLUSTER/home/lost" root@alpha
    contains "$output" 'cannot decrypt cluster/secrets-key.encrypted'
    on alpha test ! -e /etc/lithos/keys/cluster
    run -0 workstation verwalter setup --yes root@alpha
    contains "$output" 'cluster directory: verwalter apply'
    server_use_whole_disk alpha
    workstation verwalter apply
    shop _deploy
    within 60 prints '^survivor$' https alpha 'https://shop.example.com/cgi-bin/variable?SECRET_KEY'

    sed -i 's/^ssh-ed25519 .*/ssh-ed25519 other/' cluster/secrets-key.encrypted
    run -1 workstation verwalter setup --yes
    contains "$output" 'alpha has another secrets key'
}

@test "a missing wg is named with its package" {
    cluster_create alpha beta
    on beta rm /usr/bin/wg
    run ! workstation verwalter setup --yes root@alpha root@beta
    contains "$output" wireguard-tools
}

@test "with open ports, setup requires a login, explains how to log in, and prints missing firewall rules" {
    cluster_create alpha beta
    on beta nft 'table inet filter { chain input { type filter hook input priority 0; udp dport 51820 drop; tcp dport 443 drop; }; }'
    run -1 workstation verwalter setup --yes --transport open root@alpha root@beta
    contains "$output" 'alpha cannot reach beta (10.77.0.12) on UDP 51820'
    contains "$output" 'this workstation cannot reach beta (10.77.0.12) on TCP 443'
    grep '^ *nft ' <<<"$output" | on beta sh -e
    run -0 workstation verwalter setup --yes
    [[ $output != *'cannot reach'* ]]
    url=$(workstation sh -c "$(grep 'verwalter login' <<<"$output")")
    run -22 workstation curl -fs --noproxy '*' "${url%#*}v1/node/beta/v1/status"
    workstation curl -fs --noproxy '*' -H "Cluster-Login: ${url#*=}" "${url%#*}v1/node/beta/v1/status"
}
