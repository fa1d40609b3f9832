#!/usr/bin/env bats
# One container by hand: what the process sees, how its end becomes an exit code, what remains.
# bats file_tags=root,young
load lithos.bash

setup() { setup_lithos; }

# bats test_tags=quick
@test "environment is what the files say and nothing of the host" {
    script env 'secret-environ: {}' <<< 'env | grep -v "^\(PWD\|SHLVL\|PATH\)="; echo "pid $$"'
    HOSTVAR=leak TERM=xterm run inside env
    [ "$status" -eq 0 ]
    contains "$output" "TERM=xterm"
    contains "$output" "LITHOS_NAME=app/cmd.env.1"
    contains "$output" "LITHOS_CONFIG=/config/env.yaml"
    contains "$output" "CANTAL_PATH=/dev/shm/cantal"
    contains "$output" "pid 2"
    contains "$output" "HOME=/"
    [ "$(grep -c = <<< "$output")" -eq 5 ]
}

@test "built-in variables and arguments of the command line" {
    container v <<'YAML'
kind: Command
interactive: true
executable: /bin/sh
arguments: ["-c", 'echo "$P $N [$*]"', "@{lithos:name}"]
environ: {P: "@{lithos:pid}", N: "@{lithos:config_filename}", LITHOS_NAME: x}
YAML
    run inside v -- one '@{x}'
    [ "$output" = "2 /config/v.yaml [one @{x}]" ]
}

# bats test_tags=quick
@test "mounts: read-only root, dev and sys, own proc, pts, volumes" {
    mkdir "$L/host/ro"
    echo text > "$L/host/ro/f"
    sandbox <<< "readonly-paths: {/ro: $L/host/ro}"
    script m 'volumes: {/tmp: !Tmpfs {}, /data: !Readonly /ro}' <<'SH'
cat /proc/self/mountinfo | while read a b c root point flags rest; do echo "$point $flags $rest"; done
for f in /x /etc/x /dev/x /sys/x /data/x /proc/sys/kernel/hostname; do (echo > $f) 2>/dev/null && echo "wrote $f"; done
echo > /tmp/x && echo "tmp is writable"
stat -c "%a" /tmp
cat /data/f /etc/hosts
df -m /tmp | tail -1
SH
    run inside m
    contains "$output" "tmp is writable"
    lacks "$output" "wrote "
    contains "$output" $'\n1777\n'
    contains "$output" "text"
    contains "$output" "localhost"
    grep -q '^/ ro,nosuid,nodev' <<< "$output"
    grep -q '^/dev ro,nosuid,noexec' <<< "$output"
    grep -q '^/sys ro,nosuid,nodev,noexec' <<< "$output"
    grep -q '^/tmp rw,nosuid,nodev' <<< "$output"
    grep -q '^/data ro,nosuid,nodev' <<< "$output"
    grep -q '^/etc/hosts ro,' <<< "$output"
    grep -q '^/dev/pts .*ptmxmode=666' <<< "$output"
    lacks "$output" "$L"
}

# bats test_tags=quick
@test "ids inside and outside; nothing of the starter's groups" {
    script ids 'user-id: 1' <<< 'id -u; id -g; id -G; grep ^Cap /proc/self/status; echo ready; sleep 30'
    setpriv --groups 4,27 -- "$(command -v lithos_knot)" --name app/cmd.ids.1 --master "$L/master.yaml" \
        --config "$(instance ids)" > "$L/out" 2>&1 < /dev/null &
    eventually grep ready "$L/out"
    find_sleep() { pid=$(pgrep --ns "$(pgrep -nf "lithos_knot .*--master $L/")" --nslist pid -x sleep); }
    eventually find_sleep
    [ "$(stat -c %u:%g "/proc/$pid")" = 10001:10000 ]
    kill "$!"
    wait "$!" || true
    [ "$(sed -n 1,3p "$L/out" | tr '\n' ' ')" = "1 0 0 " ]
    [ "$(grep -c 0000000000000000 "$L/out")" -eq 5 ]
}

