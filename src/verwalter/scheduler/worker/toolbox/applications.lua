-- Schedules the applications in `state.applications`: the sandboxes that have the key `application`.
--
-- A cluster without scheduler/v1/main.lua runs `applications.scheduler`. A custom scheduler can place applications beside its own roles:
--
--     local plan = cluster.plan(state)
--     plan:spread("mail", "smtp", 2, { … })
--     applications.place(plan)
--     return plan:schedule()
--
-- The schedule gets `application_status`, which `src/verwalter/applications/status.rs` describes, and `application_state`, which is private
-- to these modules. They call one application's part of it `memory`.
local addresses = require "toolbox/applications/addresses"
local cluster = require "toolbox/cluster"
local entries = require "toolbox/applications/entries"
local func = require "toolbox/func"
local jobs = require "toolbox/applications/jobs"
local json = require "toolbox/json"
local network = require "toolbox/applications/network"
local operations = require "toolbox/operations"
local release = require "toolbox/applications/release"
local applications = {}

local MODULE_NAME = "toolbox/applications"
local MEMORY_TABLES = {
    "command_failures", "connected", "draining", "early", "numbers", "releases", "results", "runs", "slots", "succeeded", "timers",
}
-- A new leader that lacks an application removes it only after this many milliseconds, because its configuration may be outdated.
local REMOVAL_DELAY = 60000
local MAX_RECENT_CHANGES = 20
-- The records of a removed application are kept for this many milliseconds, because its sandbox may be missing only briefly.
local RECORD_RETENTION = 600000

-- One application during one run of the scheduler.
local Application = {}
Application.__index = Application

local function add_problem(app, severity, process, text)
    for _, known in ipairs(app.problems) do
        if known.process == process and known.text == text then return end
    end
    table.insert(app.problems, { severity = severity, process = process, text = text })
end

-- Reports a problem that may keep a service or domain from working. `process` is nil if the problem concerns the whole application.
function Application:problem(process, text)
    add_problem(self, "error", process, text)
end

-- Reports a problem that leaves every service running, and therefore does not fail a deployment.
function Application:warning(process, text)
    add_problem(self, "warning", process, text)
end

-- Returns a string that differs between two processes unless they run the same code with the same environment.
function Application:fingerprint(process, variable_sets)
    local parts = { image = process.image }
    for _, field in ipairs { "environ", "secrets", "secret_variables" } do parts[field] = func.dict_or_nil(process[field]) end
    for _, digest in ipairs(process.variable_sets or {}) do
        local set = (variable_sets or self.memory.variable_sets)[digest]
        parts[set.field] = func.merge_tables(parts[set.field] or {}, set.values)
    end
    return json.encode(parts)
end

function Application:images(version)
    local names = {}
    for _, process in pairs(self.memory.releases[version] or {}) do
        for _, name in ipairs { process.image, process.base_image } do names[name] = true end
    end
    return func.keys(names)
end

function Application:has_images(host, version)
    return not cluster.lacking_image(self.state.images or {}, host, self:images(version))
end

-- Returns the services that this run has placed on a node that is up.
function Application:daemons(host)
    return (self.plan.nodes[host].roles[self.name] or {}).daemons or {}
end

-- Returns { ready, starting, stopping, failing } for a service on a node, or nil if the node is unreachable or has not reported.
function Application:instance_counts(host, service)
    local services = self.plan.nodes[host] and self.plan.machines[host].services
    return services and ((services[self.name] or {})[service] or { ready = 0, starting = 0, stopping = 0, failing = 0 })
end

-- Returns the machine ID of a node that is up.
function Application:machine_id(host)
    local node = self.plan.nodes[host] and self.plan.machines[host]
    return node and (node.current_id or node.id)
end

-- Returns the node on which processes with a volume may run, and the problem that keeps them from running. The node may be unreachable.
local function locate_data(app)
    local host, data = app.settings.data, app.memory.data
    if not host then return nil, "it has a volume, but the sandbox names no node as `data`; add one and deploy the configuration" end
    local id = app:machine_id(host)
    local confirm = ("after restoring the data on %s, or to start empty, run: verwalter action %s data host=%s"):format(host, app.name, host)
    if data and data.host ~= host then return nil, ("its data is on %s, but the sandbox names %s; %s"):format(data.host, host, confirm) end
    if data and id and data.id ~= id then return nil, ("%s was reinstalled and may have lost the data; %s"):format(host, confirm) end
    if id then return host end
    if not app.plan.machines[host] then
        return nil, ("its data node %s is not in the cluster; add it, or change `data` in the sandbox"):format(host)
    end
    return data and host, ("its data node %s is unreachable; bring it back, or change `data` in the sandbox and restore a backup"):format(host)
