#!/usr/bin/env bats
# Runs the same projects and steps under Docker Compose, under `vagga up` and through `_deploy`. Only Docker's daemon, the server and
# the test network need root.
# bats file_tags=only:root,fixture:docker,fixture:images
load compare

@test "health checks and image metadata behave as under Docker Compose" {
    compare health
}

@test "networking behaves as under Docker Compose" {
    compare network
}

# bats test_tags=long
@test "variables, secrets and edits of the Compose file behave as under Docker Compose" {
    compare variables
}

# bats test_tags=long
@test "merged files, mounts and Dockerfiles behave as under Docker Compose" {
    compare semantics
}

@test "up recreates only what has changed, and its options behave as under Docker Compose" {
    compare updates
}

# bats test_tags=long
@test "develop.watch behaves as under Docker Compose" {
    compare watch
}

# bats test_tags=long
@test "builds, one-off commands and dependent restarts behave as under Docker Compose" {
    compare builds
}
