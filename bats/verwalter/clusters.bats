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
    [[ $output == *'vagga deploy --on APP'*'  setup '* && $output != *simulate* && ${#lines[@]} -lt 20 ]]
    run -0 verwalter help drain
    [[ $output == *--move-data*'verwalter drain --help-all'* ]]
    run -0 verwalter drain --help-all
    [[ $output == *'cannot be moved'* && $output != *deploy* ]]
    for command in ps deploy; do
        run -2 verwalter "$command" shop
        [[ $output == *"vagga $command --on APP"* ]]
    done
    run -0 verwalter help --all
    [[ $output == *'  status '*'  domains '*'  nodes add '*'  simulate '* && $output != *--storage-dir* ]]
    run -0 verwalter daemon --help-all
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

@test "bash completes the applications and nodes of the default cluster" {
    verwalter clusters use production
    verwalter new --no-apply shop
    offered() {
        bash -c 'source <(verwalter --completion bash); COMP_WORDS=(verwalter "$@" ""); COMP_CWORD=$(($# + 1)); _verwalter; echo "${COMPREPLY[*]}"' - "$@"
    }
    [ "$(offered move) $(offered domains add)" = 'shop shop' ]
    [ "$(offered drain) $(offered nodes remove)" = 'production-1 production-1' ]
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

@test "verwalter follows vagga's settings for a project, and reports a cluster directory that contradicts them" {
    verwalter clusters use production
    echo 'site-settings: {~/experiment: {deploy-to: ["ssh://staging-1"]}}' >>.vagga.yaml
    mkdir -p experiment/src
    env -C experiment/src verwalter new --no-apply blog
    VAGGA_SETTINGS='deploy-to: [staging-1]' verwalter new --no-apply wiki
    [ "$(cd git && echo */sandboxes/*)" = 'staging/sandboxes/blog.yaml staging/sandboxes/wiki.yaml' ]
    VAGGA_SETTINGS='deploy-to: [' run -1 verwalter new --no-apply shop
    [[ $output == *VAGGA_SETTINGS* ]]

    cp -r git/production experiment/cluster
    run -1 env -C experiment verwalter new --no-apply shop
    [[ $output == *'binds this project to ssh://staging-1'* ]]
    run -0 env -C git/staging verwalter new --no-apply shop
    [[ $output == *'vagga addresses the cluster production'* ]]
}

@test "a project that is bound to an unknown cluster does not fall back to the default" {
    verwalter clusters use production
    mkdir experiment
    echo 'site-settings: {~/experiment: {deploy-to: ["ssh://other"]}}' >>.vagga.yaml
    run -1 env -C experiment verwalter new --no-apply shop
    [ ! -e git/production/sandboxes ]
}

@test "ci refuses values that would change the meaning of the workflow" {
    run -2 verwalter ci shop --branch '*'
    run -2 verwalter ci shop --to alpha
}
