#!/bin/sh
# Like the `postgres` image, this sets the password only in an empty volume, and trusts only local connections.
set -e
if [ ! -e "$PGDATA/PG_VERSION" ]; then
    echo "$POSTGRES_PASSWORD" >/tmp/password
    initdb --no-sync --no-locale --auth-local trust --auth-host scram-sha-256 --pwfile /tmp/password
    echo 'host all all all scram-sha-256' >>"$PGDATA/pg_hba.conf"
fi
exec postgres -k /tmp -h '*'
