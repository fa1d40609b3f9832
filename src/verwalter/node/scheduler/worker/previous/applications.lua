-- Schedules the applications in `state.applications`: the sandboxes that have the key `application`.
--
-- A cluster without scheduler/v1/main.lua runs `applications.scheduler`. A custom scheduler can place applications beside its own roles:
--
--     local plan = cluster.plan(state)
--     plan:spread("mail", "smtp", 2, { … })
--     applications.place(plan)
--     return plan:schedule()
--
-- The state machine in `src/verwalter/decisions/releases/` makes all decisions about releases and jobs. This module places the services
-- that it requests, and copies its results into the schedule.
local _, builtin = ...
local cluster = require "previous/cluster"
local func = require "toolbox/func"
local input = require "previous/applications/input"
local json = require "toolbox/json"
local network = require "previous/applications/members"
local applications = {}

local MODULE_NAME = "toolbox/applications"
local MAX_RECENT_CHANGES = 20
local MAX_INSTANCES_PER_NODE = 100
-- The services of an unreachable node move only after this many seconds, so that a restart of verwalter moves nothing.
local FAILOVER_GRACE_SECONDS = 3

-- Takes a `PlacementRequest` and returns a `ServicePlacement`.
local function place_service(plan, name, request)
    local key, needs = name .. "/" .. request.service, request.memory_mib and { memory = request.memory_mib }
    if request.has_volume then
        local placed, reachable = {}, {}
        for _, host in ipairs(request.hosts or {}) do
            placed[host] = request.instances
            if plan.nodes[host] then reachable[host], plan.load[host] = request.instances, (plan.load[host] or 0) + request.instances end
        end
        if next(reachable) then
            local setting = request.is_replicated and "replica-nodes" or "data"
            plan.room:take(key, needs, reachable)
            plan.held[key] = ("it stays with its data; to move it, change `%s` in the sandbox of %s"):format(setting, name)
        end
        return { placed = placed, serving = placed }
    end
    local serving = plan:spread(name, request.service, request.instances, nil, {
        hosts = request.hosts, needs = needs, once = request.once, persistent = false, graceful = true, grace = FAILOVER_GRACE_SECONDS,
        balance = request.rebalance, at_most = request.instances > MAX_INSTANCES_PER_NODE and MAX_INSTANCES_PER_NODE or nil,
        prefer = request.preferred_host,
    })
    local placed = func.map_pairs(function(host) return not plan.nodes[host] and plan.away[key][host] or nil end, plan.away[key] or {})
    for host, node in pairs(plan.nodes) do placed[host] = (((node.roles[name] or {}).daemons or {})[request.service] or {}).instances end
    return { placed = placed, serving = serving }
end

-- Returns a `StepOutput`, or nil and an error.
local function step(plan, members, name, previous, networks)
    local subnet = ((plan.state.applications or {})[name] or {}).network
    local host = subnet and network.node_inside(plan, members, subnet)
    if host then
        return nil, ("its network %s contains the address of node %s; choose another `bridged-network` in the sandbox"):format(subnet, host)
    end
    local step_input = input.build(plan, members, name, previous, networks)
    return builtin.step_application(step_input, function(request) return place_service(plan, name, request) end)
end

-- Returns a `StepOutput`. After an error, the application keeps its previous schedule, and no other application is affected.
local function run_application(plan, parent, members, name)
    local previous = input.previous(parent, name)
    local result, problem = step(plan, members, name, previous, ((parent.roles or {})[network.ROLE] or {}).networks or {})
    if result and not result.keeps_previous then return result end
    for key, place in pairs(parent.once or {}) do
        if key:match "^[^/]*" == name then plan.once = func.merge_tables(plan.once or {}, { [key] = place }) end
    end
    return func.merge_tables(previous, {
        state = result and result.state, status = func.copy((parent.application_status or {})[name] or {}), changes = {},
        problems = { problem and { severity = "error", text = "cannot schedule the application, so it stays as it is: " .. problem } },
    })
end

-- Adds the application's problems to those of the plan, which `verwalter status` shows. Returns the `problems` of the application's status.
local function publish_problems(plan, name, result)
    local problems, listed = plan.problems, {}
    local function list(severity, process, text)
        table.insert(listed, { severity = severity, message = process and process .. ": " .. text or text })
    end
    local function add(key, text) problems[key] = problems[key] and problems[key] .. "; " .. text or text end
    -- The plan has only reported instances that it cannot place.
    for key, text in pairs(problems) do
        if key:match "^[^/]*" == name then list("error", key:match "/(.*)", text) end
    end
    for _, problem in ipairs(result.problems) do
        add(problem.process and name .. "/" .. problem.process or name, problem.text)
        list(problem.severity, problem.process, problem.text)
    end
    return func.dict_or_nil(listed)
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
        local result = run_application(plan, parent, members, name)
        for _, text in ipairs(result.changes) do plan:change(name, text) end
        memories[name] = result.state
        if result.status or result.network then
            plan:role(name, result.variables)
            plan.upgrades = plan.upgrades or {}
            plan.upgrades[name], plan.watched[name], plan.versions[name] = result.rollout, result.watch, nil
            for _, node in pairs(plan.nodes) do node.roles[name] = nil end
            for host, role in pairs(result.roles) do assign(host, name, role) end
            if result.status then result.status.problems = publish_problems(plan, name, result) end
            -- A network from the previous schedule may contain the address of a node that has joined since.
            if result.network and network.node_inside(plan, members, result.network.network) then result.network = nil end
            statuses[name], networks[name] = result.status and json.object(result.status), result.network
            if result.next_run_at then next_run_at = math.min(next_run_at or result.next_run_at, result.next_run_at) end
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