# bats test_tags=quick
@test "persistent volumes: made once with mapped owner and mode" {
    mkdir "$L/host/db"
    sandbox <<< "writable-paths: {/db: $L/host/db}"
    script p 'volumes: {/data: !Persistent {path: /db/sub, mkdir: true, user: 1, group: 1, mode: 0o700}}' <<< 'echo x > /data/f'
    run inside p
    [ "$status" -eq 0 ]
    [ "$(stat -c %u:%g:%a "$L/host/db/sub")" = 10001:10001:700 ]
    [ "$(cat "$L/host/db/sub/f")" = x ]
    script p 'volumes: {/data: !Persistent {path: /db/sub, mkdir: true, mode: 0o755}}' <<< 'exit 0'
    inside p
    [ "$(stat -c %a "$L/host/db/sub")" = 700 ]
    script p 'volumes: {/data: !Persistent {path: /elsewhere}}' <<< 'exit 0'
    run inside p
    [ "$status" -eq 1 ]
    contains "$output" /elsewhere
}

@test "state directory: there while it runs, fresh and gone afterwards" {
    script s 'volumes: {/state: !Statedir {path: /my, user: 1, mode: 0o750}}' <<'SH'
ls -A /state
echo x > /state/f; ln -s /nowhere /state/dangling
echo started; sleep 30
SH
    start s
    dir=$L/run/state/app/cmd.s.1
    [ "$(stat -c %u:%a "$dir/my")" = 10001:750 ]
    [ -e "$dir/my/f" ]
    [ -e "$dir/hosts" ]
    stop
    [ ! -e "$L/run/state/app" ]
}

@test "state directory: only the groups of the master file reach it from the host" {
    echo 'state-groups: [no-such-group, 20033]' >>"$L/master.yaml"
    # An earlier release has left it open.
    mkdir -m 755 "$L/run/state"
    script s 'volumes: {/state: !Statedir {mode: 0o777}}' <<<'echo x > /state/f; echo started; sleep 30'
    start s
    member() { (cd "$L/run" && setpriv --reuid 20000 --regid 20000 --groups "$1" "${@:2}"); }
    run ! member 20001 cat state/app/cmd.s.1/f
    run ! member 20001 touch state/app/cmd.s.1/new
    [ "$(member 20033 cat state/app/cmd.s.1/f)" = x ]
    stop
    sed -i 's/^state-groups:.*/state-groups: []/' "$L/master.yaml"
    start s
    run ! member 20033 cat state/app/cmd.s.1/f
    stop
}

@test "state directory: those who reach it may look, and write only where a mode says so" {
    access() { script s "$@" <<< "echo x > /state/f; echo started; sleep 30"; start s; stat -c %u:%a "$L/run/state/app/cmd.s.1"; stop; }
    [ "$(access 'volumes: {/state: !Statedir}')" = 10001:755 ]
    # Root inside can have processes of other users, which write there, too: those of the map are named in a list (acl(5)).
    script s 'volumes: {/state: !Statedir}' 'user-id: 0' <<< 'echo started; sleep 30'
    start s
    dir=$L/run/state/app/cmd.s.1
    [ "$(stat -c %u:%a "$dir")" = 10000:775 ]
    # From within: the folders of the tests above it are closed to them.
    user() { (cd "$dir" && setpriv --reuid "$1" --regid "$1" --clear-groups "${@:2}"); }
    user 10033 touch worker
    user 10099 rm worker
    ! user 10100 touch stranger || false
    user 10100 ls -d hosts
    stop
    [ "$(access 'volumes: {/state: !Statedir {user: 2}}')" = 10002:775 ]
    [ "$(access 'volumes: {/state: !Statedir {mode: 0o1777}}')" = 10001:1777 ]
    [ "$(access 'volumes: {/state: !Statedir /own}')" = 0:755 ]
}

