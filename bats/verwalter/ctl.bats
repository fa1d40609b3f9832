# verwalter_ctl: a cluster seen and steered from the command line.
# bats file_tags=ranges
load verwalter.bash

setup() {
    setup_verwalter
    mkdir -p bin conf/scheduler/v1 conf/templates/note/v1 conf/runtime
    cp "$(command -v verwalter)" bin/verwalter_ctl
    printf '%s\n' 'templates: {note: note.trm}' 'commands:' "- !Copy {src: '{{ files.note }}', dest: '$PWD/note', mode: 0644}" \
        > conf/templates/note/v1/note.render.yaml
    echo '{{ text }}' > conf/templates/note/v1/note.trm
    cat > conf/scheduler/v1/main.lua <<'LUA'
return { scheduler = function(state)
    local parent, answers = state.parents[1] or { text = "one" }, {}
    local text = parent.text
    for id, action in pairs(state.actions) do
        text = action.button.text
        answers[id] = { was = parent.text }
    end
    local nodes = { [state.current_host] = { roles = { a = { text = text } } } }
    return { text = text, nodes = nodes, roles = { a = { template = "note/v1", version = "v1" } }, changes = { "text is " .. text } }, nil, answers
end }
LUA
    agent 1
}

teardown() { end_verwalter; }

daemon() {
    mkdir -p lib log
    start_verwalter "$@"
    eventually grep -qx one note
    eventually is_applied
}

# The renderer writes the note before the daemon records the role as applied.
is_applied() {
    local token=()
    [ ! -e key ] || token=(-H "$(token_header key)")
    curl -fsS --max-time 5 "${token[@]}" "http://$NET.1:8379/v1/status.gron" | grep -Fx 'json.own_roles[0].state = "applied"'
}

ctl() { bin/verwalter_ctl "$1" --node "$NET.1" "${@:2}"; }

@test "the commands are also subcommands of verwalter, with options before or after them" {
    daemon
    eventually verwalter status --node "$NET.1"
    run -0 verwalter --node "$NET.1" roles
    [ "$output" = "$(ctl roles)" ]
    rm note
    verwalter render a --node "$NET.1"
    eventually grep -qx one note
    run -0 verwalter render --check-dir conf/templates/note/v1 '{"role": "a", "text": "checked"}'
    [[ "$output" == *checked* ]]
    run -0 verwalter plan --config-dir conf "$NET.1"
}

@test "a cluster is shown, told what to do, and set back" {
    daemon
    eventually ctl status
    run -0 ctl status
    [[ "$output" == *'Leader '*' n1'*'Nodes '*'1 of 1 up'*'Role a '*' applied'* ]]
    run -0 ctl roles
    [ "${lines[1]}" = 'a     v1       1 of 1' ]
    run -0 ctl nodes
    [ "${lines[1]}" = 'n1    up, leader  0       a' ]
    [ "$(ctl roles --json | python3 -c 'import json, sys; print(json.load(sys.stdin)[0]["nodes"]["n1"]["state"])')" = applied ]
    run -0 ctl action a write text=two
    [[ "$output" == *'"was": "one"'* ]]
    eventually grep -qx two note
    eventually is_applied
    run -10 ctl diff
    [ "${lines[1]}" = '    text: "one" -> "two"' ]
    run -10 ctl action --dry-run a write text=three
    [ "$output" = $'text is three\n~ n1  a\n    text: "two" -> "three"' ]
    run -0 ctl action --dry-run a write text=two
    run -1 ctl action --dry-run '{}'
    [[ "$output" == *main.lua:5* ]]
    sleep 1
    grep -qx two note
    run -0 ctl diff "$(ctl diff list | head -n 1)" "$(ctl diff list | tail -n 1)"
    ctl restore a
    eventually grep -qx one note
    run -0 ctl status
    [[ "$output" == *'restored to an earlier state'* ]]
    ctl render a --all
    eventually grep -qx two note
    ctl logs | grep -q ': text is two$'
    run -1 ctl rollback hourly-none
    [[ "$output" == *'no such schedule backup'* ]]
    eventually ctl rollback "$(ctl diff list | head -n 1)"
    eventually grep -qx one note
    sleep 1
    run -0 ctl diff "$(ctl diff list | head -n 1)"
    ctl logs a | grep -q '^Role "a" is applied$'
}

@test "what the scheduler says cannot control the terminal" {
    sed -i 's/changes = { /&"\\27[2J\\194\\155", /' conf/scheduler/v1/main.lua
    grep -q '27\[2J' conf/scheduler/v1/main.lua
    daemon
    eventually ctl status
    for words in status roles nodes 'diff list' logs 'action --dry-run a write text=two' 'action a write text=\e[2J' diff; do
        # shellcheck disable=SC2086
        ctl $words >> all 2>&1 || true
    done
    grep -q 2J all
    if LC_ALL=C grep -aq $'\e\|\302\233' all; then cat -v all; false; fi
}

