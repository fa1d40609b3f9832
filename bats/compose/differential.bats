#!/usr/bin/env bats
# Runs the same projects and steps under Docker Compose and under vagga. Only Docker's daemon and the test network need root.
# `play` defines the commands of a scenario.
# bats file_tags=only:root,system

compare() {
    local fixtures=$VAGGA_FIXTURES/compose here=$BATS_TEST_DIRNAME
    [ -e "$fixtures/images/version" ] || skip "needs Docker's packages from a Debian mirror"
    "$here/with-docker" "$fixtures/docker" "$here/compare" "$fixtures" "$here/scenario-$1.bash" 3>&-
}

@test "a web application with databases behaves as under Docker Compose" {
    compare web
}

@test "health checks and image metadata behave as under Docker Compose" {
    compare health
}

@test "networking behaves as under Docker Compose" {
    compare network
}

@test "variables, secrets and edits of the Compose file behave as under Docker Compose" {
    compare variables
}

@test "merged files, mounts and Dockerfiles behave as under Docker Compose" {
    compare semantics
}