end

-- Returns the data node. If `process` is about to use it, records the node's machine ID or reports why the process has to wait.
function Application:data_node(process)
    local host, problem = locate_data(self)
    if process and problem then self:problem(process, problem) end
    if process and not problem then self.memory.data = { host = host, id = self:machine_id(host) } end
    return host
end

-- Handles `verwalter action APP data host=NODE`.
local function confirm_data_node(app)
    local host = (operations.requests(app.state, "data")[app.name] or {}).host
    if host and host == app.settings.data and app:machine_id(host) then
        -- The new node's volumes may be empty, so the next deployment must run the migrations again.
        if (app.memory.data or {}).id ~= app:machine_id(host) and next(app.memory.succeeded) then
            app.memory.succeeded, app.memory.needs_jobs = {}, true
        end
        app.memory.data = { host = host, id = app:machine_id(host) }
        app.plan:change(app.name, "the operator confirmed " .. host .. " as the data node")
    end
end

-- Returns the definition of each service that containers may look up by name. The running release takes precedence.
local function named_services(app, rollout)
    local result = {}
    for _, version in ipairs { app.memory.candidate or "", rollout.to or "", rollout.from or "" } do
        for name, process in pairs(app.memory.releases[version] or {}) do
            if process.kind == "service" and process.instances > 0 or process.is_stopped then
                result[name] = { port = process.port, stops_first = process.stops_first or (result[name] or {}).stops_first }
            end
        end
    end
    return result
end

local function report_unconnected_nodes(app)
    for _, host in ipairs(app.plan.hosts) do
        local conflict = (app.members[host] or {}).conflict
        if conflict then
            app:warning(nil, ("%s is not used, because its address is in the application network %s; change its address"):format(host, conflict))
        elseif not app.memory.connected[host] and (app.plan.machines[host].role_errors or {})[network.ROLE] then
            app:warning(nil, ("%s is not used, because its network setup fails; see `verwalter status --node %s`"):format(host, host))
        end
    end
end

-- Schedules one application. Returns { variables, roles, network, status }.
local function schedule_application(app)
    local memory, subnet = app.memory, app.settings.network
    local host = network.node_inside(app.plan, app.members, subnet)
    if host then
        error(("its network %s contains the address of node %s; choose another `bridged-network` in the sandbox"):format(subnet, host), 0)
    end
    network.record_connected_nodes(app)
    report_unconnected_nodes(app)
    confirm_data_node(app)
    jobs.observe(app)
    release.select(app)
    for _, processes in pairs(memory.releases) do app.known_processes = func.merge_tables(app.known_processes, processes) end
    addresses.release_unused(app)
    release.prepare(app)
    entries.place_services(app)
    local rollout = release.roll_out(app)
    jobs.run_scheduled(app, rollout.from)
    local services = named_services(app, rollout)
    local domains = network.domains(app, memory.releases[rollout.from], memory.releases[rollout.to])
    local roles = entries.roles(app, rollout, domains)
    release.forget_unused(app, rollout, roles)
    local hosts = func.map_pairs(function(name) return addresses.service(app, name) end, services)
    return {
        variables = { template = "builtin/application", hosts = func.dict_or_nil(hosts), variable_sets = release.take_variable_sets(app, roles) },
        roles = roles,
        network = network.variables(app, services, domains, roles),
        status = {
            preparing = release.is_preparing(app) and memory.candidate or nil, jobs = jobs.status(app, rollout.from),
            results = func.dict_or_nil(memory.results), needs_jobs = memory.needs_jobs,
        },
    }
end

-- Returns the application's part of the previous schedule, in the form of `schedule_application`.
local function keep_previous(app, parent)
    local plan = app.plan
    plan.upgrades = plan.upgrades or {}
    plan.upgrades[app.name], plan.versions[app.name] = (parent.upgrades or {})[app.name], nil
    plan.watched[app.name] = (parent.watched or {})[app.name]
    for key, place in pairs(parent.once or {}) do
        if key:match "^[^/]*" == app.name then plan.once = func.merge_tables(plan.once or {}, { [key] = place }) end
    end
    return {
        variables = (parent.roles or {})[app.name], roles = app.previous_roles, network = app.previous_network,
        status = func.copy((parent.application_status or {})[app.name] or {}),
    }
end

