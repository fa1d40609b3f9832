# Numbers that programs publish in files.
# bats file_tags=ranges
load cantal.bash

setup() {
    setup_cantal
    PROGRAMS=()
}
teardown() {
    for pid in "${PROGRAMS[@]}"; do kill "$pid" 2>/dev/null; done
    end_cantal
}

# program PREFIX: something whose files are there.
program() {
    env CANTAL_PATH="$1" CANTAL_APPNAME=shop sleep 1000 3>&- &
    PROGRAMS+=($!)
    eventually grep -qx sleep "/proc/$!/comm"
}
# files PREFIX: a counter of 1000, a level of -2, and the state `sql`.
files() {
    python3 - "$1" <<'PY'
import struct, sys
values = struct.pack("=QqQ56s", 1000, -2, 1700000000000, b"sql")
open(sys.argv[1] + ".values", "wb").write(values)
open(sys.argv[1] + ".meta", "w").write('''counter 8: {"group": "web", "metric": "requests", "pid": "1", "cgroup": "system.bank"}
level 8 signed: {"group": "web", "metric": "queue"}
state 64: {"state": "web.worker"}
''')
PY
}
mine() { holds 1 /all_metrics.json "[m['value'] for m in a['metrics'] if m['key'].get('pid') == '$1' and m['key'].get('group') == 'web'$2]"; }

# Root sees more of others.
# bats test_tags=refused,quick
@test "the metric files of a program are read" {
    files "$PWD/app"
    program "$PWD/app"
    agent 1 --interval 200
    eventually mine "${PROGRAMS[0]}" " and m['value'] == 1000"
    mine "${PROGRAMS[0]}" " and m['value'] == -2"
    holds 1 /all_metrics.json "[s for s in a['states'] if s['text'] == 'sql' and s['since'] == 1700000000000]"
    # Whose a number is says the agent, not the file.
    holds 1 /all_metrics.json "not [m for m in a['metrics'] if m['key'].get('cgroup') == 'system.bank']"
}

@test "files that a program makes later are found, and replaced ones, too" {
    program "$PWD/app"
    agent 1 --interval 200
    eventually holds 1 /v2/status 'a["time"] - a["startup_time"] > 1000'
    files "$PWD/app"
    eventually mine "${PROGRAMS[0]}" " and m['value'] == 1000"
    python3 -c 'import struct; open("new", "wb").write(struct.pack("=QqQ56s", 2000, 1, 0, b""))'
    mv new app.values
    eventually mine "${PROGRAMS[0]}" " and m['value'] == 2000"
}

@test "pipes, links, endless files and odd names stall nothing" {
    files "$PWD/good"
    for name in pipe link huge device $'caf\xe9'; do
        files "$PWD/$name"
        rm "$name.values"
        program "$PWD/$name"
    done
    mkfifo pipe.values
    rm pipe.meta && mkfifo pipe.meta
    cp good.values secret.values
    ln -s "$PWD/secret.values" link.values
    truncate -s 1T huge.values
    ln -s /dev/zero device.values
    files "$PWD/"$'caf\xe9'
    program "$PWD/good"
    agent 1 --interval 200
    eventually mine "${PROGRAMS[5]}" " and m['value'] == 1000"
    eventually mine "${PROGRAMS[4]}" " and m['value'] == 1000"
    holds 1 /v2/status 'a["applications"] >= 3 and a["scan_duration"] < 1000'
    run ! mine "${PROGRAMS[0]}" ''
    run ! mine "${PROGRAMS[1]}" ''
    run ! mine "${PROGRAMS[3]}" ''
}

