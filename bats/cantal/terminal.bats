# The program `cantal`.
# bats file_tags=ranges,quick
load cantal.bash

setup() { setup_cantal; }
teardown() {
    [ -z "${PROGRAM:-}" ] || kill "$PROGRAM" 2>/dev/null
    end_cantal
}

ask() { cantal "$1" --agent "$(at 1)" "${@:2}"; }

@test "the machine, its metrics and its cluster are shown" {
    agent 1 --interval 200 --cluster-name shop
    agent 2 --cluster-name shop --join "$(at 1)"
    eventually holds 1 /v2/status 'a["num_peers"] == 1 and a["time"] - a["startup_time"] > 2000'
    ask top > top
    grep -qE '^n1 +load average [0-9.]+ +[0-9]+ processes$' top
    grep -qE "^ *[0-9.]+ +[0-9.]+[KM]iB +${AGENTS[0]}  cantal-agent --host" top
    ask top --json | python3 -c 'import json, sys; assert json.load(sys.stdin)["processes"][0]["process"]["pid"]'
    ask query memory.MemTotal | grep -qE '^ +[0-9.]+[GT]iB  metric=memory.MemTotal$'
    ask query 'cpu.*' --rate --sum --last 5s --json | python3 -c 'import json, sys; assert len(json.load(sys.stdin)["series"]) == 1'
    [ "$(ask query net.interface.rx.bytes interface=lo | wc -l)" = 1 ]
    ask watch uptime | grep -q '█'
    ask peers | grep -qE "^alive .* $(at 2) +n2$"
    run -1 ask query 'cpu('
    [ "$output" = 'cantal: "^(?:cpu()$" is not a valid regular expression: unclosed group' ]
    [ "$(ask query nosuch 2>&1)" = 'no matching series; check the metric name and labels' ]
    run -1 cantal qeury cpu
    [ "${lines[0]}" = "\"qeury\" is not a command, an existing file or a process ID (did you mean cantal query?)" ]
}

@test "metric files are shown without an agent" {
    printf 'counter 8: {"group": "web"}\nlevel 8 signed: {}\nlevel 8 float: {}\nstate 16: {"state": "w"}' > app.meta
    python3 -c 'import struct, sys; sys.stdout.buffer.write(struct.pack("=QqdQ8s", 97, -2, 68.5, 17, b"sql"))' > app.values
    diff <(cantal app.values) - <<'T'
app.values: {"group": "web"} Counter(97)
app.values: {} Integer(-2)
app.values: {} Float(68.5)
app.values: {"state": "w"} State((17, "sql"))
T
    CANTAL_PATH=$PWD/app sleep 1000 3>&- &
    PROGRAM=$!
    # Until the shell has become the program.
    eventually cantal "$PROGRAM"
    [ "$(cantal "$PROGRAM" | head -n 1)" = "$PROGRAM: {\"group\": \"web\"} Counter(97)" ]
    run -1 --separate-stderr cantal app.values nosuch
    [ "${#lines[@]}" = 4 ]
    [ "$stderr" = "\"nosuch\" is not a command, an existing file or a process ID" ]
    cantal show --json app.values | python3 -c 'import json, sys; assert json.load(sys.stdin)[0] == {"of": "app.values", "key": {"group": "web"}, "value": 97}'
}

@test "what metric files say cannot control the terminal" {
    printf 'counter 8: {"a": "\302\2332J"}' > app.meta
    python3 -c 'import struct, sys; sys.stdout.buffer.write(struct.pack("=Q", 97))' > app.values
    [ "$(cantal app.values)" = 'app.values: {"a": "\u009b2J"} Counter(97)' ]
}

@test "files and processes are shown one after another, also those of programs that were not told where to write" {
    printf 'counter 8: {"metric": "a"}' > one.meta
    printf '\5\0\0\0\0\0\0\0' > one.values
    # As the libraries do without CANTAL_PATH.
    env -u CANTAL_PATH XDG_RUNTIME_DIR="$PWD" python3 -c '
import mmap, os, time
name = "cantal.%d" % os.getpid()
with open(name + ".values", "w+b") as file:
    file.write(bytes([7] + [0] * 7))
    file.flush()
    values = mmap.mmap(file.fileno(), 8)
with open("new", "w") as file:
    file.write("counter 8: {\"metric\": \"b\"}")
os.rename("new", name + ".meta")
time.sleep(1000)' 3>&- &
    PROGRAM=$!
    eventually cantal "$PROGRAM"
    run -1 --separate-stderr cantal one.values "$PROGRAM" nosuch
    [ "$output" = $'one.values: {"metric": "a"} Counter(5)\n'"$PROGRAM: {\"metric\": \"b\"} Counter(7)" ]
    [ "$stderr" = "\"nosuch\" is not a command, an existing file or a process ID" ]
}
