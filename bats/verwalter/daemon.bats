# The daemon: what it answers, who leads, and what cannot stop it. Machines are loopback addresses of this test.
# bats file_tags=ranges
load verwalter.bash

setup() {
    setup_verwalter
    mkdir -p conf/scheduler/v1 conf/templates/note/v1 conf/runtime
    printf '%s\n' 'templates: {note: note.trm}' 'commands:' "- !Copy {src: '{{ files.note }}', dest: '$PWD/note.{{ role }}', mode: 0644}" \
        > conf/templates/note/v1/note.render.yaml
    echo '{{ text }}' > conf/templates/note/v1/note.trm
    script 'local nodes = {}
        nodes[state.current_host] = { roles = { a = { text = "run" } } }
        return { roles = { a = { template = "note/v1" } }, nodes = nodes }'
}

teardown() { end_verwalter; }

script() { printf 'return { scheduler = function(state) %s end }\n' "$1" > conf/scheduler/v1/main.lua; }

# N [OPTION…]: one that asks the agent at the same address.
daemon() {
    local n=$1
    shift
    mkdir -p "lib.$n" "log.$n"
    verwalter --config-dir conf --storage-dir "lib.$n" --log-dir "log.$n" --host "$NET.$n" --cantal "$(at "$n")" --hostname "n$n" \
        --override-machine-id "$(printf '%032x' "$n")" "$@" 2> "verwalter.$n.log" 3>&- &
    DAEMONS+=($!)
    eventually ask "$n" status
}

ask() { curl -fsS --max-time 5 "http://$NET.$1:8379/v1/$2" "${@:3}"; }
says() { ask "$1" "$2.gron" | grep -qE "^json\.$3\$"; }
post() { ask "$1" "$2" -H 'Content-Type: application/json' -d "$3"; }

# Older kernels: the ends of processes are seen in other ways.
# bats test_tags=refused,quick
@test "one machine leads itself, and does what its scheduler says" {
    agent 1
    daemon 1
    within 30 grep -qx run note.a
    eventually says 1 status 'own_roles\[0\]\.state = "applied"'
    says 1 schedule 'data\.nodes\.n1\.roles\.a\.text = "run"'
    ask 1 log/role/a/latest | grep -q 'Template variables'
    name=$(ask 1 backups | grep -o 'hourly-[^"]*')
    ask 1 "backup/$name" | gunzip | cmp - lib.1/schedule/schedule.json
    curl -fsS -H 'Accept-Encoding: identity' "http://$NET.1:8379/v1/backup/$name" | cmp - lib.1/schedule/schedule.json
    curl -fsS "http://$NET.1:8379/" | grep -q '<script type="module" src="./home.js">'
    kill -TERM "${DAEMONS[0]}"
    wait "${DAEMONS[0]}"
}

@test "a missing scheduler is a warning on a new cluster, and an error once a schedule exists" {
    mv conf/scheduler scheduler
    agent 1
    daemon 1
    eventually says 1 status 'warnings\.scheduler = ".*verwalter new.*'
    eventually says 1 status 'num_errors = 0'
    mv scheduler conf/scheduler
    eventually grep -qx run note.a
    not says 1 status 'warnings\.scheduler = .*'
    mv conf/scheduler scheduler
    eventually says 1 status 'errors\.scheduler_load = .*'
}

@test "commands have the time that --time-limit gives them, and a misspelt key of the schedule is told" {
    echo 'commands: [!Cmd [sleep, "100"]]' > conf/templates/note/v1/note.render.yaml
    agent 1
    daemon 1 --time-limit 1
    within 30 says 1 status 'own_roles\[0\]\.error = .*timeout of 1s.*'
    script 'return { nodes = { n1 = { rolls = { a = {} } } } }'
    within 30 says 1 status 'errors\.schedule = "nodes.n1 has rolls instead of roles.*'
}

# bats test_tags=quick
@test "actions reach the scheduler, and one that breaks it is set aside" {
    agent 1
    script 'local answers = {}
        for id, action in pairs(state.actions) do answers[id] = action.number + 1 end
        return {}, nil, answers'
    daemon 1
    eventually says 1 status 'metrics\.scheduler_succeeded = [1-9][0-9]*'
    [ "$(post 1 wait_action '{"number": 5}')" = 6 ]
    run post 1 wait_action '{"number": "many"}'
    [[ "$output" == *500* ]]
    [ "$(post 1 wait_action '{"number": 7}')" = 8 ]
    run curl -s "http://$NET.1:8379/v1/action" -H 'Origin: http://evil.example' -d '{}'
    [[ "$output" == *'cross-site requests'* ]]
}

