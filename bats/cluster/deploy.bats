# Images on their way from one machine to all.
# Changing 1% of an image transfers at most 5% of its bytes. Each block crosses between zones once, for 103% of the image's size with packet headers.
# bats file_tags=root,young,long
bats_require_minimum_version 1.5.0
load machines.bash
load deploy.bash

NAMES=(alpha beta gamma)

setup() { carriers_begin; }
teardown() { carriers_end; }

@test "an image deployed to one machine gets to all, with owners, modes, times and links, runs there, and then all is quiet" {
    carriers_new "${NAMES[@]}"
    carriers_start "${NAMES[@]}"
    run -0 deploy image
    [[ ${lines[-1]} == 'shop v2'*' is running on 3 of 3 nodes after '* && $output == *' on gamma'* ]]
    first=$(image_of "$output")
    for name in "${NAMES[@]}"; do [ "$(content "$CLUSTER/$name/srv/images/$first")" = "$(content image)" ]; done
    is_listed() { on beta verwalter_ctl images | grep -E "^$first +v2[0-9.]+ +ops +alpha, beta, gamma +used by a role\$"; }
    took 20 is_listed

    # The same again is the same version, and nothing moves. Another content under one name is refused.
    run -0 spread image
    [[ $output == *' uploading 0B to alpha'*'shop v2'*' is already uploaded'* ]]
    run -0 spread image --version v30000000
    echo y > image/bin/tool
    run -1 spread image --version v30000000
    [[ $output == *'v30000000 already exists with different content (signed by ops at '* ]]

    # An image for another CPU architecture is refused before the upload.
    mkdir riscv
    { printf '\177ELF\2\1'; head -c 12 /dev/zero; printf '\363\0'; } > riscv/program
    chmod +x riscv/program
    run -1 spread riscv
    [[ $output == *"is built for riscv64 and cannot run on 3 of 3 nodes (alpha is $(uname -m)); build and deploy it on"* ]]
    [[ $output != *uploading* ]]

    # What has not changed is there once.
    run -0 spread image --version v40000000
    [[ $output == *' uploading 2B to alpha'* ]]
    second=$(image_of "$output")
    took 60 runs "v40000000 $second" "${NAMES[@]}"
    for name in "${NAMES[@]}"; do
        images=$CLUSTER/$name/srv/images
        [ "$images/$first/srv/data" -ef "$images/$second/srv/data" ]
        [ "$(content "$images/$second")" = "$(content image)" ]
    done

    took 60 grep -q "$second" "$CLUSTER"/{alpha,beta,gamma}/lib/verwalter/carry/good.json
    wakings() { for name in "${NAMES[@]}"; do on "$name" sh -c 'grep ^vol /proc/$(pgrep -f ^verwalter-carrier)/status'; done; }
    is_quiet() { local before; before=$(wakings) && sleep 6 && [ "$(wakings)" = "$before" ]; }
    took 30 is_quiet
}

@test "a change of a hundredth moves at most a twentieth, and a rate is kept" {
    carriers_new alpha beta
    carriers_start alpha beta
    for number in $(seq 20); do head -c 1M /dev/urandom > "image/srv/$number"; done
    run -0 spread image --version v1
    took 60 has "$(image_of "$output")" alpha beta
    for number in 3 14; do dd if=/dev/urandom of="image/srv/$number" bs=1k seek=200 count=100 conv=notrunc status=none; done
    before=$(received beta)
    run -0 spread image --version v2
    took 60 has "$(image_of "$output")" alpha beta
    [ $(($(received beta) - before)) -lt $((20 * 1024 * 1024 / 20)) ]

    # All but the last pieces take their time: by the option, and by the file of a machine for what it is sent and what it fetches.
    head -c 3000k /dev/urandom > image/srv/1
    [ "$(took 60 spread image --version v3 --rate 1M)" -gt 2000 ]
    accept alpha 'rate: 1M'
    head -c 3000k /dev/urandom > image/srv/1
    [ "$(took 60 spread image --version v4)" -gt 2000 ]
    head -c 6000k /dev/urandom > image/srv/1
    [ "$(ENTRY=10.77.0.12 took 60 spread image --version v5)" -gt 3000 ]
}

@test "the upload of a small change omits most of the image's index" {
    carriers_new alpha
    carriers_start alpha
    seq 5000 | split -l 1 -a 4 - image/srv/
    spread image --version v1
    echo changed > image/srv/aaaa
    before=$(received alpha)
    run -0 spread image --version v2
    second=$(image_of "$output")
    took 60 has "$second" alpha
    [ "$(< "$CLUSTER/alpha/srv/images/$second/srv/aaaa")" = changed ]
    index_bytes=$(find "$CLUSTER/alpha" -path "*/index/$second" -printf %s)
    [ $(($(received alpha) - before)) -lt $((index_bytes / 2)) ]
}

