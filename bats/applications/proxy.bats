#!/usr/bin/env bats
# The proxy on one server: the settings of a domain, retries, health checks and certificates.
# bats file_tags=root,young
load shop

setup_file() {
    cluster_create alpha
    cluster_set_up
    printf '%s\n' '#!/bin/sh' "printf 'Content-Type: text/plain\r\n\r\n%s' \"\$HTTP_X_FORWARDED_FOR\"" >www/cgi-bin/visitor
    printf '%s\n' '#!/bin/sh' 'echo crashing on a request >&2' 'kill -KILL $(pidof httpd) $$' >www/cgi-bin/crash
    chmod +x www/cgi-bin/*
    seq 10000 >www/numbers.txt
    echo 'ports: {cache: 6379}' >>shop.deploy.yaml
    application_create shop
    shop _deploy
    cp cluster/sandboxes/shop.yaml "$CLUSTER/sandbox"
}
teardown_file() { cluster_destroy; }
setup() { shop_reset; }
teardown() { shop_report; }

# configure [ROUTE…]: applies the original sandbox, with more lines under `domains`, and with standard input appended.
configure() {
    local route
    cat "$CLUSTER/sandbox" - >cluster/sandboxes/shop.yaml
    for route; do sed -i "s|^  domains:|&\n    $route|" cluster/sandboxes/shop.yaml; done
    workstation verwalter new shop
}

# response URL [CURL_OPTION…]: prints the status and the target of a redirect.
response() { https alpha "https://$1" --no-fail --output /dev/null --write-out '%{http_code} %{redirect_url}\n' "${@:2}"; }

@test "one request crashes at most two instances" {
    # This server closes each connection, so Caddy has no idle connections to try.
    run ! https alpha https://shop.example.com/cgi-bin/crash
    within 30 serves one
    prints '^2$' grep -c 'crashing on a request' "$CLUSTER/alpha/log/lithos/stderr/shop.log"
    within 30 prints '^web .* 3 of 3 ready' shop _ps
}

@test "a POST whose connection is refused keeps its body, or fails if the body is large" {
    head -c 2M /dev/zero | tr '\0' x >"$BATS_TEST_TMPDIR/large"
    refuse_connections() { on alpha nft 'add table inet fault; add chain inet fault rules { type filter hook output priority 0; };
        add rule inet fault rules tcp dport 8000 tcp flags syn / syn,ack numgen inc mod 2 0 reject with tcp reset'; }
    refuse_connections
    small=$(https alpha https://shop.example.com/cgi-bin/echo --data hello) || true
    large=$(response shop.example.com/cgi-bin/echo --http1.1 --data "@$BATS_TEST_TMPDIR/large")
    on alpha nft delete table inet fault
    [ "$small $large" = 'hello 502 ' ]
    https alpha https://shop.example.com/cgi-bin/echo --data "@$BATS_TEST_TMPDIR/large" | cmp - "$BATS_TEST_TMPDIR/large"
}

@test "a domain has a path route, a redirect, a password, compression, trusted proxies and own directives" {
    local before login=(--user team:three-red-boats)
    before=$(instances 'web|db')
    prints "^$CLUSTER_NET.1$" https alpha https://shop.example.com/cgi-bin/visitor --header 'X-Forwarded-For: 192.0.2.7'
    configure 'shop.example.com/cgi-bin/table: cache' 'shop.example.com/api: web' 'blog.example.com: ""' <<YAML
sites:
  blog.example.com: {redirect: shop.example.com}
  shop.example.com:
    passwords: {team: "$(python3 -W ignore -c 'import crypt; print(crypt.crypt("three-red-boats", "$2b$04$" + "a" * 21 + "e"))')"}
    trusted-proxies: [$CLUSTER_NET.0/24]
    strip-prefixes: [/api]
    compress: true
    grpc: true
    caddy: |
      respond /private 403
YAML
    within 30 prints '^308 https://shop.example.com/a\?b$' response 'blog.example.com/a?b'
    for path in version api/version 'cgi-bin/table?routed' private; do prints '^401' response "shop.example.com/$path"; done
    prints '^one$' https alpha https://shop.example.com/version "${login[@]}"
    prints '^one$' https alpha https://shop.example.com/api/version "${login[@]}"
    prints '^a row$' https alpha 'https://shop.example.com/cgi-bin/table?routed' "${login[@]}" --data 'a row'
    prints '^403' response shop.example.com/private "${login[@]}"
    prints '^192.0.2.7, ' https alpha https://shop.example.com/cgi-bin/visitor "${login[@]}" --header 'X-Forwarded-For: 192.0.2.7'
    prints '^content-encoding: gzip' https alpha https://shop.example.com/numbers.txt "${login[@]}" --header 'Accept-Encoding: gzip' \
        --dump-header - --output /dev/null
    [ "$(instances 'web|db')" = "$before" ]
    configure </dev/null
}

@test "invalid site settings leave the site running" {
    run -1 configure <<<'sites: {shop.example.com: {passwords: {team: three-red-boats}}}'
    contains "$output" 'shop.yaml: sites: shop.example.com: the password of team is not a bcrypt hash'
    run -11 configure <<<'sites: {shop.example.com: {caddy: no_such_directive}}'
    contains "$output" no_such_directive
    on alpha systemctl restart caddy
    within 30 serves one
    # Caddy accepts the syntax, but cannot start with it. The stand-in for systemd notices that only in ExecStartPre.
    printf '%s\n' '[Service]' 'ExecStartPre=/usr/bin/caddy validate --config /etc/caddy/Caddyfile' \
        >"$CLUSTER/alpha/etc/systemd/system/caddy.service.d/validate.conf"
    on alpha systemctl stop caddy
    run -11 configure <<<'sites: {shop.example.com: {caddy: tls /missing.pem /missing.key}}'
    rm "$CLUSTER/alpha/etc/systemd/system/caddy.service.d/validate.conf"
    within 30 serves one
    configure </dev/null
}

@test "a domain without a certificate and an ignored file in sites.d are reported everywhere" {
    mkdir -p "$CLUSTER/alpha/etc/caddy/sites.d"
    printf '%s\n' 'shop.example.com {' 'respond 401' '}' >"$CLUSTER/alpha/etc/caddy/sites.d/closed.caddy"
    # The certificate authority does not exist.
    configure 'blog.example.com: ""' <<YAML
sites:
  blog.example.com:
    caddy: |
      tls {
        ca https://127.0.0.1:1/directory
      }
YAML
    within 60 prints 'alpha has no certificate for blog.example.com' shop _ps
    run -10 on alpha verwalter status
    prints 'blog.example.com on alpha +has no certificate' echo "$output"
    contains "$output" 'ignores the site shop.example.com in /etc/caddy/sites.d/closed.caddy:1'
    within 30 prints 'alpha has no certificate for blog.example.com' on alpha cantal alerts
    rm "$CLUSTER/alpha/etc/caddy/sites.d/closed.caddy"
    within 30 not prints sites.d shop _ps
    run -0 shop _deploy
    contains "$output" 'warning: https://blog.example.com does not work yet'
    [[ ${lines[-1]} == *' is running: https://shop.example.com' ]]
    configure </dev/null
    within 30 on alpha verwalter status
}

@test "a redirect to HTTPS does not hide a broken release from its readiness check" {
    sed -i 's|/health"}|/health", timeout: 10}|' vagga.yaml
    cat >www/cgi-bin/health <<'SH'
#!/bin/sh
if [ "$HTTP_X_FORWARDED_PROTO" = https ]; then status='500 Broken'; else status='301 Moved'; fi
printf 'Status: %s\r\n\r\n' "$status"
SH
    run -10 release redirecting
    contains "$output" 'status 500'
    serves one
}