@test "a scheduler without end or measure is an error, and the machine goes on to lead" {
    agent 1
    daemon 1
    eventually says 1 status 'fetch_state\.state = "StableLeader"'
    epoch=$(ask 1 election.gron | grep epoch)
    script 'while true do end'
    within 90 says 1 status 'errors\.scheduler = .*(5|16) s.*'
    script 'local all = {} for i = 1, 1e9 do all[i] = ("x"):rep(10000000) .. i end'
    within 90 says 1 status 'errors\.scheduler = .*memory.*'
    [ "$(ask 1 election.gron | grep epoch)" = "$epoch" ]
    script 'return { fine = true }'
    eventually says 1 schedule 'data\.fine = true'
}

# What the toolbox makes of the newest version in runtime/app, for role a on every machine that lives.
versions() {
    mkdir -p conf/runtime/app
    echo 'text: one' > conf/runtime/app/v1.yaml
    script 'local plan = require("toolbox/cluster").plan(state)
        plan:role("a", { template = "note/v1" })
        plan:spread("a", "web", #plan.hosts, {}, { at_most = 1 })
        plan:upgrade("a", state.runtime.app)
        return plan:schedule()'
    # A role without its daemon is one that was stopped.
    echo '{{ node }} {{ text }}{% for name, daemon in daemons %} {{ name }}{% endfor %}' > conf/templates/note/v1/note.j2
    rm conf/templates/note/v1/note.trm
    sed -i "s|note.trm|note.j2|; s|^commands:|&\\n- !Sh 'cat {{ files.note }} >> $PWD/did'|" conf/templates/note/v1/note.render.yaml
}

@test "what cannot be read in runtime/ stays as it was, also after a restart" {
    versions
    agent 1
    daemon 1
    eventually grep -qx 'n1 one web' note.a
    printf 'text: one\n  more: x\n' > conf/runtime/app/v1.yaml
    eventually says 1 status 'errors\.runtime = "runtime/app/v1\.yaml:2:.*the previous content stays active"'
    # Others do not wait for it.
    echo 'text: two' > conf/runtime/app/v2.yaml
    eventually grep -qx 'n1 two web' note.a
    mv conf/runtime conf/away
    eventually says 1 status 'errors\.runtime = "runtime: all files have disappeared.* for 30 s"'
    kill -KILL "${DAEMONS[0]}"
    wait "${DAEMONS[0]}" || true
    daemon 1
    eventually says 1 status 'metrics\.scheduler_succeeded = [1-9][0-9]*'
    mv conf/away conf/runtime
    echo 'text: three' > conf/runtime/app/v3.yaml
    eventually grep -qx 'n1 three web' note.a
    [ -z "$(grep -v ' web$' did)" ]
    # A machine that has never read it knows nothing of it.
    echo 'text: [' > conf/runtime/app/v3.yaml
    rm lib.1/runtime.json
    kill -KILL "${DAEMONS[1]}"
    wait "${DAEMONS[1]}" || true
    daemon 1
    eventually says 1 status 'metrics\.scheduler_succeeded = [1-9][0-9]*'
    says 1 schedule 'data\.nodes\.n1\.roles\.a\.version = "v3"'
    [ -z "$(grep -v ' web$' did)" ]
}

@test "a version that was rolled back is not tried again" {
    versions
    agent 1
    daemon 1
    eventually grep -qx 'n1 one web' note.a
    has_backup() { ask 1 backups | grep hourly-; }
    eventually has_backup
    name=$(ask 1 backups | grep -o 'hourly-[^"]*' | head -n 1)
    echo 'text: two' > conf/runtime/app/v2.yaml
    eventually says 1 schedule 'data\.upgrades\.a\.from = "v2"'
    mkdir bin
    cp "$(command -v verwalter)" bin/verwalter_ctl
    eventually bin/verwalter_ctl rollback "$name" --node "$NET.1"
    eventually grep -qx 'n1 one web' note.a
    kill -KILL "${DAEMONS[0]}"
    wait "${DAEMONS[0]}" || true
    daemon 1
    eventually says 1 status 'metrics\.scheduler_succeeded = [1-9][0-9]*'
    says 1 schedule 'data\.upgrades\.a\.failed = "v2"'
    grep -qx 'n1 one web' note.a
    echo 'text: three' > conf/runtime/app/v3.yaml
    eventually grep -qx 'n1 three web' note.a
}

# bats test_tags=root
@test "with a full log disk a new version comes all the same, and the status says that logs are lost" {
    versions
    agent 1
    mkdir -p lib.1 log.1
    unshare --mount sh -c 'mount -t tmpfs -o size=200k room log.1 && exec "$@"' _ \
        verwalter --config-dir conf --storage-dir lib.1 --log-dir log.1 --host "$NET.1" --cantal "$(at 1)" --hostname n1 \
        --override-machine-id "$(printf '%032x' 1)" 2> verwalter.1.log 3>&- &
    DAEMONS+=($!)
    eventually grep -qx 'n1 one web' note.a
    head -c 1M /dev/zero > "/proc/${DAEMONS[0]}/cwd/log.1/filler" 2>/dev/null || true
    echo "{text: two, more: $(head -c 6000 /dev/zero | tr '\0' x)}" > conf/runtime/app/v2.yaml
    eventually grep -qx 'n1 two web' note.a
    eventually says 1 status 'errors\.logs = "cannot write the deployment logs: No space left.*'
    eventually says 1 schedule 'data\.upgrades\.a\.from = "v2"'
    # A role that is new has not even a folder there; one that is gone is stopped.
    script 'return { nodes = { n1 = { roles = { b = { template = "note/v1", text = "new", daemons = {} } } } } }'
    eventually grep -qx 'n1 new' note.b
    eventually grep -qvx 'n1 .* web' note.a
}

# bats test_tags=root
@test "a machine without a scheduler does not lead, and one that was away for a moment goes on" {
    versions
    cp -r conf conf.3
    rm conf.3/scheduler/v1/main.lua
    # The leader asks cantal for the names of the others.
    mkdir bin
    for program in cantal-agent verwalter; do
        printf '#!/bin/sh\nexec unshare --uts sh -c '\''hostname "$0"; exec "$@"'\'' "n$N" %s "$@"\n' "$(command -v $program)" > "bin/$program"
        chmod +x "bin/$program"
    done
    PATH=$PWD/bin:$PATH
    for N in 1 2 3; do
        export N
        agent "$N" --cluster-name test
    done
    for n in 2 3; do get 1 /v2/peers -d "{\"addr\": \"$(at "$n")\"}"; done
    for n in 1 2 3; do eventually holds "$n" /v2/peers 'len(a["peers"]) == 2'; done
    N=3 daemon 3 --config-dir conf.3
    eventually says 3 status 'errors\.scheduler_load = .*'
    for N in 1 2; do daemon "$N"; done
    for n in 1 2 3; do eventually grep -qx "n$n one web" did; done
    leader=$(ask 3 status.gron | sed -n 's/^json\.leader\.id = .*\(.\)"$/\1/p')
    other=$((3 - leader))
    # The first of DAEMONS is that of 3. Longer than the leader waits for an answer.
    sleep 3
    : > did
    kill -STOP "${DAEMONS[other]}"
    eventually lacks "$leader" "n$other"
    kill -CONT "${DAEMONS[other]}"
    eventually says "$leader" schedule "data\\.nodes\\.n$other\\.roles\\.a\\.version = .*"
    sleep 1
    run ! grep "^n$other" did
    # The leader dies: not the machine without a scheduler takes its place, but the other one.
    kill -KILL "${DAEMONS[leader]}"
    eventually says 3 status "leader\\.id = \".*$other\""
}

lacks() { ! ask "$1" schedule.gron | grep -q "nodes\.$2\."; }

# bats test_tags=quick
@test "three machines agree, and two go on without their leader" {
    for n in 1 2 3; do agent "$n" --cluster-name test; done
    for n in 2 3; do get 1 /v2/peers -d "{\"addr\": \"$(at "$n")\"}"; done
    for n in 1 2 3; do eventually holds "$n" /v2/peers 'len(a["peers"]) == 2'; done
    for n in 1 2 3; do daemon "$n"; done
    for n in 1 2 3; do eventually says "$n" status 'schedule_status = "ok"'; done
    leader=$(ask 1 status.gron | sed -n 's/^json\.leader\.id = .*\(.\)"$/\1/p')
    run -22 post "$((leader % 3 + 1))" action 1
    # On the command line any of them will do.
    mkdir bin
    cp "$(command -v verwalter)" bin/verwalter_ctl
    for n in 1 2 3; do [ "$(bin/verwalter_ctl nodes --node "$NET.$n" | grep -cw up)" = 3 ]; done
    run -1 bin/verwalter_ctl action a press --node "$NET.$((leader % 3 + 1))"
    [[ $output == *'the scheduler handles no actions'* ]]
    bin/verwalter_ctl render a --all --node "$NET.$((leader % 3 + 1))"
    # An agent that was started anew, and finds nobody, makes no cluster of one machine.
    follower=$((leader % 3 + 1))
    epoch=$(ask "$leader" election.gron | grep epoch)
    kill "${AGENTS[follower - 1]}"
    wait "${AGENTS[follower - 1]}"
    agent "$follower" --cluster-name another
    sleep 7
    holds "$follower" /v2/peers 'a["peers"] == []'
    for n in 1 2 3; do [ "$(ask "$n" election.gron | grep epoch)" = "$epoch" ]; done
    kill -KILL "${DAEMONS[leader - 1]}"
    rest=()
    for n in 1 2 3; do [ "$n" = "$leader" ] || rest+=("$n"); done
    for n in "${rest[@]}"; do
        eventually says "$n" status "leader\.id = \".*[^$leader]\""
        eventually says "$n" status 'schedule_status = "ok"'
    done
    # It comes back with its vote and follows.
    daemon "$leader"
    eventually says "$leader" status 'fetch_state\.state = "Replicating"'
    eventually says "$leader" status 'schedule_status = "ok"'
}

@test "what keeps it from starting is one line with the documented code" {
    agent 1
    run -3 --separate-stderr verwalter --config-dir conf --storage-dir nowhere --log-dir . --host "$NET.1" --override-machine-id "$(printf %032d 1)"
    [[ "$stderr" == *nowhere* ]]
    [ "${#stderr_lines[@]}" = 1 ]
    daemon 1
    run -3 --separate-stderr verwalter --config-dir conf --storage-dir lib.1 --log-dir log.1 --host "$NET.1" --override-machine-id "$(printf %032d 1)"
    [[ "$stderr" == *"$NET.1:8379"*'Address already in use'* ]]
    [ "${#stderr_lines[@]}" = 1 ]
    run -2 verwalter --host alpha
}

@test "a scheduler is tried on the present state before it is let loose" {
    mkdir bin
    cp "$(command -v verwalter)" bin/verwalter_plan
    agent 1
    daemon 1
    eventually grep -qx run note.a
    eventually says 1 schedule 'data\.nodes\.n1\.roles\.a\.text = "run"'
    run -0 bin/verwalter_plan --config-dir conf "$NET.1:8379"
    [ "$output" = 'No changes.' ]
    cp -r conf draft
    sed -i 's/"run"/"walk"/; s/{ a = /{ b = {}, a = /' draft/scheduler/v1/main.lua
    run -10 bin/verwalter_plan --config-dir draft "$NET.1:8379"
    [ "${lines[0]}" = '~ n1  a' ]
    [ "${lines[1]}" = '    text: "run" -> "walk"' ]
    [ "${lines[2]}" = '+ n1  b' ]
    grep -qx run note.a
    # The same without a daemon.
    ask 1 scheduler_input > state.json
    run -10 bin/verwalter_plan --config-dir draft --json state.json
    [[ "$output" == *'"what": "added"'* ]]
    echo 'nonsense' > draft/scheduler/v1/main.lua
    run -1 bin/verwalter_plan --config-dir draft state.json
    [[ "$output" == *main.lua:2* ]]
    # It would count instead, but this build has no such schedulers.
    printf '\0asm' > draft/scheduler/v1/scheduler.wasm
    run -1 bin/verwalter_plan --config-dir draft state.json
    [[ "$output" == *'scheduler.wasm: this verwalter was built without WebAssembly support; rebuild it with `make WASM=yes`'* ]]
}

# bats test_tags=root
@test "with a full disk it says so, what is in force stays, and it goes on when there is room again" {
    agent 1
    mkdir -p lib.1
    unshare --mount sh -c 'mount -t tmpfs -o size=64k room lib.1 && exec "$@"' _ \
        verwalter --config-dir conf --storage-dir lib.1 --log-dir . --host "$NET.1" --cantal "$(at 1)" --hostname n1 \
        --override-machine-id "$(printf '%032x' 1)" 2> verwalter.1.log 3>&- &
    DAEMONS+=($!)
    eventually grep -qx run note.a
    # The daemon writes the role's record after the note. Only the schedule must meet the full disk.
    eventually says 1 status 'own_roles\[0\]\.state = "applied"'
    lib=/proc/${DAEMONS[0]}/cwd/lib.1
    cp "$lib/schedule/schedule.json" before
    head -c 1M /dev/zero > "$lib/filler" 2>/dev/null || true
    script 'local nodes = {}
        nodes[state.current_host] = { roles = { a = { text = "later" } } }
        return { roles = { a = { template = "note/v1" } }, nodes = nodes, more = ("x"):rep(5000) }'
    eventually says 1 status 'errors\.storage = .*No space left.*'
    cmp before "$lib/schedule/schedule.json"
    rm "$lib/filler"
    eventually grep -q later "$lib/schedule/schedule.json"
    eventually says 1 status 'num_errors = 0'
}

# bats test_tags=root
@test "with a disk that can only be read the leader says so and leads on, and what was kept is kept" {
    agent 1
    mkdir -p lib.1
    unshare --mount sh -c 'mount -t tmpfs room lib.1 && exec "$@"' _ \
        verwalter --config-dir conf --storage-dir lib.1 --log-dir . --host "$NET.1" --cantal "$(at 1)" --hostname n1 \
        --override-machine-id "$(printf '%032x' 1)" 2> verwalter.1.log 3>&- &
    DAEMONS+=($!)
    eventually grep -qx run note.a
    remount() { nsenter --target "${DAEMONS[0]}" --mount mount -o "remount,$1" "$PWD/lib.1"; }
    # The remount fails while the daemon has the role's record open for writing.
    eventually says 1 status 'own_roles\[0\]\.state = "applied"'
    eventually remount ro
    epoch=$(ask 1 election.gron | grep epoch)
    script 'return { nodes = { n1 = { roles = { a = { template = "note/v1", text = "later" } } } } }'
    eventually says 1 status 'errors\.storage = .*Read-only file system.*'
    says 1 schedule 'data\.nodes\.n1\.roles\.a\.text = "later"'
    [ "$(ask 1 election.gron | grep epoch)" = "$epoch" ]
    remount rw
    eventually grep -q later "/proc/${DAEMONS[0]}/cwd/lib.1/schedule/schedule.json"
    eventually grep -qx later note.a
    eventually says 1 status 'num_errors = 0'
}

@test "a scheduler is tried on a cluster that is only thought, with machines that die and return" {
    mkdir bin
    cp "$(command -v verwalter)" bin/verwalter_simulate
    cp "$BATS_TEST_DIRNAME/../../examples/cluster/story.txt" .
    run -0 bin/verwalter_simulate --config-dir "$BATS_TEST_DIRNAME/../../examples/cluster/configuration" story.txt
    [[ "$output" == *'7: stop alpha'*'- alpha  site'* ]]
    # A cut network: the majority replaces what the other side goes on with.
    printf '%s\n' 'machines alpha beta gamma' 'runtime {"site": {"v1": {"image": "site.v1"}}}' 'split gamma' 'expect site/web = 13' \
        'stop gamma' 'expect site/web = 10' 'start gamma' 'heal' 'expect site/web = 10' > story.txt
    run -0 bin/verwalter_simulate --config-dir "$BATS_TEST_DIRNAME/../../examples/cluster/configuration" story.txt
    # A scheduler that never moves anything loses the role with its machine.
    script 'if state.parents[1] then return state.parents[1] end
        return { nodes = { [state.current_host] = { roles = { a = { x = 1 } } } } }'
    printf '%s\n' 'machines n1 n2 n3' 'always a >= 1' 'random 20 seed 5' > story.txt
    run -10 bin/verwalter_simulate --quiet --config-dir conf story.txt
    [ "${lines[0]%%, after*}" = 'story.txt:3: a is 0' ]
    [[ "$output" == *'stop n1'* ]]
    # The same history again, alone.
    seed=$(sed -n 's/.*(random 1 seed \(.*\)):.*/\1/p' <<< "$output")
    printf '%s\n' 'machines n1 n2 n3' 'always a >= 1' "random 1 seed $seed" > story.txt
    [ "$(bin/verwalter_simulate --quiet --config-dir conf story.txt 2>&1)" = "$output" ]
}
