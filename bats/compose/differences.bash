# The only ways in which a scenario may depart from Docker Compose. Each names a ROW by its first cell in the manual's table,
# or by its subject in the help of `vagga check` (development) or `vagga deploy` (production).
#
# differs TOOL[,TOOL] ROW SED_SCRIPT COMMAND…   the tools must print Docker's output as edited by the script (`sed -E`). COMMAND calls
#                                               `observe`, `expect` or `await`, or is another `differs`.
# in_development ROW COMMAND…                   production has no equivalent of COMMAND, and skips it

DIFFERENCES_PAGE=$here/../../docs/troubleshooting.md
HELP_DIR=$here/../../src/vagga/cli/commands
compared_tools='vagga production' vagga_edits='' production_edits=''

# require_row TOOL ROW: the table or the help must list a difference for the tool.
require_row() {
    local command=deploy
    [ "$1" = production ] || command=check
    grep -qF "  ${2//\`/}: " "$HELP_DIR/${command}_help.txt" && return
    awk -F ' *[|] *' -v tool="$1" -v row="$2" '
        $2 == row { cell = tool == "vagga" || $5 == "As `vagga up`" ? $4 : $5 }
        END { exit cell == "" || cell == "As Compose" }' "$DIFFERENCES_PAGE" && return
    echo "${DIFFERENCES_PAGE##*/} and ${command}_help.txt have no row \"$2\" with a difference for $1"
    exit 1
}

differs() {
    local name vagga_edits=$vagga_edits production_edits=$production_edits
    for name in ${1/,/ }; do
        require_row "$name" "$2"
        declare "${name}_edits+=$3"$'\n'
    done
    "${@:4}"
}

in_development() {
    local compared_tools=vagga
    require_row production "$1"
    [ "$tool" = production ] || "${@:2}"
}

# expected_from TOOL DOCKER_OUTPUT
expected_from() {
    local edits=${1}_edits
    sed -E "${!edits:-}" <<<"$2"
}
