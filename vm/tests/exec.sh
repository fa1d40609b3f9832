# shellcheck shell=dash
#
# A process hangs in execve(2) while it closes a file. Older kernels then block readers of its `io`; newer ones do not.
. /test/harness.sh
mount_all
[ ! -e /lib/modules/fuse.ko ] || insmod /lib/modules/fuse.ko

scans() {
    cantal-tests --ignored --nocapture a_process_that_hangs_in_exec >/tmp/said 2>&1 &
    until_ok grep -q '^test result: ok. 1 passed' /tmp/said || { cat /tmp/said; return 1; }
}
it "cantal scans on while a process hangs in execve" scans
sed -n 's/.*\(the kernel locks\)/# \1/p' /tmp/said
finish
