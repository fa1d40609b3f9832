#!/usr/bin/env bats
# `verwalter setup --behind-proxy` on a server whose ports 80 and 443 belong to nginx.
# bats file_tags=root,young
load shop
load nginx

# nginx_start [DIRECTIVES]: the default is the example in the manual.
nginx_start() {
    local manual=$BATS_TEST_DIRNAME/../../docs/domains.md
    (cd "$CLUSTER/alpha/etc" && nginx_configuration) <<CONF
        listen 80;
        listen 443 ssl;
        ssl_certificate /etc/caddy/ca/nginx.pem;
        ssl_certificate_key /etc/caddy/ca/nginx.key;
        ${1:-$(sed -n '/^location/,/^}/p' "$manual")}
CONF
    sed -i 's|/tmp/|/run/|' "$CLUSTER/alpha/etc/nginx.conf"
    on alpha systemctl restart nginx
}

setup_file() {
    cluster_create alpha
    self_signed_certificate nginx -addext 'subjectAltName=DNS:*.example.com' -CA "$CLUSTER/ca/root.pem" -CAkey "$CLUSTER/ca/root.key"
    cp "$CLUSTER"/ca/nginx.* "$CLUSTER/alpha/etc/caddy/ca/"
    printf '%s\n' '[Service]' Type=notify 'ExecStart=/usr/sbin/nginx -e stderr -c /etc/nginx.conf' \
        >"$CLUSTER/alpha/etc/systemd/system/nginx.service"
    on alpha systemctl stop caddy
    # The old site is stopped during the first deployment.
    nginx_start 'return 502;'
    run -1 workstation verwalter setup --yes root@alpha
    prints 'nginx uses TCP port .*--behind-proxy 127.0.0.1:8080' echo "$output"
    behind_proxy 127.0.0.1:8080 root@alpha
    server_use_whole_disk alpha
    cat >www/cgi-bin/visitor <<'SH'
#!/bin/sh
printf 'Content-Type: text/plain\r\n\r\n%s' "$HTTP_X_FORWARDED_PROTO $HTTP_X_FORWARDED_FOR real=$HTTP_X_REAL_IP"
SH
    chmod +x www/cgi-bin/visitor
    application_create shop --domain blog.example.com
    run -0 shop deploy
    [[ $output != *'does not work'* ]]
    cp cluster/sandboxes/shop.yaml "$CLUSTER/sandbox"
    nginx_start
}
teardown_file() { cluster_destroy; }
setup() { shop_reset; }
teardown() { shop_report; }

behind_proxy() { workstation verwalter setup --yes --behind-proxy "$@"; }
caddy_sockets() { on "${1:-alpha}" ss -Hlntup | awk '/"caddy"/ { print $5 }' | xargs; }

# configure SITES
configure() {
    echo "sites: $1" | cat "$CLUSTER/sandbox" - >cluster/sandboxes/shop.yaml
    workstation verwalter apply
}

FORGED=(--header 'X-Forwarded-For: 192.0.2.7' --header 'X-Forwarded-Proto: https' --header 'X-Real-IP: 192.0.2.8')

@test "the service and the request log get the visitor's address through nginx" {
    [ "$(caddy_sockets)" = 127.0.0.1:8080 ]
    prints "^https $CLUSTER_NET.1 real=$CLUSTER_NET.1$" https alpha 'https://shop.example.com/cgi-bin/visitor?token' "${FORGED[@]}"
    prints "^http $CLUSTER_NET.1 real=$CLUSTER_NET.1$" https alpha http://shop.example.com/cgi-bin/visitor "${FORGED[@]}"
    within 30 prints " $CLUSTER_NET.1 GET shop.example.com/cgi-bin/visitor 200" shop logs @requests
    prints 'error: 421' https alpha https://unknown.example.com/
    setup_changes_nothing
}

@test "only a trusted proxy can set the address and the scheme" {
    direct() { https alpha "http://shop.example.com:8081/cgi-bin/visitor/$1" "${FORGED[@]}"; }
    behind_proxy 0.0.0.0:8081
    prints "^http $CLUSTER_NET.1 real=$CLUSTER_NET.1$" direct untrusted
    configure "{shop.example.com: {trusted-proxies: [$CLUSTER_NET.0/24]}}"
    within 30 prints "^https 192.0.2.7, $CLUSTER_NET.1 real=" direct trusted
    within 30 prints ' 192.0.2.7 GET .*/trusted 200' shop logs @requests
    prints " $CLUSTER_NET.1 GET .*/untrusted 200" shop logs @requests
    configure '{}'
    behind_proxy 127.0.0.1:8080
}

