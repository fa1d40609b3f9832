#!/usr/bin/env bats
# Compares generated projects under Docker Compose, `vagga up` and `vagga deploy`. generator/__main__.py describes the rules.
# bats file_tags=only:root,fixture:docker,fixture:docker-compose
bats_require_minimum_version 1.5.0

generate() {
    [[ -d $VAGGA_FIXTURES/docker && -d $VAGGA_FIXTURES/docker-compose ]] || skip "needs the fixtures docker and docker-compose"
    run "$BATS_TEST_DIRNAME/generate" "$@" 3>&-
    echo "$output"
}

@test "the generator has a value for each key of the schema, and the manual names each difference that it accepts" {
    "$BATS_TEST_DIRNAME/generate" --check
}

@test "generated projects behave as under Docker Compose, or stop" {
    generate --seed 1 --development 24 --production 6 --min-ran 50 --shrink 8
    [ "$status" = 0 ]
}

# bats test_tags=seeded,long
@test "many more generated projects behave as under Docker Compose, and four in five run" {
    generate --seed "$SEED" --development 150 --production 40 --min-ran 80 --shrink 8
    [ "$status" = 0 ]
}

# bats test_tags=long,fixture:release-0_17_0
@test "the generator finds the known differences of 0.17.0" {
    [ -d "$VAGGA_FIXTURES/release-0.17.0" ] || skip "needs the fixture release-0.17.0"
    VAGGA_BIN=$VAGGA_FIXTURES/release-0.17.0/bin generate --seed 101 --development 30 --production 3 --shrink 0
    [ "$status" = 1 ]
    for kind in 'development: '{'time zone','name pay.test','validation colon in item','variable FLAG',syntax} \
        'production: '{'mode /run/secrets','resolver options','exit code 121'}; do
        grep -qF "  $kind" <<<"$output"
    done
}