@test "a machine that was off, and one that is new, get the newest image only, without the machine that took it" {
    carriers_new "${NAMES[@]}"
    carriers_start alpha beta
    spread image --version v1
    echo y > image/bin/tool
    run -0 spread image --version v2
    second=$(image_of "$output")
    took 60 has "$second" beta
    machine_kill alpha
    machine_start gamma
    took 60 has "$second" gamma
    [ "$(content "$CLUSTER/gamma/srv/images/$second")" = "$(content image)" ]
    [ "$(cd "$CLUSTER/gamma/srv/images" && echo *)" = "$second $second.sig" ]
    machine_start alpha
    took 60 runs "v2 $second" "${NAMES[@]}"
}

@test "a machine that does not take the application passes the command on, and still knows its versions" {
    carriers_new alpha beta
    rm "$CLUSTER/alpha/etc/lithos/sandboxes/shop.yaml"
    carriers_start alpha beta
    passed_on() { spread image --version v1 > said 2>&1; }
    took 20 passed_on
    [[ $(cat said) == 'alpha does not accept shop: shop has no sandbox '*'; trying 10.77.0.12:8380'* ]]
    has "$(image_of "$(cat said)")" beta
    knows_it() { on alpha verwalter_ctl images shop | grep 'v1 .* beta'; }
    took 20 knows_it
    run -1 spread image --application blog
    [[ $output == *'alpha does not accept blog: blog has no sandbox'*'generate one with `vagga to_lithos` and deploy the configuration' ]]
}

@test "owners are made for the sandbox, and a machine with another map refuses the image" {
    carriers_new alpha beta
    for name in alpha:310000 beta:320000; do
        printf '%s-map: [{inside: 0, outside: %s, count: 2}]\n' uid "${name#*:}" gid "${name#*:}" >> "$CLUSTER/${name%:*}/etc/lithos/sandboxes/shop.yaml"
    done
    carriers_start alpha beta
    chown -hR 0:1 image
    chown 7:1 image/bin/tool
    chmod 4755 image/bin/tool
    setcap cap_net_bind_service=p image/srv/data
    run -11 deploy image --wait 10s
    [[ $output == *'beta has received 0 %: sandbox shop has different ID maps'* ]]
    cd "$CLUSTER/alpha/srv/images/$(image_of "$output")"
    [ "$(stat -c '%u:%g %a' srv/data bin/tool | xargs)" = '310000:310001 644 65534:310001 755' ]
    [[ $(getcap srv/data) == *cap_net_bind_service* ]]
}

