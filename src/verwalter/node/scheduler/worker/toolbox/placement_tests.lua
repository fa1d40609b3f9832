-- Tests of the toolbox about where instances are placed and how they move, run by `cargo test`.
local cluster = require "toolbox/cluster"
local func = require "toolbox/func"
local json = require "toolbox/json"
local time = require "toolbox/time"
local tests = {}

local function same(is, expected)
    is, expected = json.encode(is), json.encode(expected)
    if is ~= expected then error("expected " .. expected .. ", found " .. is, 2) end
end

-- A cluster that goes on from its last schedule. `facts`, { host = { zone, memory, cpus } }, are its machines, and the first of them that answers
-- leads; fill(plan) fills a schedule. run(change) is the next one: `change` has `silent`, { host = seconds }, `busy`, { host = true }, `starting`,
-- { host = true }, where an instance of the shop is not ready, `button`, and `time`, seconds.
local function cluster_of(facts, fill, options)
    local parents, now = {}, 0
    return function(change)
        change = change or {}
        local silent, busy, leader, peers = change.silent or {}, change.busy or {}, nil, {}
        now = change.time or now + 5
        for host, about in pairs(facts) do
            if not leader and not silent[host] then
                leader = host
            else
                peers[host] = func.merge_tables(about, {
                    hostname = host, alive = not silent[host], since = (now - (silent[host] or 0)) * 1000, applied = not busy[host], errors = 0,
                    schedule = { hash = "newest" }, instances = (change.starting or {})[host] and { shop = { total = 1, ready = 0, crashing = 0 } },
                })
            end
        end
        local plan = cluster.plan(func.merge_tables(facts[leader], {
            current_host = leader, peers = peers, parents = parents, parent_stamps = { { hash = "newest" } }, now = now * 1000, applied = not busy[leader], errors = 0,
            actions = { [now * 1000] = change.button and { button = change.button } },
        }), options)
        local serves = fill(plan)
        parents = { json.decode(json.encode(plan:schedule())) }
        return parents[1], serves
    end
end

-- Where a schedule has the shop's web servers.
local function web(schedule)
    return cluster.placement({ parents = { schedule } }, "shop", "web")
end

local function shop(count, options)
    return function(plan) return (plan:spread("shop", "web", count, {}, options)) end
end

local THREE = { a = {}, b = {}, c = {} }

-- Zones --------------------------------------------------------------------------------------------------------------

local ZONES = { a1 = "a", a2 = "a", a3 = "a", b1 = "b", c1 = "c" }
local HOSTS = func.keys(ZONES)

function tests.zones_come_before_machines()
    same(cluster.spread(HOSTS, 3, {}, { zones = ZONES }), { a1 = 1, b1 = 1, c1 = 1 })
    same(cluster.spread(HOSTS, 6, {}, { zones = ZONES }), { a1 = 1, a2 = 1, b1 = 2, c1 = 2 })
    same(cluster.spread(HOSTS, 5, {}, { zones = ZONES, at_most = 1 }), { a1 = 1, a2 = 1, a3 = 1, b1 = 1, c1 = 1 })
    -- What is too much leaves the zone that has most, what runs stays.
    same(cluster.spread(HOSTS, 3, { a1 = 1, a2 = 1, b1 = 1, c1 = 1 }, { zones = ZONES }), { a2 = 1, b1 = 1, c1 = 1 })
    same(cluster.spread(HOSTS, 2, { a1 = 1, a2 = 1 }, { zones = ZONES }), { a1 = 1, a2 = 1 })
    -- Among equal zones the idle one.
    same(cluster.spread(HOSTS, 1, {}, { zones = ZONES, load = { a1 = 1, b1 = 1 } }), { c1 = 1 })
end

function tests.zones_of_the_state_are_used()
    local run = cluster_of({ a = { zone = "east" }, b = { zone = "east" }, c = { zone = "west" }, d = {} }, shop(3))
    same(web(run()), { a = 1, c = 1, d = 1 })
    -- The last one of its zone is gone.
    same(web(run { silent = { c = 1 } }), { a = 1, b = 1, d = 1 })
end

-- Room ---------------------------------------------------------------------------------------------------------------

