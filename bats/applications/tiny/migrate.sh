#!/bin/sh
set -e
wget -qO /dev/null --post-data "$(cat www/version)" "$DB_URL/cgi-bin/table?migrations"
echo "migrated to $(cat www/version)"
