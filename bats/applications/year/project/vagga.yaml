# A shop with an embedded SQLite database. ../checkout.py adds the migrations, the deploy file, www/version, site/ and theme/.
containers:
  app:
    setup:
    - !Tar {url: ./busybox.tar}
    - !Tar {url: ./sqlite.tar}
    - !EnsureDir /data
    environ: {PATH: "/bin:/usr/bin"}

commands:
  serve: !Supervise
    children:
      web: !Command
        container: app
        volumes: {/data: !Persistent {name: db}, /site: !BindRW /work/site, /theme: !BindRW /work/theme}
        ready: {http: ":8000/version"}
        run: '[ ! -e migrate-at-startup ] || sh migrate.sh startup; exec httpd -f -p 8000 -h www'
