-- Tests of toolbox/applications and toolbox/operations. `cargo test` runs them.
local applications = require "toolbox/applications"
local cluster = require "toolbox/cluster"
local func = require "toolbox/func"
local json = require "toolbox/json"
local simulation = require "simulation"
local shop, tests = simulation.shop, {}

local ROLLOUT = "shop/web on a, shop/worker on a, shop/web on b, shop/web on c"

local function same(actual, expected)
    actual, expected = json.encode(actual), json.encode(expected)
    if actual ~= expected then error("expected " .. expected .. ", found " .. actual, 2) end
end

local function contains(text, part)
    if not (text or ""):find(part, 1, true) then error(("expected %q in %q"):format(part, tostring(text)), 2) end
end

-- Returns a cluster that runs v1 of the application shop.
local function running(changes, scheduler)
    local world = simulation.new(scheduler)
    world:deploy("shop", "v1", shop(nil, changes))
    world:run(12)
    return world, world:take_starts()
end

local function status(world) return world.schedule.application_status.shop end
local function severities(world) return func.map_to_array(function(_, problem) return problem.severity end, status(world).problems) end
local function network(world) return world.schedule.roles["application-network"] end
local function role(world, host) return world.schedule.nodes[host].roles.shop end

local function weights(world, service)
    return func.map_pairs(function(_, node) return node.weight end, network(world).networks.shop.services[service].nodes or {})
end

-- Runs one step, and checks that every node that had a share of the requests for web still runs it.
local function step_without_failed_requests(world, button)
    local before = weights(world, "web")
    world:step(button)
    for host, weight in pairs(before) do assert(weight == 0 or role(world, host).entries.web, host .. " lost web while it had requests") end
    for host, weight in pairs(weights(world, "web")) do
        assert(weight == 0 or world:report(host).services.shop.web.ready > 0, host .. " has requests but no ready instance")
    end
    assert(func.sum(weights(world, "web")) > 0)
end

