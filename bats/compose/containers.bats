#!/usr/bin/env bats
# Compares what a service sees in its container, in the same way as differential.bats.
# bats file_tags=only:root,fixture:docker,fixture:images
bats_require_minimum_version 1.5.0
load compare

# bats test_tags=seeded,long
@test "random combinations of mounts behave as under Docker Compose" {
    compare mounts
}

# bats test_tags=long
@test "image tags, uploads and named volumes behave across releases as under Docker Compose" {
    compare releases
}

# bats test_tags=long
@test "users, limits, one-shot services and file times behave as under Docker Compose" {
    compare process
}

@test "a service's own name, PID 1, a default ACL and standard YAML behave as under Docker Compose" {
    compare conventions
}

@test "a scenario can state only a difference that the manual lists for the tool" {
    here=$BATS_TEST_DIRNAME tool=production
    load differences
    run -0 differs production '`/etc/hosts`' s/yes/no/ expected_from production yes
    [ "$output" = no ]
    run -0 differs production '`/etc/hosts`' s/yes/no/ expected_from vagga yes
    [ "$output" = yes ]
    run -1 differs vagga '`/etc/hosts`' s/yes/no/ true
    run -1 differs production 'No such row' s/yes/no/ true
    run -1 differs vagga 'Setuid programs' s/yes/no/ true
    run -1 in_development 'Private file' true
}
