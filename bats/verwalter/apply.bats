# verwalter applies a schedule on one node. The schedule is the file `schedule.json`.
# bats file_tags=ranges,quick
bats_require_minimum_version 1.5.0
load ../wait.bash

setup() {
    cd "$BATS_TEST_TMPDIR" || return 1
    mkdir -p conf/{sandbox,scheduler/v1,runtime} conf/templates/{good,bad}/v1 log store out tmp
    export TMPDIR="$PWD/tmp"
    port=$((20000 + ($$ * 7 + BATS_TEST_NUMBER * 2) % 12000))
    echo 'return { scheduler = function(state) return state.runtime.schedule.text end }' > conf/scheduler/v1/main.lua
    mkdir conf/runtime/schedule
    echo 'image {{ image }}' > conf/templates/good/v1/image.trm
    printf '%s\n' 'templates: {image: image.trm}' 'commands:' \
        "- !Copy {src: \"{{ files.image }}\", dest: \"$PWD/out/{{ role }}\"}" "- !Sh \"echo {{ role }} >> $PWD/runs\"" \
        'on-remove:' "- !Sh \"rm -f $PWD/out/{{ role }}\"" > conf/templates/good/v1/a.render.yaml
    printf '%s\n' 'commands:' "- !Sh \"echo {{ role }} >> $PWD/runs; test -e $PWD/mended\"" > conf/templates/bad/v1/a.render.yaml
    cat > agent.py <<'PY'
import http.server, sys
class Agent(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header('Content-Length', '13')
        self.end_headers()
        self.wfile.write(b'{"peers": []}')
    def log_message(self, *args): pass
http.server.HTTPServer(('127.0.0.1', int(sys.argv[1])), Agent).serve_forever()
PY
    python3 agent.py $((port + 1)) 3>&- &
    agent=$!
}

teardown() {
    stop
    kill "$agent" && wait "$agent" || true
}

begin() {
    verwalter --config-dir conf --storage-dir store --log-dir log --hostname h --port "$port" --debug-force-leader \
        --cantal "127.0.0.1:$((port + 1))" --override-machine-id 11111111111111111111111111111111 2>> err 3>&- &
    daemon=$!
}

stop() {
    [ -n "${daemon:-}" ] || return 0
    kill "$daemon"
    wait "$daemon" || true
    daemon=''
}

# schedule ROLE TEMPLATE IMAGE…
schedule() {
    local roles=''
    while [ $# -gt 0 ]; do
        roles="$roles${roles:+,}\"$1\":{\"template\":\"$2/v1\",\"image\":\"$3\"}"
        shift 3
    done
    printf '{"nodes":{"h":{"roles":{%s}}}}' "$roles" > conf/runtime/schedule/.new
    mv conf/runtime/schedule/.new conf/runtime/schedule/text.txt
}

# Waits until a command holds.
until_holds() {
    within 45 "$@" || { cat err; tail -n 20 log/*/latest; return 1; }
}
says() { [ "$(cat "out/$1" 2> /dev/null)" = "image $2" ]; }
runs() { grep -c "^$1$" runs; }
at_least() { [ "$(runs "$1")" -ge "$2" ]; }

@test "roles follow the schedule; one that fails is tried again and holds up nobody" {
    schedule bad bad 1 good good 1
    begin
    until_holds says good 1
    until_holds at_least bad 1
    schedule bad bad 1 good good 2
    until_holds says good 2
    until_holds at_least bad 2
    until_holds at_least good 2
    [ "$(runs good)" = 2 ]
    touch mended
    until_holds grep -q '^Role "bad" is applied$' log/bad/latest
    grep -q '^ERROR: role "bad" is not applied$' log/bad/latest
}

@test "a restart renders each role once, and removes those that are gone meanwhile" {
    schedule one good 1 two good 1 three good 1
    begin
    until_holds says one 1
    until_holds says two 1
    until_holds says three 1
    for role in one two; do until_holds at_least "$role" 1; done
    schedule one good 1 two good 1
    until_holds test ! -e out/three
    stop
    schedule one good 1
    begin
    until_holds test ! -e out/two
    until_holds at_least one 2
    until_holds test ! -e store/roles/two.json
    sleep 3
    [ "$(runs one)" = 2 ]
    [ "$(runs two)" = 1 ]
    [ "$(ls store/roles)" = one.json ]
    [ -z "$(ls -A tmp)" ]
}
