# Three machines with a key; one of them is stolen, and goes on sending.
# bats file_tags=root,young
bats_require_minimum_version 1.5.0
load machines.bash
load servers.bash

setup() {
    cd "$BATS_TEST_TMPDIR" || return
    image_plain "$BATS_TEST_TMPDIR/image"
    cluster_begin "$BATS_TEST_TMPDIR/c" "$(dirname "$(command -v lithos_tree)")"
}
teardown() {
    [ -n "${BATS_TEST_COMPLETED:-}" ] || tail -n 15 "$CLUSTER"/*/log/*.log
    cluster_end
}

KEY=/etc/orchestration.key

# The processes of the site there.
site() { on "$1" lithos_ps | grep -oE '[0-9]+ site/web\.[0-9]+'; }

# refused COMMAND…: on gamma, for want of the key.
refused() {
    run ! on gamma "$@"
    [[ $output == *'different cluster key'* ]]
}
is_gone() { daemon_curl alpha http://127.0.0.1:8379/v1/peers > peers && ! grep -q gamma peers; }

@test "a stolen machine is heard no more, by a change of the key during which everything runs on" {
    server_new "$BATS_TEST_TMPDIR/image" alpha beta gamma
    machine_start alpha beta gamma
    # Nothing says where the key is: all find it.
    for name in beta gamma; do took 60 on alpha cantal add-host "$(machine_address "$name"):22682"; done
    took 60 acquainted alpha beta gamma
    took 60 leader alpha beta gamma
    announce v1
    took 60 complete alpha beta gamma
    for name in alpha beta gamma; do
        [ "$(status "$name" has_key)" = true ]
        [ "$(status "$name" warnings)" = '{}' ]
    done
    [[ $(outside curl -s "http://$(machine_address alpha):22682/v2/peers" -d '{"addr": "10.77.0.9:22682"}') == *'requires a login'* ]]
    login=$(on gamma verwalter_ctl login --node "$(machine_address alpha)")
    press() { outside curl -s "http://$(machine_address alpha):8379/v1/render/site" -d null -H "Cluster-Login: ${login#*=}"; }
    [ "$(press)" = '"ok"' ]

    mapfile -t before < <(site alpha; site beta)
    run -1 on alpha verwalter_ctl rotate-key delta
    on alpha verwalter_ctl rotate-key gamma > rotate
    [ "$(stat -c %a "$CLUSTER/alpha$KEY.new")" = 600 ]
    run -1 on alpha verwalter_ctl rotate-key gamma
    [[ $output == *'already in progress'* ]]
    mkdir bin && ln -s "$MACHINES/ssh" bin/ssh
    # None of the two is deaf to the other at any moment: of that they would tell.
    CLUSTER=$CLUSTER PATH=$PWD/bin:$PATH sh -ex rotate
    for name in alpha beta; do
        run ! grep -E "packet from $(machine_address alpha)|packet from $(machine_address beta)" "$CLUSTER/$name/log/"{cantal,verwalter}.log
    done
    [ ! -e "$CLUSTER/alpha$KEY.old" ]
    cmp "$CLUSTER"/{alpha,beta}"$KEY"
    run ! cmp -s "$CLUSTER"/{alpha,gamma}"$KEY"

    for log in "$CLUSTER"/{alpha,beta}/log/{cantal,verwalter}.log; do took 60 grep "packet from $(machine_address gamma)" "$log"; done
    took 60 is_gone
    took 60 leader alpha beta
    took 60 complete alpha beta
    # What ran there runs still.
    [ "${#before[@]}" = 4 ]
    now=$(site alpha; site beta)
    for process in "${before[@]}"; do grep -qx "$process" <<< "$now"; done
    on beta verwalter_ctl render site --node "$(machine_address alpha)"

    # The thief has the old key, and all programs.
    refused verwalter_ctl render site --node "$(machine_address alpha)"
    refused verwalter_ctl logs --node "$(machine_address beta)"
    refused cantal add-host --agent "$(machine_address alpha):22682" "$(machine_address gamma):22682"
    [[ $(press) == *'different cluster key'* ]]
    [[ $(on gamma curl -s "http://$(machine_address alpha):8379/v1/schedule") == *'requires a login'* ]]
    [ "$(daemon_curl alpha http://127.0.0.1:22682/v2/status | grep -o '"num_peers":[0-9]*')" = '"num_peers":1' ]
    [ "$(status gamma leader)" = null ]
}

@test "a key that others may read is refused with the command that closes it" {
    server_new "$BATS_TEST_TMPDIR/image" alpha
    echo 'the first secret of all' > "$CLUSTER/alpha$KEY"
    chmod 644 "$CLUSTER/alpha$KEY"
    machine_start alpha
    for program in 'verwalter --host 127.0.0.1' 'cantal-agent --cluster-name a' 'cantal peers' 'verwalter_ctl status'; do
        # shellcheck disable=SC2086 # A program and its options.
        run ! on alpha $program
        [[ $output == *"$KEY: the cluster key is accessible to all users; run chmod o= $KEY"* ]]
        [ "${#lines[@]}" = 1 ]
    done
}
