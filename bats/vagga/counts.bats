#!/usr/bin/env bats
# Promises in counts: syscalls, execs, namespaces, files read.
# Starting a command takes at most 520 system calls and two helper programs (newuidmap and newgidmap). Listing commands takes at most 60.
load project

bb() {
    write_project <<'YAML'
containers:
  bb: { setup: [ !Tar { url: ./busybox.tar } ] }
  file: { setup: [ !Depends f , !Tar { url: ./busybox.tar } ] }
YAML
    echo x > f
    # A further name of the archive, which other tests make, is a change of it.
    cp busybox.tar own; mv own busybox.tar
    vagga _build bb 2>/dev/null
    vagga _build file 2>/dev/null
}

# bats test_tags=root,young,exclusive
@test "_run: syscalls up to the exec, execs, user namespaces" {
    bb
    # vagga reads a recently changed archive at every start. The one start that stores its digest, a second or two later, takes up to
    # seven more calls, and all later starts take fewer. Under GNU make 4.3, vagga also resets two signals that make leaves ignored.
    touch busybox.tar
    strace -f -qq -o trace vagga _run bb true
    # Everything of ours before the program's exec, in all processes; the first line is the exec of vagga itself.
    last=$(grep -n 'execve("/bin/true"' trace | head -1 | cut -d: -f1)
    [ -n "$last" ]
    count=$(head -n "$last" trace | grep -cv -e 'resumed>' -e '^[0-9]* +++' -e '^[0-9]* ---')
    echo "syscalls up to the exec: $count"
    [ "$count" -le 520 ]
    execs=$(head -n $((last - 1)) trace | grep execve | grep -c " = 0")
    [ "$execs" -le 1 ]
    [ "$(grep -c CLONE_NEWUSER trace)" -eq 1 ]
}

# bats test_tags=root
@test "_build of an up-to-date container prints nothing and opens only what the hash needs" {
    bb
    strace -f -qq -e trace=openat,openat2,open,execve,clone,clone3,fork,vfork -o trace vagga _build file > out 2>&1
    [ ! -s out ]
    [ "$(grep -c execve trace)" -eq 1 ]
    ! grep -q clone trace || false
    opened=$(grep -c "$PROJECT" trace || true)
    echo "opened below the project: $opened"; grep open trace
    [ "$(grep -c open trace)" -le 40 ]
}

# bats test_tags=root
@test "the listing makes few syscalls" {
    bb
    strace -f -qq -o trace vagga > /dev/null 2>&1 || true
    count=$(grep -cv -e '^[0-9]* +++' -e '^[0-9]* ---' trace)
    echo "syscalls: $count"
    [ "$count" -le 60 ]
}