@test "a log is followed" {
    daemon
    ctl logs -f a > seen 3>&- &
    DAEMONS+=($!)
    eventually grep -q 'Role "a" is applied' seen
    ctl action a write text=three
    eventually grep -q '^three$' seen
}

@test "what cannot be done is one sentence" {
    run -1 bin/verwalter_ctl status --node "$NET.1"
    [[ "$output" == *"$NET.1:8379"*refused* ]]
    [ "${#lines[@]}" = 1 ]
    daemon
    run -1 ctl restore nope
    [[ "$output" == *'role "nope" is not scheduled'* ]]
    run -1 ctl logs nope
    [[ "$output" == *'no such log'* ]]
    run -1 ctl balance nope
    [[ "$output" == *'unknown role'* ]]
    run -2 bin/verwalter_ctl destroy
    run -1 ctl action a
    [[ "$output" == *'ROLE ACTION'* ]]
}

@test "with a key only those change something who have it; the key is changed while all goes on" {
    (umask 077; echo 'the first secret of all' > key; echo 'another secret than that' > other)
    daemon --cluster-key key
    run -1 ctl action a write text=two
    [[ "$output" == *'requires a login'* ]]
    run -1 ctl action a write text=two --cluster-key other
    [[ "$output" == *'different cluster key'* ]]
    ctl action a write text=two --cluster-key key
    eventually grep -qx two note
    # The page keeps what is in this address. As a cookie it would go to all ports of the machine, and is worth nothing.
    address=$(ctl login --cluster-key key)
    [[ "$address" == "http://$NET.1:8379/#pass="* ]]
    press() { curl -s -o answer -w '%{http_code}' "http://$NET.1:8379/v1/force_render_all" -X POST "$@"; }
    [ "$(press)" = 401 ]
    [ "$(press -H "Cookie: pass=${address#*=}")" = 401 ]
    [ "$(press -H "Cluster-Login: ${address#*=}")" = 200 ]
    cp -p other key.new
    eventually ctl render a --cluster-key other
    ctl render a --cluster-key key
    mv key key.old && mv key.new key && rm key.old
    gone() { ! ctl render a --cluster-key "$1"; }
    (umask 077; echo 'the first secret of all' > first)
    eventually gone first
    ctl render a --cluster-key other
    run -0 ctl status --cluster-key other
}

@test "every request that changes something needs the key, and pages of other sites can make none" {
    (umask 077; echo 'the first secret of all' > key)
    daemon --cluster-key key
    run python3 "$VAGGA_BATS/fixtures/strangers.py" "$NET.1:8379" "$(cantal read-token --cluster-key key)" /v1/api /v1/graphql
    [ "$status" -eq 0 ] || { echo "$output"; false; }
    [[ "$output" =~ ^([0-9]+)\ requests ]]
    [ "${BASH_REMATCH[1]}" -ge 7 ]
}

# record TO: requests to port 9999 are seen on their way there, in the directory seen.
record() {
    rm -rf seen && mkdir seen
    "$VAGGA_BATS/fixtures/recorder.py" "$NET.1:9999" "$1" seen 3>&- &
    DAEMONS+=($!)
    eventually test -e seen/ready
}
again() { "$VAGGA_BATS/fixtures/recorder.py" --again "$1" "$2"; }

@test "a signed request counts once, in verwalter and cantal, and needs a challenge" {
    (umask 077; echo 'the first secret of all' > key)
    daemon --cluster-key key
    record "$NET.1:8379"
    bin/verwalter_ctl render a --node "$NET.1:9999" --cluster-key key
    # The first one has got a challenge.
    [[ "$(again seen/1 "$NET.1:8379")" == *401*'WWW-Authenticate: Cluster '* ]]
    grep -aq '^authorization: Cluster ' seen/2
    [[ "$(again seen/2 "$NET.1:8379")" == *401*'was already used'* ]]
    # A signature with an expiry time in place of the challenge could be replayed.
    cat > sign.py <<'PY'
import hashlib, sys, time
end = int(time.time()) + 60
key = hashlib.blake2b(b"the first secret of all").digest()
code = hashlib.blake2b(f"{end} POST {sys.argv[1]}\n{sys.argv[2]}".encode(), key=key, digest_size=16, person=b"verwalter-http")
print(f"Authorization: Cluster {end}.{code.hexdigest()}")
PY
    replayable() { curl -s "$1$2" -d "$3" -H "$pass" -H 'Content-Type: application/json'; }
    pass=$(python3 sign.py /v1/render/a null)
    [[ "$(replayable "$NET.1:8379" /v1/render/a null)" == *'must sign the challenge'* ]]
    # The same for the other daemon.
    agent 2 --cluster-name shop --cluster-key key
    kill "${DAEMONS[-1]}" && wait "${DAEMONS[-1]}" || true
    record "$(at 2)"
    cantal add-host --agent "$NET.1:9999" --cluster-key key "$(at 3)"
    [[ "$(again seen/2 "$(at 2)")" == *401*'was already used'* ]]
    pass=$(python3 sign.py /v2/peers "{\"addr\": \"$(at 3)\"}")
    [[ "$(replayable "$(at 2)" /v2/peers "{\"addr\": \"$(at 3)\"}")" == *'must sign the challenge'* ]]
}

@test "the read token shows what runs where, and no variable, log or request" {
    (umask 077; echo 'the first secret of all' > key)
    daemon --cluster-key key
    ctl action a write text=sesame --cluster-key key
    eventually grep -qx sesame note
    address=$(ctl login --cluster-key key)
    other() { curl -s -H "$(token_header key)" "http://$NET.1:8379/v1/$1" "${@:2}"; }
    ask() { other "$1" -H "Cluster-Login: ${address#*=}"; }
    # Everything that can be read, by the list that the daemon has of itself.
    closed=0
    while read -r path; do
        path=${path//'{role}/{file}'/a/latest} path=${path//'{stream}/{file}'/changes/latest}
        path=${path//'{name}'/$(ctl diff list --cluster-key key | head -n 1)}
        answer=$(other "$path")
        [[ "$answer" != *sesame* ]] || { echo "$path: $answer"; return 1; }
        [[ "$answer" != *'this request requires the cluster key'* ]] || closed=$((closed + 1))
    done < <(ask api | python3 -c 'import json, sys
for route in json.load(sys.stdin):
    path = route["path"].removesuffix(".*")
    if route["method"] == "GET" and path.startswith("/v1/"): print(path[4:])')
    [ "$closed" -ge 7 ]
    [[ "$(other graphql -d '{"query": "{status{schedule{data}}}"}')" == *'"version":"v1"'* ]]
    [[ "$(other graphql -d '{"query": "{status{schedule{data}}}"}')" != *sesame* ]]
    [[ "$(other schedule)" == *'"template":"note/v1"'* ]]
    [[ "$(ask log/role/a/latest)" == *sesame* && "$(ask schedule)" == *sesame* ]]
    # What fails quotes values: a command by its output, a scheduler by its error.
    printf '%s\n' 'templates: {note: note.trm}' 'commands: [!Sh "cat {{ files.note }}; exit 1"]' > conf/templates/note/v1/note.render.yaml
    has() { ask status.gron | grep -q "$1.*sesame"; }
    within 30 has 'own_roles.*error'
    echo 'return { scheduler = function() error("sesame") end }' > conf/scheduler/v1/main.lua
    within 30 has errors.scheduler
    [[ "$(other status)" == *'"state":"failed"'* && "$(other status)" == *'"scheduler":"the details require the cluster key'* && "$(other status)" != *sesame* ]]
    run ctl status --cluster-key key
    [[ "$output" == *sesame* ]]
    [ -z "$(find lib* log* -type f -perm /o+r ! -name '*.log' -exec grep -l sesame {} +)" ]
}

@test "pages of other names are refused to browsers; those of the operators are shown" {
    mkdir -p conf/frontend/mine/js
    echo '<p>mine</p>' > conf/frontend/mine/index.html
    echo 'let x' > conf/frontend/mine/js/a.js
    daemon --default-frontend mine
    page() { curl -s "http://$NET.1:8379$1" "${@:2}"; }
    [ "$(page /)" = '<p>mine</p>' ]
    [ "$(page /some/role)" = '<p>mine</p>' ]
    [ "$(page /~mine/js/a.js)" = 'let x' ]
    page /logs | grep -q logs.js
    page /v1/nope | grep -q '/v1/nope: not found'
    page /v1/status -H 'Host: evil.example:8379' -H 'Accept-Language: en' | grep -q 'not an allowed host name for this server'
    page /v1/status -H 'Host: alias.example:8379' | grep -q '"hostname"'
}

@test "the scheduler gets the measurements that its schedule asks for" {
    cat > conf/scheduler/v1/main.lua <<'LUA'
return { scheduler = function(state)
    local own = state.metrics[state.current_id]
    return {
        text = own and own["node.memory"].type or "one",
        query_metrics = { rules = { ["node.memory"] = {
            series = { source = "Fine", condition = { "Eq", "metric", "memory.MemTotal" } }, extract = { "Tip" }, functions = {},
        } } },
        nodes = { [state.current_host] = { roles = { a = { template = "note/v1", text = "one" } } } },
    }
end }
LUA
    daemon
    measured() { curl -s "http://$NET.1:8379/v1/schedule.gron" | grep -q 'data.text = "multi_tip"'; }
    within 60 measured
}

@test "an action that the toolbox does not handle, or that names an unknown role, fails" {
    cat > conf/scheduler/v1/main.lua <<'LUA'
local cluster = require "toolbox/cluster"
return { scheduler = function(state)
    local plan = cluster.plan(state)
    plan:role("a", { template = "note/v1", text = "one" })
    plan:spread("a", "web", 1)
    return plan:schedule()
end }
LUA
    daemon
    run -1 ctl action a restart
    [[ $output == *'unknown action "restart"'* ]]
    run -1 ctl action b balance
    [[ $output == *'unknown role "b"'* ]]
    run -0 ctl action a balance
    [[ $output == *'the schedule did not change; either nothing needed to change or the scheduler ignores this action' ]]
}