# Written by hand, and by the libraries for Python, Rust and Go.
@test "descriptions of all kinds give the values that they should, and wrong ones none" {
    agent 1 --interval 200
    python3 - "http://$(at 1)/all_metrics.json" <<'PY'
import json, os, struct, subprocess, sys, time, urllib.request
u, i, f = (lambda *n: struct.pack("=%dQ" % len(n), *n)), (lambda n: struct.pack("=q", n)), (lambda n: struct.pack("=d", n))
state = lambda since, text, size=56: u(since) + text.ljust(size, b"\0")
a, b, c = [b'{"metric": "%s"}' % name for name in (b"a", b"b", b"c")]
both = {"a": 1, "b": 2}
# Description, values, what there is to see.
cases = [
    (b"counter 8: " + a + b"\ncounter 8: " + b, u(1, 2), both),
    (b"counter 8: " + a + b"\r\n  counter 8 :" + b + b" \r\n", u(1, 2), both),
    (b"counter 8: " + a + b"\ncounter 8: " + b, u(1, 2)[:12], {}),
    (b"counter 8: " + a + b"\nstate 64: " + b, u(1) + bytes(32), {}),
    (b"counter 8: " + a + b"\n\ncounter 8: " + b, u(1, 2), {}),
    (b"counter  8: " + a, u(1), {}),
    (b"level 8: " + a + b"\ncounter 8: " + b, u(1, 2), {}),
    (b"counter 8", u(1), {}),
    (b"counter 300: " + a, bytes(300), {}),
    (b"counter 8: " + a + b"\npad 70000", bytes(70008), {}),
    (b"counter 4: " + a + b"\ncounter 8: " + b, u(1)[:4] + u(2), both),
    (b"level 8 unsigned: " + a + b"\ncounter 8: " + b, u(1, 2), both),
    (b"counter 8: " + a + b"\nhisto 16: " + c + b"\ncounter 8: " + b, u(1, 7, 7, 2), both),
    (b"state 8: " + a + b"\nstate 9: " + b, u(7, 5) + b"x", {"b": (5, "x")}),
    (b"counter 8: " + a + b"\npad 100", u(1), {"a": 1}),
    (b"counter 8: " + a, u(1).ljust(4096, b"\0"), {"a": 1}),
    (b"counter 8: {}", u(1), {None: 1}),
    (b"", b"", {}),
    # Keys that are no texts hide their own field only; bytes that are not UTF-8 hide nothing.
    (b"counter 8: 5\ncounter 8: null\ncounter 8: [1]\ncounter 8: " + b'{"metric": {"x": "y"}}\ncounter 8: {"metric": 5}\ncounter 8: ' + a,
     u(0, 0, 0, 0, 0, 1), {"a": 1}),
    (b"counter 8: " + b"[" * 10000 + b"]" * 10000 + b'\ncounter 8: {"metric": "\\ud800"}\ncounter 8: ' + a, u(0, 0, 1), {"a": 1}),
    (b'counter 8: {"metric": "\xff"}\ncounter 8: ' + a, u(1, 1), {"\ufffd": 1, "a": 1}),
    (b"counter 8: " + a + b"\nlevel 8 signed: " + b + b"\nlevel 8 signed: " + c, u(2**64 - 1) + i(-2**63) + i(2**63 - 1),
     {"a": 2**64 - 1, "b": -2**63, "c": 2**63 - 1}),
    (b"level 8 float: " + a + b"\nlevel 8 float: " + b + b"\nlevel 8 float: " + c, f(float("nan")) + f(float("-inf")) + f(0.75),
     {"a": None, "b": None, "c": 0.75}),
    (b"state 16: " + a + b"\nstate 16: " + b + b"\nstate 16: " + c, state(5, b"12345678", 8) + state(5, b"\xffsql", 8) + state(0, b"old", 8),
     {"a": (5, "12345678"), "b": (5, "\ufffdsql"), "c": (0, "old")}),
    # Python, Rust, Go.
    (b"counter 8: " + a + b"\nlevel 8 signed: " + b + b"\npad 48\nstate 64: " + c, u(1) + i(2) + bytes(48) + state(5, b"sql"),
     {"a": 1, "b": 2, "c": (5, "sql")}),
    (b'counter 8: {"metric":"a"}\nlevel 8 signed: {"metric":"b"}\n', (u(1) + i(2)).ljust(4096, b"\0"), both),
    (b'counter 8: {"metric":"a"}\nlevel 8 signed: {"metric":"b"}\n', u(1) + i(2), both),
]
programs = []
for number, (meta, values, _) in enumerate(cases):
    for ending, content in (".values", values), (".meta", meta):
        with open("%d%s" % (number, ending), "wb") as file:
            file.write(content)
    programs.append(subprocess.Popen(["sleep", "1000"], env=dict(os.environ, CANTAL_PATH=os.path.abspath(str(number))), close_fds=True))

def seen():
    answer = json.load(urllib.request.urlopen(sys.argv[1], timeout=5))
    found = {str(program.pid): {} for program in programs}
    kernel = {"rss", "vsize", "swap", "num_threads", "user_time", "system_time", "read_bytes", "write_bytes"}
    for one in answer["metrics"]:
        if one["key"].get("pid") in found and one["key"].get("metric") not in kernel:
            found[one["key"]["pid"]][one["key"].get("metric")] = one["value"]
    for one in answer["states"]:
        if one["key"].get("pid") in found:
            found[one["key"]["pid"]][one["key"]["metric"]] = (one["since"], one["text"])
    return [found[str(program.pid)] for program in programs]

try:
    expected = [case[2] for case in cases]
    for _ in range(50):
        if (last := seen()) == expected:
            break
        time.sleep(0.2)
    wrong = [(case, found) for case, found in zip(cases, last) if case[2] != found]
    assert not wrong, wrong
    # The program that reads files itself agrees; it also prints what has an odd key.
    for number, (meta, values, expected) in enumerate(cases):
        shown = subprocess.run(["cantal", "show", "--json", "%d.values" % number], capture_output=True)
        found = [one for one in json.loads(shown.stdout) if type(one["key"]) is dict and type(one["key"].get("metric")) in (str, type(None))]
        assert len(found) == len(expected), (meta, found)
        assert shown.returncode == (not expected and meta != b""), (meta, shown)
finally:
    for program in programs:
        program.kill()
        program.wait()
PY
}

