# What the site may do on a machine: no more than this, whatever verwalter says.
image-dir: /var/lib/lithos/images/site
allow-users: [1]
allow-groups: [0]
uid-map: [{inside: 0, outside: 510000, count: 2}]
gid-map: [{inside: 0, outside: 510000, count: 2}]
