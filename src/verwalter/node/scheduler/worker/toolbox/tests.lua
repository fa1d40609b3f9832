-- Tests of the toolbox, run by `cargo test`.
local cluster = require "toolbox/cluster"
local func = require "toolbox/func"
local json = require "toolbox/json"
local repr = require "toolbox/repr"
local tests = {}

local function same(is, expected)
    is, expected = json.encode(is), json.encode(expected)
    if is ~= expected then error("expected " .. expected .. ", found " .. is, 2) end
end

local function state(current, alive, dead, parents)
    local peers = {}
    for i, name in ipairs(alive) do peers["a" .. i] = { hostname = name, alive = true } end
    for i, name in ipairs(dead or {}) do peers["d" .. i] = { hostname = name, alive = false } end
    return { current_host = current, peers = peers, parents = parents or {} }
end

-- JSON ---------------------------------------------------------------------------------------------------------------

function tests.json_texts()
    local function text(value, expected)
        local is = json.encode(value)
        if is ~= expected then error("expected " .. expected .. ", found " .. is, 2) end
    end
    text({}, "[]")
    text({ [1] = "a", [3] = "c" }, '["a",null,"c"]')
    text({ 1, a = 2 }, '{"1":1,"a":2}')
    text({ [0] = "z" }, '{"0":"z"}')
    text({ [1.5] = "x" }, '{"1.5":"x"}')
    text({ [1900000000000] = "x" }, '{"1900000000000":"x"}')
    text({ 1.0, 2 ^ 53, 0 / 0, 0.1 + 0.2 }, "[1.0,9007199254740992.0,null,0.30000000000000004]")
    text({ b = "\n\"é/", a = true }, '{"a":true,"b":"\\n\\"é/"}')
    text(nil, "null")
    assert(not pcall(json.encode, print))
    assert(json:encode({ 1 }) == "[1]" and json:encode_pretty({ 1 }) == "[\n  1\n]")
end

function tests.json_marks()
    assert(json.encode(json.object {}) == "{}" and json.encode(json.object()) == "{}")
    assert(json.encode(json.object { "a" }) == '{"1":"a"}')
    assert(json.encode(json:array {}) == "[]")
    assert(json.encode(json.decode '{"o":{},"l":[]}') == '{"l":[],"o":{}}')
    local filled = json.decode "{}"
    filled[1] = "x"
    assert(json.encode(filled) == '["x"]')
    assert(json.encode(json.array(json.decode "{}")) == "[]")
end

function tests.json_reads()
    local value = json:decode '{"a":null,"b":[1,null,3],"c":1.0}'
    assert(value.a == nil and value.b[3] == 3 and math.type(value.b[1]) == "integer" and math.type(value.c) == "float")
    local ok, problem = pcall(function() return json.decode("{"), 1 end)
    assert(not ok and problem:find("^scheduler/v1/tests.lua:%d+: json: EOF"), problem)
end

-- repr ---------------------------------------------------------------------------------------------------------------

function tests.repr_is_one_short_line()
    assert(repr { a = { b = { c = { d = 1 } } } } == "{a={b={c=...}}}")
    assert(repr { 1, "x", k = true } == '{1, "x", k=true}')
    assert(repr(nil) == "nil" and repr "a" == '"a"')
    assert(repr(("é"):rep(1000)) == '"' .. ("é"):rep(100) .. '..."')
    local many = {}
    for i = 1, 12 do many[i] = i end
    assert(repr(many) == "{1, 2, 3, 4, 5, 6, 7, 8, 9, 10, ...}")
end

-- Spreading ----------------------------------------------------------------------------------------------------------

local HOSTS = { "a", "b", "c", "d" }

function tests.spread_is_even()
    same(cluster.spread(HOSTS, 4), { a = 1, b = 1, c = 1, d = 1 })
    same(cluster.spread(HOSTS, 6), { a = 2, b = 2, c = 1, d = 1 })
    same(cluster.spread(HOSTS, 2, nil, { load = { a = 5, b = 1 } }), { c = 1, d = 1 })
    same(json.object((cluster.spread(HOSTS, 0))), json.object {})
end

function tests.spread_moves_only_what_was_on_a_dead_machine()
    same(cluster.spread({ "a", "c", "d" }, 4, { a = 1, b = 2, c = 1 }), { a = 2, c = 1, d = 1 })
    same(cluster.spread(HOSTS, 4, { a = 4 }), { a = 4 })
