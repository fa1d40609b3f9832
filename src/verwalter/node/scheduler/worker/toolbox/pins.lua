-- Pins the instances of a daemon with a persistent volume to the nodes that hold its data.
--
-- The schedule stores `pinned`, { ["ROLE/DAEMON"] = { at = { host = number }, idle = { host = number }, order = { host, … } } }. `at` has the
-- wanted instances, including those on unreachable nodes. `idle` has the volumes that scaling down left behind, which scaling up uses again.
-- `order` lists the nodes, the one with the oldest data first.
local func = require "toolbox/func"
local pins = {}

-- Returns whether a container file belongs to a daemon. If a template chooses the file, the names that vagga exports are assumed:
-- DAEMON.yaml and GROUP-DAEMON.yaml.
local function is_file_of(file, daemon, settings)
    if type(settings.config) == "string" then return file == settings.config end
    local stem = file:match "^(.*)%.ya?ml$" or ""
    return stem:sub(-#daemon) == daemon and stem:sub(-#daemon - 1, -#daemon - 1):find "[/-]" ~= nil
end

local function belongs_to_any_daemon(file, placed)
    for _, variables in pairs(placed) do
        for daemon, settings in pairs(variables.daemons or {}) do
            if is_file_of(file, daemon, settings) then return true end
        end
    end
    return false
end

-- Returns whether a daemon's container file has a persistent volume, or nil if its image is unknown.
local function has_volume(state, daemon, settings, image, placed)
    local files = (state.persistent or {})[image or false]
    if not files then return nil end
    for _, file in ipairs(files) do
        -- A file that matches no daemon may be the one that the template chooses for this daemon.
        if is_file_of(file, daemon, settings) or settings.config == nil and not belongs_to_any_daemon(file, placed) then return true end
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
            local found = has_volume(state, daemon, settings, settings.image or variables.image or (role_variables or {}).image, placed)
            if found then return true end
            is_placed, is_unknown = true, is_unknown or found == nil
        end
    end
    if is_placed and not is_unknown then return false end
end

local function transfer(from, to, host)
    from[host], to[host] = from[host] > 1 and from[host] - 1 or nil, (to[host] or 0) + 1
end

-- Returns the node among `counts` with the highest score, and the one that is last in `order` among equals.
local function best_host(order, counts, score)
    local best
    for _, host in ipairs(order) do
        if counts[host] and (not best or score(host) >= score(best)) then best = host end
    end
    return best
end

local function without(order, unwanted)
    return func.filter(function(host) return host ~= unwanted end, order)
end

-- Makes `order` list exactly the nodes of the pin. New nodes come last.
function pins.update_order(pin)
    local hosts = func.merge_tables(pin.at, pin.idle)
    local order = func.filter(function(host) return hosts[host] end, pin.order or {})
    local listed = func.list_to_set(order)
    pin.order = func.array_extend(order, func.filter(function(host) return not listed[host] end, func.keys(hosts)))
end

-- Applies `verwalter action ROLE move daemon=NAME from=HOST [to=HOST]` to a pin. Returns a message for the log of changes,
-- or nil if the action is invalid, which the daemon reports to the operator. Without `to`, the scheduler chooses a node.
function pins.move(pin, button, is_known_node)
    local counts = pin.at[button.from or false] and pin.at or pin.idle
    local count = counts[button.from or false]
    if not count or button.to and not is_known_node(button.to) then return nil end
    counts[button.from] = nil
    if button.to then
        counts[button.to] = (counts[button.to] or 0) + count
        local order = button.to == button.from and pin.order or without(pin.order, button.to)
        pin.order = func.map(function(host) return host == button.from and button.to or host end, order)
    end
    pins.update_order(pin)
    return ("the operator moved %s from %s%s; its data is not copied"):format(button.daemon, button.from, button.to and " to " .. button.to or "")
end

-- Changes the number of pinned instances to `count` at most, without starting one on an empty volume.
-- `rank(host)` is 0 for a usable node, 1 for a drained one and 2 for an unreachable one.
function pins.scale(pin, count, rank)
    local at, idle = pin.at, pin.idle
    while func.sum(at) > count do
        local host = best_host(pin.order, at, function(candidate) return rank(candidate) * 1e6 + at[candidate] end)
        transfer(at, idle, host)
        -- The instances that keep running have newer data from now on.
        if not at[host] and next(at) and rank(host) > 0 then pin.order = func.array_extend(without(pin.order, host), { host }) end
    end
    -- A daemon that was scaled to zero must wait for its data. A daemon that runs may grow on other nodes.
    local must_wait, newest_first = next(at) == nil, func.map_reverse(function(host) return host end, pin.order)
    while func.sum(at) < count and next(idle) do
        local host = best_host(newest_first, idle, function(candidate) return (must_wait and 0 or -rank(candidate) * 1e6) - (at[candidate] or 0) end)
        if rank(host) > 0 and not must_wait then break end
        transfer(idle, at, host)
    end
end

return pins
