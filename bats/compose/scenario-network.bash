# Connections between services, from and to the host, and to the internet.
cat >compose.yaml <<'END'
networks: {back: {internal: true}}
services:
  site:
    image: nginx
    container_name: shop-site
    hostname: front
    ports: ["8080:80", "127.0.0.1:8081:80"]
    networks: {default: {aliases: [www.shop.test]}, back: {}}
  proxy: {image: nginx, volumes: ["./proxy.conf:/etc/nginx/conf.d/default.conf:ro"]}
  client:
    image: busybox
    command: sh -c 'wget -qO /tmp/downloaded http://internet.test; exec sleep 900'
    init: true
    user: nobody
    links: ["site:linked"]
    extra_hosts: ["host.docker.internal:host-gateway", "pinned.test:198.51.100.1"]
  db: {image: busybox, command: httpd -f -p 80 -h /etc, init: true, networks: [back]}
  offline: {image: busybox, command: sleep 900, init: true, network_mode: none}
END

echo 'server { resolver 127.0.0.11; resolver_timeout 2s; location / { proxy_pass http://$arg_to/; } }' >proxy.conf

step compose import
step compose up -d
await nginx get 8080
in_development 'Published ports' expect nginx get 8081
await internet inside client 'cat /tmp/downloaded'
fetch='for host in site shop-site www.shop.test front linked internet.test pinned.test; do echo $host $(wget -qO- http://$host); done'
responses=$(printf '%s nginx\n' site shop-site www.shop.test front linked; printf '%s internet\n' internet.test pinned.test)
expect "$responses" inside client "$fetch"
expect "$responses" compose run -T client sh -c "$fetch"
expect 0 inside site 'grep -c pinned.test /etc/hosts || true'
fetch='timeout 10 wget -qO- http://host.docker.internal:7000 || echo unreachable'
expect host inside client "$fetch"
expect host compose run -T client sh -c "$fetch"
reach() { echo "for url in $*; do timeout 20 wget -qO /dev/null http://\$url && echo yes || echo no; done | xargs"; }
await yes inside site "$(reach db/passwd)"
expect 'no no' inside client "$(reach db/passwd "$(inside db 'hostname -i')/passwd")"
unresolved='wget -qO- http://db 2>&1 | grep -o "bad address"'
expect 'bad address' inside client "$unresolved"
expect 'bad address' compose run -T client sh -c "$unresolved"
expect 'yes no no' inside db "$(reach site "$(inside proxy 'hostname -i')/?to=198.51.100.1" 198.51.100.1)"
expect 'yes no' compose run -T db sh -c "$(reach site 198.51.100.1)"
expect 'no no' inside offline "$(reach site 198.51.100.1)"
sed -i 's/network_mode: none/networks: [default, back]/' compose.yaml
step compose up -d
await 'yes yes' inside offline "$(reach db/passwd 198.51.100.1)"
observe 'a service reaches itself' inside site 'for host in localhost site $(hostname) www.shop.test; do wget -qO- http://$host || exit; done'
expect no succeeds inside client 'wget -qO- http://127.0.0.1:7000'
expect no succeeds inside client 'wget -qO- http://unknown.test'
expect $'found\nfound\nfound\nunknown' inside client 'musl-resolve site www.shop.test internet.test unknown.test'
fetch='for host in site www.shop.test internet.test; do wget -qO- "http://proxy/?to=$host" || echo unresolved; done'
await $'nginx\nnginx\ninternet' inside client "$fetch"

# A new service or alias restarts nothing, even if the service has the image of another one.
expect 'site proxy client' started site proxy client
cat >>compose.yaml <<'END'
  added:
    image: busybox
    command: sh -c 'mkdir -p /www; echo added >/www/index.html; nc -ll -p 53 -e true & exec httpd -f -h /www'
    init: true
    networks: {default: {aliases: [new.shop.test]}}
    dns: 198.51.100.2
    dns_search: test
    dns_opt: ["ndots:2"]
END
step compose up -d
expect none started site proxy client
await $'added\nadded' inside client 'wget -qO- http://new.shop.test "http://proxy/?to=added"'
fetch='wget -qO- http://private http://site; wget -qO- http://internet.test || grep -o ndots:2 /etc/resolv.conf'
expect $'internet\nnginx\nndots:2' inside added "$fetch"
expect $'internet\nnginx\nndots:2' compose run -T added sh -c "$fetch"
expect yes succeeds inside client 'nc added 53 </dev/null'
