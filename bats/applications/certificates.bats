#!/usr/bin/env bats
# A certificate follows the reachability of its domain. Pebble validates from the workstation, where nginx stands in for a CDN.
# bats file_tags=root,young,long
load shop
load nginx

setup_file() {
    CA=pebble cluster_create alpha beta
    cluster_set_up
    application_create shop
    shop deploy
    within 90 serves one
}
teardown_file() { cluster_destroy; }
setup() { shop_reset; }
teardown() {
    on alpha nft delete table inet provider 2>/dev/null || true
    shop_report
}

# point DOMAIN ADDRESS
point() {
    local file text
    for file in "$CLUSTER"/{workstation,alpha/etc,beta/etc}/hosts; do
        text=$(sed "s/ $1//" "$file")
        printf '%s\n' "$text" "$2 $1" >"$file"
    done
}

# cdn_start DIRECTIVES
cdn_start() {
    [ ! -e "$CLUSTER/background" ] || background_stop
    nginx_configuration <<<"listen 80; location / { $1 }"
    sed -i "s|/tmp/|$CLUSTER/|" nginx.conf
    background nginx -e stderr -c "$PWD/nginx.conf"
}

# firewall MATCH: refuses these connections to the web ports of alpha.
firewall() {
    on alpha nft "add table inet provider; flush table inet provider
        add chain inet provider input { type filter hook input priority 0; }
        add rule inet provider input $1 tcp dport { 80, 443 } reject with tcp reset"
}

# wait_for_pause DOMAIN: after its second failure, Caddy pauses for two minutes. No node may have forced an attempt so far.
wait_for_pause() {
    for node in $NODES; do within 150 grep "will retry.*$1.*\"attempt\":2" "$CLUSTER/$node/log/caddy.log"; done
    [ "$(forced_attempts "$1")" = '0 0' ]
}

forced_attempts() { grep -hc "$1 has no certificate, but has become reachable" "$CLUSTER"/{alpha,beta}/log/verwalter.log | xargs; }

# within_a_minute COMMAND…: a scaled timeout would include Caddy's own next attempt.
within_a_minute() { TEST_TIMEOUT_SCALE=1 within 60 "$@"; }

@test "without a visitor, every node gets its certificate once a CDN stops redirecting the challenges" {
    # A request would itself cause an attempt.
    has_certificates() { ls "$CLUSTER"/{alpha,beta}/lib/caddy/.local/share/caddy/certificates/*/live.example.com/*.crt; }
    point live.example.com "$CLUSTER_NET.1"
    cdn_start 'return 301 https://$host$request_uri;'
    workstation verwalter domains add shop live.example.com
    wait_for_pause live.example.com
    prints 'exempt /.well-known/acme-challenge/ from the redirects' shop ps
    cdn_start "proxy_pass http://$(machine_address alpha); proxy_set_header Host \$host;"
    within_a_minute has_certificates
    for node in $NODES; do eventually https "$node" https://live.example.com/version; done
    [ "$(forced_attempts live.example.com)" = '1 1' ]
}

@test "a visitor causes an attempt after a firewall opens, whether or not the node reaches its own address" {
    has_certificates() { https alpha 'https://{blog,staging}.example.com/version' --fail-early; }
    # As behind NAT, the nodes have no route to the public address of this domain.
    for node in $NODES; do on "$node" ip route add unreachable "$CLUSTER_NET.99"; done
    point staging.example.com "$CLUSTER_NET.99"
    outside nft "add table ip router; add chain ip router output { type nat hook output priority -100; }
        add rule ip router output ip daddr $CLUSTER_NET.99 dnat to $(machine_address alpha)"
    firewall "ip saddr $CLUSTER_NET.1"
    sed -i 's|^  domains:|&\n    blog.example.com: ""\n    staging.example.com: ""|' cluster/sandboxes/shop.yaml
    workstation verwalter apply
    wait_for_pause blog.example.com
    wait_for_pause staging.example.com
    prints "alpha has no certificate for blog.example.com; the node's own test request arrives" shop ps
    prints 'alpha has no certificate for staging.example.com; a test request got no response' shop ps
    on alpha nft delete table inet provider
    not https alpha https://staging.example.com/version
    within_a_minute has_certificates
    [ "$(forced_attempts '\(blog\|staging\).example.com')" = '1 0' ]
}
