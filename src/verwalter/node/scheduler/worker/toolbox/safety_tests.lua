-- Tests of the toolbox's guarantees about data, rollouts and releases. `cargo test` runs them.
local cluster = require "toolbox/cluster"
local func = require "toolbox/func"
local json = require "toolbox/json"
local tests = {}

local function same(actual, expected)
    actual, expected = json.encode(actual), json.encode(expected)
    if actual ~= expected then error("expected " .. expected .. ", found " .. actual, 2) end
end

-- Returns a function that runs the scheduler `fill` for the nodes a, b and c, five seconds after its previous run. Its argument has
-- `down`, the name of an unreachable node; `nodes`, reports by node; `button`, an action; and `state`, more fields of the state.
local function new_cluster(fill, base_state)
    local parents, now = {}, 0
    return function(event)
        event, now = event or {}, now + 5000
        local leader, peers = event.down == "a" and "b" or "a", {}
        for _, host in ipairs { "a", "b", "c" } do
            peers[host] = func.merge_tables(
                { hostname = host, alive = host ~= event.down, since = 0, applied = true, errors = 0, role_errors = {}, schedule = { hash = "h" } },
                (event.nodes or {})[host] or {})
        end
        local state = func.merge_tables(peers[leader], base_state or {}, event.state or {}, {
            current_host = leader, current_id = "leader", peers = peers, parents = parents, now = now,
            parent_stamps = { { hash = "h", origin = event.origin or "leader" } }, actions = { [now] = event.button and { button = event.button } },
        })
        peers[leader] = nil
        local plan = cluster.plan(state)
        fill(plan, state)
        parents = { json.decode(json.encode(plan:schedule())) }
        return parents[1]
    end
end

local function repeated(run, times, event)
    for _ = 2, times do run(event) end
    return run(event)
end

local function placed(schedule, role, daemon)
    return cluster.placement({ parents = { schedule } }, role, daemon)
end

-- Persistent volumes -------------------------------------------------------------------------------------------------

local VOLUMES = { persistent = { ["db.0a"] = { "/config/run-server.yaml" }, ["db.0b"] = {} } }

-- The count is `state.count`, 1 by default.
local function database(options, settings)
    local run = new_cluster(function(plan, state)
        plan:spread("db", "server", state.count or 1, settings or { config = "/config/run-server.yaml" }, state.options or options)
        plan:upgrade("db", { v1 = { image = state.image or "db.0a" } })
    end, VOLUMES)
    same(placed(repeated(run, 3), "db", "server"), { a = 1 })
    return run
end

function tests.a_drain_leaves_a_daemon_with_its_volume()
    for _, run in ipairs { database { once = true }, database {}, database({}, {}) } do
        run { button = { action = "drain", host = "a" } }
        local schedule = repeated(run, 5)
        same(placed(schedule, "db", "server"), { a = 1 })
        assert(schedule.drained.a.left["db/server"]:find("verwalter action db move daemon=server from=a", 1, true))
        assert(schedule.problems["db/server"]:find "drained")
    end
end

function tests.a_daemon_without_a_volume_still_moves()
    for _, case in ipairs { { {}, { image = "db.0b" } }, { { persistent = false } } } do
        local run = database(case[1])
        repeated(run, 2, { state = case[2] })
        same(placed(run { down = "a", state = case[2] }, "db", "server"), { b = 1 })
    end
end

function tests.a_node_failure_does_not_move_a_volume_even_if_the_node_is_declared_off()
    for _, run in ipairs { database { once = true, off_after = 1 }, database {} } do
        run { down = "a", button = { role = "db", action = "off", host = "a" } }
        -- The pin must hold when the leader no longer knows the image.
        local schedule = repeated(run, 5, { down = "a", state = { persistent = {} } })
        same(placed(schedule, "db", "server"), {})
        assert(schedule.problems["db/server"]:find "on a, which is unreachable")
        same(placed(repeated(run, 3), "db", "server"), { a = 1 })
    end
end

function tests.balancing_does_not_move_a_volume()
    local run = new_cluster(function(plan) plan:spread("db", "server", 2, {}, { persistent = true }) end)
    same(placed(run { down = "a", nodes = { c = { alive = false } } }, "db", "server"), { b = 2 })
    run { button = { action = "balance" } }
    same(placed(repeated(run, 5), "db", "server"), { b = 2 })
end

function tests.the_operator_can_move_a_volume()
    local run = database { once = true }
    local function move(from, to) return { button = { role = "db", action = "move", daemon = "server", from = from, to = to } } end
    run(move("b", "c"))
    run(move("a", "unknown"))
    same(placed(repeated(run, 3), "db", "server"), { a = 1 })
    run(move("a", "c"))
    same(placed(repeated(run, 4), "db", "server"), { c = 1 })
end

