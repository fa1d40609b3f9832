executable: /usr/sbin/nginx
arguments: [-e, stderr, -c, /srv/front.conf]
user-id: 1
volumes:
  /tmp: !Tmpfs {}
  /backends: !Readonly /backends
# Backends are listed by node name.
hosts-file: {copy-from-host: true}
