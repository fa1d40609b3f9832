#!/usr/bin/env bats
# Runs the deployment tutorial and the operations guides that continue it, with the Django shop of examples/, as an ordinary user.
# bats file_tags=root,young,network,long
load shop
export SITE_BACKUPS=1

teardown() {
    shop_report
    cluster_destroy
}

@test "the deployment tutorial and the operations guides work, from an empty server to staging on three" {
    cluster_create alpha beta gamma
    local home=$CLUSTER/home
    rm -rf "$PROJECT"
    mkdir -p "$home/orchestration/examples"
    cp -r "$VAGGA_BATS/../examples/shop" "$home/orchestration/examples/"
    cd "$home/orchestration/examples/shop"
    workstation_drop_root
    for container in shop postgres redis; do workstation_build "$container"; done
    mkdir "$home/shop"
    chown --reference "$home" "$home/shop"
    mv .vagga "$home/shop/"

    # Each command gets a new shell. The reader is in the home directory until the project exists.
    echo 'if [ -e ~/shop/vagga.yaml ]; then cd ~/shop; else cd; fi' >"$CLUSTER/bash-env"
    run workstation env BASH_ENV="$CLUSTER/bash-env" TEST_TIMEOUT_SCALE="${TEST_TIMEOUT_SCALE:-1}" \
        "$VAGGA_BATS/fixtures/guide" run "$VAGGA_DOCS"/getting-started/deploy.md \
        "$VAGGA_DOCS"/operations/{rolling-updates,secrets,logs,jobs,scaling,backups,deploy-keys,staging}.md
    echo "$output"
    [ "$status" -eq 0 ]
}
