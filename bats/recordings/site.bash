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
    trap '[ $? -eq 0 ] || show_logs; cluster_destroy' EXIT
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
