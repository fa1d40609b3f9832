# The root file system of the test registry's images. It is laid out like the `postgres` image on Docker Hub.
containers:
  base:
    setup:
    - !Debian trixie
    - !Install [postgresql, python3-psycopg]
    - !Sh |
        install -d -o postgres -g postgres -m 1777 /var/lib/postgresql/data
        install -d /docker-entrypoint-initdb.d
    - !Copy { source: /work/docker-entrypoint.sh, path: /usr/local/bin/docker-entrypoint.sh }
