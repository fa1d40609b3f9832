#!/bin/bash
# Takes the same steps as the entrypoint of the `postgres` image: it starts as root, takes over the data directory, changes
# the user, and initializes an empty directory through a temporary server.
set -euo pipefail
if [ "$1" = postgres ]; then
    if [ "$(id -u)" = 0 ]; then
        mkdir -p "$PGDATA" /var/run/postgresql
        chmod 700 "$PGDATA"
        chmod 3775 /var/run/postgresql
        find "$PGDATA" /var/run/postgresql ! -user postgres -exec chown postgres '{}' +
        exec setpriv --reuid postgres --regid postgres --init-groups "$0" "$@"
    fi
    if [ ! -s "$PGDATA/PG_VERSION" ]; then
        initdb --username="$POSTGRES_USER" --pwfile=<(echo "$POSTGRES_PASSWORD")
        echo 'host all all all scram-sha-256' >>"$PGDATA/pg_hba.conf"
        echo "listen_addresses = '*'" >>"$PGDATA/postgresql.conf"
        pg_ctl -o "-c listen_addresses=''" -w start
        createdb --username="$POSTGRES_USER" "$POSTGRES_USER"
        for file in /docker-entrypoint-initdb.d/*.sql; do psql -v ON_ERROR_STOP=1 --username="$POSTGRES_USER" -f "$file"; done
        pg_ctl -m fast -w stop
    fi
fi
exec "$@"