function tests.instances_go_where_there_is_room()
    local needs = { memory = 1000 }
    local run = cluster_of({ a = { memory = 1900 }, b = { memory = 4000, cpus = 1 }, c = { memory = 900 } }, shop(5, { needs = needs }))
    local schedule = run()
    same(web(schedule), { a = 1, b = 4 })
    assert(schedule.problems == nil)
    schedule = run { silent = { a = 1 } }
    local why = "cannot place 1 of 5 instances: each needs 1000 MiB of memory; 2 nodes are available; a is unreachable"
    same({ web(schedule), schedule.problems }, { { b = 4 }, { ["shop/web"] = why } })
    -- What runs goes on, although it needs more now.
    needs.memory, needs.cpus = 1500, 0.1
    schedule = run { silent = { a = 1 } }
    same(web(schedule), { b = 4 })
    assert(schedule.problems.b == "overcommitted: its instances need 6000 MiB of memory, but the node has 4000; run `verwalter balance`", schedule.problems.b)
end

function tests.room_is_kept_for_what_runs()
    local first = false
    local run = cluster_of({ a = { cpus = 2 }, b = { cpus = 1 } }, function(plan)
        if first then plan:spread("blog", "web", 1, {}, { needs = { cpus = 0.5 } }) end
        plan:spread("shop", "web", 1, {}, { needs = { cpus = 1.5 } })
    end, { reserve = { cpus = 0.3 } })
    same(web(run()), { a = 1 })
    first = true
    local schedule = run()
    same({ web(schedule), schedule.nodes.b.roles.blog.daemons.web.instances }, { { a = 1 }, 1 })
    assert(not pcall(cluster_of(THREE, shop(1, { needs = { disk = 5 } }))))
end

function tests.machines_of_older_releases_have_room()
    same(web(cluster_of({ a = {}, b = { memory = 100 } }, shop(2, { needs = { memory = 200 } }))()), { a = 2 })
end

-- Draining -----------------------------------------------------------------------------------------------------------

local DRAIN = { action = "drain", host = "b" }

function tests.drained_machines_are_left_when_the_new_instances_serve()
    local run = cluster_of(THREE, shop(2, {}))
    same(web(run()), { a = 1, b = 1 })
    local schedule, serves = run { button = DRAIN }
    same({ web(schedule), serves }, { { a = 1, b = 1, c = 1 }, { a = 1, b = 1 } })
    same(schedule.changes, { "shop: web moves off b (drained) to c" })
    same(schedule.drained.b.left, { ["shop/web"] = "will move when its replacement is ready on c" })
    -- c is not ready.
    for _, change in ipairs { { busy = { c = true } }, { starting = { c = true } } } do
        schedule, serves = run(change)
        same({ web(schedule), serves, schedule.changes }, { { a = 1, b = 1, c = 1 }, { a = 1, b = 1 } })
    end
    -- It is: now proxies have to learn that.
    schedule, serves = run()
    same({ web(schedule), serves }, { { a = 1, b = 1, c = 1 }, { a = 1, c = 1 } })
    schedule = run { busy = { a = true } }
    same(web(schedule), { a = 1, b = 1, c = 1 })
    schedule, serves = run()
    same({ web(schedule), serves }, { { a = 1, c = 1 }, { a = 1, c = 1 } })
    assert(schedule.drained.b.left == nil and schedule.moving == nil and schedule.problems == nil)
    -- Nothing new comes, also when it was off and another one dies.
    run { silent = { b = 1 } }
    same(web(run { silent = { a = 1 } }), { c = 2 })
    schedule = run { button = { action = "drain", host = "b", undo = true } }
    same({ web(schedule), schedule.drained }, { { c = 2 } })
    same(web(run { silent = { c = 1 } }), { a = 1, b = 1 })
end

