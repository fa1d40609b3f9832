-- Takes an application's newest release through its jobs and its rolling update.
--
-- `memory.candidate` is the newest release. It becomes `memory.released`, the target of the rolling update, when its jobs have succeeded.
-- `memory.releases` has the processes of every release in use, because a new leader may not have received them.
-- `memory.early` has the services that run from the candidate before its rollout, because a job or a new service comes after them.
local cluster = require "toolbox/cluster"
local func = require "toolbox/func"
local jobs = require "toolbox/applications/jobs"
local version = require "toolbox/version"
local release = {}

-- The rollout continues when a node's instances have been ready for this many seconds. A later crash loop still causes a rollback.
local HEALTHY_SECONDS = 1
-- The first placement is permanent, so it waits this many milliseconds for all nodes to become usable.
local FIRST_PLACEMENT_TIMEOUT = 30000
-- A release fails if a service that it has to wait for is unhealthy for this many milliseconds.
local DEPENDENCY_TIMEOUT = 20000

-- Returns the services of a release that have instances.
function release.services(app, name)
    return func.filter_pairs(function(service, process)
        if process.kind == "service" and process.instances > 0 then return service, process end
    end, app.memory.releases[name] or {})
end

-- Returns the names of the deployed releases, oldest first.
local function deployed_versions(app)
    local catalog = (app.state.releases or {})[app.name] or {}
    local names = func.map_to_array(function(name, variables)
        if type(variables) == "table" and type(variables.processes) == "table" then return name end
    end, (app.state.runtime or {})[app.name] or {})
    table.sort(names, function(a, b)
        local first, second = (catalog[a] or {}).sequence or 0, (catalog[b] or {}).sequence or 0
        if first ~= second then return first < second end
        return version.compare(a, b)
    end)
    return names
end

local function accept(app, name)
    local memory, variables = app.memory, app.state.runtime[app.name][name]
    local processes, current = func.deepcopy(variables.processes), memory.releases[app.rollout.to] or {}
    for process_name, process in pairs(processes) do
        process.kind, process.instances = process.kind or "service", process.instances or 0
        -- The token in a copy of an earlier release is outdated, and would restart an unchanged service.
        process.restart = not variables.rollback_of and process.restart or (current[process_name] or {}).restart
        if variables.restart_of and func.contains(variables.stopped_services or {}, process_name) then
            process.instances, process.is_stopped = 0, true
        end
    end
    if app.rollout.failed == memory.released then memory.released = app.rollout.from end
    memory.releases[name], memory.candidate, memory.candidate_since = processes, name, app.now
    memory.skips_jobs = (variables.rollback_of or variables.restart_of) and true or nil
    memory.needs_jobs = memory.skips_jobs and memory.needs_jobs
    memory.variable_sets = func.merge_tables(memory.variable_sets, variables.variable_sets or {})
    memory.failure, memory.unhealthy_since = nil, nil
end

