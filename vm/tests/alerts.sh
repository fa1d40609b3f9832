# shellcheck shell=dash
#
# Alerts without a rule, for what takes long or needs the whole machine.
. /test/harness.sh
. /test/cantal.sh
mount_all
export PAUSE=20
agent 1 127.0.0.1 --interval 10000

it "a machine whose clock nothing has ever corrected is well" after 60 says '^CANTAL OK'

# leave KIB: files in memory take all but that. In steps, since the kernel gives back some of its reserves.
leave() {
    for step in 1 2 3 4 5; do
        more=$(awk -v left="$1" '$1 == "MemAvailable:" { print $2 - left }' /proc/meminfo)
        [ "$more" -le 0 ] || fallocate -l $((more * 1024)) "/tmp/full/$1.$step"
        sleep 3
    done
}

runs_out() {
    mkdir /tmp/full
    mount -t tmpfs -o size=2g full /tmp/full
    leave 28000
    after 200 says '^warning: memory-low: memory is low: .*MiB of .*MiB available'
    leave 9000
    after 200 says '^critical: memory-low'
    umount /tmp/full
    after 200 says '^CANTAL OK'
}
it "memory that runs out is a warning, then critical, and over when it is free" runs_out

kills() {
    mkdir /sys/fs/cgroup/small
    echo +memory >/sys/fs/cgroup/cgroup.subtree_control
    echo 4M >/sys/fs/cgroup/small/memory.max
    if sh -c 'echo $$ >/sys/fs/cgroup/small/cgroup.procs; exec dd if=/dev/zero of=/dev/null bs=20M count=1'; then false; fi
    after 60 says '^warning: out-of-memory'
    after 700 says '^CANTAL OK'
}
it "a process that is killed for want of memory is a warning for some minutes" kills

# What a service for NTP tells the kernel, by adjtimex(2) with ADJ_MAXERROR; the kernel adds 500 microseconds a second.
largest_error() { perl -e '$x = pack("q4 x176", 4, 0, 0, $ARGV[0]); syscall(159, $x) >= 0 or die $!' "$1"; }

ntp_ends() {
    largest_error 15900000
    sleep 3500
    says '^CANTAL OK'
    after 500 says '^warning: clock-off: the clock is no longer synchronized'
    largest_error 1000
    after 200 says '^CANTAL OK'
}
it "a clock that NTP has ceased to correct is an alert after an hour" ntp_ends

role_fails() {
    mkdir -p /etc/verwalter/scheduler/v1 /etc/verwalter/templates/shop/v1 /var/lib/verwalter /var/log/verwalter
    echo 'return { scheduler = function() return { roles = { shop = { template = "shop/v1" } }, nodes = { n1 = { roles = { shop = { a = 1 } } } } } end }' \
        >/etc/verwalter/scheduler/v1/main.lua
    printf '%s\n' 'templates: {}' 'commands: [!Cmd [/bin/false]]' >/etc/verwalter/templates/shop/v1/shop.render.yaml
    CANTAL_PATH=/run/verwalter-metrics verwalter --time-limit 2000 --hostname n1 --override-machine-id "$(printf %032x 1)" </dev/null >/tmp/verwalter.log 2>&1 &
    after 200 says '^critical: schedule-not-applied: .*shop'
    sed -i s/false/true/ /etc/verwalter/templates/shop/v1/shop.render.yaml
    after 200 says '^CANTAL OK'
}
it "a role that fails is an alert until it is applied" role_fails

role_hangs() {
    sed -i 's|/bin/true|/bin/sleep, "1000"|' /etc/verwalter/templates/shop/v1/shop.render.yaml
    sleep 800
    says '^CANTAL OK'
    after 190 says '^warning: schedule-not-applied: .*still at work'
    after 300 says '^CANTAL OK'
}
it "a command that takes more than a quarter of an hour is a warning until it ends" role_hangs
finish