@test "paths are those of the process, and workers with one file are one program" {
    for name in relative slash dots.1.2 shared odd; do files "$PWD/$name"; done
    program "${PWD#/}/relative"
    program "$PWD/slash//"
    program "$PWD/dots.1.2"
    for _ in 1 2 3 4 5; do program "$PWD/shared"; done
    CANTAL_PATH=$PWD/odd CANTAL_APPNAME=café sleep 1000 3>&- &
    PROGRAMS+=($!)
    printf 'counter 8: {}\n\ncounter 8: {}' > wrong.meta
    program "$PWD/wrong"
    agent 1 --interval 200
    for n in 0 1 2 3 8; do eventually mine "${PROGRAMS[n]}" " and m['value'] == 1000"; done
    for n in 4 5 6 7; do run ! mine "${PROGRAMS[n]}" ''; done
    run ! mine "${PROGRAMS[8]}" " and 'appname' in m['key']"
    # A line about what is wrong, not one for each look.
    sleep 0.6
    [ "$(grep -c 'CANTAL_APPNAME must contain only ASCII' 1.log)" = 1 ]
    [ "$(log_lines 1)" = 1 ]
}

# bats test_tags=root,quick
@test "programs in containers have their files there" {
    mkdir inside here
    files "$PWD/good"
    # shellcheck disable=SC2016 # The inner shell has a file system of its own.
    unshare --mount --propagation private sh -c 'mount -t tmpfs tmpfs inside && cp good.* inside && CANTAL_PATH=$PWD/inside/good exec sleep 1000' 3>&- &
    PROGRAMS+=($!)
    # The same file under another name.
    files "$PWD/here/app"
    program "$PWD/here/app"
    mkdir there
    # shellcheck disable=SC2016
    unshare --mount --propagation private sh -c 'mount --bind here there && CANTAL_PATH=$PWD/there/app exec sleep 1000' 3>&- &
    PROGRAMS+=($!)
    agent 1 --interval 200
    eventually mine "${PROGRAMS[0]}" " and m['value'] == 1000"
    [ ! -e inside/good.values ]
    eventually mine "${PROGRAMS[1]}" " and m['value'] == 1000"
    run ! mine "${PROGRAMS[2]}" ''
}