function tests.hosts_does_not_move_a_volume_and_does_not_undo_a_move()
    local run = database { hosts = { "a" } }
    local schedule = repeated(run, 2, { state = { options = { hosts = { "b" } } } })
    same(placed(schedule, "db", "server"), { a = 1 })
    assert(schedule.problems["db/server"]:find "not in its `hosts`")
    run { button = { role = "db", action = "move", daemon = "server", from = "a", to = "c" } }
    same(placed(repeated(run, 3), "db", "server"), { c = 1 })
end

function tests.scaling_down_keeps_the_oldest_volume_whatever_the_names_of_the_nodes()
    local run = database {}
    run { button = { role = "db", action = "move", daemon = "server", from = "a", to = "c" } }
    same(placed(run { state = { count = 2 } }, "db", "server"), { a = 1, c = 1 })
    same(placed(run(), "db", "server"), { c = 1 })
    run { state = { count = 0 } }
    same(placed(run { down = "c" }, "db", "server"), {})
    same(placed(run(), "db", "server"), { c = 1 })
end

function tests.a_persistent_file_that_matches_no_daemon_pins_the_daemons_without_config()
    for file, expected in pairs { ["/config/postgres.yaml"] = { "shop/db", "shop/web" }, ["/config/run-db.yaml"] = { "shop/db" } } do
        local run = new_cluster(function(plan)
            plan:role("shop", { image = "shop.01" })
            plan:spread("shop", "web", 1)
            plan:spread("shop", "db", 1)
        end, { persistent = { ["shop.01"] = { file } } })
        same(func.keys(repeated(run, 2).pinned), expected)
    end
end

function tests.a_daemon_that_was_scaled_to_zero_returns_to_its_volume()
    local run = database {}
    same(placed(repeated(run, 2, { state = { count = 0 } }), "db", "server"), {})
    same(placed(run { down = "a" }, "db", "server"), {})
    same(placed(run(), "db", "server"), { a = 1 })
end

function tests.a_volume_left_by_scaling_down_does_not_replace_the_active_one()
    local run = database {}
    same(placed(run { state = { count = 2 } }, "db", "server"), { a = 1, b = 1 })
    same(placed(run(), "db", "server"), { a = 1 })
    same(placed(repeated(run, 2, { down = "a" }), "db", "server"), {})
end