@test "setup switches to HTTPS and back without restarting a container" {
    before=$(instances 'web|db')
    run -1 behind_proxy none
    contains "$output" 'nginx uses TCP port'
    on alpha systemctl stop nginx
    behind_proxy none
    within 30 serves one
    prints "^https $CLUSTER_NET.1 real=$CLUSTER_NET.1$" https alpha https://shop.example.com/cgi-bin/visitor "${FORGED[@]}"
    not prints 8080 caddy_sockets
    behind_proxy 127.0.0.1:8080
    [ "$(caddy_sockets)" = 127.0.0.1:8080 ]
    nginx_start
    serves one
    [ "$(instances 'web|db')" = "$before" ]
}

# bats test_tags=long
@test "an unusable address or an own Caddyfile leaves the site running" {
    run -2 behind_proxy 8080
    prints 'sshd uses TCP port 22' behind_proxy 127.0.0.1:22
    prints 'does not have the address 192.0.2.7' behind_proxy 192.0.2.7:8080
    echo '# Mine' >>"$CLUSTER/alpha/etc/caddy/Caddyfile"
    prints 'has your own configuration' behind_proxy 127.0.0.1:8081
    sed -i '$d' "$CLUSTER/alpha/etc/caddy/Caddyfile"
    run -1 on alpha verwalter prepare --behind-proxy 127.0.0.1:22
    contains "$output" 'the previous configuration was restored'
    serves one
}

# bats test_tags=long
@test "redirects, passwords and the console domain work, and a reload loses no request" {
    hash=$(python3 -W ignore -c 'import crypt; print(crypt.crypt("boats", "$2b$04$" + "a" * 21 + "e"))')
    REQUESTS_PER_SECOND=20 load_start shop.example.com alpha
    configure '{blog.example.com: {redirect: shop.example.com}}'
    within 30 prints '^https://shop.example.com/a$' https alpha https://blog.example.com/a --write-out '%{redirect_url}'
    load_stop
    configure "{blog.example.com: {passwords: {private-name: '$hash'}}}"
    within 30 prints 'error: 401' https alpha https://blog.example.com/version
    https alpha https://blog.example.com/version --user private-name:boats
    prints 'belongs to an application' workstation verwalter setup --yes --console-domain shop.example.com
    workstation verwalter setup --yes --console-domain live.example.com
    url=$(workstation timeout 60 verwalter console | grep -o 'https://live.example.com/\S*')
    within 30 https alpha https://live.example.com/v1/status --header "Cluster-Login: ${url#*=}"
    prints 'error: 40[13]' https alpha https://live.example.com/v1/status
    not grep private-name "$CLUSTER"/alpha/log/caddy{.log,/verwalter.log}
    configure '{}'
}

# bats test_tags=long
@test "the node reports a stopped Caddy, but no missing certificate" {
    on alpha systemctl stop nginx caddy
    within 60 prints 'cannot serve HTTP on 127.0.0.1:8080: Caddy is not running' shop ps
    on alpha systemctl start caddy
    within 30 on alpha verwalter status
    holds_for 25 on alpha verwalter status
    not prints certificate on alpha cantal alerts
    nginx_start
}

# bats test_tags=long
@test "a release that fails the visitors' requests is rolled back" {
    background sh -c 'while sleep 0.2; do curl -s --noproxy "*" https://shop.example.com/cgi-bin/visitor; echo; done'
    within 30 awk 'END { exit NR < 30 }' "$CLUSTER/output"
    printf '%s\n' '#!/bin/sh' "printf 'Status: 500 Broken\r\n\r\n'" >www/cgi-bin/visitor
    echo 'rollback-on-errors: always' >>shop.deploy.yaml
    run -10 release two
    prints 'rolled back.*GET /cgi-bin/visitor' echo "$output"
    within 60 serves one
}

# bats test_tags=long
@test "an added node gets the setting" {
    server_create beta
    workstation verwalter nodes add --yes root@beta
    [ "$(caddy_sockets beta)" = 127.0.0.1:8080 ]
    within 90 prints '^one$' on beta curl -s --noproxy '*' --header 'Host: shop.example.com' http://127.0.0.1:8080/version
}
