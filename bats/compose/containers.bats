#!/usr/bin/env bats
# Compares what a service sees in its container, in the same way as differential.bats.
# bats file_tags=only:root,system
load compare

# bats test_tags=seeded
@test "random combinations of mounts behave as under Docker Compose" {
    compare mounts
}

@test "users, limits, one-shot services and file times behave as under Docker Compose" {
    compare process
}
