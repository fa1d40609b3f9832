# Builds the Django shop from Debian's packages, without a registry. Copy this directory's files into a copy of ../shop.
# `vagga serve` runs it on this computer, and `vagga deploy --on shop` runs the same services on your servers.

containers:

  shop:
    setup:
    - !Debian trixie
    - !Install [python3-django, python3-dj-database-url, python3-psycopg, python3-rq, gunicorn]
    environ:
      DATABASE_URL: postgresql://app@127.0.0.1/postgres
      REDIS_URL: redis://127.0.0.1
      PGPASSWORD: development
      SECRET_KEY: development
      DJANGO_SETTINGS_MODULE: shop.settings
      PYTHONDONTWRITEBYTECODE: "1"
      PYTHONUNBUFFERED: "1"

  postgres:
    setup:
    - !Debian trixie
    - !Install [postgresql]
    - !EnsureDir /data
    environ:
      PATH: /usr/lib/postgresql/17/bin:/usr/bin:/bin
      LANG: C.UTF-8
      PGPASSWORD: development

  redis:
    setup:
    - !Debian trixie
    - !Install [redis-server]

commands:

  serve: !Supervise
    description: Start the shop on http://127.0.0.1:8000
    kill-unresponsive-after: 60
    children:
      db: !Command
        <<: &database
          container: postgres
          user-id: 1              # PostgreSQL refuses to run as root
          external-user-id: 0     # on this computer, its files belong to you
          work-dir: /
          volumes:
            /data: !Persistent { name: postgres, init-command: _initdb }
        environ: { LISTEN_ADDRESS: 127.0.0.1 }
        ready: { command: pg_isready -q -h 127.0.0.1 -U app -d postgres }
        run: exec postgres -D /data -k "" -h "$LISTEN_ADDRESS"
      redis: !Command
        container: redis
        work-dir: /
        environ: { LISTEN_ADDRESS: 127.0.0.1 }
        ready: { tcp: 6379 }
        # Redis hands jobs to a worker on a failed server until keepalive probes close that worker's connection.
        run: exec redis-server --bind "$LISTEN_ADDRESS" --protected-mode no --save "" --tcp-keepalive 3
      migrate: !Command
        container: shop
        job: true
        after: [db]
        run: [python3, manage.py, migrate]
      web: !Command
        container: shop
        after: [migrate, redis]
        environ: { LISTEN_ADDRESS: 127.0.0.1 }
        ready: { http: ":8000/health" }
        run: exec gunicorn --bind "$LISTEN_ADDRESS:8000" --threads 4 shop.wsgi
      worker: !Command
        container: shop
        after: [migrate, redis]
        run: [python3, manage.py, worker]

  manage: !Command
    description: Run manage.py, for example `vagga manage shell`
    container: shop
    run: [python3, manage.py]

  report: !Command
    description: Print the number of orders
    container: shop
    run: [python3, manage.py, report]

  psql: !Command
    description: Open a psql prompt, or restore a backup from standard input
    container: postgres
    environ: &client { DATABASE_URL: postgresql://app@127.0.0.1/postgres }
    accepts-arguments: true
    run: exec psql --quiet --set ON_ERROR_STOP=1 "$DATABASE_URL" "$@"

  dump: !Command
    description: Write a backup to standard output
    container: postgres
    environ: *client
    run: exec pg_dump --clean --if-exists "$DATABASE_URL"

  _initdb: !Command
    <<: *database
    run: |
      echo "$PGPASSWORD" | initdb -D /data -U app --auth=scram-sha-256 --pwfile=/dev/stdin > /dev/null &&
      echo "host all all all scram-sha-256" >> /data/pg_hba.conf
