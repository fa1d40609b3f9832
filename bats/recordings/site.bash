# The steps that `record` and `replay` share. Both are scripts, so this file provides what shop.bash needs from bats.

RECORDINGS=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
bats_require_minimum_version() { :; }
# shellcheck source=/dev/null
load() { . "$RECORDINGS/$1.bash"; }
load ../applications/shop

export SITE_BACKUPS=1 NODES=alpha

# site_open PROGRAM_DIR: an empty server and a workstation, which are removed when the script exits.
site_open() {
    site_begin "$(mktemp -d "${TMPDIR:-/tmp}/site.XXXX")" "$1"
    PROJECT=$CLUSTER/home/shop
    set -E
    trap '[ "$BASH_SUBSHELL" -gt 0 ] || echo "failed in ${BASH_SOURCE[0]##*/}, line $LINENO: $BASH_COMMAND" >&2' ERR
    trap '[ $? -eq 0 ] || show_logs; [ -z "${POSTGRES:-}" ] || postgres_stop 2>/dev/null || true; cluster_destroy' EXIT
    server_create alpha
}

# page PATH [CURL_OPTION…]: prints the lines of a response of the shop as words. shop.c describes the paths.
page() { https alpha "https://shop.example.com$1" "${@:2}" | xargs; }

page_is() { [ "$(page "$1")" = "$2" ] || { echo "$1 is \"$(page "$1")\", expected \"$2\""; return 1; }; }

# A named volume, a directory of the project and an anonymous volume each have a table.
TABLES=(/db/data/rows /uploads/rows /anonymous/rows)

add_row() {
    local table
    for table in "${TABLES[@]}"; do page "$table?$1" --request POST >/dev/null; done
}

# has_rows ROWS: all tables have exactly these rows.
has_rows() {
    local table
    for table in "${TABLES[@]}"; do page_is "$table" "$1" || return; done
}

# deploy VERSION [OPTION…]: commits and deploys the project with a new text at /version.
deploy() {
    echo "$1" >version
    commit "Release $1"
    shop _deploy "${@:2}"
    within 30 page_is /version "$1"
}

# The recorded images have no third-party code, so the server in $POSTGRES runs on the volume from outside. Its owner cannot enter the
# directory of the volumes, and gets a mount instead.
postgres_control() {
    local volume=$CLUSTER/alpha/lib/lithos-data/shop/postgres
    # shellcheck disable=SC2016 # The inner shell expands them.
    unshare --mount --propagation private sh -ec 'mount -n --bind "$0" /mnt; cd /mnt
        exec setpriv --reuid "$(stat -c %u data)" --regid "$(stat -c %g data)" --clear-groups "$@"' \
        "$volume" "$POSTGRES/bin/$1" "${@:2}" </dev/null
}

postgres_start() {
    postgres_control pg_ctl start --silent --timeout 120 --pgdata data --log /dev/null \
        --options "-c listen_addresses= -c unix_socket_directories=/mnt/data"
}

postgres_stop() { postgres_control pg_ctl stop --silent --timeout 120 --pgdata data; }

# sql STATEMENT…
sql() { postgres_control psql -XqAt --host /mnt/data --username postgres --set ON_ERROR_STOP=1 "${@/#/--command=}"; }

# layer_dir SETTINGS: prints the directory in which 0.17.0 keeps the files of the instance db.0. Its name depends on the inode and the
# creation time of the image, which an archive cannot preserve.
layer_dir() {
    local lithos=$CLUSTER/alpha/lib/lithos identity
    identity=$(stat -c '%i %.9W' "$lithos/images/shop/$(jq -r .image <<<"$1")" | sed 's/\.//; s/ 0*$/ 0/')
    echo "$lithos/scratch/lithos-layers/shop/db/$(printf %s "$identity $1" | b2sum --length 256 | cut -c 1-24).0"
}