end

function tests.spread_gives_up_what_is_too_much_where_most_are()
    same(cluster.spread(HOSTS, 3, { a = 1, b = 3, c = 1 }), { a = 1, b = 1, c = 1 })
end

function tests.spread_has_a_limit_for_each_machine()
    local placed, missing = cluster.spread({ "a", "b" }, 5, { a = 4 }, { at_most = 2 })
    same({ placed, missing }, { { a = 2, b = 2 }, 1 })
    placed, missing = cluster.spread({}, 2)
    same({ json.object(placed), missing }, { json.object {}, 2 })
end

-- Whatever happens to the machines: the number is right, and no instance moves without need.
function tests.spread_is_stable_through_any_history()
    local before = {}
    for _ = 1, 300 do
        local hosts = {}
        for i = 1, 8 do
            if math.random(4) > 1 then hosts[#hosts + 1] = "h" .. i end
        end
        local count = math.random(0, 12)
        local after, missing = cluster.spread(hosts, count, before)
        local kept, total, stay = 0, 0, 0
        for _, host in ipairs(hosts) do
            total = total + (after[host] or 0)
            kept = kept + (before[host] or 0)
            stay = stay + math.min(before[host] or 0, after[host] or 0)
        end
        assert(total + missing == count and (missing == 0 or #hosts == 0))
        assert(stay == math.min(kept, total), "an instance has moved")
        before = after
    end
end

-- Plans --------------------------------------------------------------------------------------------------------------

local function schedule(state)
    local plan = cluster.plan(state)
    plan:role("shop", { template = "containers/v1" })
    plan:spread("shop", "web", 3, { image = "shop.v1" })
    return json.decode(json.encode(plan:schedule()))
end

function tests.plans_use_all_living_machines_and_this_one()
    same(cluster.alive(state("b", { "c", "a" }, { "d" })), { "a", "b", "c" })
    local first = schedule(state("b", { "c", "a" }, { "d" }))
    local web = { daemons = { web = { image = "shop.v1", instances = 1 } } }
    same(first.nodes, { a = { roles = { shop = web } }, b = { roles = { shop = web } }, c = { roles = { shop = web } } })
    same(first.roles, { shop = { template = "containers/v1" } })
end

function tests.plans_go_on_from_the_newest_parent()
    local first = schedule(state("b", { "c", "a" }))
    local second = schedule(state("b", { "c" }, { "a" }, { first }))
    assert(second.nodes.a == nil)
    assert(second.nodes.b.roles.shop.daemons.web.instances == 2 and second.nodes.c.roles.shop.daemons.web.instances == 1)
    local back = schedule(state("b", { "c", "a" }, {}, { second, first }))
    same(back.nodes.a, { roles = json.object {} })
    same(back.nodes.b, second.nodes.b)
end

function tests.plans_balance_several_daemons()
    local plan = cluster.plan(state("a", { "b", "c" }))
    plan:spread("x", "one", 1)
    plan:spread("x", "two", 1)
    local placed = plan:spread("y", "three", 2, {}, { hosts = { "b", "c", "unknown" } })
    same(plan:spread("y", "four", 2), { a = 1, c = 1 })
    same(placed, { b = 1, c = 1 })
end

-- Upgrades -----------------------------------------------------------------------------------------------------------

-- A cluster of a, b and c: run(time, versions, errors) is the schedule, in which the shop is everywhere. errors: how much is wrong on a machine;
-- `busy`, one that has not applied all; `silent`, one that does not answer; `removed`, one that is not in the cluster; `actions`; `leader`.
local function shop()
    local parents, stamps = {}, nil
    return function(time, versions, errors)
        errors = errors or {}
        local leader, alive, dead = errors.leader or "a", {}, {}
        for _, name in ipairs { "a", "b", "c" } do
            if name == errors.silent then dead[#dead + 1] = name
            elseif name ~= leader and name ~= errors.removed then alive[#alive + 1] = name end
        end
        local now = state(leader, alive, dead, parents)
        now.now, now.errors, now.applied = time * 1000, errors[leader] or 0, errors.busy ~= leader
        now.current_id, now.parent_stamps, now.actions = leader, stamps, errors.actions
        for _, peer in pairs(now.peers) do
            peer.errors, peer.applied = errors[peer.hostname] or 0, errors.busy ~= peer.hostname
            peer.instances = errors.instances
        end
        now.instances, now.images = errors.instances, errors.images
        local plan = cluster.plan(now)
        plan:spread("shop", "web", 3, { config = "web.yaml" }, { at_most = 1, hosts = errors.hosts })
        plan:upgrade("shop", versions, { pause = 5, healthy = errors.healthy, version = errors.version })
        local result = json.decode(json.encode(plan:schedule()))
        parents, stamps = { result }, { { origin = leader } }
        return result
    end
end

local function images(result)
    return func.map(function(host) return result.nodes[host] and result.nodes[host].roles.shop.image or "" end, { "a", "b", "c" })
end

local V1 = { v1 = { image = "i1" } }
local V2 = { v1 = { image = "i1" }, v2 = { image = "i2" } }

function tests.upgrades_go_from_machine_to_machine()
    local run = shop()
    same(images(run(0, V1)), { "i1", "i1", "i1" })
    local first = run(1, V2)
    same(images(first), { "i2", "i1", "i1" })
    same(first.nodes.a.roles.shop, { daemons = { web = { config = "web.yaml", instances = 1 } }, image = "i2", version = "v2" })
    same(first.changes, { "shop: v2 on a" })
    same(images(run(5, V2)), { "i2", "i1", "i1" })
    same(images(run(6, V2)), { "i2", "i2", "i1" })
    same(images(run(11, V2, { busy = "b" })), { "i2", "i2", "i1" })
    same(images(run(12, V2)), { "i2", "i2", "i2" })
    local last = run(17, V2)
    same({ last.upgrades.shop, last.changes }, { { from = "v2", to = "v2" }, { "shop: v2 is on all nodes" } })
    assert(run(18, V2).changes == nil)
end

function tests.upgrades_go_back_when_a_machine_fails()
    local run = shop()
    run(0, V1)
    -- What was wrong before is not the new version's fault.
    run(1, V2, { a = 1, b = 1 })
    same(images(run(6, V2, { a = 1, b = 1 })), { "i2", "i2", "i1" })
    same(images(run(7, V2, { a = 1, b = 2 })), { "i2", "i2", "i1" })
    same(images(run(16, V2, { a = 1, b = 2 })), { "i2", "i2", "i1" })
    local back = run(17, V2, { a = 1, b = 2 })
    same(images(back), { "i1", "i1", "i1" })
    same(back.changes, { "shop: v2 failed on b, rolling back to v1" })
    same(images(run(100, V2)), { "i1", "i1", "i1" })
    local next = { v1 = V1.v1, v2 = V2.v2, v3 = { image = "i3" } }
    same(images(run(101, next)), { "i3", "i1", "i1" })
end

function tests.upgrades_go_on_when_instances_have_been_ready_for_long_enough()
    local function fares(ready, crashing)
        return { instances = { shop = { total = 2, ready = ready, crashing = crashing or 0 } } }
    end
    local run = shop()
    run(0, V1, fares(2))
    run(1, V2, fares(2))
    same(images(run(9, V2, fares(1))), { "i2", "i1", "i1" })
    same(images(run(30, V2, fares(2))), { "i2", "i1", "i1" })
    same(images(run(34, V2, fares(2))), { "i2", "i1", "i1" })
    same(images(run(35, V2, fares(2))), { "i2", "i2", "i1" })
    -- What crashes is an error of the machine. No command has failed.
    local crash = fares(0, 2)
    crash.b = 1
    run(41, V2, crash)
    local back = run(51, V2, crash)
    same(images(back), { "i1", "i1", "i1" })
    same(back.changes, { "shop: v2 failed on b, rolling back to v1: its instances are in a crash loop on b" })
    same(back.upgrades.shop.why, "its instances are in a crash loop on b")
end

function tests.upgrades_wait_for_no_instances_where_there_are_none()
    local run, nothing = shop(), { instances = {}, healthy = 60 }
    run(0, V1, nothing)
    run(1, V2, nothing)
    same(images(run(6, V2, nothing)), { "i2", "i2", "i1" })
end

function tests.upgrades_begin_where_the_image_has_arrived()
    local run = shop()
    local function having(parts) return { images = { i2 = parts } } end
    run(0, V1)
    local waiting = run(1, V2, having { a = 0.6 })
    same({ images(waiting), waiting.upgrades.shop.waits }, { { "i1", "i1", "i1" }, "image i2 is not on a (60 %) and 2 more yet" })
    same(images(run(6, V2, having { a = 0.6, c = 1 })), { "i1", "i1", "i2" })
    same(images(run(11, V2, having { a = 1, c = 1 })), { "i2", "i1", "i2" })
    same(run(99, V2, having { a = 1, c = 1 }).upgrades.shop.waits, "image i2 is not on b yet")
    same(images(run(100, V2, having { a = 1, b = 1, c = 1 })), { "i2", "i2", "i2" })
end

function tests.upgrades_pass_machines_without_the_role_over()
    local run, only = shop(), { hosts = { "c" } }
    run(0, V1, only)
    same(run(1, V2, only).changes, { "shop: v2 on c" })
    same(run(6, V2, only).changes, { "shop: v2 is on all nodes" })
end

function tests.upgrades_say_what_they_wait_for_and_a_newer_version_overtakes_them()
    local run, V3 = shop(), { v1 = V1.v1, v2 = V2.v2, v3 = { image = "i3" } }
    local unready = { instances = { shop = { total = 2, ready = 1, crashing = 0 } } }
    run(0, V1)
    run(1, V2)
    same(run(2, V2).upgrades.shop.waits, "pausing for 5 s after each node")
    run(6, V2)
    same(run(100, V2, unready).upgrades.shop.waits, "1 of 2 instances are ready on a")
    same(images(run(101, V3, unready)), { "i3", "i2", "i1" })
    same(images(run(106, V3)), { "i3", "i3", "i1" })
    same(images(run(111, V3)), { "i3", "i3", "i3" })
    same(run(116, V3).upgrades.shop, { from = "v3", to = "v3" })
    -- One that all machines have is finished first, without its last pause.
    run = shop()
    run(0, V1)
    for _, time in ipairs { 1, 6, 11 } do run(time, V2) end
    same(images(run(12, V3, { busy = "c" })), { "i2", "i2", "i2" })
    same(run(13, V3).changes, { "shop: v2 is on all nodes" })
    same(run(14, V3).upgrades.shop.from, "v2")
    -- What the overtaken version has broken does not excuse the next one.
    run = shop()
    run(0, V1)
    run(1, V2)
    run(2, V3, { a = 1 })
    run(3, V3, { a = 1 })
    same(run(13, V3, { a = 1 }).changes, { "shop: v3 failed on a, rolling back to v1" })
end

function tests.upgrades_take_their_time_when_a_file_takes_the_place_of_another()
    local run, only = shop(), { v2 = V2.v2 }
    run(0, V1)
    same(images(run(1, only)), { "i2", "i1", "i1" })
    run(2, only, { a = 1 })
    same(images(run(12, only, { a = 1 })), { "i1", "i1", "i1" })
    same(images(run(99, only)), { "i1", "i1", "i1" })
end

function tests.versions_that_are_none_are_named_and_releases_follow_their_candidates()
    same(shop()(0, { ["1.2.0"] = {} }).problems, { shop = "1.2.0 is not a valid version name, so the role is not scheduled: rename it to v1.2.0" })
    local run = shop()
    run(0, V1)
    same(shop()(0, { ["0.9"] = {}, v1 = {} }).problems, nil)
    same(shop()(0, { ["0.9"] = {}, v1 = {}, ["1.2"] = {} }).problems, { shop = "1.2 is not a valid version name and is ignored: rename it to v1.2" })
    local pinned = run(1, V2, { version = "v7" })
    same({ images(pinned), pinned.problems }, { { "i1", "i1", "i1" }, { shop = "unknown version v7: the scheduler requests it, but it has not been deployed" } })
    for _, names in ipairs { { "v7.8-rc9", "v7.8-rc10" }, { "v7.8-rc.2", "v7.8" }, { "v2.8", "v2.8-9-gf", "v2.8-11-ga" }, { "v1.9", "v2-beta" } } do
        same(require("toolbox/version").newest(func.list_to_set(names)), names[#names])
    end
    local rising = { "v0.9.3f9a12c", "v0.9.0", "v0.9.0.7", "v0.9.1a2", "v0.9.1rc9", "v0.9.1rc10", "v0.9.1", "v0.9.10b1", "v1rc1", "v1" }
    for last = 1, #rising do
        local names = func.list_to_set { table.unpack(rising, 1, last) }
        same({ require("toolbox/version").newest(names), (require("toolbox/version").version_numbers(names)) }, { rising[last], { table.unpack(rising, 1, last) } })
    end
end

-- A disk that is full for a moment, or a command that works when it is tried again.
function tests.upgrades_wait_for_the_end_of_short_failures()
    local run = shop()
    run(0, V1)
    run(1, V2)
    -- Each is over before it has lasted, but together they are longer.
    for _, time in ipairs { 6, 17, 28 } do
        same(images(run(time, V2, { a = 1 })), { "i2", "i1", "i1" })
        same(images(run(time + 9, V2, { a = 1 })), { "i2", "i1", "i1" })
        same(images(run(time + 10, V2, { busy = "a" })), { "i2", "i1", "i1" })
    end
    same(images(run(39, V2)), { "i2", "i2", "i1" })
end

function tests.upgrades_go_back_when_a_machine_dies_of_them()
    local run = shop()
    run(0, V1)
    same(images(run(1, V2)), { "i2", "i1", "i1" })
    local dead = { silent = "a", leader = "b" }
    same(images(run(8, V2, dead)), { "", "i1", "i1" })
    same(images(run(17, V2, dead)), { "", "i1", "i1" })
    local back = run(18, V2, dead)
    same({ images(back), back.changes }, { { "", "i1", "i1" }, { "shop: a became unreachable after the update to v2, rolling back to v1 until the node is up again" } })
    same(images(run(5000, V2, dead)), { "", "i1", "i1" })
    -- It may have been an accident. So the version is tried again when all is well there, and for the last time.
    same(images(run(5001, V2, { busy = "a", leader = "b" })), { "i1", "i1", "i1" })
    local again = run(5002, V2, { leader = "b" })
    same({ images(again), again.changes }, { { "i2", "i1", "i1" }, { "shop: v2 on a, second attempt" } })
    run(5003, V2, dead)
    same(run(5013, V2, dead).changes, { "shop: a became unreachable after the update to v2, rolling back to v1" })
    same(images(run(5014, V2, { leader = "b" })), { "i1", "i1", "i1" })
    -- An operator knows better.
    local asked = { leader = "b", actions = { [5] = { button = { role = "shop", action = "retry", version = "v2" } } } }
    same(images(run(5015, V2, asked)), { "i2", "i1", "i1" })
end

function tests.upgrades_are_not_blocked_by_machines_that_break()
    -- One that is removed is waited for no longer.
    local run = shop()
    run(0, V1)
    run(1, V2)
    run(2, V2, { silent = "a", leader = "b" })
    run(12, V2, { silent = "a", leader = "b" })
    same(images(run(13, V2, { removed = "a", leader = "b" })), { "", "i2", "i1" })
    -- One that has had the version for long has not died of it.
    run = shop()
    run(0, V1)
    run(1, V2)
    run(600, V2, { busy = "a" })
    run(602, V2, { silent = "a", leader = "b" })
    same(images(run(700, V2, { silent = "a", leader = "b" })), { "", "i2", "i2" })
    assert(run(800, V2, { leader = "b" }).upgrades.shop.from == "v2")
end

function tests.upgrades_do_not_trust_the_clock_of_another_leader()
    local run = shop()
    run(3600, V1)
    run(3600, V2)
    same(images(run(10, V2, { leader = "b" })), { "i2", "i1", "i1" })
    same(images(run(14, V2, { leader = "b" })), { "i2", "i1", "i1" })
    same(images(run(15, V2, { leader = "b" })), { "i2", "i2", "i1" })
    -- Nor does a failure last for ever.
    run(7200, V2, { c = 1, b = 1 })
    run(20, V2, { b = 1, leader = "b" })
    same(run(30, V2, { b = 1, leader = "b" }).changes, { "shop: v2 failed on b, rolling back to v1" })
end

function tests.upgrades_stay_where_the_next_leader_has_older_files()
    for _, older in ipairs { V1, {} } do
        local run = shop()
        run(0, V2)
        local next = run(1, older, { leader = "b" })
        same(images(next), { "i2", "i2", "i2" })
        same(next.changes, { "shop: v2 stays active, although the new leader b has no runtime metadata for it" })
        same(images(run(2, older, { leader = "b" })), { "i2", "i2", "i2" })
        next = run(3, older, { leader = "b" })
        same({ images(next), next.changes }, { { "i2", "i2", "i2" } })
        -- The file has come. Its removal now means to go back.
        same(images(run(4, V2, { leader = "b" })), { "i2", "i2", "i2" })
        same(images(run(5, V1, { leader = "b" })), { "i1", "i1", "i1" })
    end
end

-- `verwalter_ctl rollback` puts back an earlier schedule, with the version that was left as one that failed.
function tests.upgrades_stay_where_operators_have_rolled_back_to()
    local run = shop()
    run(0, V2).upgrades.shop = { from = "v1", to = "v1", failed = "v2" }
    same(images(run(1, V2)), { "i1", "i1", "i1" })
    same(images(run(1000, V2, { leader = "b" })), { "i1", "i1", "i1" })
    same(images(run(1001, V2, { actions = { [5] = { button = { role = "shop", version = "v2" } } } })), { "i2", "i1", "i1" })
end

function tests.upgrades_follow_operators()
    local run = shop()
    run(0, V1)
    same(images(run(1, V2)), { "i2", "i1", "i1" })
    -- The new version is taken back.
    same(images(run(2, V1)), { "i1", "i1", "i1" })
    local nowhere = shop()(0, {})
    same(nowhere.nodes.a.roles, json.object {})
end

-- Updates ------------------------------------------------------------------------------------------------------------

local update, log = require "toolbox/update", require("toolbox/log").Logger("shop")

-- One that has begun, with a command that waits for its end and a daemon.
local function begun(config)
    local ok, valid = update.validate_config(config)
    assert(ok)
    return update.tick(update.start("v1", "v2", update.derive_pipeline(valid), false, 0), {}, 0, log)
end
local CONFIG = { migrate = { mode = "run-with-ack", before = { "quick_restart" } }, web = {} }

function tests.updates_that_are_paused_for_long_go_back()
    local state = update.tick(begun(CONFIG), { { action = "pause" } }, 1000, log)
    assert(state.direction == "pause")
    assert(update.tick(state, {}, 30 * 60 * 1000, log).direction == "pause")
    state = update.tick(state, {}, 31 * 60 * 1000 + 1000, log)
    assert(state.direction == "backward")
    same(update.current(state), { migrate = {}, web = { v1 = 100 } })
    state = update.tick(state, {}, 31 * 60 * 1000 + 2000, log)
    assert(state.step == "revert_done" and update.tick(state, {}, 1, log) == nil)
end

function tests.updates_do_not_trust_the_clock_of_another_leader()
    local state = update.tick(begun { web = {} }, {}, 1, log)
    state.step_ts = 1e9
    state = update.tick(state, {}, 1000, log)
    assert(state.step == "quick_restart" and update.tick(state, {}, 6001, log).step == "done")
end

function tests.updates_wait_after_an_error()
    local state = update.tick(begun(CONFIG), { { action = "error", error_message = "no disk" } }, 1000, log)
    assert(state.direction == "error" and state.error_message == "no disk")
    state = update.tick(state, {}, 1e9, log)
    assert(state.step == "cmd_migrate" and state.direction == "error")
    state = update.tick(state, { { action = "skip" } }, 1e9, log)
    assert(state.step == "quick_restart")
    same(update.current(state), { migrate = {}, web = { v2 = 100 } })
    assert(update.tick(state, {}, 1e9 + 5001, log).step == "done")
end

function tests.groups_are_kept_from_run_to_run()
    local role, api = require "toolbox/role", require "toolbox/drivers/api"
    local button = { role = "shop", action = "create_group", group_name = "main", version = "v1" }
    local state = { now = 1000, parents = {}, actions = { [1] = { button = button } }, runtime = { shop = { v1 = {} } } }
    local function run() return role.merge_output(role.from_state { state = state, driver = function() return api end }) end
    state.parents, state.actions = { run() }, {}
    assert(run().state.shop.groups.main.version == "v1")
end

function tests.updates_that_wait_for_one_another_are_refused()
    local _, config = update.validate_config { a = { mode = "skip", before = { "cmd_b" } }, b = { mode = "skip", before = { "cmd_a" } } }
    assert(update.derive_pipeline(config) == nil)
end

return tests
