#!/usr/bin/env bats
# Two applications in one cluster.
# bats file_tags=root,young,long
load shop

setup_file() {
    shop_create alpha beta gamma
    application_create staging --data beta
    release staged staging
    within 60 serves staged staging
}

teardown_file() { cluster_destroy; }
setup() { shop_reset; }
teardown() { shop_report; }

# The kernel gives a rule a new handle whenever the rule is loaded.
staging_rules() {
    local prefix
    prefix=$(sed -n 's/.*default-gateway: "\([0-9]*\.[0-9]*\.\).*/\1/p' cluster/sandboxes/staging.yaml)
    on beta nft --handle list table inet verwalter | grep -F "$prefix"
}

@test "a release leaves the nftables rules of another application in place" {
    local before attempt
    # The daemon replaces the rules of the load balancer every two minutes, which can affect one attempt.
    for attempt in first second; do
        before=$(staging_rules)
        release "$attempt"
        [ "$(staging_rules)" = "$before" ] || continue
        contains "$before" 'dnat ip to'
        return
    done
    false
}

@test "a release of production completes while staging is in a crash loop" {
    echo 'while ! wget -qO- "$DB_URL/cgi-bin/table?crash" | grep -q .; do sleep 1; done; exit 1' >worker.sh
    release staged staging
    app staging _run app sh -c 'wget -qO- --post-data now "$DB_URL/cgi-bin/table?crash"'
    git checkout -q worker.sh
    release unaffected
    serves unaffected
    release staged staging
}

@test "an application is added and removed under load, and its data stays" {
    load_start shop.example.com $NODES
    run ! workstation verwalter new blog --domain shop.example.com
    contains "$output" shop.example.com
    [ ! -e cluster/sandboxes/blog.yaml ]

    application_create blog --data alpha
    release posted blog
    within 60 serves posted blog
    bridge=$(grep -o 'app-[0-9]*' cluster/sandboxes/blog.yaml)

    rm cluster/sandboxes/blog.yaml
    run ! apply_configuration
    contains "$output" '--remove blog'
    serves posted blog
    run -0 apply_configuration --remove blog
    contains "$output" /var/lib/lithos-data/blog
    within 60 has_instances 0 '[a-z]+' blog
    for node in $NODES; do
        within 60 not on "$node" ip link show "$bridge"
        within 60 not grep blog.example.com "$CLUSTER/$node/etc/caddy/Caddyfile"
        within 60 not compgen -G "$CLUSTER/$node/lib/lithos/images/blog/*"
    done
    [ "$(rows migrations blog)" = posted ]
    load_stop
}

@test "a deployment fails while Caddy is stopped on one node" {
    on beta systemctl stop caddy
    run release staged staging
    on beta systemctl start caddy
    [ "$status" -eq 11 ]
    # The client's check and the node's own check have different wording, and either can be first.
    prints '^error: .*beta.*: Caddy is not running' echo "$output"
    release staged staging
}

@test "quotes, braces, newlines and dollar signs stay text" {
    cat >value <<'YAML'
  GREETING: "a\"b' {$HOME} {{ x }} $(touch /tmp/injected) `id` \\ #\n}\nflush ruleset"
YAML
    sed -i '/^environ:/r value' staging.deploy.yaml
    rm value
    release staged staging
    [ "$(https alpha 'https://staging.example.com/cgi-bin/variable?GREETING')" = $'a"b\' {$HOME} {{ x }} $(touch /tmp/injected) `id` \\ #\n}\nflush ruleset' ]
    for node in $NODES; do not on "$node" test -e /tmp/injected; done

    for text in 'a b' 'a"b' 'a{b}' $'a\nb' 'a$b'; do
        run ! workstation verwalter new other --domain "$text.example.com"
        contains "$output" domain
        run ! workstation verwalter new other --domain "other.example.com=$text"
        [ ! -e cluster/sandboxes/other.yaml ]
    done
    sed -i 's/^      worker:/      "w{$x}":/' vagga.yaml
    run ! app staging _deploy
    contains "$output" 'w{$x}'
}