@test "the name of a host that has IPv6 only, and of one that has both" {
    script h 'hosts-file: {copy-from-host: false, localhost: false}' <<< 'cat /etc/hosts'
    # The name and the resolver's file of this test alone.
    named() {
        lithos_name=$L/name.sh
        printf '%s\n' 'mount --bind "$1" /etc/hosts && echo six.example > /proc/sys/kernel/hostname || exit 77; shift; exec "$@"' > "$lithos_name"
        unshare -mu --propagation private sh "$lithos_name" "$@"
    }
    printf '%s\n' 'fe80::9 six.example' '2001:db8::7 six.example' '2001:db8::8 six.example' > "$L/hosts"
    named "$L/hosts" true || skip 'no name of its own here'
    run named "$L/hosts" lithos_knot --name app/cmd.h.1 --master "$L/master.yaml" --config "$(instance h)" < /dev/null
    [ "$output" = '2001:db8::7 six.example' ] || { echo "$output"; false; }
    echo '192.0.2.5 six.example' >> "$L/hosts"
    run named "$L/hosts" lithos_knot --name app/cmd.h.1 --master "$L/master.yaml" --config "$(instance h)" < /dev/null
    [ "$output" = '192.0.2.5 six.example' ] || { echo "$output"; false; }
}

@test "hosts and resolv.conf" {
    sandbox <<< 'additional-hosts: {db.internal: 10.20.0.7}'
    script h <<< 'cat /etc/hosts'
    run inside h
    contains "$output" $'\n10.20.0.7 db.internal'
    sandbox < /dev/null
    script h 'hosts-file: {copy-from-host: false, public-hostname: false}' <<< 'cat /etc/hosts'
    run inside h
    [ "$output" = "127.0.0.1 localhost.localdomain localhost" ]
    script h 'hosts-file: {copy-from-host: false, localhost: false, public-hostname: false}' <<< 'wc -c < /etc/hosts'
    run inside h
    [ "$output" = 0 ]
    rm "$IMAGE/etc/hosts"; ln -s /tmp/h "$IMAGE/etc/hosts"
    script h <<< 'cat /etc/hosts'
    run inside h
    [ "$status" -eq 2 ]
    script h 'hosts-file: {mount: true}' <<< 'exit 0'
    run inside h
    [ "$status" -eq 1 ]
    contains "$output" /etc/hosts
}

@test "output: between markers in the sandbox' log, or a file inside" {
    script o 'interactive: false' <<< 'echo visible; echo error >&2'
    sed -i '0,/interactive: true/{//d}' "$IMAGE/config/o.yaml"
    begin=$SECONDS
    run inside o
    [ -z "$output" ]
    log=$(cat "$L/log/stderr/app.log")
    [[ "$log" == *'----- Starting "app/cmd.o.1": "/bin/sh" "/config/o.sh" -----'*visible*error*'----- Process "app/cmd.o.1" exited with code 0, uptime '*'s -----'* ]]
    [[ $log =~ uptime\ ([0-9]+)s ]]
    [ "${BASH_REMATCH[1]}" -le $((SECONDS - begin)) ]
    script o 'stdout-stderr-file: /tmp/out' 'volumes: {/tmp: !Tmpfs {}}' <<< 'echo inside; cat /tmp/out > /proc/1/fd/1 2>/dev/null; grep -q inside /tmp/out'
    sed -i '/^interactive/d' "$IMAGE/config/o.yaml"
    rm -f /tmp/out
    run inside o
    [ "$status" -eq 0 ]
    [ ! -e /tmp/out ]
}

@test "failures of the set-up exit with 1 and name the step" {
    container f <<< $'kind: Command\nexecutable: /bin/missing'
    run inside f
    [ "$status" -eq 1 ]
    contains "$(cat "$L/log/app.log")" 'execute "/bin/missing": No such file'
    script f <<< 'exit 0'
    rmdir "$IMAGE/sys"
    run inside f
    [ "$status" -eq 1 ]
    contains "$(cat "$L/log/app.log")" "/sys"
    [ ! -e "$L/run/state/app" ]
}

@test "limit of open files, soft and hard" {
    script n 'fileno-limit: 2k' <<< 'ulimit -Sn; ulimit -Hn'
    run inside n
    [ "$output" = $'2000\n2000' ]
    script n <<< 'ulimit -Sn; ulimit -Sn 4096 && ulimit -Sn'
    run inside n
    [ "$output" = $'1024\n4096' ]
}

