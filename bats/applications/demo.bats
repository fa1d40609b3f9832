#!/usr/bin/env bats
# Runs examples/demo-cluster to its end. The demo builds its images from Debian's packages.
# bats file_tags=root,young,network,long
bats_require_minimum_version 1.5.0
load ../wait

has_no_process() { ! grep -lsa "$PWD/tmp/cluster-dem[o]" /proc/[0-9]*/cmdline; }

@test "the cluster demo deploys, updates, rolls back, survives the loss of its data node and leaves nothing behind" {
    cd "$BATS_TEST_TMPDIR"
    mkdir tmp
    : >demo.log
    run env MAKE=true DEMO_LOG="$PWD/demo.log" DEMO_SECONDS=0 TMPDIR="$PWD/tmp" "$VAGGA_SOURCE/examples/demo-cluster" 3>&-
    echo "$output"
    [ "$status" -eq 0 ]
    [ "$(grep -c 'requests, 0 failed$' <<<"$output")" -eq 2 ]
    [[ $output == *"have replaced gamma's instances"* ]]
    [[ $output == *"the orders have survived"* ]]
    [ -z "$(ls tmp)" ]
    within 5 has_no_process
}
