# What a container is besides its root and its limits: its name, its time zone, settings of its kernel, core dumps, pauses below a second.
# bats file_tags=root,young,long
load lithos.bash
load world.bash

setup() { setup_lithos; }

# bats test_tags=root
@test "fractions of a second: the pause between starts, and the time to stop" {
    mkdir -m 777 "$L/host/data"
    sandbox <<< "writable-paths: {/data: $L/host/data}"
    shell web 'cat /proc/uptime >> /data/starts' 'restart-timeout: 0.25' 'volumes: {/data: !Persistent /data}'
    shell job "trap '' TERM; touch /data/on; while :; do sleep 1; done" 'kill-timeout: 0.2' 'volumes: {/data: !Persistent /data}'
    printf '%s\n' 'web: {image: img.v1, config: /config/web.yaml}' 'job: {image: img.v1, config: /config/job.yaml}' | processes
    contains "$(lithos_check -C "$L/master.yaml" --explain app/web)" 'restart-timeout 250ms'
    read -r before_start _ < /proc/uptime
    start_tree
    five() { [ "$(wc -l < "$L/host/data/starts")" -ge 5 ] && [ -e "$L/host/data/on" ]; }
    eventually five
    # Four pauses: never less than a second together, one of them less than a second alone.
    # The pauses count from the decision to start, which precedes the first line of the program by the time that its setup takes.
    awk -v first="$before_start" 'NR > 1 { gap = $1 - last; if (gap < 1) short = 1 } NR == 5 { all = $1 - first } { last = $1 }
        END { exit !(short && all > 0.99) }' "$L/host/data/starts" || { cat "$L/host/data/starts" "$L/log/master.log"; false; }
    : | processes
    reload
    eventually grep -q 'did not respond to SIGTERM in 200ms' "$L/log/stderr/app.log"
}

# probe NAME: what a container sees of all this, one line each.
probe() {
    script "$@" <<< 'hostname; grep "$(hostname)" /etc/hosts; date -d @0 +%z; echo "TZ=$TZ"; grep core /proc/self/limits
        cat /proc/sys/kernel/shmmni /proc/sys/fs/mqueue/msg_max /proc/sys/net/core/somaxconn'
}

# zones: the machine must have some.
zones() { [ -e /usr/share/zoneinfo/Europe/Berlin ] || skip 'no time zones here'; }

# bats test_tags=root
@test "host name, time zone, core dumps, sysctls: as inherited, as wanted, and as planned" {
    zones
    probe p
    before=$(cat /proc/sys/kernel/shmmni /proc/sys/fs/mqueue/msg_max)
    run inside p
    [ "${lines[0]}" = "$(hostname)" ]
    contains "$output" "$(grep core /proc/self/limits)"
    sandbox <<< 'sysctls: {kernel.shmmni: 777, fs.mqueue.msg_max: 33}'
    : > "$IMAGE/etc/localtime"
    probe p 'host-name: "@{lithos:config_filename}"'
    run inside p
    contains "$output" 'host-name: "/config/p.yaml" must be a valid hostname'
    probe p 'host-name: six.example' 'timezone: Europe/Berlin' 'core-limit: 0'
    run inside p
    [ "$(sed 's/  */ /g' <<< "$output")" = "$(printf '%s\n' six.example '127.0.1.1 six.example' +0100 TZ= 'Max core file size 1 1 bytes ' \
        777 33 "$(cat /proc/sys/net/core/somaxconn)")" ]
    [ "$(cat /proc/sys/kernel/shmmni /proc/sys/fs/mqueue/msg_max)" = "$before" ]
    echo 'p: {image: img.v1, config: /config/p.yaml, kind: Command}' | processes
    plan=$(lithos_check -C "$L/master.yaml" --explain app/p)
    for line in 'host-name six.example' 'sysctl kernel.shmmni="777"' 'core-dump bytes=0' 'file /etc/localtime generated ro'; do
        contains "$plan" "$line"
    done
    # Without a place to mount it: by rule, and by name if the image has that.
    rm "$IMAGE/etc/localtime"
    run inside p
    contains "$output" $'+0100\nTZ=CET-1CEST,M3.5.0,M10.5.0/3'
    install -D /usr/share/zoneinfo/Europe/Berlin "$IMAGE/usr/share/zoneinfo/Europe/Berlin"
    run inside p
    contains "$output" $'+0100\nTZ=Europe/Berlin'
    if [ -L /etc/localtime ]; then
        # The host's link has no target.
        probe p 'timezone: host'
        export -f knot inside instance
        export L
        run unshare -m bash -c 'mount -t tmpfs none /usr/share/zoneinfo && inside p'
        contains "$output" $'+0000\nTZ=\n'
    fi
    probe p 'timezone: Europe/Nowhere'
    run inside p
    contains "$output" 'timezone: /usr/share/zoneinfo/Europe/Nowhere: No such file'
}

