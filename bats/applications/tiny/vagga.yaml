# A shop made of busybox, which builds offline in a second. `db` and `cache` are HTTP servers that append lines to files.
containers:
  app:
    setup:
    - !Tar {url: ./busybox.tar}
    environ:
      PATH: /bin
      DB_URL: http://127.0.0.1:5432
      CACHE_URL: http://127.0.0.1:6379
  store:
    setup:
    - !Tar {url: ./busybox.tar}
    - !Copy {source: /work/store, path: /srv}
    - !EnsureDir /data
    environ: {PATH: /bin}

commands:
  serve: !Supervise
    kill-unresponsive-after: 60
    children:
      db: !Command
        container: store
        work-dir: /srv
        volumes: {/data: !Persistent {name: db}}
        ready: {tcp: 5432}
        run: [httpd, -f, -p, "5432"]
      cache: !Command
        container: store
        work-dir: /srv
        volumes: {/data: !Tmpfs {}}
        ready: {tcp: 6379}
        run: [httpd, -f, -p, "6379"]
      migrate: !Command
        container: app
        job: true
        after: [db]
        run: [sh, migrate.sh]
      web: !Command
        container: app
        after: [migrate]
        environ: {GREETING: hello, SECRET_KEY: development}
        ready: {http: ":8000/cgi-bin/health"}
        run: [httpd, -f, -v, -p, "8000", -h, www]
      worker: !Command
        container: app
        after: [migrate]
        run: [sh, worker.sh]

  report: !Command
    container: app
    run: [sh, report.sh]
  query: !Command
    container: app
    accepts-arguments: true
    run: wget -qO- "$DB_URL/cgi-bin/table?$1"