@test "an ordinary user deploys a container with files that only its users can read" {
    carriers_new alpha
    printf '%s-map: [{inside: 0, outside: 310000, count: 9}]\n' uid gid >> "$CLUSTER/alpha/etc/lithos/sandboxes/shop.yaml"
    carriers_start alpha
    cat > script <<'SH'
cd "$(mktemp -d)" && cp "$VAGGA_FIXTURES/busybox.tar" . && (umask 077; cat > ops)
cat > vagga.yaml <<'YAML'
containers:
  bb: {setup: [!Tar {url: ./busybox.tar}, !Sh "echo x > /own && chown 5:6 /own && chmod 600 /own"]}
commands:
  run: !Supervise {children: {web: !Command {container: bb, work-dir: /, run: [sleep, "9"]}}}
YAML
git init -q && git -c user.name=a -c user.email=a@example.org commit -q --allow-empty -m a && git rev-parse HEAD
vagga _deploy bb --key ops 2>&1 || echo "code $?"
VAGGA_SETTINGS="{deploy-to: [10.77.0.11], deploy-key: $PWD/ops}" vagga _deploy bb --application shop --wait 0
ls -A .vagga/.roots
vagga _clean --everything
SH
    run outside "$VAGGA_BATS/as" ranges sh -ec "$(cat script)" < ops
    echo "$output"
    [ "$status" = 0 ]
    [[ $output == *'no cluster address; pass --to ADDRESS'*'code 122'* && $output != *.deploy* ]]
    [ "$(stat -c '%u:%g %a' "$CLUSTER/alpha/srv/images/$(image_of "$output")"/{own,bin/busybox} | xargs)" = '310005:310006 600 310000:310000 755' ]
    grep -F "\"commit\":\"${lines[0]}\",\"daemons\":{\"run-web\":{\"config\":\"/config/run-web.yaml\"}}" "$CLUSTER"/alpha/lib/verwalter/carry/versions/shop/*
}

@test "of an image that is a file only what has changed travels" {
    carriers_new alpha beta
    carriers_start alpha beta
    for number in $(seq 8); do head -c 1M /dev/urandom > "image/srv/$number"; done
    mkfs.erofs --quiet -T 0 one.erofs image
    run -1 spread one.erofs
    [[ $output == *'set `image-files: true` in the sandbox' ]]
    for name in alpha beta; do echo 'image-files: true' >> "$CLUSTER/$name/etc/lithos/sandboxes/shop.yaml"; done
    run -0 spread one.erofs --version v1
    took 60 runs "v1 $(image_of "$output")" alpha beta
    # All files behind it move.
    head -c 100k /dev/urandom > image/bin/new
    mkfs.erofs --quiet -T 0 two.erofs image
    run -0 spread two.erofs --version v2
    [[ $output =~ uploading\ 1[0-9]{2}KiB\ to\ alpha ]]
    second=$(image_of "$output")
    took 60 has "$second" beta
    cmp two.erofs "$CLUSTER/beta/srv/images/$second"
    "$CLUSTER/bin/lithos_crypt" verify -k ops.pub "$CLUSTER/beta/srv/images/$second"
}

@test "old images go, but not the last good one, nor what was copied by hand or is on its way" {
    carriers_new alpha
    images=$CLUSTER/alpha/srv/images
    mkdir -m 700 "$images" "$images/by.0123456789ab"
    carriers_start alpha
    version() { echo "$1" > image/bin/tool && image_of "$(spread image --version "v$1")"; }
    first=$(version 1)
    # The first schedule of an hour stays as a backup.
    took 60 runs "v1 $first" alpha
    for number in $(seq 2 20); do good=$(version "$number"); done
    took 60 grep -q "$good" "$CLUSTER/alpha/lib/verwalter/carry/good.json"
    touch image/bad
    for number in $(seq 21 30); do newest[number]=$(version "$number"); done
    # Should the hour change meanwhile, its backup holds one more.
    left() { ls "$images" | grep -v sig | grep -vxF -f <(zcat "$CLUSTER"/alpha/lib/verwalter/schedule/*.gz | grep -oE 'shop\.[0-9a-f]{12}'); }
    few() { [ "$(left | wc -l)" -le 5 ]; }
    took 60 few
    has "$good" alpha
    for name in "${newest[@]:28}" by.0123456789ab; do has "$name" alpha; done
    is_last_known_good() { on alpha verwalter_ctl images | grep "^$good .*last known good"; }
    took 20 is_last_known_good
    [ "$(ls "$CLUSTER/alpha/lib/verwalter/carry/versions/shop" | wc -l)" -le 23 ]

    # By hand, in a sandbox in which lithos has run something.
    head -c 3M /dev/urandom > image/srv/more
    spread image --version v31 --rate 500k > said &
    took 60 sh -c "ls -d '$images'/.carry.*"
    mkdir -p "$CLUSTER/alpha/etc/lithos/processes"
    touch "$CLUSTER"/alpha/etc/lithos/{processes/shop.yaml,list}
    echo 'used-images-list: /etc/lithos/list' >> "$CLUSTER/alpha/etc/lithos/sandboxes/shop.yaml"
    on alpha lithos_clean --delete-unused
    wait "$!"
    run ! has by.0123456789ab alpha
    for name in "$good" "${newest[@]:29}" "$(image_of "$(cat said)")"; do has "$name" alpha; done
}

@test "each block crosses the link between two zones once, and a zone that is cut off goes on when it is back" {
    east=(e1 e2 e3) west=(w1 w2 w3)
    carriers_new "${east[@]}" "${west[@]}"
    carriers_start "${east[@]}" "${west[@]}"
    cluster_split "${east[*]}" "${west[*]}"
    outside ip link add name out type veth peer name in
    outside ip link set dev out master side0 up
    outside ip link set dev in master side1 up
    for end in out in; do outside tc qdisc add dev "$end" root tbf rate 20mbit burst 32k latency 100ms; done
    run -0 spread image --version v1
    took 60 runs "v1 $(image_of "$output")" "${east[@]}" "${west[@]}"
    head -c 16M /dev/urandom > image/srv/more
    before=$(received out)
    run -0 spread image --version v2
    second=$(image_of "$output")
    took 90 has "$second" "${west[@]}"
    crossed=$((($(received out) - before) * 100 / (16 << 20)))
    echo "$crossed % have crossed"
    # With the heads of packets, and all else that machines say meanwhile.
    [ "$crossed" -le 115 ]

    took 60 runs "v2 $second" "${east[@]}" "${west[@]}"
    outside ip link set dev out down
    took 60 says e1 'zone west.* 3 nodes'
    took 60 says e1 'no quorum'
    echo y > image/bin/tool
    run -11 deploy image --version v3 --wait 2s
    [[ ${lines[-1]} == 'shop v3 is waiting: no quorum'* ]]
    third=$(image_of "$output")
    took 60 has "$third" "${east[@]}"
    runs "v2 $second" "${east[@]}" "${west[@]}"
    outside ip link set dev out up
    took 90 runs "v3 $third" "${east[@]}" "${west[@]}"
}
