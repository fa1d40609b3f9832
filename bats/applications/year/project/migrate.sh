#!/bin/sh
# migrate.sh job|startup. Like Alembic, the job refuses a schema that is newer than its code.
set -e
sql() { sqlite3 -bail -cmd '.timeout 60000' /data/shop.db "$@"; }
current=$(sql 'pragma user_version') wanted=$(cat www/version)
[ "$1" = startup ] || [ "$current" -le "$wanted" ] || { echo "unknown revision $current"; exit 1; }
[ ! -e broken.sql ] || sql <broken.sql
[ "$current" -lt "$wanted" ] || exit 0
{
    echo 'begin immediate;'
    for number in $(seq $((current + 1)) "$wanted"); do cat "migrations/$number.sql"; done
    echo "pragma user_version = $wanted; commit;"
} | sql