@test "exit codes of daemons and commands" {
    script e <<< 'exit ${1:-0}'
    run inside e; [ "$status" -eq 0 ]
    run inside e -- 7; [ "$status" -eq 2 ]
    run knot app/e.0 "$(instance e Daemon)" < /dev/null; [ "$status" -eq 2 ]
    script e 'normal-exit-codes: [200]' <<< 'exit ${1:-0}'
    run inside e -- 200; [ "$status" -eq 0 ]
    contains "$(cat "$L/log/stderr/app.log")" "exited with code 200"
    run inside e; [ "$status" -eq 2 ]
    script e <<< 'kill -$1 $$'
    run knot app/e.0 "$(instance e Daemon)" -- TERM < /dev/null; [ "$status" -eq 0 ]
    run knot app/e.0 "$(instance e Daemon)" -- KILL < /dev/null; [ "$status" -eq 2 ]
    contains "$(cat "$L/log/app.log")" "killed by signal SIGKILL[9]"
    run lithos_knot --name app/e.0 --master "$L/master.yaml"; [ "$status" -eq 2 ]
}

@test "a process that ignores TERM is killed in its time, exit 3" {
    script t 'kill-timeout: 1' <<< 'trap "" TERM; echo started; while :; do sleep 1; done'
    start t
    begin=$SECONDS
    stop
    [ "$code" -eq 3 ]
    [ $((SECONDS - begin)) -le 4 ]
    contains "$(cat "$L/log/stderr/app.log")" "did not respond to SIGTERM in 1s"
}

@test "a request to stop is passed on with the configured signal, exit 0" {
    script t 'stop-signal: USR1' <<< 'trap "echo got; exit 5" USR1; echo started; while :; do sleep 0.1; done'
    start t
    stop
    [ "$code" -eq 0 ]
    grep -q got "$L/out"
}

@test "what the process leaves behind ends with it; orphans are reaped" {
    script d <<'SH'
(sleep 31 &)
for n in 1 2 3 4 5; do (true &); done
sleep 0.2
ps | grep -c '[[]true' || true
SH
    run inside d
    [ "$status" -eq 0 ]
    [ "$output" = 0 ]
    ! pgrep -f '^sleep 31' || false
}

@test "restart-process-only: same container, memory kept, at the throttle" {
    script r 'restart-process-only: true' 'volumes: {/tmp: !Tmpfs {}}' <<'SH'
n=$(cat /tmp/n 2>/dev/null || echo 0); n=$((n + 1)); echo $n > /tmp/n
echo "run $n pid $$"; [ $n -ge 3 ] && echo started; [ $n -ge 3 ] && sleep 30; exit 5
SH
    begin=$(date +%s)
    start r Daemon
    [ $(($(date +%s) - begin)) -ge 1 ]
    stop
    [ "$code" -eq 0 ]
    [ "$(grep -c "exited with code 5" "$L/log/stderr/app.log")" -eq 2 ]
}

@test "sockets: chosen numbers, backlog, standard input, IPv6, activation" {
    sandbox <<< 'allow-tcp-ports: [17000-17099]'
    script s 'tcp-ports: {17061: {fd: 5}, 17062: {fd: 0, host: 127.0.0.1, listen-backlog: 7}, 17063: {fd: 9, host: "::1"}}' <<< 'ls -l /proc/self/fd; echo started; exec sleep 30'
    start s
    [ "$(grep -cE ' (0|5|9) -> socket:' "$L/out")" -eq 3 ]
    (exec 3<>/dev/tcp/127.0.0.1/17061)
    (exec 3<>/dev/tcp/127.0.0.1/17062)
    (exec 3<>/dev/tcp/::1/17063)
    stop
    script s 'variables: {b_port: !TcpPort {activation: systemd}, a_port: !TcpPort {activation: systemd}}' <<< 'env | grep LISTEN; echo $$; ls -l /proc/self/fd | grep -c socket'
    config='{"instances":1,"image":"img.v1","config":"/config/s.yaml","variables":{"a_port":"17021","b_port":"17022"},"kind":"Command"}'
    run knot app/cmd.s.1 "$config" < /dev/null
    contains "$output" LISTEN_FDS=2
    contains "$output" LISTEN_FDNAMES=a_port:b_port
    contains "$output" LISTEN_PID=2
    script s 'tcp-ports: {17064: {fd: 1}}' <<< 'exit 0'
    run inside s
    [ "$status" -eq 1 ]
}

