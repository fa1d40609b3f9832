# Container file keys that Compose services need: groups, rlimits, umask, hostnames and PID 1.
# bats file_tags=root,young,long
load lithos.bash
load world.bash

setup() { setup_lithos; }

# refused MESSAGE KEYS…
refused() {
    script s "${@:2}" < /dev/null
    run -1 inside s
    contains "$output" "$1"
}

@test "supplementary groups apply if the sandbox allows them" {
    script s 'supplementary-group-ids: [33, 44]' <<< 'echo $(sed -n s/^Groups://p /proc/self/status)'
    [ "$(inside s)" = '0 33 44' ]
    sed -i 's/^allow-groups.*/allow-groups: [0-40]/' "$L/sandboxes/app.yaml"
    refused 'supplementary-group-ids: 44 is not in' 'supplementary-group-ids: [33, 44]'
}

@test "rlimits apply up to the maximums of the sandbox and the host" {
    printf '%s\n' 'max-fileno: 3000' 'max-rlimits: {memlock: 32768}' | sandbox
    script s 'rlimits: {nofile: {soft: 2000, hard: -1}, memlock: {soft: -1, hard: -1}, rtprio: {soft: 500, hard: 500}}' \
        <<< 'ulimit -Sn; ulimit -Hn; ulimit -l; ulimit -Hr'
    [ "$(inside s | xargs)" = "2000 3000 32 $(ulimit -Hr)" ]
    sandbox < /dev/null
    [ "$(inside s | sed -n 2p)" -ge "$(ulimit -Hn)" ]
    refused 'unknown limit "files"' 'rlimits: {files: {soft: 1, hard: 1}}'
    refused 'rlimits.stack: `soft` exceeds' 'rlimits: {stack: {soft: -1, hard: 1}}'
    refused 'conflicts with fileno-limit' 'rlimits: {nofile: {soft: 9, hard: 9}}' 'fileno-limit: 10'
}

@test "umask replaces the default mask" {
    script s <<< 'umask'
    [ "$(inside s)" = 0022 ]
    script s 'umask: 0o027' <<< 'umask'
    [ "$(inside s)" = 0027 ]
}

@test "aliases and extra names are added to /etc/hosts" {
    printf '%s\n' '192.0.2.1 db.internal db' '192.0.2.2 web # db' > "$L/hosts"
    sandbox <<< "hosts-file: $L/hosts"
    script s 'hosts-file: {aliases: {database: db, lost: none}, extra: {legacy.internal: 192.0.2.7}}' <<< 'tail -n +3 /etc/hosts'
    [ "$(inside s | xargs)" = '192.0.2.7 legacy.internal 192.0.2.1 database' ]
    refused 'is not a hostname' 'hosts-file: {aliases: {"a b": db}}'
}

@test "pid1 changes the program's PID but not its confinement" {
    probe='echo $$ $(cat /proc/$$/comm); grep -E "^(Cap|Seccomp|NoNewPrivs)" /proc/self/status
        stat -c "%n %F %a" /proc/[a-z]*; touch /proc/sys/kernel/hostname 2>&1; true'
    for user in 0 1; do
        script s "user-id: $user" <<< "$probe"
        inside s > usual
        script s "user-id: $user" 'pid1: true' <<< "$probe"
        diff <(sed '1s/^2 /1 /' usual) <(inside s)
    done
    refused 'pid1: cannot be used together' 'pid1: true' 'restart-process-only: true'
}

@test "a pid1 daemon has health checks, lithos exec and a graceful stop" {
    shell web "trap 'echo stopped > /proc/1/fd/1; exit' TERM; httpd -f -p 127.0.0.1:28431 & wait" 'pid1: true' \
        'ready: {tcp: 28431, command: [sh, -c, "echo fine > /dev/stdout"]}'
    echo 'web: {image: img.v1, config: /config/web.yaml}' | processes
    start_tree
    eventually grep -q '"ready":true' "$L/run/knots/app/web.0.exit"
    # Init keeps only CAP_KILL, CAP_SETGID and CAP_SETUID.
    grep -q '^CapPrm:.0*e0$' "/proc/$(knot_of app/web.0)/status"
    [ "$(lithos exec --master "$L/master.yaml" app/web sh -c 'echo hello > /dev/stdout' < /dev/null)" = hello ]
    stop_tree
    grep -qx stopped "$L/log/stderr/app.log"
}

@test "a process can open /dev/stdout after it has switched users" {
    echo 'app:x:7:7::/:/bin/sh' > "$IMAGE/etc/passwd"
    shell s "su app -c 'id -u > /dev/stdout'" 'user-id: 0' 'kind: Command'
    inside s
    grep -qx 7 "$L/log/stderr/app.log"
}
