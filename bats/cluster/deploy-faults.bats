# What breaks while an image is on its way: the old version runs on, and a line says what is missing where.
# bats file_tags=root,young,long
bats_require_minimum_version 1.5.0
load machines.bash
load deploy.bash

NAMES=(alpha beta gamma)

setup() { carriers_begin; }
teardown() { carriers_end; }

# v1 runs on these; $first is its image.
running() {
    carriers_start "$@"
    first=$(image_of "$(spread image --version v1)")
    took 60 runs "v1 $first" "$@"
}

# begun NAME KILOBYTES: so much of an image has arrived there.
begun() { [ "$(du -sk "$CLUSTER/$1/srv/images"/.carry.* | cut -f 1)" -ge "$2" ]; }

# bats test_tags=seeded
@test "a role keeps its version while its image is on its way, whatever dies meanwhile" {
    carriers_new "${NAMES[@]}"
    running "${NAMES[@]}"
    head -c 12M /dev/urandom > image/srv/more
    # The transfer begins during the upload, and must last until the scheduler has selected v2 and the test has seen that.
    on alpha tc qdisc add dev eth0 root tbf rate 8mbit burst 32k latency 50ms
    deploy image --version v2 > said &
    waits() { on alpha verwalter_ctl roles | grep -q 'waiting for image shop'; }
    took 60 waits
    runs "v1 $first" beta
    on alpha tc qdisc replace dev eth0 root tbf rate 16mbit burst 32k latency 50ms
    RANDOM=$SEED
    for _ in $(seq 20); do
        on beta pkill -KILL -f ^verwalter-carrier || true
        [ $((RANDOM % 7)) != 0 ] || on gamma pkill -KILL -x verwalter || true
        for image in "$CLUSTER"/{beta,gamma}/srv/images/shop.????????????; do
            [[ $image == */$first ]] || [ "$(content "$image")" = "$(content image)" ]
        done
        sleep "0.$((RANDOM % 6))"
    done
    wait "$!"
    second=$(image_of "$(cat said)")
    took 60 runs "v2 $second" "${NAMES[@]}"
    for name in "${NAMES[@]}"; do
        [ "$(content "$CLUSTER/$name/srv/images/$second")" = "$(content image)" ]
        [ -z "$(find "$CLUSTER/$name/srv/images" -name '.carry.*')" ]
    done
    run ! waits
}

@test "an upload that breaks off goes on where it was, and with another machine when the first one dies" {
    carriers_new "${NAMES[@]}"
    running "${NAMES[@]}"
    head -c 8M /dev/urandom > image/srv/more
    with_us nsenter --target "$(cat "$CLUSTER/network")" --net "$CLUSTER/bin/verwalter_ctl" deploy image --application shop --to 10.77.0.11 --key ops --rate 1M
    took 60 begun alpha 2500
    end_process "$!"
    # The transfer counts as stalled after eight seconds. That is no error, because nothing needs the image.
    for _ in {1..15}; do
        run ! says beta 'no reachable node has the rest'
        sleep 1
    done
    on beta verwalter_ctl status
    deploy image --rate 1M > said 2>&1 &
    took 60 begun beta 5000
    machine_kill alpha
    wait "$!"
    cat said
    grep -E ' uploading [1-6]\.[0-9]MiB to alpha' said
    grep '; trying 10.77.0.12' said
    grep 'is running on 2 of 2 nodes' said
    run ! says beta carrier
}

@test "the only machine with the rest of an image is named when it has died, and completes it when it is back" {
    carriers_new "${NAMES[@]}"
    running "${NAMES[@]}"
    head -c 8M /dev/urandom > image/srv/more
    on alpha tc qdisc add dev eth0 root tbf rate 4mbit burst 32k latency 50ms
    run -11 deploy image --version v2 --wait 1s
    second=$(image_of "$output")
    took 60 begun beta 500
    machine_kill alpha
    took 30 says beta "only [0-9]* % of $second is on this node, and no reachable node has the rest; deploy it again, or bring back alpha"
    runs "v1 $first" beta gamma
    machine_start alpha
    took 60 runs "v2 $second" "${NAMES[@]}"
}

