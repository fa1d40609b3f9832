#!/usr/bin/env bats
# `verwalter setup` upgrades a cluster of the real release 0.16.0, whose application still has the deployment rules of 0.11.
# bats file_tags=root,young,fixture:release-0_16_0
load compose-shop
load ../applications/data

setup() {
    OLD=$VAGGA_FIXTURES/release-0.16.0/bin NEW=$(dirname "$(command -v vagga)")
    [ -d "$OLD" ] || skip "this clone lacks the release's commit"
    PATH=$OLD:$PATH cluster_create alpha beta gamma
    add_database_pages
    echo 'rules: "0.11"' >>shop.deploy.yaml
    cluster_set_up
    application_create shop --data gamma
    shop deploy
    within 60 serves one
    daemons_have_version 0.16.0
}

teardown() {
    [ -n "${CLUSTER:-}" ] || return 0
    rm -f "$CLUSTER/leader-times"
    shop_report
    cluster_destroy
}

# daemons_have_version VERSION: checks the running processes, because the installed files can be newer.
daemons_have_version() {
    local node daemon
    for node in $NODES; do
        for daemon in verwalter lithos_tree cantal-agent; do
            prints "(^| )$1" on "$node" bash -c 'exec -a "$0" "/proc/$(pgrep -ox "$0")/exe" --version' "$daemon" || return
        done
    done
}

secret() { https alpha 'https://shop.example.com/cgi-bin/variable?SECRET_KEY'; }

# client PROGRAM_DIR APPLICATION COMMAND…
client() { workstation timeout 600 env PATH="$1:/usr/bin:/bin" vagga --on "${@:2}" </dev/null; }

# deploys_and_rolls_back PROGRAM_DIR APPLICATION: the application serves `one` before and afterwards.
deploys_and_rolls_back() {
    echo other >www/version
    client "$1" "$2" deploy
    serves other "$2"
    client "$1" "$2" rollback
    serves one "$2"
}

# Appends the time to the file leader-times whenever a node has a leader, until that file is removed.
watch_leader() {
    local -
    set +T
    while [ -e "$CLUSTER/leader-times" ]; do
        if leader alpha || leader beta || leader gamma; then echo "$EPOCHSECONDS" | dd of="$CLUSTER/leader-times" oflag=append conv=nocreat,notrunc; fi
        sleep 0.5
    done &>/dev/null
}

upgrades_under_traffic() {
    local processes node
    processes=$(instances '[a-z]+')
    start_writing
    echo "$EPOCHSECONDS" >"$CLUSTER/leader-times"
    watch_leader 3>&- &
    cluster_upgrade
    within 30 daemons_have_version "$(verwalter --version | cut -d ' ' -f 1)"
    within 90 is_healthy
    load_stop
    # A restart of the leader's daemon takes one election.
    awk -v limit=$((5 * ${TEST_TIMEOUT_SCALE:-1})) 'NR > 1 && $1 - last > limit { print "no leader for", $1 - last, "s"; exit 1 } { last = $1 }' \
        "$CLUSTER/leader-times" <(echo "$EPOCHSECONDS")
    rm "$CLUSTER/leader-times"
    [ "$(instances '[a-z]+')" = "$processes" ]
    [ -s "$CLUSTER/acknowledged" ]
    diff <(sort "$CLUSTER/acknowledged") <(served_rows | grep -vx saved | sort)
}

@test "an upgrade from 0.16.0 fails no request, restarts no container, keeps the data and backups, and works with both clients" {
    write_row saved
    shop backup
    backup=$(shop backups --json | jq -er '.backups[] | select(.reason == "manual") | .id')
    old_secret=$(secret)

    # Today's client would move the shop to the current rules, so it deploys another application to the old nodes.
    cp "$SITE_FILES/tiny-compose/shop.deploy.yaml" blog.deploy.yaml
    application_create blog --data alpha
    client "$NEW" blog deploy
    within 60 serves one blog
    client "$NEW" shop restart worker

    upgrades_under_traffic
    written=$(served_rows)
    unlink_storage .
    deploys_and_rolls_back "$OLD" shop
    deploys_and_rolls_back "$OLD" blog

    # A repeated CI run has an older commit, and lacks the running one.
    mv .git ../shop.git
    workstation sh -c 'git init -q && git add . && GIT_COMMITTER_DATE="@1000000000 +0000" git commit -qm Old'
    run -126 client "$NEW" shop deploy --yes
    contains "$output" 'would revert'
    rm -rf .git
    mv ../shop.git .git

    processes=$(instances '[a-z]+') migrations=$(rows migrations | xargs)
    echo two >www/version
    run -126 client "$NEW" shop deploy
    contains "$output" 'plan for shop:'
    contains "$output" 'deploy again with --yes'
    [ "$(instances '[a-z]+')" = "$processes" ]
    old_release=$(shop releases | grep -oE 'v[0-9]{8}[0-9.]+' | sort | tail -n 1)
    client "$NEW" shop deploy --yes
    serves two
    echo three >www/version
    client "$NEW" shop deploy
    serves three
    [ "$(secret)" = "$old_secret" ]
    [ "$(rows migrations | xargs)" = "$migrations two three" ]
    [ "$(served_rows)" = "$written" ]

    shop rollback "$old_release"
    serves one
    [ "$(served_rows)" = "$written" ]
    shop restore --yes "$backup"
    [ "$(served_rows)" = saved ]
    shop restore --yes --undo
    [ "$(served_rows)" = "$written" ]
}
