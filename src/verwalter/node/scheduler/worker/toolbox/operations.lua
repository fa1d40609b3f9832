-- The operator's actions `rolling-rollback` and `rolling-restart` for a role of a custom scheduler. Both are rolling updates.
--
-- The schedule stores `rollbacks`, { ROLE = { version, newest, requested = ms } }, and `restarts`, { ROLE = { requested = ms, rollout } }.
-- `newest` is the version that would run without the rollback. `rollout` is a state of toolbox/upgrade whose versions are revisions.
local func = require "toolbox/func"
local upgrade = require "toolbox/upgrade"
local version = require "toolbox/version"
local operations = {}

-- The revision of a role that was never restarted. Templates do not receive it.
local INITIAL_REVISION = "initial"

-- Returns the parameters of the pending actions with the given name, by role.
function operations.requests(state, name)
    local result = {}
    for _, action in pairs(state.actions or {}) do
        local button = type(action) == "table" and action.button
        if type(button) == "table" and button.action == name and type(button.role) == "string" then result[button.role] = button end
    end
    return result
end

-- Returns the version that ran before the current one. After a rollback, returns the next older one by name.
local function earlier_version(versions, rollout, watched, active_rollback)
    if not active_rollback and rollout.from ~= rollout.to then return rollout.from end
    if not active_rollback and watched and watched.version == rollout.to then return watched.previous end
    return (version.newest(func.map_pairs(function(name) return type(name) == "string" and version.compare(name, rollout.to) or nil end, versions)))
end

-- Returns the active rollback of a role, if any. A rollback lasts until another version is deployed or the operator retries the newest one.
function operations.rollback(plan, role, versions, newest, rollout)
    local state, parent = plan.state, plan.state.parents[1] or {}
    local rollback = (parent.rollbacks or {})[role]
    if rollback then
        -- A new leader may not have received the version that was rolled back yet.
        local is_superseded = newest ~= rollback.newest and (versions[rollback.newest] or version.compare(rollback.newest, newest))
        local retry = operations.requests(state, "retry")[role]
        if is_superseded or retry and retry.version == rollback.newest or not versions[rollback.version] then rollback = nil end
    end
    local request = operations.requests(state, "rolling-rollback")[role]
    local target = request and (request.version or earlier_version(versions, rollout, (parent.watched or {})[role], rollback))
    if target and versions[target] and target ~= newest then
        rollback = { version = target, newest = newest, requested = state.now }
        plan:change(role, "the operator requested a rollback to " .. target)
    end
    plan.rollbacks[role] = rollback
    return rollback
end

local function can_restart(plan, role)
    local hosts = plan:hosts_of(role)
    if not hosts[1] or (plan.state.applications or {})[role] or (plan.roles[role] or {}).revision ~= nil then return false end
    return (plan.nodes[hosts[1]].roles[role] or {}).revision == nil
end

-- Advances the restarts, and sets the variable `revision` of the restarted roles on each node. Returns the schedule's `restarts`.
function operations.restart(plan, healthy)
    local state = plan.state
    local restarts = func.deepcopy((state.parents[1] or {}).restarts or {})
    for role in pairs(operations.requests(state, "rolling-restart")) do
        if can_restart(plan, role) then
            restarts[role] = { requested = state.now, rollout = (restarts[role] or {}).rollout or { from = INITIAL_REVISION, to = INITIAL_REVISION } }
        end
    end
    for role, restart in pairs(restarts) do
        local machines, silent = plan:conditions(role)
        local rollout, change = upgrade.step(restart.rollout, {
            wanted = ("restart-%d"):format(restart.requested), machines = machines, silent = silent, now = state.now, pause = 0, healthy = healthy,
            role = role, hosts = function() return plan:hosts_of(role) end, lacks = function() end,
        })
        if change then plan:change(role, change) end
        if rollout.why then plan.problems[role] = ("the restart was stopped: %s; fix that and restart the role again"):format(rollout.why) end
        restart.rollout = rollout
        local is_scheduled = plan.roles[role] ~= nil
        for host, node in pairs(plan.nodes) do
            local revision = upgrade.version(rollout, host)
            is_scheduled = is_scheduled or node.roles[role] ~= nil
            if node.roles[role] and revision ~= INITIAL_REVISION then
                node.roles[role] = func.merge_tables({ revision = revision }, node.roles[role])
            end
        end
        if not is_scheduled then restarts[role], plan.problems[role] = nil, nil end
    end
    return func.dict_or_nil(restarts)
end

return operations
