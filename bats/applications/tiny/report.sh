#!/bin/sh
set -e
wget -qO /dev/null --post-data "$(date +%s)" "$DB_URL/cgi-bin/table?reports"
echo "report written"
