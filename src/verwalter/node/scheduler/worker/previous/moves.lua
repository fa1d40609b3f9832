-- Instances that leave a machine although it lives, since operators empty it or want the work to be balanced. The new ones run before the old ones
-- end, and no proxy knows the old ones any more by then.
--
-- The schedule remembers `drained`, { host = { since = ms, left = { ["ROLE/DAEMON"] = why } } }, the machines that get nothing new; `moving`,
-- { ["ROLE/DAEMON"] = { at = { host = number }, from = { host = number }, ready, waits = host } }, what is on its way; and `away`,
-- { ["ROLE/DAEMON"] = { host = number } }, what waits for machines that have just fallen silent.
local func = require "toolbox/func"
local health = require "toolbox/health"
local moves = {}

-- Calls f with each button of the actions: what operators ask for.
local function each_button(state, f)
    for _, action in pairs(state.actions or {}) do
        local button = type(action) == "table" and action.button
        if type(button) == "table" then f(button) end
    end
end

-- The machines that get nothing new, { host = ms }: since when. One that was removed from the cluster is forgotten.
function moves.drained(state)
    local known, result = { [state.current_host] = true }, {}
    for _, peer in pairs(state.peers) do known[peer.hostname] = true end
    for host, about in pairs((state.parents[1] or {}).drained or {}) do
        result[host] = known[host] and about.since or nil
    end
    each_button(state, function(button)
        if button.action == "drain" and known[button.host] then
            result[button.host] = not button.undo and (result[button.host] or state.now) or nil
        end
    end)
    return result
end

-- Whether an operator wants the instances of a role to be balanced, or those of all roles.
function moves.is_balanced(state, role)
    local result = false
    each_button(state, function(button)
        result = result or button.action == "balance" and (button.role == nil or button.role == role)
    end)
    return result
end

-- The machines that answer, { host = { applied, errors, instances } }.
local function answering(state)
    local result = {}
    for _, peer in pairs(state.peers) do
        if peer.alive then result[peer.hostname] = peer end
    end
    result[state.current_host] = state
    return result
end

-- The next step of a role's instances on the way from `told`, where the newest schedule has them, to `at`, { host = number }. `before` is the state of
-- the move. Returns where they are to run now, which of them serve, and the next state; nil: all have arrived.
--
-- 1. New instances start, the old ones serve. 2. The new ones are ready: they serve. 3. Each machine knows that: the old ones end.
function moves.step(state, role, before, told, at)
    local machines = answering(state)
    local old = func.filter_pairs(function(host, number) if machines[host] then return host, number end end, told)
    local is_over, starts = true, false
    for host, number in pairs(old) do is_over = is_over and number <= (at[host] or 0) end
    if is_over then return at, at end
    for host, number in pairs(at) do starts = starts or number > (old[host] or 0) end
    local from = func.filter_pairs(function(host, number) if old[host] then return host, number end end, before and before.from or old)
    local is_ready, waits = before and before.ready and not starts, nil
    if is_ready then
        for host, machine in pairs(machines) do
            -- One on which something else fails never says that all is applied.
            if machine.applied == false and (machine.errors or 0) == 0 then waits = waits or host end
        end
        if not waits then return at, at end
    else
        for host, number in pairs(at) do
            -- A machine with an older release, or without lithos, does not know whether they are ready.
            local there = (machines[host].instances or {})[role]
            local is_applied = machines[host].applied == nil or health.is_applied(machines[host], role)
            local is_there = number <= (old[host] or 0) and is_applied and not (there and there.ready < there.total)
            if number > (from[host] or 0) and not is_there then waits = waits or host end
        end
    end
    local both = func.copy(old)
    for host, number in pairs(at) do both[host] = math.max(number, both[host] or 0) end
    local ready = is_ready or not waits or nil
    return both, (ready or not next(from)) and at or from, { at = at, from = from, ready = ready, waits = waits }
end

-- Of the instances that were on machines which have been silent for less than `grace` seconds those that are not started elsewhere yet: at most
-- `missing`, { host = number }. `before` is where they were.
function moves.away(state, before, missing, grace)
    local result = {}
    for _, peer in pairs(state.peers) do
        local number = math.min(before[peer.hostname] or 0, missing)
        if not peer.alive and number > 0 and state.now - peer.since < grace * 1000 then
            result[peer.hostname], missing = number, missing - number
        end
    end
    return result
end

return moves