function tests.the_first_deployment_starts_the_database_then_the_job_then_the_rest()
    local world, starts = running()
    same(starts, "shop/db on b, shop/migrate on a, shop/web on a, shop/worker on a, shop/web on b, shop/web on c")
    same(status(world).results, { v1 = { result = "deployed" } })
    same(network(world).networks.shop.domains, { ["shop.test"] = "web" })
    same(weights(world, "web"), { a = 1, b = 1, c = 1 })
    same(func.keys(role(world, "b").entries), { "db", "dump", "report", "web" })
    same(role(world, "b").entries.dump.addresses, role(world, "b").entries.report.addresses)
    same({ #role(world, "a").entries.web.addresses, #role(world, "a").entries.worker.addresses }, { 2, 1 })
    world:run(5)
    same(status(world).newest, { version = "v1", phase = "deployed" })
    same(json.encode(world.schedule), json.encode(world:run(2)))
    same(world.schedule.problems, nil)
end

function tests.a_failed_job_stops_the_release_and_the_next_release_works()
    local world = running()
    world:deploy("shop", "v2", shop "shop.broken")
    world:run(10)
    same(world:take_starts(), "shop/migrate on a")
    local reason = "job migrate failed on a with exit code 3"
    same(world.schedule.upgrades.shop, { from = "v1", to = "v1", failed = "v2", why = reason })
    same(status(world).results.v2, { result = "job failed", reason = reason })
    world:deploy("shop", "v3", shop "shop.3")
    world:run(16)
    same(world:take_starts(), "shop/migrate on a, " .. ROLLOUT)
    same(world.schedule.upgrades.shop, { from = "v3", to = "v3" })
end

function tests.a_failed_first_deployment_can_be_retried()
    local world = simulation.new()
    world.do_jobs_fail = true
    world:deploy("shop", "v1", shop())
    same(world:run(12).upgrades.shop.failed, "v1")
    same(world:take_starts(), "shop/db on b, shop/migrate on a")
    world.do_jobs_fail = false
    world:step { role = "shop", action = "retry", version = "v1" }
    same(world:run(8).upgrades.shop, { from = "v1", to = "v1" })
    assert(not world:take_starts():find "db")
end

function tests.a_release_can_replace_a_database_that_does_not_start()
    local world = simulation.new()
    world:deploy("shop", "v1", shop(nil, { db = { image = "shop.broken" } }))
    contains(world:run(10, 5).upgrades.shop.why, "service db")
    world:deploy("shop", "v2", shop())
    same(world:run(12).upgrades.shop, { from = "v2", to = "v2" })
end

function tests.a_long_job_survives_a_leader_change_and_a_newer_job_waits_for_it()
    local world = running()
    world.job_seconds, world.leader = 300, "c"
    world:deploy("shop", "v2", shop "shop.2")
    world:run(4)
    world:power_off "c"
    world.leader = "b"
    world:deploy("shop", "v3", shop "shop.3")
    world:run(9, 30)
    same({ status(world).preparing, status(world).jobs.migrate.version }, { "v3", "v2" })
    same(select(2, world:take_starts():gsub("migrate", "")), 1)
    world.job_seconds = 2
    same(world:run(16).upgrades.shop.from, "v3")
    same(status(world).results.v2.result, "superseded")
end

function tests.a_job_starts_only_when_a_majority_knows_its_node()
    local world = running()
    world.is_replication_stalled = true
    world:deploy("shop", "v2", shop "shop.2")
    world:run(4)
    same({ world:take_starts(), status(world).jobs.migrate.state }, { "", "waiting" })
end

function tests.a_job_is_never_repeated_after_its_node_fails()
    for _, outcome in ipairs { "reboot", "off", "reinstall" } do
        local world = running()
        world.job_seconds, world.leader = 300, "b"
        world:deploy("shop", "v2", shop "shop.2")
        world:run(3)
        contains(world:take_starts(), "migrate on a")
        world:power_off "a"
        contains(world:run(3, 600).problems["shop/migrate"], "verwalter action shop off host=a")
        assert(role(world, "a").entries.migrate, "the returning node must not forget the run")
        if outcome == "reinstall" then world:reinstall "a" end
        world.down.a = outcome == "off"
        world:step(outcome == "off" and { role = "shop", action = "off", host = "a" } or nil)
        contains(world:run(4).upgrades.shop.why, "migrate was interrupted on a")
        assert(not world:take_starts():find "migrate")
    end
end

function tests.a_crashing_release_is_rolled_back_and_stays_so_after_a_failed_job()
    local world = running()
    world:deploy("shop", "v2", shop(nil, { web = { image = "shop.broken" } }))
    world:run(16)
    same({ world:take_starts(), status(world).results.v2.result }, { "shop/web on b, shop/web on b", "rolled back" })
    world:deploy("shop", "v3", shop "shop.broken")
    world:run(10)
    same(world:take_starts(), "shop/migrate on a")
end

function tests.a_secret_or_a_restart_token_restarts_only_its_service_on_one_node_and_then_on_the_others()
    local world = running()
    for number, web in ipairs { { secrets = { KEY = "v2:a" } }, { secrets = { KEY = "v2:a" }, restart = "1" } } do
        world:deploy("shop", "v" .. number + 1, shop(nil, { web = web }))
        for _, starts in ipairs { "shop/web on b", "shop/web on a, shop/web on c" } do
            world:run(3)
            same(world:take_starts(), starts)
        end
        world:run(2)
    end
    world:deploy("shop", "v4", shop(nil, { web = { secrets = { KEY = "v2:a" } } }))
    same(world:step().upgrades.shop.from, "v4")
    same({ world:take_starts(), status(world).jobs.migrate.state }, { "", "skipped" })
end

function tests.scaling_fails_no_request_and_restarts_nothing()
    local world = running()
    for version, case in ipairs { { 5, "shop/web on a, shop/web on c" }, { 2, "" } } do
        world:deploy("shop", "v" .. version + 1, shop(nil, { web = { instances = case[1] } }))
        for _ = 1, 6 do step_without_failed_requests(world) end
        same({ func.sum(weights(world, "web")), world:take_starts() }, case)
    end
    same(func.count_keys(weights(world, "web")), 3)
    world:run(2, 10)
    same(func.count_keys(weights(world, "web")), 2)
end

function tests.a_rollback_runs_no_job_and_holds_on_a_leader_that_lacks_it()
    local world = running()
    world:deploy("shop", "v2", shop "shop.2")
    world:run(16)
    world:take_starts()
    world:deploy("shop", "v3", shop(), { rollback_of = "v1" })
    world:run(2)
    world.leader, world.runtime.shop.v3, world.releases.shop.v3 = "c", nil, nil
    same(world:run(12).upgrades.shop, { from = "v3", to = "v3" })
    same(world:take_starts(), ROLLOUT)
end

function tests.a_node_gets_a_version_only_with_its_images()
    local world = running { web = { instances = 1 } }
    world.images["shop.2"] = { a = 1, b = 1, c = 0.5 }
    world:deploy("shop", "v2", shop("shop.2", { web = { instances = 1 } }))
    world:run(14)
    same({ role(world, "a").version, role(world, "c").version }, { "v2", "v1" })
    world.images["shop.2"].c = 1
    world:run(4)
    same({ role(world, "c").version, status(world).results.v2.result }, { "v2", "deployed" })
end

function tests.a_failing_application_does_not_hold_up_another()
    local world = running()
    local too_many = {}
    for number = 1, 100 do too_many["s" .. number] = { kind = "service", image = "staging.broken", instances = 3, is_web = true } end
    world:deploy("staging", "v1", { web = too_many.s1 })
    world:deploy("shop", "v2", shop "shop.2")
    same(world:run(16).upgrades.shop, { from = "v2", to = "v2" })
    world.allows_errors = true
    world:deploy("staging", "v2", too_many)
    contains(world:run(14).problems.staging, "no free address")
    same(status(world).problems, nil)
end

function tests.a_network_that_contains_a_node_fails_only_its_application()
    local world = running()
    world.allows_errors, world.nodes.c.address = true, "10.202.0.7"
    world:deploy("shop", "v2", shop "shop.2")
    same(world:run(16).upgrades.shop, { from = "v2", to = "v2" })
    same({ func.keys(network(world).networks), status(world).problems }, { { "shop" } })
    contains(world.schedule.application_status.staging.problems[1].message, "10.202.0.0/16 contains the address of node c")
    world.applications.staging.network = "10.20.0.0/16"
    world:deploy("staging", "v1", shop "staging.1")
    same({ world:run(16).upgrades.staging, world.schedule.problems }, { { from = "v1", to = "v1" } })
end

function tests.a_node_inside_a_network_with_services_is_not_used()
    local world = running()
    world.nodes.c.address = "10.201.0.7"
    world:run(30)
    same({ func.keys(network(world).members), network(world).networks.shop.network }, { { "a", "b" }, "10.201.0.0/16" })
    same(func.keys(network(world).networks.shop.services.web.nodes), { "a", "b" })
    contains(status(world).problems[1].message, "c is not used, because its address is in the application network 10.201.0.0/16")
end

function tests.a_scheduled_command_runs_once_and_its_failure_stays_until_a_success()
    local world = running()
    world:run(5)
    same(status(world).jobs.report.next_run_at % 86400000, 12600000)
    same(world.schedule.application_state.next_run_at, status(world).jobs.report.next_run_at)
    world.do_jobs_fail = true
    world:step(nil, 3 * 86400)
    world.leader = "b"
    world:run(6)
    same(world:take_starts(), "shop/report-scheduled on a")
    contains(status(world).problems[1].message, "report failed on a with exit code 3")
    same(severities(world), { "warning" })
    world.do_jobs_fail = false
    world:step(nil, 86400)
    assert(world:run(2).problems["shop/report"])
    same(world:run(3).problems, nil)
end

function tests.the_database_never_leaves_its_node()
    local world = running()
    step_without_failed_requests(world, { action = "drain", host = "b" })
    for _ = 1, 5 do step_without_failed_requests(world) end
    same(func.keys(world.schedule.drained.b.left), { "shop/db" })
    contains(world.schedule.problems["shop/db"], "drained")
    same(severities(world), { "warning" })
    world:step { action = "drain", host = "b", undo = true }
    world:step { action = "balance" }
    world:run(5)
    world:power_off "b"
    contains(world:run(12, 300).problems["shop/db"], "b is unreachable")
    same(severities(world)[1], "error")
    same({ network(world).members.b.is_unreachable, weights(world, "db"), func.sum(weights(world, "web")) }, { true, { b = 0 }, 3 })
    assert(not world:take_starts():find "db")
    world.down.b = nil
    same(world:run(3).problems, nil)
    same(world:take_starts(), "shop/db on b")
end

function tests.a_reinstalled_or_changed_data_node_needs_a_confirmation()
    for _, host in ipairs { "b", "c" } do
        local world = running()
        if host == "b" then world:reinstall "b" else world.applications.shop.data = "c" end
        contains(world:run(4).problems["shop/db"], "verwalter action shop data host=" .. host)
        world:step { role = "shop", action = "data", host = "a" }
        assert(not world:take_starts():find "db")
        world:step { role = "shop", action = "data", host = host }
        same(world:take_starts(), "shop/db on " .. host)
    end
end

function tests.a_partition_moves_a_single_service_but_not_a_once_service()
    for _, once in ipairs { false, true } do
        local world = running { worker = { once = once } }
        world:run(2)
        local hosts = world.schedule.roles.shop.hosts
        world:take_starts()
        world.leader, world.down.a = "b", true
        world:run(3)
        same(world:take_starts():find "worker" ~= nil, not once)
        world.down.a = nil
        world:run(4)
        same({ func.sum(weights(world, "worker")), world.schedule.roles.shop.hosts }, { 1, hosts })
    end
end

function tests.a_domain_needs_exactly_one_web_service()
    local world = running { worker = { is_web = true, port = 9000 } }
    contains(status(world).problems[1].message, "several web services (web, worker)")
    same(severities(world), { "error" })
    same(network(world).networks.shop.domains, { ["shop.test"] = "" })
end

function tests.only_a_removed_sandbox_removes_an_application()
    local world = running()
    world.applications.shop, world.applications_unknown = nil, true
    world:run(2, 600)
    assert(role(world, "b").entries.db)
    world.applications_unknown = nil
    world.down.c = true
    world:run(3, 600)
    same({ role(world, "b") == nil, network(world).networks.shop }, { true, { network = "10.201.0.0/16", bridge = "app-201" } })
    world.down.c = nil
    world:run(3, 5)
    same(func.keys(network(world).networks), { "staging" })
    world.applications = nil
    same(func.keys(world:run(3, 5).nodes.b.roles), {})
end

-- Removes the sandbox of shop for a number of steps of 5 seconds, and then restores it.
local function hide_sandbox(world, steps)
    local settings = world.applications.shop
    world.applications.shop = nil
    same(world:step().nodes.b.roles.shop, nil)
    world:run(steps - 1, 5)
    world:take_starts()
    world.applications.shop = settings
    world:run(12)
end

function tests.an_application_that_reappears_within_ten_minutes_continues()
    for _, steps in ipairs { 1, 10 } do
        local world = running()
        world:deploy("shop", "v2", shop(nil, { web = { image = "shop.broken" } }))
        world:run(16)
        local hosts, entries = world.schedule.roles.shop.hosts, role(world, "b").entries
        hide_sandbox(world, steps)
        same({ world.schedule.roles.shop.hosts, role(world, "b").entries }, { hosts, entries })
        same({ world.schedule.upgrades.shop.from, world.schedule.upgrades.shop.failed }, { "v1", "v2" })
        assert(not world:take_starts():find "migrate")
    end
end

function tests.a_job_that_a_removal_interrupts_is_not_repeated()
    local world = running()
    world.job_seconds = 300
    world:deploy("shop", "v2", shop "shop.2")
    world:run(4)
    hide_sandbox(world, 1)
    contains(world.schedule.upgrades.shop.why, "migrate was interrupted")
    same({ role(world, "b").version, world:take_starts():find "migrate" ~= nil }, { "v1", false })
end

function tests.the_data_node_of_a_removed_application_is_forgotten_after_ten_minutes()
    for steps, is_remembered in pairs { [110] = true, [125] = false } do
        local world = running()
        world.applications.shop.data = "c"
        hide_sandbox(world, steps)
        same(role(world, "c").entries ~= nil and role(world, "c").entries.db ~= nil, not is_remembered)
    end
end

function tests.an_application_that_is_created_again_does_not_run_its_old_release()
    local world = running()
    world:deploy("shop", "v1", shop "shop.new")
    hide_sandbox(world, 10)
    contains(world:take_starts(), "migrate")
    same(role(world, "b").entries.web.image, "shop.new")
end

function tests.a_service_with_a_volume_reserves_no_more_memory_than_its_node_has()
    for memory, is_reserved in pairs { [512] = true, [4096] = false } do
        local world = simulation.new()
        world.node_memory = 1024
        world:deploy("shop", "v1", shop(nil, { db = { memory = memory << 20 } }))
        world:run(12)
        world:deploy("staging", "v1", { web = { kind = "service", image = "staging.1", instances = 3, memory = 512 << 20 } })
        world:run(12)
        assert(role(world, "b").entries.db)
        same({ world.schedule.needs["shop/db"] ~= nil, world.schedule.nodes.b.roles.staging.entries.web.instances }, { is_reserved, 1 })
        if not is_reserved then contains(world.schedule.problems["shop/db"], "needs 4096 MiB of memory, but its data node b has 1024 MiB") end
    end
end

function tests.the_job_history_waits_for_releases_that_arrive_after_the_sandbox()
    local world = running()
    local releases = world.runtime.shop
    world.runtime.shop = nil
    hide_sandbox(world, 1)
    world.runtime.shop = releases
    same(world:run(8).upgrades.shop, { from = "v1", to = "v1" })
    assert(not world:take_starts():find "migrate")
end

function tests.a_short_silence_moves_nothing()
    local world = running()
    world.down.c, world.nodes.c.down_since = true, world.now
    world:run(2)
    same({ role(world, "c").entries.web.instances, weights(world, "web").c }, { 1, 0 })
    world.down.c = nil
    world:run(3)
    same({ world:take_starts(), weights(world, "web").c }, { "", 1 })
    world.down.c, world.nodes.c.down_since = true, world.now
    world:run(3)
    same({ world:take_starts(), role(world, "c") == nil }, { "shop/web on a", true })
end

-- Returns a scheduler with the operator's own role mail, whose versions are in the table `versions`.
local function custom_scheduler(versions)
    return function(state)
        local plan = cluster.plan(state)
        plan:spread("mail", "smtp", 3)
        plan:upgrade("mail", versions)
        applications.place(plan)
        return plan:schedule()
    end
end

local function mail(world, variable)
    return table.concat(func.map(function(host) return world.schedule.nodes[host].roles.mail[variable] or "-" end, { "a", "b", "c" }), " ")
end

function tests.applications_run_beside_custom_roles_which_a_missing_main_file_does_not_stop()
    local world = running(nil, custom_scheduler { v1 = {} })
    same({ mail(world, "version"), role(world, "a").version }, { "v1 v1 v1", "v1" })
    world.scheduler = applications.scheduler
    contains(select(2, pcall(world.step, world)), "its role mail is still scheduled")
end

function tests.a_custom_role_is_rolled_back_node_by_node_until_the_next_version()
    local versions = { v1 = {} }
    local world = running(nil, custom_scheduler(versions))
    versions.v2 = {}
    world:run(4)
    world:step { role = "mail", action = "rolling-rollback" }
    same(mail(world, "version"), "v1 v2 v2")
    world.leader = "b"
    same(world:run(5).upgrades.mail.failed, "v2")
    same(mail(world, "version"), "v1 v1 v1")
    world:step { role = "mail", action = "retry", version = "v2" }
    world:run(4)
    same(mail(world, "version"), "v2 v2 v2")
    world:step { role = "mail", action = "rolling-rollback" }
    versions.v3 = {}
    world:run(5)
    same(mail(world, "version"), "v3 v3 v3")
end

function tests.the_actions_restart_and_rollback_are_left_to_the_custom_scheduler()
    local versions = { v1 = {} }
    local world = running(nil, custom_scheduler(versions))
    versions.v2 = {}
    world:run(4)
    for _, action in ipairs { "restart", "rollback" } do world:step { role = "mail", action = action } end
    same({ mail(world, "version"), mail(world, "revision") }, { "v2 v2 v2", "- - -" })
end

function tests.a_custom_role_is_restarted_node_by_node()
    local world = running(nil, custom_scheduler { v1 = {} })
    world:step { role = "mail", action = "rolling-restart" }
    local revision = "restart-" .. world.now
    same(mail(world, "revision"), revision .. " - -")
    world:run(5)
    same(mail(world, "revision"), (revision .. " "):rep(2) .. revision)
    same(world:step { role = "shop", action = "rolling-restart" }.restarts.shop, nil)
end

function tests.a_schedule_has_the_changes_of_the_preceding_schedules()
    local world, all = simulation.new(), {}
    for number = 1, 8 do
        world:deploy("shop", "v" .. number, shop("shop." .. number))
        for _ = 1, 40 do
            for _, text in ipairs(world:step().changes or {}) do table.insert(all, { time = world.now, text = text }) end
        end
    end
    assert(#all > 20)
    same(world.schedule.application_state.recent_changes, { table.unpack(all, #all - 19) })
end

function tests.a_service_also_stops_first_in_a_rollback_to_a_release_without_that_field()
    local old = { web = { instances = 1, has_volume = true } }
    local world = running(old)
    local function rules()
        world:run(15)
        local entry = role(world, "b").entries.web
        return { surge = entry.surge, drains = entry.drains, waits = network(world).networks.shop.services.web.stops_first }
    end
    same(rules(), { surge = true })
    world:deploy("shop", "v2", shop("shop.2", { web = func.merge_tables(old.web, { stops_first = true, has_private_config = true }) }))
    same(rules(), { drains = true, waits = true })
    world:deploy("shop", "v3", shop(nil, old), { rollback_of = "v1" })
    same(rules(), { drains = true, waits = true })
    world:deploy("shop", "v4", shop("shop.2", { web = func.merge_tables(old.web, { has_private_config = true }) }))
    same(rules(), { surge = true })
end

function tests.a_single_writer_starts_after_all_old_instances_have_exited()
    local counts, world = { 3 }, running { web = { has_volume = true } }
    world:deploy("shop", "v2", shop("shop.2", { web = { has_volume = true, instances = 1, stops_first = true } }))
    for _ = 1, 20 do
        local count = world:step().nodes.b.roles.shop.entries.web.instances
        if count ~= counts[#counts] then table.insert(counts, count) end
    end
    same(counts, { 3, 0, 1 })
    same(status(world).results.v2, { result = "deployed" })
end

function tests.a_variable_set_is_stored_once_and_only_its_values_decide_whether_a_job_runs()
    local world = running { migrate = { environ = { A = "one" } } }
    same(world.schedule.application_state.applications.shop.succeeded.migrate, '{"environ":{"A":"one"},"image":"shop.1"}')
    local sets = { a = { field = "environ", values = { A = "one" } }, b = { field = "secret_variables", values = { B = "v2:shared" } } }
    world:deploy("shop", "v2", shop(nil, { migrate = { variable_sets = { "a" } }, web = { variable_sets = { "b" } } }), { variable_sets = sets })
    same(select(2, json.encode(world:run(20)):gsub("v2:shared", "")), 1)
    same(status(world).jobs.migrate.state, "skipped")
    world:deploy("shop", "v3", shop(nil, { migrate = { variable_sets = { "a", "b" } } }), { variable_sets = sets })
    world:run(20)
    same(status(world).jobs.migrate.state, "done")
    world.runtime = {}
    same(world:run(2).roles.shop.variable_sets, sets)
end

function tests.a_stopped_service_keeps_its_address_and_starts_before_the_next_migration()
    local world = running()
    local hosts = world.schedule.roles.shop.hosts
    world:deploy("shop", "v2", shop(), { restart_of = "v1", stopped_services = { "db" } })
    same(world:run(20).roles.shop.hosts, hosts)
    same(func.keys(role(world, "b").entries), { "dump", "report", "web" })
    same(world:take_starts(), "")
    world:deploy("shop", "v3", shop "shop.2")
    world:run(20)
    contains(world:take_starts(), "shop/db on b, shop/migrate on a")
end

function tests.the_next_deployment_migrates_the_database_on_a_new_data_node()
    local world = running()
    world.applications.shop.data = "c"
    world:step { role = "shop", action = "data", host = "c" }
    same(status(world).needs_jobs, true)
    world:deploy("shop", "v2", shop())
    world:run(20)
    same(world:take_starts(), "shop/db on c, shop/migrate on a")
    same(status(world).needs_jobs, nil)
end

function tests.a_service_without_a_spare_instance_keeps_half_of_its_nodes_during_a_rollout()
    local world = running { worker = { instances = 3 } }
    world:deploy("shop", "v2", shop(nil, { worker = { instances = 3, image = "shop.2" } }))
    for _, host in ipairs { "b", "a", "c" } do
        world:run(3)
        same(world:take_starts(), "shop/worker on " .. host)
    end
end

function tests.the_stability_period_starts_when_each_changed_service_has_a_ready_instance()
    local new = { image = "shop.2" }
    -- The first node is ready in step 3. The worker is not on the data node, so it follows a changed database in step 6.
    for steps, changes in pairs { [8] = { web = new, worker = new }, [11] = { db = new, worker = new }, [2] = {} } do
        local world = running()
        world:deploy("shop", "v2", shop(nil, changes))
        world:run(steps - 1)
        same(status(world).newest.phase, "stabilizing")
        world:step()
        same(status(world).newest.phase, "deployed")
    end
end

function tests.a_rollback_raises_an_alert_and_keeps_the_newer_database_until_the_user_asks()
    local world, newer = running(), { image = "shop.db2" }
    local function images() return { role(world, "b").entries.db.image, role(world, "b").entries.dump.image, status(world).kept_services } end
    world:deploy("shop", "v2", shop(nil, { db = newer, dump = newer, web = { image = "shop.broken" } }))
    world:run(16)
    same({ status(world).recent_rollbacks, status(world).results.v2.reason }, { { "v2" }, "web is in a crash loop on b" })
    same(world:take_starts(), "shop/db on b, shop/web on b, shop/web on b")
    world:step(nil, 600)
    same(status(world).recent_rollbacks, nil)
    for version, marker in pairs { v3 = "restart_of", v4 = "rollback_of" } do
        world:deploy("shop", version, shop(), { [marker] = "v1" })
        same({ world:run(3).upgrades.shop.from, world:take_starts(), images() }, { version, "", { "shop.db2", "shop.db2", { db = "v2" } } })
    end
    world:deploy("shop", "v5", shop(), { rollback_of = "v1", downgrade_data_stores = true })
    world:run(5)
    same(images(), { "shop.db", "shop.db" })
    world:deploy("shop", "v6", shop(nil, { db = { image = "shop.broken" } }))
    same({ world:run(16).upgrades.shop.failed, images() }, { "v6", { "shop.db", "shop.db" } })
end

function tests.an_overdue_scheduled_run_is_reported_and_its_predecessor_can_be_cancelled()
    local world = running()
    world.job_seconds = math.huge
    world:step(nil, 86400)
    same(world:run(3).problems, nil)
    contains(world:step(nil, 86400).problems["shop/report"], "overdue, because the previous run has not ended on a")
    world:deploy("shop", "v2", shop(), { restart_of = "v1", cancel_job = "report" })
    contains(world:run(6).problems["shop/report"], "report was cancelled on a")
    same(world:take_starts(), "shop/report-scheduled on a, shop/report-scheduled on a")
end

function tests.a_service_spreads_out_again_a_minute_after_its_node_has_returned()
    local world = running()
    world.down.c, world.nodes.c.down_since = true, world.now
    world:run(10)
    world.down.c = nil
    world:run(50)
    same(weights(world, "web").c, nil)
    world:take_starts()
    for _ = 1, 30 do step_without_failed_requests(world) end
    same(world:take_starts(), "shop/web on c")
    same(weights(world, "web"), { a = 1, b = 1, c = 1 })
end

function tests.a_hotfix_without_jobs_is_deployed_while_the_data_node_is_down()
    local world = running()
    world:power_off "b"
    world:deploy("shop", "v2", shop "shop.2", { skip_jobs = true })
    world:run(14)
    same({ status(world).newest.phase, status(world).jobs.migrate.state }, { "deployed", "skipped" })
end

function tests.a_cancelled_first_release_starts_nothing_more()
    local world = simulation.new()
    world.job_seconds = math.huge
    world:deploy("shop", "v1", shop())
    world:run(8)
    world:deploy("shop", "v2", shop(), { restart_of = "v1", cancel = true })
    world:run(6)
    same({ world:take_starts(), status(world).results.v1.result, world.nodes.a.jobs }, { "shop/db on b, shop/migrate on a", "cancelled", {} })
end

return tests