@test "no more than 400 system calls for one start" {
    command -v strace > /dev/null || skip "no strace"
    script c <<< 'exit 0'
    strace -f -qq -o "$L/trace" lithos_knot --name app/cmd.c.1 --master "$L/master.yaml" --config "$(instance c)" < /dev/null || true
    # Up to the execution of the service. A debug build asks F_GETFD before each close, a released one does not.
    # strace prints a second line for a call that another process interrupts, and a line for each signal and exit.
    count=$(awk '/execve\("\/bin\/sh"/ { print n; exit } !/F_GETFD|resumed>| (\+\+\+|---) / { n++ }' "$L/trace")
    echo "system calls: $count"
    [ -n "$count" ]
    [ "$count" -le 400 ]
}

@test "shared memory and semaphores of POSIX have their place, of half the memory limit; a volume can take it" {
    script shm 'memory-limit: 8Mi' <<'SH'
echo x > /dev/shm/x && stat -c %a /dev/shm && grep ' /dev/shm ' /proc/mounts | tr , '\n' | grep size
SH
    run -0 inside shm
    [ "$output" = $'1777\nsize=4096k' ]
    script shm 'volumes: {/dev/shm: !Tmpfs {size: 1Mi, mode: 0o700}}' <<< "stat -c %a /dev/shm"
    run -0 inside shm
    [ "$output" = 700 ]
    # Device directories of others have no place for it.
    rmdir "$L/dev/shm"
    script shm <<< 'ls /dev'
    run -0 inside shm
    lacks "$output" shm
}

@test "how well the clock is set can be read (adjtimex), and not changed" {
    [ "$(uname -m)" = x86_64 ] && [ -x /usr/bin/perl ] || skip 'numbers of x86_64, and perl'
    mkdir -p "$IMAGE/usr"; ln -sfn usr/lib "$IMAGE/lib"; ln -sfn usr/lib64 "$IMAGE/lib64"
    echo 'readonly-paths: {/usr: /usr}' | sandbox
    script clock 'volumes: {/usr: !Readonly /usr}' <<'SH'
/usr/bin/perl -e 'for $modes (0, 1) { $b = pack("Lx508", $modes); print syscall(159, $b) < 0 ? "$!\n" : "read\n" }'
SH
    run -0 inside clock
    [ "$output" = $'read\nOperation not permitted' ]
}

@test "a program has the home directory of its user, and a PATH, as everywhere; what the file says goes before" {
    printf 'root:x:0:0::/root:/bin/sh\nweb:x:1:1::/data/web:/bin/sh\n' > "$IMAGE/etc/passwd"
    home() { { printf '%s\n' 'kind: Command' 'interactive: true' 'executable: /bin/env' "$@"; } | container e; inside e | grep -E '^(HOME|PATH)=' | sort | tr '\n' ' '; }
    usual=PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin
    [ "$(home)" = "HOME=/data/web $usual " ]
    [ "$(home 'user-id: 5')" = "HOME=/ $usual " ]
    [ "$(home 'environ: {HOME: /tmp, PATH: /bin}')" = 'HOME=/tmp PATH=/bin ' ]
}

@test "a user whom the image does not know has a name, unless a volume brings the users" {
    printf 'root:x:0:0::/root:/bin/sh\nweb:x:1:1::/data/web:/bin/sh' > "$IMAGE/etc/passwd"
    mkdir "$L/host/etc"; echo 'theirs:x:5:5::/:' > "$L/host/etc/passwd"
    echo "readonly-paths: {/etc: $L/host/etc}" | sandbox
    name() { script n "$@" <<< 'whoami; id -u web 2> /dev/null'; inside n | tr '\n' ' '; }
    [ "$(name)" = 'web 1 ' ]
    [ "$(name 'user-id: 5')" = 'user5 1 ' ]
    [ "$(name 'user-id: 5' 'volumes: {/etc/passwd: !Readonly /etc/passwd}')" = 'theirs ' ]
}

