# The proxy has a floating IP address, which moves with it between nodes.
image-dir: /var/lib/lithos/images/front
allow-users: [1]
allow-groups: [0]
uid-map: [{inside: 0, outside: 520000, count: 2}]
gid-map: [{inside: 0, outside: 520000, count: 2}]
readonly-paths: {/backends: /srv/backends}
bridged-network:
  bridge: br0
  network: 10.77.0.0/24
  default-gateway: null
sysctls: {net.ipv4.ip_unprivileged_port_start: 0}
