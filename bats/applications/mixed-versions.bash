# The steps of a cluster whose nodes run two releases. They need shop.bash.

# upgrade_node NODE: installs the current programs on one node.
upgrade_node() {
    local program name
    for program in "$CLUSTER/$1"/local/bin/{lithos,verwalter,cantal}*; do
        name=${program##*/}
        cp "$(command -v "${name%%_*}")" "$program.new"
        mv "$program.new" "$program"
    done
    on "$1" sh -ec 'systemctl reload lithos; systemctl restart verwalter; systemctl restart cantal'
    [ "$(on "$1" verwalter --version)" = "$(verwalter --version)" ]
    within 60 leader "$1"
}

# move_leader PATTERN: restarts the leader until a matching node wins. A restart is too short to start a failover.
move_leader() {
    local node
    for _ in {1..20}; do
        within 60 leader
        node=$(leader) || continue
        [[ ! $node =~ $1 ]] || return 0
        on "$node" systemctl restart verwalter
        within 60 leader "$node"
    done
    false
}
