# The network around Docker's daemon, `vagga up` and the server. Needs `site_begin`, and this directory in $here.

# The cluster's network namespace stands for the internet. It has two DNS servers and a web server. The host has a web server too.
set_up_network() {
    ip netns attach internet "$(<"$CLUSTER/network")"
    printf '%s\n' 'link add eth0 type veth peer name eth0 netns internet' 'address add 203.0.113.2/24 dev eth0' 'link set eth0 up' \
        'route add default via 203.0.113.1' | ip -batch -
    printf '%s\n' 'address add 203.0.113.1/24 dev eth0' 'address add 198.51.100.'{1,2}'/32 dev eth0' 'link set eth0 up' | ip -n internet -batch -
    mkdir -p /run/sites/{host,internet}
    for site in host internet; do echo "$site" >"/run/sites/$site/index.html"; done
    busybox httpd -p 7000 -h /run/sites/host
    outside busybox httpd -p 80 -h /run/sites/internet
    outside python3 "$here/dns.py" 198.51.100.1 internet &
    outside python3 "$here/dns.py" 198.51.100.2 private &
    within 30 curl -fsS 'http://internet.test/'
}

# start_registry LAYOUT COMMAND: COMMAND enters the network namespace.
start_registry() {
    "$2" python3 "$here/registry.py" "$1" /run/tags &>>/run/registry.log &
    within 30 "$2" curl -fsS 'http://127.0.0.1:5999/v2/'
}