local function new_application(plan, parent, members, name, previous_memory)
    local memory = func.deepcopy(previous_memory or {})
    for _, key in ipairs(MEMORY_TABLES) do memory[key] = memory[key] or {} end
    memory.variable_sets = memory.variable_sets or ((parent.roles or {})[name] or {}).variable_sets or {}
    return setmetatable({
        name = name, plan = plan, state = plan.state, now = plan.state.now, members = members, memory = memory,
        settings = (plan.state.applications or {})[name], rollout = (parent.upgrades or {})[name] or {},
        previous_roles = func.map_pairs(function(_, node) return (node.roles or {})[name] end, parent.nodes or {}),
        previous_network = (((parent.roles or {})[network.ROLE] or {}).networks or {})[name],
        problems = {}, known_processes = {}, serving = {}, volume_daemons = {},
    }, Application)
end

-- Returns whether an application that is missing from the input has been removed.
local function is_removed(state, memory)
    if memory.is_removed or state.applications_unknown then return memory.is_removed end
    memory.missing_since = math.min(memory.missing_since or state.now, state.now)
    return memory.seen_by == state.current_id or state.now - memory.missing_since >= REMOVAL_DELAY
end

-- Returns the memory with which an application that is being removed can continue later.
local function retain_records(app)
    local records, rollout = func.deepcopy(app.memory), app.rollout
    records.connected, records.draining, records.retained = nil, nil, nil
    -- The rollout state is dropped, so only these fields keep a rolled-back release from starting again.
    if rollout.failed and rollout.failed == records.released and rollout.failed ~= rollout.from then
        records.released = rollout.from
        if records.candidate == rollout.failed then records.failure = rollout.why or "it was rolled back" end
    end
    for _, run in pairs(records.runs) do
        if run.state == "running" then run.state, run.since, run.missing_since = "interrupted", app.now, nil end
    end
    return { removed_at = app.now, records = records }
end

local function unexpired(app, retained)
    return retained and math.abs(app.now - retained.removed_at) < RECORD_RETENTION and retained or nil
end

-- Restores the records of an application that has reappeared. An application that was created again has other releases, and gets only its
-- data node and its service addresses.
local function restore_records(app)
    local memory = app.memory
    -- The releases may arrive later than the sandbox, so the records stay until the application has a candidate.
    memory.retained = not memory.candidate and unexpired(app, memory.retained) or nil
    if not memory.retained then return end
    local records = memory.retained.records
    memory.data, memory.numbers = memory.data or records.data, records.numbers
    local variables = ((app.state.runtime or {})[app.name] or {})[records.candidate] or {}
    local deployed = variables.processes or {}
    local is_same = next(deployed) ~= nil
    for name, process in pairs(records.releases[records.candidate] or {}) do
        is_same = is_same and deployed[name]
            and app:fingerprint(deployed[name], variables.variable_sets) == app:fingerprint(process, records.variable_sets)
    end
    if not is_same then return end
    records.data, memory.retained = memory.data, nil
    for key, value in pairs(records) do memory[key] = value end
end

-- Removes the application's role at once, and its network when the nodes no longer need it.
local function remove_application(app)
    if not app.memory.is_removed then
        app.plan:change(app.name, "the application was removed")
        app.memory.retained = not app.memory.candidate and app.memory.retained or retain_records(app)
    end
    local retired, retained = network.retire(app), unexpired(app, app.memory.retained)
    if not retired then return nil, retained and { is_removed = true, retained = retained } end
    local memory = { is_removed = true, connected = app.memory.connected, emptied_at = app.memory.emptied_at, retained = retained }
    return { roles = {}, network = retired }, memory
end

-- Returns the result and the new memory of one application. The result is nil after its removal. An error affects no other application.
local function run_application(app, parent, previous_memory)
    if not app.settings then
        if is_removed(app.state, app.memory) then return remove_application(app) end
        return keep_previous(app, parent), app.memory
    end
    restore_records(app)
    app.memory.seen_by, app.memory.missing_since, app.memory.is_removed, app.memory.emptied_at = app.state.current_id, nil, nil, nil
    local is_scheduled, result = pcall(schedule_application, app)
    if is_scheduled then return result, app.memory end
    app:problem(nil, "cannot schedule the application, so it stays as it is: " .. tostring(result))
    return keep_previous(app, parent), previous_memory
end

-- Adds the application's problems to those of the plan, which `verwalter status` shows. Returns the `problems` of the application's status.
local function publish_problems(app)
    local problems, result = app.plan.problems, {}
    local function list(severity, process, text)
        -- Scheduled commands run independently of the services.
        if app.memory.timers[process] then severity = "warning" end
        table.insert(result, { severity = severity, message = process and process .. ": " .. text or text })
    end
    -- The plan has only reported instances that it cannot place.
    for key, text in pairs(problems) do
        if key:match "^[^/]*" == app.name then list("error", key:match "/(.*)", text) end
    end
    for _, problem in ipairs(app.problems) do
        local key = problem.process and app.name .. "/" .. problem.process or app.name
        problems[key] = problems[key] and problems[key] .. "; " .. problem.text or problem.text
        list(problem.severity, problem.process, problem.text)
    end
    return func.dict_or_nil(result)
