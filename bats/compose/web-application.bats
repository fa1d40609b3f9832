#!/usr/bin/env bats
# The largest comparison with Docker Compose. Together with differential.bats, it would come close to the time limit of a file.
# bats file_tags=only:root,fixture:docker,fixture:images,long
load compare

@test "a web application with databases behaves as under Docker Compose" {
    compare web
}
