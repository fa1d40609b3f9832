# One image for the web site and its reverse proxy. `vagga run` serves the site locally; config/ defines how lithos runs it on servers.
containers:
  site:
    setup:
    - !Debian trixie
    - !Install [nginx]
    - !Copy { source: /work/nginx, path: /srv }
    - !Copy { source: /work/config, path: /config }
    - !EnsureDir /backends

commands:
  run: !Command
    description: Serve on http://127.0.0.1:8000
    container: site
    user-id: 1
    work-dir: /srv
    volumes: { /tmp: !Tmpfs }
    run: [nginx, -e, stderr, -c, /srv/web.conf]
