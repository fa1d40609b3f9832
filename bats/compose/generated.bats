#!/usr/bin/env bats
# Compares generated projects under Docker Compose, `vagga up` and `vagga deploy`. generator/__main__.py describes the rules.
# bats file_tags=only:root,fixture:docker,fixture:docker-compose,fixture:compose-schema
bats_require_minimum_version 1.5.0

generate() {
    [ -d "$VAGGA_FIXTURES/docker" ] || skip "needs the fixture docker"
    [ -d "$VAGGA_FIXTURES/docker-compose" ] || skip "a current Docker Compose needs micromamba"
    run "$BATS_TEST_DIRNAME/generate" "$@" 3>&-
    echo "$output"
}

@test "the generator has a value for each key of Compose's schema" {
    [ -d "$VAGGA_FIXTURES/compose-schema" ] || skip 'needs the corpus in $SHARED_DIR/corpus'
    "$BATS_TEST_DIRNAME/generate" --check
}

@test "generated projects behave as under Docker Compose, or stop" {
    generate --seed 22 --development 13 --production 3 --min-ran 60 --shrink 8
    [ "$status" = 0 ]
}

# bats test_tags=seeded,long
@test "many more generated projects behave as under Docker Compose, and most of them run" {
    # The share is over 80% in a large run. It varies in a run of this size.
    generate --seed "$SEED" --development 150 --production 40 --min-ran 65 --shrink 8
    [ "$status" = 0 ]
}

# bats test_tags=long,fixture:release-0_17_0
@test "the generator finds the known differences of 0.17.0" {
    [ -d "$VAGGA_FIXTURES/release-0.17.0" ] || skip "needs the fixture release-0.17.0"
    VAGGA_BIN=$VAGGA_FIXTURES/release-0.17.0/bin generate --seed 17 --development 18 --production 17 --shrink 0
    [ "$status" = 1 ]
    local kind kinds=(
        {development,production}': time zone'               # A mount of /etc/localtime is dropped.
        {development,production}': resolver options'        # Without ndots:0, a search domain precedes the services.
        {development,production}': reverse lookup SERVICE'
        {development,production}': name slot00-SERVICE-1'   # PROJECT-SERVICE-1 does not resolve.
        'development: validation colon in item'             # `- DEBUG: "0"` drops the variable.
        'development: name internet.test'                   # extra_hosts applies to all services.
        'development: syntax Parse Error: comments must'    # "80:80"# web
        'development: syntax Parse Error: plain scalar'     # [gunicorn, -, app:app]
        'production: content /built'                        # A build gets the workstation's secret.
        'production: exit code 121 in up'                   # A service name has a dot or a capital.
        'production: logs'                                  # The logging driver `none` stores the output.
        'production: mode /'{inline,scratch,etc/secret}     # The modes of configs, tmpfs mounts and secrets are dropped.
        'production: restarts after exit code 3'            # on-failure:2 has no limit.
        'production: variable DEBUG'                        # True does not become true.
        'production: waited for health in release'          # A release ignores depends_on.
    )
    for kind in "${kinds[@]}"; do
        grep -qF "  $kind" <<<"$output"
    done
    # A published port stays closed without a question.
    VAGGA_BIN=$VAGGA_FIXTURES/release-0.17.0/bin generate --seed 44 --development 0 --production 1 --shrink 0
    grep -qF '  production: public port 8001' <<<"$output"
}