end

-- Returns the newest previous schedule to which this module contributed, and its state.
local function find_parent(state)
    for _, parent in ipairs(state.parents) do
        local stored = parent.application_state
        if type(stored) == "table" and stored.written_by == MODULE_NAME then return parent, stored end
    end
end

local function set_role(nodes, host, name, variables)
    nodes[host] = nodes[host] or { roles = json.object {} }
    nodes[host].roles[name] = variables
end

-- Returns the `changes` of the latest schedules, each with the timestamp of its schedule. Schedules can follow each other so quickly
-- that a busy node skips one, and its event history would otherwise lack those changes.
local function recent_changes(schedule, parent, stored, now)
    local recent = func.copy(stored.recent_changes or {})
    -- A message that every run repeats must not make every schedule differ from its parent.
    local is_repeated = func.map_to_dict(function(_, text) return text, true end, parent.changes or {})
    for _, text in ipairs(schedule.changes or {}) do
        if not is_repeated[text] then table.insert(recent, { time = now, text = text }) end
        if #recent > MAX_RECENT_CHANGES then table.remove(recent, 1) end
    end
    return recent[1] and recent
end

-- Adds all applications and their network to `plan`.
function applications.place(plan)
    local parent, stored = find_parent(plan.state)
    if not parent and not plan.state.applications then return end
    parent, stored = parent or {}, stored or {}
    plan:meet()
    local previous_networks = ((parent.roles or {})[network.ROLE] or {}).networks or {}
    local members, memories, statuses, networks = network.members(plan, stored.members, previous_networks), {}, {}, {}
    -- Unreachable nodes are added last, because the plan treats every node in `plan.nodes` as up.
    local unreachable_roles, next_run_at = {}, nil
    local function assign(host, name, variables)
        if plan.nodes[host] then set_role(plan.nodes, host, name, variables) else table.insert(unreachable_roles, { host, name, variables }) end
    end
    for name in pairs(func.merge_tables(stored.applications or {}, plan.state.applications or {})) do
        local previous_memory = (stored.applications or {})[name]
        local app = new_application(plan, parent, members, name, previous_memory)
        local result, memory = run_application(app, parent, previous_memory)
        memories[name] = memory
        if result then
            plan:role(name, result.variables)
            for _, node in pairs(plan.nodes) do node.roles[name] = nil end
            for host, role in pairs(result.roles) do assign(host, name, role) end
            if result.status then result.status.problems = publish_problems(app) end
            -- A network from the previous schedule may contain the address of a node that has joined since.
            if result.network and network.node_inside(plan, members, result.network.network) then result.network = nil end
            statuses[name], networks[name] = result.status and json.object(result.status), result.network
            for _, timer in pairs(memory and memory.timers or {}) do
                if timer.next_run_at > plan.state.now then next_run_at = math.min(next_run_at or timer.next_run_at, timer.next_run_at) end
            end
        end
    end
    local member_variables = network.member_variables(plan, members)
    if next(networks) then
        plan:role(network.ROLE, { template = "builtin/network", members = func.dict_or_nil(member_variables), networks = networks })
        for host in pairs(member_variables) do assign(host, network.ROLE, json.object {}) end
    end
    table.insert(plan.finishers, function(schedule)
        for _, role in ipairs(unreachable_roles) do set_role(schedule.nodes, table.unpack(role)) end
        schedule.upgrades, schedule.application_status = func.dict_or_nil(schedule.upgrades), func.dict_or_nil(statuses)
        schedule.application_state = {
            written_by = MODULE_NAME, members = members, applications = memories, next_run_at = next_run_at,
            recent_changes = recent_changes(schedule, parent, stored, plan.state.now),
        }
    end)
end

-- The scheduler of a cluster without main.lua.
function applications.scheduler(state)
    local parent, stored = find_parent(state)
    if not parent and not state.applications then
        error("scheduler/v1/main.lua does not exist; create it and return a table with a function `scheduler`, or run `verwalter new`", 0)
    end
    -- A main.lua that is lost or has not arrived on this node must not stop the operator's roles.
    for _, node in pairs((state.parents[1] or {}).nodes or {}) do
        for role in pairs(node.roles or {}) do
            local memory = ((stored or {}).applications or {})[role]
            if role ~= network.ROLE and (not memory or memory.is_removed) then
                error(("scheduler/v1/main.lua does not exist, but its role %s is still scheduled; restore the file, and remove the role there first")
                    :format(role), 0)
            end
        end
    end
    local plan = cluster.plan(state)
    applications.place(plan)
    return plan:schedule()
end

return applications
