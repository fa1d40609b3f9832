# A guest book with a PostgreSQL database. Run `vagga` to list the commands.
minimum-vagga: v0.10.0

_database: &database              # environment variables for the server and its clients
  PGHOST: 127.0.0.1
  PGPORT: "5433"                  # avoids a PostgreSQL on the host, which uses 5432
  PGUSER: guestbook
  PGDATABASE: postgres

containers:

  app:
    setup:
    - !Debian trixie
    - !Install [python3]
    - !PipConfig { dependencies: true }
    - !Py3Requirements requirements.txt
    environ: { <<: *database, PYTHONDONTWRITEBYTECODE: "1" }

  postgres:
    setup:
    - !Debian trixie
    - !Install [postgresql]
    - !EnsureDir /data
    environ:
      <<: *database
      PGDATA: /data
      LANG: C.UTF-8
      PATH: /usr/lib/postgresql/17/bin:/usr/bin:/bin
    volumes:
      /data: !Persistent { name: postgres, init-command: _initdb }

  web:                            # for production: `app` plus a copy of the source code
    setup:
    - !Container app
    - !Copy { source: /work/guestbook, path: /srv/guestbook }
    environ: *database

commands:

  run: !Supervise
    description: Start the guest book on http://127.0.0.1:8000
    children:
      postgres: &postgres !Command
        container: postgres
        user-id: 1                # PostgreSQL refuses to run as root
        external-user-id: 0       # on the host, its files belong to you
        work-dir: /
        ready: { command: grep -q ready $PGDATA/postmaster.pid }
        run: [postgres, -k, "", -c, log_min_messages=fatal]    # -k "": no Unix socket
      app: !Command
        container: app
        after: [postgres]
        ready: { tcp: 8000 }
        run: [flask, --app, guestbook, run, --port, "8000", --debug]

  _initdb: !Command
    container: postgres
    user-id: 1
    external-user-id: 0
    work-dir: /
    run: initdb -U guestbook --auth=trust > /dev/null

  test: !Command
    description: Run the tests; -k NAME selects some of them
    container: app
    prerequisites: [_fresh]
    run: [python3, -m, unittest, discover, -t, ., -s, tests]

  _fresh: !Supervise              # an empty in-memory database on a private network
    isolate-network: true
    children:
      postgres: !Command
        <<: *postgres
        environ: { PGDATA: /data/db }
        volumes: { /data: !Tmpfs { mode: 0o777 } }
        run: |
          initdb -U guestbook --auth=trust > /dev/null &&
          exec postgres -k "" -c fsync=off -c log_min_messages=fatal

  serve: !Supervise
    description: Run the production configuration
    children:
      postgres: *postgres
      web: !Command
        container: web
        user-id: 1
        work-dir: /srv
        after: [postgres]
        ready: { tcp: 8000 }
        run: [waitress-serve, --port, "8000", --call, "guestbook:create_app"]
