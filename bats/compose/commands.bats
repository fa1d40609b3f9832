#!/usr/bin/env bats
# Compares the commands that Makefiles use, in the same way as differential.bats.
# bats file_tags=only:root,fixture:docker,fixture:images,long
load compare

@test "start, kill, port, ps, watch and the options of build and up behave as under Docker Compose" {
    compare commands
}

@test "stopped services, zero replicas, free ports and private secrets behave as under Docker Compose" {
    compare records
}
