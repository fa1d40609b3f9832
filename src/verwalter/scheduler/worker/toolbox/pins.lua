-- Pins the instances of a daemon with a persistent volume to the nodes that hold its data.
--
-- The schedule stores `pinned`, { ["ROLE/DAEMON"] = { at = { host = number }, idle = { host = number } } }. `at` has the wanted instances,
-- including those on unreachable nodes. `idle` has the volumes that scaling down left behind, which scaling up uses again.
local func = require "toolbox/func"
local pins = {}

-- Returns whether a daemon's container file has a persistent volume, or nil if its image is unknown.
local function has_volume(state, daemon, settings, image)
    local files = (state.persistent or {})[image or false]
    if not files then return nil end
    if type(settings.config) == "string" then return func.contains(files, settings.config) end
    -- The template chooses the file, so assume the names that vagga exports: DAEMON.yaml and GROUP-DAEMON.yaml.
    for _, file in ipairs(files) do
        local stem = file:match "^(.*)%.ya?ml$" or ""
        if stem:sub(-#daemon) == daemon and stem:sub(-#daemon - 1, -#daemon - 1):find "[/-]" then return true end
    end
    return false
end

-- Returns whether the running instances of a daemon have a persistent volume, or nil if that is unknown.
-- `placed` has the role's variables on each node in the previous schedule, and `role_variables` has those for all nodes.
function pins.detect(state, daemon, placed, role_variables)
    local is_placed, is_unknown = false, false
    for _, variables in pairs(state.persistent and placed or {}) do
        local settings = (variables.daemons or {})[daemon]
        if settings then
            local found = has_volume(state, daemon, settings, settings.image or variables.image or (role_variables or {}).image)
            if found then return true end
            is_placed, is_unknown = true, is_unknown or found == nil
        end
    end
    if is_placed and not is_unknown then return false end
end

local function transfer(from, to, host)
    from[host], to[host] = from[host] > 1 and from[host] - 1 or nil, (to[host] or 0) + 1
end

-- Returns the host with the highest score, and the last one by name among equals.
local function best_host(counts, score)
    local best, best_score
    for host in pairs(counts) do
        if not best or score(host) >= best_score then best, best_score = host, score(host) end
    end
    return best
end

-- Applies `verwalter action ROLE move daemon=NAME from=HOST [to=HOST]` to a pin. Returns a message for the log of changes,
-- or nil if the action is invalid, which the daemon reports to the operator. Without `to`, the scheduler chooses a node.
function pins.move(pin, button, is_known_node)
    local counts = pin.at[button.from or false] and pin.at or pin.idle
    local count = counts[button.from or false]
    if not count or button.to and not is_known_node(button.to) then return nil end
    counts[button.from] = nil
    if button.to then counts[button.to] = (counts[button.to] or 0) + count end
    return ("the operator moved %s from %s%s; its data is not copied"):format(button.daemon, button.from, button.to and " to " .. button.to or "")
end

-- Changes the number of pinned instances to `count` at most, without starting one on an empty volume.
-- `rank(host)` is 0 for a usable node, 1 for a drained one and 2 for an unreachable one.
function pins.scale(pin, count, rank)
    local at, idle = pin.at, pin.idle
    while func.sum(at) > count do
        transfer(at, idle, best_host(at, function(host) return rank(host) * 1e6 + at[host] end))
    end
    -- A daemon that was scaled to zero must wait for its data. A daemon that runs may grow on other nodes.
    local must_wait = next(at) == nil
    while func.sum(at) < count and next(idle) do
        local host = best_host(idle, function(candidate) return -rank(candidate) * 1e6 - (at[candidate] or 0) end)
        if rank(host) > 0 and not must_wait then break end
        transfer(idle, at, host)
    end
end

return pins