@test "a !Tmpfs has the owner that is named, and at /tmp the sticky bit" {
    script t 'volumes: {/tmp: !Tmpfs {}, /mnt: !Tmpfs {}, /data: !Tmpfs {user: 1, group: 2, mode: 0o755}}' <<< 'stat -c "%a %u:%g" /tmp /mnt /data'
    run -0 inside t
    [ "$output" = $'1777 0:0\n777 0:0\n755 1:2' ]
    script t 'user-id: 0' 'volumes: {/tmp: !Tmpfs {}}' <<< 'stat -c %a /tmp'
    [ "$(inside t)" = 777 ]
    script t 'volumes: {/data: !Tmpfs {user: 100}}' <<< true
    run -1 inside t
    contains "$output" 'user 100 or group 0 is not in uid-map'
}

@test "a program reaches the syslog of the machine by a volume at /dev/log" {
    [ -x /usr/bin/python3 ] || skip 'no /usr/bin/python3'
    touch "$L/dev/log"
    echo "readonly-paths: {/syslog: $L/host}" | sandbox
    listen='import os, socket; s = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM); os.umask(0); s.bind("log"); print(s.recv(999))'
    (cd "$L/host"; exec python3 -c "$listen" > heard 3>&-) &
    pid=$!
    eventually test -S "$L/host/log"
    script s 'volumes: {/dev/log: !Readonly /syslog/log}' <<< 'logger hello'
    run -0 inside s
    eventually grep hello "$L/host/heard"
}

@test "a server behind a wrapper script gets the stop signal and time to exit, and its child gets no signal" {
    echo 'sleep 900 & trap "sleep 0.3; kill -KILL $!; wait $!; echo saved \$?; exit" USR1; echo started; wait' > "$IMAGE/config/server.sh"
    script wrapper 'stop-signal: USR1' 'kill-timeout: 20' <<< 'sh /config/server.sh; echo unreachable'
    start wrapper
    stop
    [ "$code" -eq 0 ]
    grep -qx 'saved 137' "$L/out"

    echo 'trap "" TERM; echo started; exec sleep 1000' > "$IMAGE/config/server.sh"
    script wrapper 'kill-timeout: 0.3' <<< 'sh /config/server.sh; echo unreachable'
    start wrapper
    stop
    [ "$code" -eq 3 ]
}

@test "SIGTERM at the moment when a standalone container is released stops the container" {
    script early <<< '[ -z "$1" ] || exec sleep 30'
    traced() {
        local argument=$1; shift
        strace -o "$L/trace" -e trace=write "$@" lithos_knot --name app/cmd.early.1 --master "$L/master.yaml" \
            --config "$(instance early)" -- "$argument" < /dev/null > "$L/out" 2>&1 3>&-
    }
    # The first run creates the directories and the second finds the write that releases the container.
    traced ''
    traced ''
    release=$(grep '^write' "$L/trace" | grep -n '"x", 1' | cut -d: -f1)
    traced sleep -e "inject=write:signal=TERM:when=$release"
    run ! pgrep -f "^lithos_knot .*$L/"
    [ ! -e "$L/run/state/app/cmd.early.1" ]
}

@test "subdirs of a tmpfs belong to the process's user and can be its working directory" {
    script dirs 'workdir: /tmp/a/b' 'volumes: {/tmp: !Tmpfs {mode: 0o755, subdirs: {a/b: {mode: 0o750}}}}' \
        <<< 'touch file && stat -c "%n %a %u" /tmp/a /tmp/a/b'
    echo 'dirs: {image: img.v1, config: /config/dirs.yaml, kind: Command}' | processes
    lithos_check -C "$L/master.yaml"
    [ "$(inside dirs | xargs)" = '/tmp/a 755 1 /tmp/a/b 750 1' ]
    script dirs 'volumes: {/tmp: !Tmpfs {subdirs: {../etc/x: {}}}}' < /dev/null
    run ! lithos_check -C "$L/master.yaml"
    contains "$output" subdirs
}
