#!/usr/bin/env bats
# A project whose own nginx serves TLS and restricts a path by address. Its Compose file is in a subdirectory, and its program reads the
# settings that the build has cached from `.env`.
# bats file_tags=root,young
load ../applications/shop
load ../applications/real-programs

write_application() {
    mkdir app
    cat >app/site_app.py <<'PY'
import pathlib

VERSION = "one"
SETTINGS = pathlib.Path("/app/cached-settings").read_bytes()


def application(environ, start_response):
    notes = pathlib.Path("/data/notes")
    if VERSION == "failing":
        raise RuntimeError("broken release")
    if environ["REQUEST_METHOD"] == "POST":
        notes.write_bytes(environ["wsgi.input"].read())
    pages = {"/settings": lambda: SETTINGS, "/notes": notes.read_bytes}
    body = pages.get(environ["PATH_INFO"], lambda: VERSION.encode() + b"\n")()
    start_response("200 OK", [("Content-Length", str(len(body)))])
    return [body]
PY
    printf '%s\n' '# Only staff may sign up.' SIGNUP=closed SECRET_KEY=laptop-key >app/.env
    echo laptop-dump >app/dump.sql
    printf '%s\n' .env dump.sql >>.gitignore
    printf '%s\n' 'RUN mkdir /data' 'RUN cat .env >cached-settings' >>Dockerfile
}