function tests.what_has_no_other_place_stays()
    local run = cluster_of(THREE, shop(3, { at_most = 1 }))
    run()
    local schedule = run { button = DRAIN }
    same(web(schedule), { a = 1, b = 1, c = 1 })
    same(schedule.problems, { ["shop/web"] = "no other node has capacity, so it stays on b, which is drained" })
    same(schedule.drained.b.left, { ["shop/web"] = "no other node has capacity for it" })
    -- A server on each machine that can be used is another matter.
    run = cluster_of(THREE, function(plan) plan:spread("shop", "web", #plan.hosts, {}, { at_most = 1 }) end)
    run()
    run { button = DRAIN }
    same(web(run()), { a = 1, c = 1 })
end

function tests.what_must_not_run_twice_ends_first()
    local run = cluster_of(THREE, shop(1, { once = true, hosts = { "b", "c" } }))
    run()
    same(web(run()), { b = 1 })
    assert(web(run { button = DRAIN }).b == nil)
    same(web(run { busy = { b = true } }), {})
    run()
    same(web(run()), { c = 1 })
end

-- The network of a new machine comes up late.
function tests.what_must_not_run_twice_waits_for_news_of_others()
    local partition = { unanswered = 1 }
    local run = cluster_of({ a = { partition = partition } }, shop(1, { once = true }))
    run()
    local schedule = run()
    same(web(schedule), {})
    assert(schedule.once["shop/web"].waits:find "no other node has been reachable yet")
    partition.unanswered = nil
    same(web(run()), { a = 1 })
    -- It goes on when the machine is started anew.
    partition.unanswered = 1
    same(web(run()), { a = 1 })
end

-- A drained machine may be switched off while a version comes to the others.
function tests.drained_machines_blame_no_version()
    local versions = { v1 = {} }
    local run = cluster_of(THREE, function(plan)
        plan:spread("shop", "web", #plan.hosts, {}, { at_most = 1 })
        plan:upgrade("shop", versions)
    end)
    run()
    run { button = DRAIN }
    run()
    versions.v2 = {}
    run()
    for _ = 1, 8 do run { silent = { b = 5 } } end
    local schedule = run()
    same(schedule.upgrades.shop, { from = "v2", to = "v2" })
end

-- Balance ------------------------------------------------------------------------------------------------------------

function tests.the_preferred_node_gets_the_first_instance_and_keeps_the_last()
    local hosts, options = { "a", "b", "c" }, { prefer = "c", load = { c = 9 } }
    same(cluster.spread(hosts, 2, {}, options), { a = 1, c = 1 })
    same(cluster.spread(hosts, 1, { a = 1, b = 1, c = 1 }, options), { c = 1 })
    same(cluster.spread(hosts, 0, { c = 1 }, options), {})
    same(cluster.spread(hosts, 1, { a = 2 }, options), { a = 1 })
    same(cluster.spread({ "a" }, 1, {}, options), { a = 1 })
    options.at_most = { c = 0 }
    same(cluster.spread(hosts, 1, {}, options), { a = 1 })
end

function tests.machines_that_are_back_get_their_share_when_asked()
    local function fill(plan)
        for i = 1, 6 do plan:spread("role" .. i, "web", 1) end
        plan:spread("shop", "web", 4)
    end
    local run = cluster_of(THREE, fill)
    run { silent = { c = 1 } }
    same(web(run()), { a = 2, b = 2 })
    local schedule = run { button = { action = "balance" } }
    same(web(schedule), { a = 2, b = 2, c = 1 })
    run()
    schedule = run()
    assert(schedule.moving == nil)
    local numbers = {}
    for host, node in pairs(schedule.nodes) do
        numbers[host] = func.sum(func.map_pairs(function(_, role) return role.daemons.web.instances end, node.roles))
    end
    same(numbers, { a = 3, b = 3, c = 4 })
    run { button = { action = "balance", role = "other" } }
    assert(run().changes == nil)
end

-- Grace --------------------------------------------------------------------------------------------------------------

function tests.work_of_silent_machines_waits_for_the_time_of_grace()
    local run = cluster_of(THREE, shop(2, { grace = 60 }))
    same(web(run { time = 0 }), { a = 1, b = 1 })
    local schedule = run { time = 5, silent = { b = 5 } }
    same({ web(schedule), schedule.changes }, { { a = 1 }, { "shop: web is waiting for b, which is unreachable" } })
    -- It is back, and has lost nothing.
    same(web(run { time = 10 }), { a = 1, b = 1 })
    run { time = 15, silent = { b = 5 } }
    schedule = run { time = 69, silent = { b = 59 } }
    same({ web(schedule), schedule.changes }, { { a = 1 } })
    schedule = run { time = 70, silent = { b = 60 } }
    same({ web(schedule), schedule.changes, schedule.away }, { { a = 1, c = 1 }, { "shop: web moves off b (unreachable) to c" } })
    same(web(run()), { a = 1, c = 1 })
    -- Where all others have one, nothing is missing.
    run = cluster_of(THREE, function(plan) plan:spread("shop", "web", #plan.hosts, {}, { at_most = 1, grace = 60 }) end)
    run()
    same(web(run { silent = { b = 5 } }), { a = 1, c = 1 })
end

-- Time ---------------------------------------------------------------------------------------------------------------

local BERLIN, SYDNEY = "CET-1CEST,M3.5.0,M10.5.0/3", "AEST-10AEDT,M10.1.0,M4.1.0/3"

function tests.clocks_follow_the_rules_of_zones()
    local function clock(now, zone)
        local t = time.clock(now * 1000, zone)
        return ("%04d-%02d-%02d %02d:%02d %d"):format(t.year, t.month, t.day, t.hour, t.minute, t.weekday)
    end
    assert(clock(0) == "1970-01-01 00:00 4" and clock(951782400) == "2000-02-29 00:00 2")
    -- 2026-03-29 01:00 and 2026-10-25 01:00, UTC.
    assert(clock(1774745999, BERLIN) == "2026-03-29 01:59 0" and clock(1774746000, BERLIN) == "2026-03-29 03:00 0")
    assert(clock(1792889999, BERLIN) == "2026-10-25 02:59 0" and clock(1792890000, BERLIN) == "2026-10-25 02:00 0")
    assert(clock(1767225600, SYDNEY) == "2026-01-01 11:00 4" and clock(1782864000, SYDNEY) == "2026-07-01 10:00 3")
    assert(clock(0, "<+0530>-5:30") == "1970-01-01 05:30 4" and clock(0, "EST5") == "1969-12-31 19:00 3")
    for _, wrong in ipairs { "Europe/Berlin", "", "CET", "CET-1CEST", "CET-1CEST,M3.5.0,M13.1.0" } do
        local ok, why = pcall(time.clock, 0, wrong)
        assert(not ok and why:find("invalid time zone rule", 1, true), why)
    end
end

function tests.each_day_has_each_time_once()
    -- Every half an hour of ten days around those on which the clock of Berlin changes: in March 02:30 is missing, in October it is there twice.
    for _, change in ipairs { 1774746000, 1792890000 } do
        for _, text in ipairs { "02:30", "00:00", "23:59" } do
            local begin = change - 5 * 86400 + 11 * 3600
            local runs, last = 0, time.last(begin * 1000, text, BERLIN)
            for now = begin, begin + 10 * 86400, 1800 do
                local run = time.last(now * 1000, text, BERLIN)
                assert(run >= last and run <= now * 1000)
                if run > last then runs, last = runs + 1, run end
            end
            assert(runs == 10, runs)
        end
    end
    assert(time.last(1774746000000, "02:30", BERLIN) < 1774746000000 and time.last(1774747800000, "02:30", BERLIN) == 1774747800000)
    same(time.clock(time.last(1774746000000, "Mon 7:05", BERLIN), BERLIN), { year = 2026, month = 3, day = 23, hour = 7, minute = 5, weekday = 1 })
    assert(time.is_between(0, "22:00", "06:00") and not time.is_between(0, "06:00", "22:00"))
    assert(not pcall(time.last, 0, "24:00") and not pcall(time.last, 0, "someday 03:00"))
end

-- Its former id is silent, and comes before or after the new one.
function tests.a_machine_that_was_installed_anew_is_neither_silent_nor_off()
    for _, former in ipairs { "a", "z" } do
        local peers = {
            new = { hostname = "beta", alive = true, since = 0, applied = false, errors = 0 },
            [former] = { hostname = "beta", alive = false, since = 0, applied = false, errors = 0 },
        }
        local plan = cluster.plan {
            current_host = "alpha", peers = peers, now = 900000, applied = true, errors = 0, actions = {},
            parents = { {
                nodes = { alpha = { roles = {} }, beta = { roles = { shop = { daemons = { web = { instances = 1 } } } } } },
                once = { ["shop/db"] = { on = { beta = 1 }, at = { alpha = 1 } } },
                upgrades = { shop = { from = "v1", to = "v2", done = { beta = 0 }, at = { beta = 899000 }, since = 899000 } },
            } },
        }
        plan:spread("shop", "web", 1)
        plan:spread("shop", "db", 1, {}, { once = true, off_after = 60, hosts = { "alpha" } })
        plan:upgrade("shop", { v1 = {}, v2 = {} })
        local schedule = plan:schedule()
        same(schedule.upgrades.shop.failing, nil)
        same(schedule.once["shop/db"].on, { beta = 1 })
    end
end

return tests
