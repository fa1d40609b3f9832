# Three machines with lithos, cantal and verwalter, configured as in examples/cluster.
# bats file_tags=root,young
bats_require_minimum_version 1.5.0
load machines.bash
load servers.bash

setup() {
    image_plain "$BATS_TEST_TMPDIR/image"
    cluster_begin "$BATS_TEST_TMPDIR/c" "$(dirname "$(command -v lithos_tree)")"
}
teardown() {
    [ -n "${BATS_TEST_COMPLETED:-}" ] || report
    cluster_end
}

report() {
    tail -n 15 "$CLUSTER"/*/log/*.log "$CLUSTER"/*/log/lithos/*.log "$CLUSTER"/*/log/verwalter/{site,front}/latest
    for name in alpha beta gamma; do status "$name" || true; done
}

# The site runs on alpha, beta and gamma.
boot() {
    server_new "$BATS_TEST_TMPDIR/image" alpha beta gamma
    machine_start alpha beta gamma
    servers_join alpha beta gamma
    announce v1
    took 60 complete alpha beta gamma
    took 20 front
}

# runs IMAGE NAME…: all of them are told to run it.
runs() {
    local image=$1 name; shift
    for name; do grep -q "image: $image\$" "$CLUSTER/$name/etc/lithos/processes/site.yaml" || return 1; done
}
others() { printf '%s\n' alpha beta gamma | grep -vx "$1"; }

# bats test_tags=quick
@test "machines that boot elect one leader, which starts the site everywhere" {
    boot
    took 30 leader alpha beta gamma
    for name in alpha beta gamma; do [ "$(instances "$name")" = 2 ]; done
    proxy alpha beta gamma
    took 10 agree alpha beta gamma
}

# bats test_tags=quick
@test "others take over what a dead machine did, and it follows them when it is back" {
    boot
    dead=$(proxy alpha beta gamma)
    mapfile -t rest < <(others "$dead")
    outage "$dead" "${rest[@]}"
    proxy_responds() { [[ $(front) = proxy ]]; }
    took 10 proxy_responds
    # Meanwhile there is a new version: the schedule on its disk, and what it starts with, is an old one.
    cp -a "$BATS_TEST_TMPDIR"/image/export/images/{plain,next}
    IMAGE=next announce v2
    took 60 runs next "${rest[@]}"
    machine_start "$dead"
    took 60 leader alpha beta gamma
    took 30 agree alpha beta gamma
    took 30 complete alpha beta gamma
    runs next "${rest[@]}"
    took 30 not runs plain "$dead"
    took 30 not proxy "$dead"
}

@test "a machine that is cut off decides nothing; the others go on without it, and take it back" {
    boot
    took 30 find_leader alpha beta gamma
    alone=$LEADER
    mapfile -t rest < <(others "$alone")
    cluster_split "${rest[*]}" "$alone"
    took 60 complete "${rest[@]}"
    took 10 front
    # Nobody stops there what runs.
    [ "$(instances "$alone")" = 2 ]
    took 10 lonely_inside "$alone"
    # A container is restarted without a leader.
    killed=$(first_web_pid "$alone")
    on "$alone" kill -KILL "$killed"
    took 30 has_replaced "$alone" "$killed"
    lonely_inside "$alone"
    cluster_heal
    took 60 leader alpha beta gamma
    took 30 agree alpha beta gamma
    took 30 complete alpha beta gamma
}

first_web_pid() { on "$1" lithos_ps | grep -m 1 -oP '(?<=─)[0-9]+(?= site/web\.0 )'; }
has_replaced() { local pid; pid=$(first_web_pid "$1") && [ "$pid" != "$2" ]; }

# Without the client's network.
lonely_inside() { daemon_curl "$1" --max-time 1 http://127.0.0.1:8379/v1/status.gron | grep -qx 'json.leader = null'; }

@test "a minority that may decide does so once the others are silent for long; the schedules merge" {
    server_options --allow-minority-cluster
    boot
    took 30 find_leader alpha beta gamma
    alone=$LEADER
    mapfile -t rest < <(others "$alone")
    cluster_split "$alone" "${rest[*]}"
    took 180 complete "$alone"
    took 10 front
    [ "$(leader "$alone")" = "$alone" ]
    cluster_heal
    took 60 leader alpha beta gamma
    took 60 agree alpha beta gamma
    took 30 complete alpha beta gamma
}

# bats test_tags=long
@test "fifty machines find one another, elect one leader, take one schedule, and heal" {
    mapfile -t all < <(printf 'm%d\n' $(seq 50))
    server_new "$BATS_TEST_TMPDIR/image" "${all[@]}"
    announce v1
    machine_start "${all[@]}"
    servers_join "${all[@]}"
    took 600 leader "${all[@]}"
    took 600 agree "${all[@]}"
    took 600 complete "${all[@]}"
    lost=$(leader "${all[@]}")
    mapfile -t rest < <(printf '%s\n' "${all[@]}" | grep -vxE "$lost|m[1-9]")
    mapfile -t dead < <(printf '%s\n' "${all[@]}" | grep -xE "$lost|m[1-9]")
    machine_kill "${dead[@]}"
    took 600 leader "${rest[@]}"
    took 600 agree "${rest[@]}"
    took 600 complete "${rest[@]}"
}
