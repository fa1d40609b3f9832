# shellcheck shell=dash
#
# A process that hangs in execve(2), on a kernel where that makes readers of its `io` wait.
. /test/harness.sh
mount_all
[ ! -e /lib/modules/fuse.ko ] || insmod /lib/modules/fuse.ko

scans() {
    unit-tests --ignored a_process_that_hangs_in_exec >/tmp/said 2>&1 &
    until_ok grep -q '^test result: ok. 1 passed' /tmp/said || { cat /tmp/said; return 1; }
}
it "cantal scans on while a process hangs in execve" scans
finish