# bats test_tags=root,young
@test "a program that gets the number of a dead one has none of its numbers" {
    [ -w /proc/sys/kernel/ns_last_pid ] || skip 'this kernel does not let numbers be chosen'
    files "$PWD/app"
    program "$PWD/app"
    agent 1 --interval 200
    local first=${PROGRAMS[0]}
    eventually mine "$first" " and m['value'] == 1000"
    kill "$first"
    wait "$first" || true
    local other=0
    for _ in $(seq 20); do
        echo $((first - 1)) > /proc/sys/kernel/ns_last_pid
        sleep 1000 3>&- &
        other=$!
        PROGRAMS+=("$other")
        [ "$other" != "$first" ] || break
    done
    [ "$other" = "$first" ] || skip 'others were quicker'
    eventually holds 1 /all_metrics.json "[m for m in a['metrics'] if m['key'].get('pid') == '$first' and m['key']['metric'] == 'rss']"
    # Its own numbers are newer than the last of the dead.
    eventually holds 1 /all_metrics.json "(lambda t: max(t[1]) < max(t[0]))([[m['time'] for m in a['metrics'] if m['key'].get('pid') == '$first' \
        and ('group' in m['key']) == is_old] for is_old in (False, True)])"
}

# bats test_tags=root
@test "a program on a network disk is read, and one that does not answer stops nothing" {
    [ -c /dev/fuse ] || skip "this machine has no FUSE"
    mkdir there disk
    files "$PWD/there/far"
    files "$PWD/near"
    cat > alone <<'B'
ip link set lo up
python3 "$1" there disk > disk.log 3>&- &
disk=$!
until [ -s disk.log ]; do kill -0 $disk || exit 1; sleep 0.1; done
CANTAL_PATH=$PWD/disk/far sleep 1000 & far=$!
cantal-agent -c none -i 200 2> log &
shown() { cantal query requests --json | grep -q "\"pid\":\"$1\""; }
count() { cantal query requests pid=$1; }
eventually shown $far
[[ $(count $far) == *' 1000  '* ]]
# What changes there is seen, too.
python3 -c 'import struct; open("there/far.values", "r+b").write(struct.pack("=Q", 2000))'
eventually eval '[[ $(count $far) == *" 2000  "* ]]'
touch silent
CANTAL_PATH=$PWD/near sleep 1000 & near=$!
within 15 shown $near
for _ in 1 2 3 4 5; do timeout 2 cantal query uptime; sleep 0.5; done
within 15 grep -q "CANTAL_PATH .*far.*: the file system is not responding" log
rm silent
kill $disk
B
    timeout 100 unshare -nmpf --mount-proc --kill-child bash -ex -c 'source "$2"; source ./alone' - \
        "$BATS_TEST_DIRNAME/../fixtures/network_disk.py" "$BATS_TEST_DIRNAME/../wait.bash"
}

@test "numbers that go from one process to another count once for Prometheus" {
    printf 'counter 8: {"group": "shared", "metric": "sent", "test": "%s"}\n' "$NET" > shared.meta
    printf '\7\0\0\0\0\0\0\0' > shared.values
    for _ in 1 2; do
        CANTAL_PATH=$PWD/shared sleep 1000 3>&- &
        AGENTS+=($!)
    done
    agent 1 --interval 500
    shown() { get 1 /metrics | grep -F "test=\"$NET\"" > shown; }
    eventually shown
    first=$(grep -oP 'pid="\K[0-9]+' shown | head -n 1)
    kill "$first"
    other() { shown && grep -qv "pid=\"$first\"" shown; }
    within 30 other
    [ "$(wc -l < shown)" = 1 ]
}

@test "of one number too many the others are read" {
    python3 -c 'print("\n".join("counter 8: {\"group\": \"web\", \"metric\": \"n%d\"}" % n for n in range(10001)))' > many.meta
    truncate -s 80008 many.values
    program "$PWD/many"
    agent 1 --interval 1000
    within 30 mine "${PROGRAMS[0]}" " and m['key']['metric'] == 'n9999'"
    grep -q 'the first 10000 are read' 1.log
}
