# Limits for the site on each node. The schedule cannot override them.
image-dir: /var/lib/lithos/images/site
allow-users: [1]
allow-groups: [0]
uid-map: [{inside: 0, outside: 510000, count: 2}]
gid-map: [{inside: 0, outside: 510000, count: 2}]
