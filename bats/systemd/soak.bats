#!/usr/bin/env bats
# A small server runs nginx, gunicorn, a worker and PostgreSQL under load, with frequent releases and backups. SOAK_MINUTES shortens it.
# bats file_tags=root,young,fixture:systemd,release
load servers
load ../applications/real-programs

RELEASE_INTERVAL=120
REQUEST_RATE=10

setup() { require_servers; }

teardown() {
    [ -n "${CLUSTER:-}" ] || return 0
    shop_report
    cluster_destroy
    for group in "${LIMIT_GROUPS[@]}"; do eventually rmdir "$group"; done
}

# Limits the server to 1 GiB of memory and a disk of 125 MB/s. It sees only cgroup v2, so the limits of version 1 are set around it.
limit_server() {
    local device direction
    device=$(lsblk --inverse --raw --noheadings --output MAJ:MIN "$(findmnt --noheadings --nofsroot --output SOURCE --target "$CLUSTER")" | tail -n 1)
    if [ -e "$(server_cgroup alpha)/memory.max" ]; then
        echo 1G >"$(server_cgroup alpha)/memory.max"
        echo "$device rbps=125000000 wbps=125000000" >"$(server_cgroup alpha)/io.max"
        OOM_COUNTERS=$(server_cgroup alpha)/memory.events
        return
    fi
    LIMIT_GROUPS=(/sys/fs/cgroup/{memory,blkio}/"bats-${CLUSTER##*.}")
    mkdir "${LIMIT_GROUPS[@]}"
    echo 1G >"${LIMIT_GROUPS[0]}/memory.limit_in_bytes"
    OOM_COUNTERS=${LIMIT_GROUPS[0]}/memory.oom_control
    for direction in read write; do echo "$device 125000000" >"${LIMIT_GROUPS[1]}/blkio.throttle.${direction}_bps_device"; done
    machine_kill alpha
    SERVER_LIMIT_GROUPS=${LIMIT_GROUPS[*]} server_boot alpha
}

write_project() {
    local prefix modules=usr/lib/python3/dist-packages
    git rm -qr .
    cp -r "$VAGGA_BATS/systemd/soak"/{compose.yaml,app} "$SITE_FILES/procedures/postgres" .
    cp busybox.tar postgres/
    # With this file, the test can also measure release 0.13.0.
    echo 'compose: {}' >vagga.yaml
    prefix=$(printf '%s\n' /usr/lib/postgresql/* | tail -n 1)
    postgres_archive postgres/postgres.tar "$prefix" "${POSTGRES_PROGRAMS[@]}"
    gunicorn_images
    { echo "$modules/psycopg2"; ldd "/$modules"/psycopg2/*.so | grep -oP '(?<= /)\S+(?= \()'; } | tar -C / -rhf libraries.tar -T -
    echo .vagga >.gitignore
    commit 'Use PostgreSQL and gunicorn'
}

is_between_backups() { ! on alpha pgrep -f '^(restic|verwalter-backup|lithos snapshot)'; }

take_sample() {
    within 60 is_between_backups
    on alpha bash -s <"$VAGGA_BATS/systemd/soak/sample" >"$CLUSTER/sample.$1"
}

@test "a server with 1 GB fails no request, raises no alert and stays level through 45 minutes of releases and backups" {
    local rounds=$(((${SOAK_MINUTES:-45} * 60 + RELEASE_INTERVAL - 1) / RELEASE_INTERVAL)) round started samples=() heaps=() backups=()
    cluster_create alpha
    limit_server
    write_project
    cluster_set_up
    workstation verwalter new shop --domain shop.example.com
    shop _secret DB_PASSWORD --random
    commit 'Add the password'
    shop _deploy
    within 60 serves 0
    # The disk is the host's, which may be almost full. So is the kernel's counter of OOM kills, which other tests increase.
    mkdir -p "$CLUSTER/alpha/etc/cantal"
    printf '%s\n' 'run: echo "$CANTAL_ALERT" >>/var/lib/cantal/notified' 'ignore: [{rule: disk-full}, {rule: out-of-memory}]' \
        >"$CLUSTER/alpha/etc/cantal/alerts.yaml"
    on alpha systemctl reload cantal

    ACKNOWLEDGED=$CLUSTER/acknowledged MAX_SECONDS=$((2 * rounds * RELEASE_INTERVAL)) REQUESTS_PER_SECOND=$REQUEST_RATE \
        load_start shop.example.com alpha
    started=$SECONDS
    for round in $(seq "$rounds"); do
        sed -i "s/^VERSION = .*/VERSION = \"$round\"/" app/shop.py
        shop _deploy
        serves "$round"
        # Each release's snapshot would postpone a scheduled backup, so the test requests the backups.
        while [ "$SECONDS" -lt $((started + round * RELEASE_INTERVAL - 10)) ]; do
            if [ "$SECONDS" -ge $((started + (${#backups[@]} + 1) * 180)) ]; then backups+=("$(shop _backup)"); fi
            sleep 1
        done
        take_sample "$round"
        samples+=("$CLUSTER/sample.$round") heaps+=("$(caddy_live_heap alpha)")
        while [ "$SECONDS" -lt $((started + round * RELEASE_INTERVAL)) ]; do sleep 1; done
    done

    run python3 "$VAGGA_BATS/systemd/soak/judge.py" "${samples[@]}"
    printf '# %s\n' "${lines[@]}" "Caddy's live heap: ${heaps[*]}" >&3
    load_stop
    [ "$status" -eq 0 ]
    [ $((heaps[-1] - heaps[rounds / 3])) -lt 2000000 ]
    not cat "$CLUSTER/alpha/lib/cantal/notified"
    grep -x 'oom_kill 0' "$OOM_COUNTERS"
    on alpha verwalter status
    [ "$(shop _exec db psql -Atc 'select count(*) from orders' </dev/null)" -eq "$(wc -l <"$CLUSTER/acknowledged")" ]
}
