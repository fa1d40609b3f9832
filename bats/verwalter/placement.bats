# Where the toolbox of schedulers places instances, and how they move, played by verwalter_simulate.
# bats file_tags=ranges
bats_require_minimum_version 1.5.0

setup() {
    cd "$BATS_TEST_TMPDIR" || return
    mkdir -p bin conf/scheduler/v1
    cp "$(command -v verwalter)" bin/verwalter_simulate
    cat > conf/scheduler/v1/main.lua <<'LUA'
local cluster, time = require "toolbox/cluster", require "toolbox/time"
return { scheduler = function(state)
    local plan, settings = cluster.plan(state), state.runtime
    plan:role("shop", { template = "shop/v1" })
    for name, count in pairs(settings.daemons or {}) do
        plan:spread("shop", name, count, {}, { needs = settings.needs, grace = settings.grace, once = name == "db" })
    end
    if settings.night and time.is_between(state.now, "22:00", "06:00", settings.night) then plan:spread("report", "nightly", 1) end
    return plan:schedule()
end }
LUA
}

play() {
    cat > story
    bin/verwalter_simulate --quiet --config-dir conf story
}

# bats test_tags=quick
@test "instances are spread over zones, then over machines" {
    play <<'S'
machines a{1..4} zone=east | b1 b2 zone=west | c1 zone=north
runtime {"daemons": {"web": 6}}
expect shop/web@c1 = 2
expect shop/web@b1 = 1
expect shop/web@b2 = 1
stop c1
expect shop/web = 6
expect shop/web@a3 = 1
S
}

# bats test_tags=quick
@test "instances go where there is room" {
    play <<'S'
machines small{1..3} memory=1000 cpus=8 | large memory=4000 cpus=3
runtime {"needs": {"memory": 900, "cpus": 1}, "daemons": {"web": 6}}
expect shop/web@large = 3
expect shop/web@small1 = 1
always shop/web >= 5
stop small2
S
    run -10 play <<'S'
machines small{1..3} memory=1000
runtime {"needs": {"memory": 900}, "daemons": {"web": 4}}
expect shop/web = 4
S
    [ "$output" = 'story:3: shop/web is 3' ]
}

@test "a drained machine is left, gets nothing new, and is used again" {
    play <<'S'
machines alpha beta gamma
runtime {"daemons": {"web": 4, "db": 1}}
never shop/db >= 2
action {"button": {"action": "drain", "host": "beta"}}
expect shop/web = 4
expect shop/web@beta = 0
expect shop/db = 1
expect shop/db@beta = 0
action {"button": {"action": "drain", "host": "alpha"}}
expect shop/web@gamma = 4
expect shop/db@gamma = 1
runtime {"daemons": {"web": 6}}
expect shop/web@gamma = 6
action {"button": {"action": "drain", "host": "beta", "undo": true}}
stop gamma
start gamma
expect shop/web@alpha = 0
perhaps action {"button": {"action": "drain", "host": "gamma"}}
perhaps action {"button": {"action": "drain", "host": "gamma", "undo": true}}
random 30
S
}

@test "a machine that is back gets its share when an operator asks for it" {
    play <<'S'
machines alpha beta gamma
stop gamma
runtime {"daemons": {"web": 6, "a": 1, "b": 1, "c": 1, "db": 1}}
start gamma
expect shop/web@gamma = 0
never shop/db >= 2
action {"button": {"action": "balance"}}
expect shop/web = 6
expect shop/web@gamma = 2
perhaps action {"button": {"action": "balance"}}
random 30
S
}

@test "the work of a silent machine waits for the time of grace" {
    play <<'S'
machines alpha beta gamma
runtime {"grace": 300, "daemons": {"web": 3}}
stop beta
wait 240
expect shop/web = 2
start beta
expect shop/web@beta = 1
stop beta
wait 400
expect shop/web = 3
S
}

@test "periodic work follows the clock of a time zone" {
    # The story begins at midnight, UTC, in January.
    play <<'S'
machines alpha beta
runtime {"night": "EST5EDT,M3.2.0,M11.1.0"}
expect report/nightly = 0
wait 11000
expect report/nightly = 1
wait 28000
expect report/nightly = 1
wait 2000
expect report/nightly = 0
S
}

@test "what finds no place is told, with what is in its way" {
    printf '%s\n' 'machines a b c memory=1000' 'stop c' 'runtime {"daemons": {"web": 3}, "needs": {"memory": 800}}' > story
    run -0 bin/verwalter_simulate --config-dir conf story
    [ "${lines[-1]}" = '! shop/web: cannot place 1 of 3 instances: each needs 800 MiB of memory; 2 nodes are available; c is unreachable' ]
}