@test "a machine that sends wrong blocks is named, and the image comes from another one" {
    carriers_new "${NAMES[@]}"
    running alpha beta
    head -c 300k /dev/urandom > "$CLUSTER/alpha/srv/images/$first/srv/data"
    machine_kill beta
    machine_start gamma
    took 60 says gamma 'alpha sent corrupt data and is ignored for 10 minutes'
    run ! has "$first" gamma
    machine_start beta
    took 60 runs "v1 $first" gamma
    [ "$(content "$CLUSTER/gamma/srv/images/$first")" = "$(content image)" ]
}

@test "a machine without room keeps the old version while the others go on, and follows when there is room" {
    carriers_new "${NAMES[@]}"
    upgrading "${NAMES[@]}"
    accept alpha 'free: 1M'
    mkdir "$CLUSTER/alpha/srv/images"
    carriers_start "${NAMES[@]}"
    on alpha mount -t tmpfs -o size=8m,mode=700 tmpfs /srv/images
    run -0 deploy image --version v1
    first=$(image_of "$output")
    head -c 4M /dev/urandom > image/srv/more
    on alpha sh -c 'head -c 4M /dev/zero > /srv/images/.other'
    spread image --version v2 > said 2>&1
    grep '^alpha: not enough disk space for shop.*: it needs 4.0MiB, .* free above the reserve of 977KiB; .*; trying' said
    second=$(image_of "$(cat said)")
    took 60 runs "v2 $second" beta gamma
    runs "v1 $first" alpha
    ENTRY=10.77.0.12 run -11 deploy image --version v2 --wait 2s
    [[ $output == *"alpha has received 0 %: not enough disk space for $second"* ]]
    waits() { on beta verwalter_ctl roles | grep "$second.*alpha"; }
    took 20 waits

    # It fills while the image comes.
    limit alpha 4mbit
    on alpha rm /srv/images/.other
    has_begun() { on alpha sh -c 'test "$(du -sk /srv/images/.carry.* | cut -f 1)" -gt 500'; }
    took 60 has_begun
    on alpha sh -c 'head -c 4500k /dev/zero > /srv/images/.other'
    is_gone() { ! on alpha sh -c 'ls -d /srv/images/.carry.*'; }
    took 60 is_gone
    took 20 says alpha 'not enough disk space'
    limit alpha 1gbit
    on alpha rm /srv/images/.other
    took 60 runs "v2 $second" alpha
}

@test "a version that fails goes back, and of two at once the newer one runs" {
    carriers_new alpha beta
    upgrading alpha beta
    running alpha beta
    touch image/bad
    run -10 deploy image --version v2
    [[ $output == *'v2 failed on '*$'\nalpha: '* || $output == *'v2 failed on '*$'\nbeta: '* ]]
    [ "${lines[-1]}" = 'shop v2 was rolled back to v1, which is running on 2 of 2 nodes' ]
    rm image/bad
    cp -a image other
    echo 3 > image/bin/tool
    echo 4 > other/bin/tool
    deploy image --version v3 > older &
    took 60 grep 'uploading .* to alpha' older
    ENTRY=10.77.0.12 run -0 deploy other --version v4
    runs "v4 $(image_of "$output")" alpha beta
    code=0
    wait "$!" || code=$?
    [ "$code" = 11 ]
    grep 'was superseded by v4' older
    took 60 has "$(image_of "$(cat older)")" alpha
}

@test "of one name that both sides of a split have taken the earlier content counts" {
    carriers_new "${NAMES[@]}"
    running "${NAMES[@]}"
    cluster_split alpha "beta gamma"
    took 60 says alpha 'no quorum'
    echo 2 > image/bin/tool
    run -11 deploy image --version v2 --wait 1s
    earlier=$(image_of "$output")
    runs "v1 $first" alpha
    sleep 1
    cluster_split "beta gamma" alpha
    echo 3 > image/bin/tool
    ENTRY=10.77.0.12 run -0 spread image --version v2
    later=$(image_of "$output")
    cluster_heal
    took 90 runs "v2 $earlier" "${NAMES[@]}"
    took 20 says beta "shop v2 was deployed twice, .* deploy $later again with another --version"
}