-- Makes a newly deployed release the candidate. A release with a result is never chosen again, so a leader that lacks the newest one
-- does not return to an older one.
function release.select(app)
    local memory, names = app.memory, deployed_versions(app)
    local newest = names[#names]
    if newest and not memory.releases[newest] and not memory.results[newest] then accept(app, newest) end
    if newest and newest == memory.candidate then
        memory.results = func.map_to_dict(function(_, name)
            local is_open = name == newest or name == app.rollout.to
            return name, memory.results[name] or not is_open and { result = "superseded" } or nil
        end, names)
    end
    if memory.failure and cluster.is_asked_for(app.state, app.name, memory.candidate) then
        memory.failure, memory.results[memory.candidate] = nil, nil
        for name, run in pairs(memory.runs) do
            if run.version == memory.candidate and (run.state == "failed" or run.state == "interrupted") then memory.runs[name] = nil end
        end
    end
end

function release.is_preparing(app)
    return app.memory.candidate ~= app.memory.released and not app.memory.failure
end

local function fail(app, reason)
    local memory, running = app.memory, release.services(app, app.rollout.from)
    memory.failure, memory.unhealthy_since = reason, nil
    memory.results[memory.candidate] = { result = "job failed", reason = reason }
    memory.early = func.map_pairs(function(name) return not running[name] or nil end, memory.early)
    app.plan:change(app.name, ("%s is not rolled out: %s"):format(memory.candidate, reason))
end

-- Returns the numbers of ready and failing instances of a service in the whole cluster.
local function cluster_counts(app, name)
    local ready, failing = 0, 0
    for host, role in pairs(app.previous_roles) do
        local counts = (role.entries or {})[name] and app:instance_counts(host, name)
        if counts then ready, failing = ready + counts.ready, failing + counts.failing end
    end
    return ready, failing
end

local function awaits_first_placement(app)
    local memory = app.memory
    if memory.released or next(memory.early) then return false end
    local unusable = func.filter(function(host) return not (memory.connected[host] and app:has_images(host, memory.candidate)) end, app.plan.hosts)
    return unusable[1] and (app.now - memory.candidate_since < FIRST_PLACEMENT_TIMEOUT or #unusable == #app.plan.hosts)
end

-- Returns whether a job of the candidate is finished or unnecessary, and launches it when `can_start` allows.
local function advance_job(app, name, job, can_start)
    local memory = app.memory
    local run, is_needed = memory.runs[name], not memory.skips_jobs and memory.succeeded[name] ~= app:fingerprint(job)
    if run and run.version == memory.candidate then
        if run.state == "failed" or run.state == "interrupted" then fail(app, "job " .. jobs.describe_failure(app, name, run)) end
        return run.state == "done" or run.state == "skipped"
    end
    if not is_needed then
        if not jobs.is_active(run) then memory.runs[name] = { version = memory.candidate, state = "skipped", since = app.now } end
        return true
    end
    for other, other_run in pairs(memory.runs) do
        if jobs.is_active(other_run) and (other == name or other_run.entry == other) then return false end
    end
    if can_start() then jobs.launch(app, name, memory.candidate) end
    return false
end

-- Starts the candidate's jobs and the services that must precede them, and releases the candidate when all are done.
function release.prepare(app)
    local memory = app.memory
    if not release.is_preparing(app) or awaits_first_placement(app) then return end
    local processes, services = memory.releases[memory.candidate], release.services(app, memory.candidate)
    local running = release.services(app, app.rollout.from)
    local is_done, unhealthy = {}, nil
    local is_available
    local function can_start(name)
        local result = true
        for _, other in ipairs(processes[name].after or {}) do result = is_available(other) and result end
        return result
    end
    function is_available(name)
        if is_done[name] ~= nil then return is_done[name] end
        -- This value ends the recursion if `after` has a cycle.
        is_done[name] = false
        if processes[name].kind == "job" then
            is_done[name] = not memory.failure and advance_job(app, name, processes[name], function() return can_start(name) end)
        elseif services[name] then
            local ready, failing = cluster_counts(app, name)
            local is_broken = ready == 0 and failing > 0
            -- The candidate may be the fix for a broken service, so its definition replaces the running one.
            if (is_broken or not running[name]) and can_start(name) then memory.early[name] = true end
            unhealthy, is_done[name] = is_broken and memory.early[name] and name or unhealthy, ready > 0
        else
            is_done[name] = true
        end
        return is_done[name]
    end
    memory.early = func.map_pairs(function(name) return services[name] and true end, memory.early)
    local is_prepared = true
    for name, process in pairs(processes) do
        if process.kind == "job" then is_prepared = is_available(name) and is_prepared end
        if services[name] and not running[name] then is_prepared = can_start(name) and is_prepared end
    end
    memory.unhealthy_since = unhealthy and math.min(memory.unhealthy_since or app.now, app.now)
    if is_prepared then
        memory.released = memory.candidate
    elseif unhealthy and app.now - memory.unhealthy_since >= DEPENDENCY_TIMEOUT then
        fail(app, ("service %s, which must start first, does not become ready"):format(unhealthy))
    end
end

-- Lists the nodes on which the released version changes a service, the data node first. The others get the version at the end.
local function affected_hosts(app)
    local memory, result = app.memory, {}
    local old, new = release.services(app, app.rollout.from), release.services(app, memory.released)
    for _, host in ipairs(app.plan.hosts) do
        local is_affected = false
        for name in pairs(app:daemons(host)) do
            local before, after = old[name], new[name]
            local is_same = before and after and app:fingerprint(before) == app:fingerprint(after)
                and before.restart == after.restart and before.memory == after.memory
            is_affected = is_affected or after and not is_same or (app.rollout.between or {})[host]
        end
        if is_affected then table.insert(result, host == app.settings.data and 1 or #result + 1, host) end
    end
    return result
end

-- Returns the health of the application on each node, as toolbox/upgrade expects it. A stopping instance that has been replaced is ignored.
local function conditions(app)
    local general = app.plan:conditions(app.name)
    return func.map_to_dict(function(_, host)
        local condition, total, ready = general[host], 0, 0
        for name, entry in pairs((app.previous_roles[host] or {}).entries or {}) do
            if entry.kind == "Daemon" then
                local counts = app:instance_counts(host, name) or { ready = 0, starting = 0, failing = 0 }
                total, ready = total + math.max(entry.instances, counts.ready + counts.starting + counts.failing), ready + counts.ready
                if entry.awaits_exits then total = total + 1 end
            end
        end
        condition.instances = { total = total, ready = ready, crashing = (condition.instances or {}).crashing or 0 }
        -- Later schedules, which other applications may cause, do not make the node repeat this step.
        condition.applied = condition.applied or (app.rollout.well or {})[host] ~= nil
        return host, condition
    end, app.plan.hosts)
end

-- Advances the rolling update and records its result. Returns the rollout state, which is empty before the first rollout.
function release.roll_out(app)
    local plan, memory, rollout = app.plan, app.memory, {}
    if memory.released then
        plan:upgrade(app.name, func.map_pairs(function(name) return { images = app:images(name) } end, memory.releases), {
            version = memory.released, healthy = HEALTHY_SECONDS, conditions = conditions(app), hosts = function() return affected_hosts(app) end,
        })
        plan.versions[app.name], rollout = nil, plan.upgrades[app.name]
        if rollout.failed and rollout.failed ~= app.rollout.failed then
            memory.results[rollout.failed] = { result = "rolled back", reason = rollout.why }
        end
        if rollout.from == rollout.to then memory.results[rollout.to] = { result = "deployed" } else memory.results[rollout.to] = nil end
        -- `failed` may be overwritten below, after which only this keeps the release from being tried again.
        if rollout.failed == memory.released and memory.released ~= memory.candidate then memory.released = rollout.from end
        if rollout.from == memory.candidate then memory.early = {} end
        if rollout.failed == memory.candidate and release.is_preparing(app) then rollout.failed, rollout.why = nil, nil end
    end
    if memory.failure then
        rollout.failed, rollout.why, rollout.missing = memory.candidate, memory.failure, nil
        plan.upgrades = plan.upgrades or {}
        plan.upgrades[app.name] = rollout
    end
    return rollout
end

-- Forgets the processes of the releases that are no longer in use. `roles` has the application's new role on each node.
function release.forget_unused(app, rollout, roles)
    local memory, used = app.memory, {}
    local function keep(name) used[name or ""] = memory.releases[name] end
    keep(memory.candidate)
    keep(memory.released)
    keep(rollout.from)
    keep(rollout.to)
    keep((app.plan.watched[app.name] or {}).previous)
    for _, node in pairs(rollout.between or {}) do keep(node.version) end
    for _, role in pairs(roles) do keep(role.version) end
    for _, run in pairs(memory.runs) do keep(jobs.is_active(run) and run.version or nil) end
    memory.releases = used
end

-- Returns the variable sets in use and removes them from the memory. The next run reads them from the role, so the schedule has one copy.
function release.take_variable_sets(app, roles)
    local used = {}
    local function keep(processes)
        for _, process in pairs(processes or {}) do
            for _, digest in ipairs(process.variable_sets or {}) do used[digest] = app.memory.variable_sets[digest] end
        end
    end
    for _, processes in pairs(app.memory.releases) do keep(processes) end
    for _, role in pairs(roles) do keep(role.entries) end
    app.memory.variable_sets = nil
    return func.dict_or_nil(used)
end

return release