# bats test_tags=root
@test "sysctls that are not the container's own, or that the kernel refuses, are errors that name them" {
    probe p
    echo 'p: {image: img.v1, config: /config/p.yaml, kind: Command}' | processes
    sandbox <<< 'sysctls: {kernel.panic: 1, net.core.somaxconn: 1}'
    for command in "lithos_check -C $L/master.yaml" 'inside p'; do
        run $command
        [ "$status" -ne 0 ]
        contains "$output" 'sysctls.kernel.panic: would affect the whole host'
        contains "$output" 'sysctls.net.core.somaxconn: needs `bridged-network`'
    done
    sandbox <<< 'sysctls: {kernel.shmmni: many}'
    run inside p
    [ "$status" -ne 0 ]
    contains "$output$(cat "$L/log/app.log")" 'sysctls: cannot set kernel.shmmni to "many": Invalid argument'
}

# bats test_tags=root
@test "a container with an address has a name of its own, which it can resolve, and its own sysctls" {
    sandbox <<< $'bridged-network: {bridge: br0, network: 10.88.0.0/24}\nsysctls: {net.core.somaxconn: 99}'
    probe web
    config=$(instance web Daemon)
    config=${config/\"kind\"/\"ip_address\":\"10.88.0.10\",\"kind\"}
    run unshare --net sh -c 'ip link add br0 type bridge 2> /dev/null || exit 77; exec "$@"' _ \
        lithos_knot --name app/web.0 --master "$L/master.yaml" --config "$config" < /dev/null
    [ "$status" -ne 77 ] || skip 'no bridges here'
    contains "$output" $'web-0\n10.88.0.10 web-0\n'
    [ "${lines[-1]}" = 99 ]
}

# As it sees them itself: nice value, processors, priority of disk access, score.
schedule() {
    script "$1" 'kill-timeout: 0' <<'SH'
cut -d ' ' -f 19 /proc/self/stat
grep -o 'Cpus_allowed_list.*' /proc/self/status
ionice
cat /proc/self/oom_score_adj
echo complete
exec sleep 1000
SH
    sed -i '/^interactive/d; /^kind/d' "$IMAGE/config/$1.yaml"
}

# started BY SCORE: a tree with the attributes that a unit can have; BY is the program that starts it, as the first process if it is `init`.
started() {
    cp "$(command -v bash)" "$L/$1"
    local first=()
    [ "$1" = init ] || first=(/bin/sh -c '"$@"; exit' -)
    unshare --pid --fork --kill-child --mount-proc "${first[@]}" "$L/$1" -c '
        echo $3 > /proc/self/oom_score_adj
        nice -n 5 taskset -c 0 ionice -c 2 -n 6 "$1" -C "$2" & wait; exit' - "$(command -v lithos_tree)" "$L/master.yaml" "$2" > "$L/tree.out" 2>&1 3>&- &
    FIRST=$!
}

ended() {
    [ -z "${FIRST:-}" ] || kill -KILL "$FIRST" || true
    [ -z "${FIRST:-}" ] || wait "$FIRST" || true
    FIRST=
}
teardown() { stop_tree; ended; }

# bats test_tags=root
@test "what the unit of the tree says of priority, processors and score is for its services, also after a reload" {
    schedule web
    local out=$L/log/stderr/app.log by score
    said() { [ "$(grep -cx complete "$out")" = "$1" ]; }
    seen() { grep -v -e ----- -e complete "$out"; }
    local unit=$'5\nCpus_allowed_list:\t0\nbest-effort: prio 6'
    for by in init:300 supervise-daemon:300 init:-300; do
        rm -rf "$L"/run/* "$L"/log/*
        echo 'web: {image: img.v1, config: /config/web.yaml}' | processes
        started "${by%:*}" "${by#*:}"
        eventually said 1
        score=${by#*:}
        [ "$(seen)" = "$unit"$'\n'"$((score < 0 ? 0 : score))" ] || { seen; false; }
        if [ "$by" = init:300 ]; then
            echo 'job: {image: img.v1, config: /config/web.yaml}' >> "$L/processes/app.yaml"
            pkill -QUIT -f "lithos_tree -C $L/master.yaml"
            eventually said 2
            [ "$(seen)" = "$unit"$'\n300\n'"$unit"$'\n300' ]
        fi
        ended
    done
    rm -r "$L"/run/* "$L"/log/*
    started somebody 300
    eventually said 1
    [ "$(seen | sed -n '1p;4p' | tr '\n' ' ')" = '0 0 ' ]
    ! grep -q 'list:.0$' "$out" || false
    ended
}