function tests.a_daemon_on_every_node_keeps_running_on_the_remaining_nodes()
    local run = new_cluster(function(plan) plan:spread("log", "agent", #plan.hosts, {}, { at_most = 1, persistent = true }) end)
    run()
    local schedule = run { down = "a" }
    same({ placed(schedule, "log", "agent"), schedule.problems }, { { b = 1, c = 1 } })
    same(placed(run(), "log", "agent"), { a = 1, b = 1, c = 1 })
end

-- Rollouts -----------------------------------------------------------------------------------------------------------

local V1 = { v1 = { image = "shop.01" } }
local V2 = { v1 = V1.v1, v2 = { image = "shop.02" } }
local READY = { shop = { total = 1, ready = 1, crashing = 0 } }
local SHOP_CRASHES = { errors = 1, role_errors = { shop = 1 }, instances = { shop = { total = 1, ready = 0, crashing = 1 } } }
local SHOP_IS_UNREADY = func.merge_tables(SHOP_CRASHES, { instances = { shop = { total = 1, ready = 0, crashing = 0 } } })
local STAGING_FAILS = { applied = false, errors = 2, role_errors = { staging = 2 }, unapplied_roles = { staging = true }, instances = READY }

local function shop(role_variables)
    return new_cluster(function(plan, state)
        plan:role("shop", role_variables)
        plan:spread("staging", "web", 3)
        plan:spread("shop", "web", 3, {}, { at_most = 1 })
        plan:upgrade("shop", state.versions or V2)
    end)
end

function tests.a_failing_role_does_not_delay_or_roll_back_another()
    local run = shop()
    run { state = { versions = V1 } }
    run()
    local schedule = repeated(run, 7, { nodes = { a = STAGING_FAILS, b = STAGING_FAILS, c = STAGING_FAILS } })
    same(schedule.upgrades.shop, { from = "v2", to = "v2" })
end

function tests.errors_of_the_role_or_of_its_differently_named_sandbox_cause_a_rollback()
    local other_name = { errors = 1, role_errors = { store = 1 }, instances = { store = SHOP_CRASHES.instances.shop } }
    for _, report in ipairs { SHOP_CRASHES, other_name } do
        local run = shop()
        run { state = { versions = V1 } }
        run()
        same(repeated(run, 3, { nodes = { a = report } }).upgrades.shop.failed, "v2")
    end
end

function tests.a_crash_loop_that_replaces_another_error_causes_a_rollback()
    for before, failed in pairs { [SHOP_IS_UNREADY] = "v2", [SHOP_CRASHES] = false } do
        local run = shop()
        run { state = { versions = V1 } }
        run { nodes = { a = before } }
        same(repeated(run, 3, { nodes = { a = SHOP_CRASHES } }).upgrades.shop.failed or false, failed)
    end
end

function tests.a_failing_role_does_not_block_the_moves_of_a_drain()
    local run = new_cluster(function(plan)
        plan:spread("shop", "mailer", 1, {}, { once = true })
        plan:spread("shop", "web", 1, {}, { hosts = { "a", "c" } })
    end)
    same(placed(repeated(run, 3), "shop", "mailer"), { a = 1 })
    local failing = { a = STAGING_FAILS, b = STAGING_FAILS, c = STAGING_FAILS }
    run { nodes = failing, button = { action = "drain", host = "a" } }
    local schedule = repeated(run, 5, { nodes = failing })
    same({ placed(schedule, "shop", "mailer"), placed(schedule, "shop", "web") }, { { b = 1 }, { c = 1 } })
end

local function finished_rollout(first_event)
    local run = shop()
    run { state = { versions = V1 } }
    run(first_event)
    same(repeated(run, 3).upgrades.shop, { from = "v2", to = "v2" })
    return run
end

function tests.a_crash_loop_after_the_last_node_causes_a_rollback()
    local run = finished_rollout()
    repeated(run, 10)
    -- A short crash loop is forgiven.
    repeated(run, 2, { nodes = { c = SHOP_CRASHES } })
    same(run().upgrades.shop.to, "v2")
    local schedule = repeated(run, 3, { nodes = { c = SHOP_CRASHES } })
    same(schedule.upgrades.shop, { from = "v1", to = "v1", failed = "v2", why = "its instances are in a crash loop on c" })
    same(repeated(run, 5, { nodes = { c = SHOP_CRASHES } }).nodes.a.roles.shop.version, "v1")
end

function tests.an_error_before_the_rollout_hides_no_crash_loop_after_it()
    for before, failed in pairs { [SHOP_IS_UNREADY] = "v2", [SHOP_CRASHES] = false } do
        local run = finished_rollout { nodes = { a = before } }
        same(repeated(run, 3, { nodes = { a = SHOP_CRASHES } }).upgrades.shop.failed or false, failed)
    end
end

function tests.a_crash_loop_after_the_watch_period_causes_no_rollback()
    local run = finished_rollout()
    repeated(run, 36)
    same(repeated(run, 5, { nodes = { c = SHOP_CRASHES } }).upgrades.shop, { from = "v2", to = "v2" })
end

-- Releases -----------------------------------------------------------------------------------------------------------

local RELEASES = { shop = {
    v2026 = { image = "shop.01", sequence = 1 },
    ["v1.4.0"] = { image = "shop.02", sequence = 2, supersedes = true },
    ["v1.5.0-rc1"] = { image = "shop.03", sequence = 3, supersedes = true },
} }

function tests.the_release_deployed_last_wins_and_version_files_keep_their_order()
    local run, versions = shop(), { v2026 = { image = "shop.01" }, v3 = { image = "by-hand" } }
    local state = { versions = versions, releases = RELEASES }
    same(run { state = state }.upgrades.shop.to, "v2026")
    -- The scheduler has filtered v1.5.0-rc1 out, so it replaces nothing. The old file v3 must not come back either.
    versions["v1.4.0"] = { image = "shop.02" }
    -- A new leader must not mistake the lesser name for a missing version file.
    same(repeated(run, 4, { state = state, origin = "other" }).upgrades.shop, { from = "v1.4.0", to = "v1.4.0" })
    versions.v2027, versions.v2028 = { image = "by-hand" }, { image = "by-hand" }
    same(run { state = state }.upgrades.shop.to, "v2028")
end

function tests.releases_of_a_previous_client_keep_their_order_by_name()
    local versions = { v2026 = { image = "shop.01" }, v1 = { image = "shop.02" } }
    local releases = { shop = { v2026 = { image = "shop.01", sequence = 1 }, v1 = { image = "shop.02", sequence = 2 } } }
    same(shop() { state = { versions = versions, releases = releases } }.upgrades.shop.to, "v2026")
end

function tests.a_deploy_key_does_not_override_variables_of_the_role()
    for by_owner, expected in pairs { [true] = "bank", [false] = "shop" } do
        local schedule = shop { sandbox = "shop", image = "default" } { state = {
            versions = { v1 = { image = "shop.01", sandbox = "bank", commit = "c" } },
            releases = { shop = { v1 = { image = "shop.01", sequence = 1, by_owner = by_owner } } },
        } }
        local variables = func.merge_tables(schedule.roles.shop, schedule.nodes.a.roles.shop)
        same({ variables.sandbox, variables.image, variables.commit }, { expected, "shop.01", "c" })
    end
end

return tests
