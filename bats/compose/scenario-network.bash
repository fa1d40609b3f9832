# Connections between services, from and to the host, and to the internet.
cat >compose.yaml <<'END'
services:
  site:
    image: nginx
    container_name: shop-site
    ports: ["8080:80", "127.0.0.1:8081:80"]
    networks: {default: {aliases: [www.shop.test]}}
  client:
    image: busybox
    command: sh -c 'wget -qO /tmp/downloaded http://internet.test; exec sleep 900'
    init: true
    user: nobody
    extra_hosts: ["host.docker.internal:host-gateway", "pinned.test:198.51.100.1"]
END

step compose import
step compose up -d
await nginx get 8080
expect nginx get 8081
await internet inside client 'cat /tmp/downloaded'
fetch='for host in site shop-site www.shop.test internet.test pinned.test host.docker.internal:7000; do wget -qO- http://$host || exit; done'
observe 'from a service' inside client "$fetch"
observe 'from a one-off command' compose run -T client sh -c "$fetch"
expect no succeeds inside client 'wget -qO- http://127.0.0.1:7000'
expect no succeeds inside client 'wget -qO- http://unknown.test'
