# The help, and the choice between two clusters on one workstation. The tests with servers are in bats/applications/workstation.bats.
# bats file_tags=ranges,quick
bats_require_minimum_version 1.5.0

setup() {
    export HOME=$BATS_TEST_TMPDIR
    cd "$HOME" || return
    for name in production staging; do
        mkdir -p "git/$name"
        printf '%s\n' "owner-key: ~/$name.key" "nodes: [{name: $name-1, ssh: root@$name-1, address: $name-1}]" >"git/$name/nodes.yaml"
        verwalter clusters add "$name" "git/$name"
    done
}

@test "the help starts with everyday commands, and the daemon's options have their own page" {
    run -0 verwalter --help
    [[ $output == *'  status '*'  domains '*'  nodes add '*'  simulate '* && $output != *--storage-dir* ]]
    run -0 verwalter daemon --help
    [[ $output == *--storage-dir* ]]
    run -2 verwalter domains remvoe
    [[ $output == *'Did you mean remove?'* ]]
}

@test "a command uses the named cluster, the current directory or the default, and never guesses" {
    run -1 verwalter new --no-apply shop
    [[ $output == *'one of these names: production, staging'* ]]
    verwalter clusters use production
    run -0 verwalter new --no-apply shop
    [ "${lines[0]}" = 'using the cluster production' ]
    verwalter new --no-apply --cluster staging blog
    env -C git/staging/sandboxes verwalter new --no-apply wiki
    [ "$(cd git && echo */sandboxes/*)" = 'production/sandboxes/shop.yaml staging/sandboxes/blog.yaml staging/sandboxes/wiki.yaml' ]
}

@test "use switches vagga too, but never discards the settings of an unknown cluster" {
    echo '# Mine.' >.vagga.yaml
    verwalter clusters use production
    verwalter clusters use staging | grep -E '^staging +yes +staging-1 '
    [[ $(<.vagga.yaml) == '# Mine.'*staging-1*staging.key* && $(<.vagga.yaml) != *production* ]]
    run -1 verwalter clusters add production git/staging
    verwalter clusters remove staging
    run -1 verwalter clusters use production
    [[ $output == *'would be lost'* && -e git/staging/nodes.yaml ]]
}
