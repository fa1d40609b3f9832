#!/usr/bin/env bats
# Runs the two Compose tutorials and the operations guides that continue them, with the Django shop of examples/, as an ordinary user.
# bats file_tags=root,young,network,long,fixture:debian
load shop
export SITE_BACKUPS=1

teardown() {
    shop_report
    cluster_destroy
}

@test "the deployment tutorial and the operations guides work, from an empty server to a preview on three" {
    cluster_create alpha beta gamma
    local home=$CLUSTER/home
    rm -rf "$PROJECT"
    mkdir -p "$home/orchestration/examples"
    cp -r "$VAGGA_BATS/../examples/shop" "$home/orchestration/examples/"
    cd "$home/orchestration/examples/shop"
    # The tests have no access to Docker Hub.
    cp -r "$SITE_FILES/stand-ins" .
    cp "$VAGGA_FIXTURES/debian/debian.tar" stand-ins/
    sed -i 's|^FROM .*|FROM scratch\nADD stand-ins/debian.tar /|' Dockerfile
    sed -Ei 's|^    image: ([a-z]+):.*|&\n    build: {context: stand-ins, target: \1}|' compose.yaml
    workstation_drop_root
    for container in web db redis; do workstation_build "$container"; done
    # The images belong to the directory, into which the reader copies the example.
    cd ..
    mv shop "$home/shop"
    install -d -o "$(stat -c %u "$home")" -g "$(stat -c %g "$home")" shop
    find "$home/shop" -mindepth 1 -maxdepth 1 ! -name .vagga -exec mv -t shop {} +

    # Each command gets a new shell. The pages remove this file while the reader is in the home directory.
    touch "$home/.in-project"
    echo 'if [ -e ~/.in-project ]; then cd ~/shop; else cd; fi' >"$CLUSTER/bash-env"
    # The first deployment compresses and transfers 800 MB, on the share of a core that the other long tests leave.
    run workstation env BASH_ENV="$CLUSTER/bash-env" COMMAND_TIMEOUT=1200 TEST_TIMEOUT_SCALE="${TEST_TIMEOUT_SCALE:-1}" \
        "$VAGGA_BATS/fixtures/guide" run "$VAGGA_DOCS"/tutorial-{develop,deploy}.md \
        "$VAGGA_DOCS"/{releases,secrets,monitoring,deploy,servers,backups,previews,access}.md
    echo "$output"
    [ "$status" -eq 0 ]
}