write_proxy() {
    self_signed_certificate nginx -addext 'subjectAltName=DNS:shop.example.com' -CA "$CLUSTER/ca/root.pem" -CAkey "$CLUSTER/ca/root.key"
    cp "$CLUSTER"/ca/nginx.{pem,key} .
    echo 'COPY nginx.pem nginx.key /' >>Dockerfile.proxy
    nginx_configuration <<CONF
        listen 80;
        listen 443 ssl;
        ssl_certificate /nginx.pem;
        ssl_certificate_key /nginx.key;
        if (\$scheme = http) { return 301 https://\$host\$request_uri; }
        location / { proxy_pass http://app:8000; }
        location /client { return 200 "\$remote_addr\n"; }
        location /office { allow $CLUSTER_NET.1; deny all; proxy_pass http://app:8000; }
        location /private { deny $CLUSTER_NET.1; allow 10.0.0.0/8; deny all; proxy_pass http://app:8000; }
CONF
}

setup_file() {
    export SITE_BACKUPS=1
    cluster_create alpha
    cluster_set_up
    git rm -q vagga.yaml shop.deploy.yaml
    gunicorn_images
    write_application
    write_proxy
    install -D -m 644 /dev/stdin infra/compose.yaml <<'YAML'
services:
  proxy:
    build: {context: .., dockerfile: Dockerfile.proxy}
    command: nginx -e stderr -c /nginx.conf
    ports: ["80:80", "443:443"]
    depends_on: [app]
  app:
    build: ..
    command: python -m gunicorn --bind 0.0.0.0:8000 site_app
    expose: [8000]
    stop_grace_period: 2s
    volumes: ["data:/data"]
volumes: {data: {}}
YAML
    commit 'Serve with nginx and gunicorn'
    workstation verwalter new shop --domain shop.example.com
    cd infra || return
    edit_settings ''
    run -126 shop deploy
    contains "$output" 'verwalter new shop --own-proxy'
    workstation verwalter new shop --own-proxy
    shop deploy || { show_logs; return 1; }
    commit 'Add the deploy file'
}
teardown_file() { cluster_destroy; }

setup() {
    shop_reset
    cd infra || return
}
teardown() { shop_report; }

# edit_settings SED_SCRIPT
edit_settings() { workstation env EDITOR="sed -i -e '$1'" vagga secret --on shop --edit --as app/.env; }

page() { https alpha "https://shop.example.com/$1" "${@:2}"; }

@test "the project's nginx has ports 80 and 443, and applies its rules to the visitor's address" {
    prints 'CN ?= ?Test nginx' page version --verbose
    prints '^301$' https alpha http://shop.example.com/ --output /dev/null --write-out '%{http_code}'
    [ "$(page client --header 'X-Real-IP: 10.0.0.1')" = "$CLUSTER_NET.1" ]
    page office
    prints 'error: 403' page private
    prints 'errors and latency are not measured' workstation verwalter status
    run -1 workstation verwalter new blog --domain blog.example.com
    contains "$output" 'shop cannot have its own proxy while blog needs ports 80 and 443'
    [ ! -e ../cluster/sandboxes/blog.yaml ]
}

@test "the project's nginx serves IPv6, whose visitors have no private address" {
    on alpha test -e /proc/net/if_inet6 || skip "the kernel has no IPv6"
    ipv6() { on alpha curl -fsS --noproxy '*' --max-time 20 --cacert /etc/caddy/ca/root.pem --connect-to '::[::1]:' "$@"; }
    within 30 prints '^192.0.0.8$' ipv6 https://shop.example.com/client
    prints 'error: 403' ipv6 https://shop.example.com/private
    prints '^301$' ipv6 http://shop.example.com/ --output /dev/null --write-out '%{http_code}'
}

# files_with TEXT PATH…: follows the symlinks that lead out of `.vagga`, as a CI cache may.
files_with() { grep -RlsF -D skip --exclude-dir={proc,sys,dev,run} -e "$1" "${@:2}" || true; }

@test "the build caches the production file, and each secret is only where it belongs" {
    local key secret
    key=$(page settings | sed -n 's/^SECRET_KEY=//p')
    [ "${#key}" -ge 32 ]
    prints '^# Only staff may sign up.$' page settings
    edit_settings 's/SIGNUP=.*/SIGNUP=invited/'
    shop deploy
    prints '^SIGNUP=invited$' page settings
    prints "^SECRET_KEY=$key$" page settings
    git diff --exit-code -- .. ':!../shop.deploy.yaml'
    cd .. || return
    commit 'Invite the staff'
    prints 'no changes' shop deploy --dry-run

    # The node has the production key only in its images, which its other users cannot read.
    run -0 grep -rlF -D skip "$key" "$CLUSTER"/alpha/{etc,lib,log}
    contains "$output" /app/cached-settings
    run -1 grep -v "^$CLUSTER/alpha/lib/lithos/images/" <<<"$output"
    on alpha grep -rqsF "$key" /var/lib/lithos/images
    run ! on alpha setpriv --reuid 65534 --regid 65534 --clear-groups grep -rlsF "$key" /var/lib/lithos/images
    [ -z "$output" ]
    for secret in laptop-key laptop-dump; do
        run -1 grep -rlF -D skip "$secret" "$CLUSTER"/alpha/{etc,lib,log}
        [ -z "$(files_with "$secret" .vagga)" ]
    done
    [ -z "$(files_with "$key" .vagga)" ]
    run -1 grep -rlF -D skip "$key" "$CLUSTER/home" .
    [ "$(grep -rlF -D skip -e laptop-key -e laptop-dump . | sort | xargs)" = './app/.env ./app/dump.sql' ]
    git cat-file --batch-all-objects --batch >"$BATS_TEST_TMPDIR/committed"
    run -1 grep -aF -e "$key" -e laptop-key -e laptop-dump "$BATS_TEST_TMPDIR/committed"

    git clone -q . "$CLUSTER/home/fresh"
    cd "$CLUSTER/home/fresh" || return
    prints 'no changes' shop deploy --dry-run
}

# bats test_tags=long
@test "the site check finds a broken release through the project's TLS" {
    within 60 serves one
    sed -i 's/^VERSION = .*/VERSION = "failing"/' ../app/site_app.py
    run -11 shop deploy
    prints 'https://shop.example.com.* 500' echo "$output"
    shop rollback
    within 30 serves one
}

# bats test_tags=long
@test "a restore returns to the backup, and the proxy serves it" {
    local backup
    page notes --data wanted
    backup=$(shop backup 2>&1 | grep -oP '^backup \K\w+')
    page notes --data unwanted
    shop restore "$backup" --yes
    within 30 prints '^wanted$' page notes
}

# bats test_tags=long
@test "a deployment fails while a program of the server has port 443" {
    on alpha sh -c 'setsid python3 -m http.server --directory /home 443 </dev/null >/dev/null 2>&1 & echo $! >/run/listener'
    within 30 prints :443 on alpha ss -Hlnt
    sed -i 's/^VERSION = .*/VERSION = "two"/' ../app/site_app.py
    run -11 shop deploy
    on alpha sh -c 'kill $(cat /run/listener)'
    contains "$output" 'a program of the node uses it'
    within 90 page version
}

# bats test_tags=long
@test "Caddy gets the ports of both address families back" {
    sed -i 's/own-proxy: true/own-proxy: false/' ../cluster/sandboxes/shop.yaml
    workstation verwalter apply
    prints '"caddy"' on alpha ss -Hlntp 'sport = :443'
    not prints verwalter_ipv6 on alpha ss -Hlntp
    sed -i 's/own-proxy: false/own-proxy: true/' ../cluster/sandboxes/shop.yaml
    workstation verwalter apply
    within 60 prints verwalter_ipv6 on alpha ss -Hlntp 'sport = :443'
}
