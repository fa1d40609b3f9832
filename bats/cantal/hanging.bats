# What the kernel may never answer: a file of FUSE is mounted over it, whose server falls silent.
# bats file_tags=root,long
load cantal.bash

setup() {
    setup_cantal
    [ -c /dev/fuse ] || skip "this machine has no FUSE"
    mkdir there disk
    cat > common <<'B'
source "$2"
ip link set lo up
python3 "$1" there disk > disk.log 3>&- &
disk=$!
until [ -s disk.log ]; do kill -0 $disk || exit 1; sleep 0.1; done
get() { curl -fsS --max-time 2 "http://127.0.0.1:22682$1"; }
has() { get "$1" | grep -F -- "$2" > /dev/null; }
lacks() { get "$1" > answer && ! grep -qF -- "$2" answer; }
# It answers at once, and with ever new numbers.
goes_on() {
    local before
    for _ in 1 2 3 4 5; do
        before=$(timeout 2 cantal query "${changing:-uptime}" --json)
        within 5 eval '[ "$(timeout 2 cantal query "${changing:-uptime}" --json)" != "$before" ] && get /v2/status > /dev/null'
    done
}
B
}
teardown() { [ -n "${BATS_TEST_COMPLETED:-}" ] || cat log; }

alone() {
    { cat common -; echo 'kill $disk'; } > script
    timeout 100 unshare -nmpf --mount-proc --kill-child bash -e script \
        "$BATS_TEST_DIRNAME/../fixtures/network_disk.py" "$BATS_TEST_DIRNAME/../wait.bash"
}

@test "a sensor that does not answer is a gap, and stops nothing" {
    echo 41000 > there/temperature
    alone <<'B'
mount -t tmpfs tmpfs /sys/class
for n in 0 1; do
    mkdir -p /sys/class/hwmon/hwmon$n
    echo chip$n > /sys/class/hwmon/hwmon$n/name
    echo 50000 > /sys/class/hwmon/hwmon$n/temp1_input
done
mount --bind disk/temperature /sys/class/hwmon/hwmon0/temp1_input
cantal-agent -c none -i 200 2> log &
eventually has /metrics 'node_hwmon_temp_celsius{chip="chip0",sensor="temp1"} 41'
touch silent
goes_on
within 20 grep -q 'hwmon0: the kernel is not responding' log
echo 60000 > /sys/class/hwmon/hwmon1/temp1_input
within 20 has /metrics 'node_hwmon_temp_celsius{chip="chip1",sensor="temp1"} 60'
eventually lacks /metrics 'node_hwmon_temp_celsius{chip="chip0"'
goes_on
echo 42000 > there/temperature
rm silent
within 40 has /metrics 'node_hwmon_temp_celsius{chip="chip0",sensor="temp1"} 42'
B
}

@test "a process whose command line or environment does not answer stops nothing" {
    printf 'late\0words\0' > there/cmdline
    printf 'A=b\0' > there/environ
    alone <<'B'
stuck=()
for file in cmdline environ; do
    sleep 1000 &
    stuck+=($!)
    eventually grep -qx sleep /proc/$!/comm
    mount --bind disk/$file /proc/$!/$file
done
touch silent
cantal-agent -c none -i 200 2> log &
eventually get /v2/status
goes_on
sleep 1001 &
within 30 has /v2/processes '"cmdline":"sleep\u00001001\u0000"'
grep -q "cannot read the command line of process ${stuck[0]} (\"sleep\"): the kernel is not responding" log
# All else of them is measured.
for pid in "${stuck[@]}"; do eventually eval "cantal query rss pid=$pid | grep -q pid=$pid"; done
goes_on
rm silent
within 40 has /v2/processes '"cmdline":"late\u0000words\u0000"'
B
}

@test "a disk that is reached through the network has numbers, and an error while that does not answer" {
    mkdir there/below
    alone <<'B'
mount -t tmpfs -o size=1m tmpfs disk/below
cantal-agent -c none -i 200 2> log &
labels="{device=\"tmpfs\",fstype=\"tmpfs\",mountpoint=\"$PWD/disk/below\"}"
eventually has /metrics "node_filesystem_size_bytes$labels 1048576"
touch silent
goes_on
within 20 has /metrics "node_filesystem_device_error$labels 1"
lacks /metrics "node_filesystem_size_bytes$labels"
grep -q 'disk/below": the device is not responding' log
rm silent
within 40 has /metrics "node_filesystem_size_bytes$labels 1048576"
B
}

@test "files of /proc that a program serves, as lxcfs does, are a gap while it hangs, also at the start" {
    printf 'MemTotal: 2048 kB\nMemFree: 1024 kB\nMemAvailable: 1536 kB\n' > there/meminfo
    printf 'cpu  100 0 0 900\ncpu0 100 0 0 900\nctxt 5\n' > there/stat
    echo '5.00 4.00' > there/uptime
    mkdir there/cpu
    alone <<'B'
for file in meminfo stat uptime; do mount --bind disk/$file /proc/$file; done
changing=last_pid
mount --bind disk/cpu /sys/devices/system/cpu
touch silent
cantal-agent -c none -i 200 2> log &
eventually get /v2/status
within 20 grep -q '/proc/uptime, stat, meminfo: the read timed out' log
goes_on
rm silent
within 20 has /metrics 'node_memory_MemTotal_bytes 2097152'
# A scrape has the numbers of its moment.
for count in 6 7 8; do
    sed "s/ctxt.*/ctxt $count/" there/stat > stat && mv stat there/stat
    has /metrics "node_context_switches_total $count"
done
touch silent
goes_on
eventually lacks /metrics node_memory_MemTotal_bytes
has /metrics node_network_receive_bytes_total
rm silent
within 20 has /metrics 'node_memory_MemTotal_bytes 2097152'
B
}

@test "idle time that a scrape has seen does not fall, and the end of the program that serves it is told" {
    printf 'cpu  100 0 0 9000\ncpu0 100 0 0 9000\n' > there/stat
    alone <<'B'
mount --bind disk/stat /proc/stat
cantal-agent -c none -i 3000 2> log &
idle='node_cpu_seconds_total{cpu="0",mode="idle"}'
eventually has /metrics "$idle 90"
for ticks in 9100 9099; do
    sed "s/ 9[0-9]*$/ $ticks/" there/stat > stat && mv stat there/stat
    has /metrics "$idle 91"
done
kill $disk
disk=$!
within 20 grep -q '/proc/stat: .*not connected.*check lxcfs' log
B
}
