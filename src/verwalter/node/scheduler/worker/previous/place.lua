-- Which machines get the instances of a daemon: first those that have it, then so that all zones have alike many, then all machines.
--
-- Options of all functions: `at_most` instances on a machine, a number or { host = number }; `zones`, { host = name }; `load`, { host = number },
-- how much else each machine has to do; `prefer`, the node that gets the first instance and keeps the last one.
local func = require "toolbox/func"
local place = {}

-- How many instances each machine can have. There may be thousands of machines and daemons: what visits all machines does so in the order of a list,
-- since `pairs` sorts.
local function limits(hosts, at_most)
    local result, each, huge = {}, at_most or math.huge, math.huge
    if type(each) == "table" then
        for i = 1, #hosts do result[hosts[i]] = each[hosts[i]] or huge end
    else
        for i = 1, #hosts do result[hosts[i]] = each end
    end
    return result
end

-- Lists of machines: those of each zone. Machines in no zone are in one together.
local function by_zone(hosts, zones)
    if not zones then return { hosts } end
    local groups, known = {}, {}
    for i = 1, #hosts do
        local zone = zones[hosts[i]] or ""
        local group = known[zone]
        if not group then
            group = {}
            known[zone], groups[#groups + 1] = group, group
        end
        group[#group + 1] = hosts[i]
    end
    return groups
end

-- The `count` machines with the least load (`step` 1) or the most (-1), equals in their order. Few are wanted of many, and most loads are alike.
local function first_by_load(hosts, load, step, count)
    local alike, result = {}, {}
    for i = 1, #hosts do
        local key = (load[hosts[i]] or 0) * step
        local some = alike[key]
        if not some then alike[key] = { hosts[i] } elseif #some < count then some[#some + 1] = hosts[i] end
    end
    for _, some in pairs(alike) do
        if #result < count then table.move(some, 1, #some, #result + 1, result) end
    end
    return result
end

-- Gives `count` instances to the machines that have the fewest (`step` 1), or takes them from those that have the most (`step` -1).
-- Among equals `load` decides, then their order. Returns how many found no place.
local function adjust(hosts, placed, load, count, step, limit)
    while count > 0 do
        local level, group
        for i = 1, #hosts do
            local host = hosts[i]
            local n = placed[host]
            if step > 0 and n < limit[host] or step < 0 and n > 0 then
                if not level or (level - n) * step > 0 then level, group = n, {} end
                if n == level then group[#group + 1] = host end
            end
        end
        if not group then break end
        local chosen = #group > count and first_by_load(group, load, step, count) or group
        for i = 1, math.min(#group, count) do placed[chosen[i]] = placed[chosen[i]] + step end
        count = math.max(count - #group, 0)
    end
    return count
end

-- The same in several zones: each instance concerns the one that has the fewest or the most. Among equals decides how busy their machines are.
local function adjust_zones(groups, placed, load, count, step, limit)
    if #groups == 1 then return adjust(groups[1], placed, load, count, step, limit) end
    local zones = func.map(function(hosts)
        local has, room, busy = 0, 0, 0
        for i = 1, #hosts do
            local host = hosts[i]
            local n = placed[host]
            has, room, busy = has + n, room + (step > 0 and limit[host] - n or n), busy + (load[host] or 0)
        end
        return { hosts = hosts, number = 0, has = has, room = room, load = busy / #hosts }
    end, groups)
    while count > 0 do
        local best
        for _, zone in ipairs(zones) do
            local more = best and (best.has - zone.has) * step
            if zone.room > 0 and (not best or more > 0 or more == 0 and (best.load - zone.load) * step > 0) then best = zone end
        end
        if not best then break end
        best.number, best.has, best.room = best.number + 1, best.has + step, best.room - 1
        best.load, count = best.load + step / #best.hosts, count - 1
    end
    for _, zone in ipairs(zones) do adjust(zone.hosts, placed, load, zone.number, step, limit) end
    return count
end

-- Moves one instance to the node `prefer`. The instance comes from the same zone if possible, so that the zones stay balanced.
local function move_to_preferred(groups, placed, load, limit, prefer)
    local own_zone = func.filter(function(hosts) return func.contains(hosts, prefer) end, groups)
    if adjust_zones(own_zone, placed, load, 1, -1, limit) == 0 or adjust_zones(groups, placed, load, 1, -1, limit) == 0 then placed[prefer] = 1 end
end

local function is_vacant(host, placed, limit)
    return placed[host] == 0 and limit[host] > 0
end

-- Without machines that get none.
local function some(hosts, placed)
    local result = {}
    for i = 1, #hosts do
        if placed[hosts[i]] > 0 then result[hosts[i]] = placed[hosts[i]] end
    end
    return result
end

-- Places `count` instances on `hosts`: returns { host = number } and how many found no place. `before` is where they were, { host = number }:
-- no instance moves without need.
function place.spread(hosts, count, before, options)
    options = options or {}
    local limit, load = limits(hosts, options.at_most), options.load or {}
    local placed, missing = {}, count
    for i = 1, #hosts do
        local host = hosts[i]
        local had = before and before[host]
        had = had and math.min(math.tointeger(had) or 0, limit[host]) or 0
        placed[host], missing = had, missing - had
    end
    local groups = by_zone(hosts, options.zones)
    local prefer = options.prefer
    local was_vacant = is_vacant(prefer, placed, limit)
    if missing < 0 then
        missing = -adjust_zones(groups, placed, load, -missing, -1, limit)
        if not was_vacant and is_vacant(prefer, placed, limit) then move_to_preferred(groups, placed, load, limit, prefer) end
    else
        if was_vacant and missing > 0 then placed[prefer], missing = 1, missing - 1 end
        missing = adjust_zones(groups, placed, load, missing, 1, limit)
    end
    return some(hosts, placed), missing
end

-- Moves instances from where many are to where few are, no more than that needs: returns { host = number }.
function place.balance(hosts, before, options)
    options = options or {}
    local limit, load, placed = limits(hosts, options.at_most), options.load or {}, {}
    for _, host in ipairs(hosts) do placed[host] = before[host] or 0 end

    -- Of machines the one that has the most (`step` 1) and can give, or the fewest (`step` -1) and can take; among equals `load` decides.
    local function pick(group, step)
        local best, most
        for _, host in ipairs(group) do
            local n = placed[host]
            local all = n + (load[host] or 0)
            local minimum = host == options.prefer and 1 or 0
            if (step > 0 and n > minimum or step < 0 and n < limit[host]) and
                (not best or (n - placed[best]) * step > 0 or n == placed[best] and (all - most) * step > 0) then
                best, most = host, all
            end
        end
        return best, most
    end
    -- One instance moves from one group to another, unless that makes nothing more even.
    local function move(from, to, surplus)
        local giver, much = pick(from, 1)
        local taker, little = pick(to, -1)
        if not giver or not taker or giver == taker then return false end
        surplus = surplus or placed[giver] - placed[taker]
        local is_busier = surplus == 1 and placed[giver] > placed[taker] and much - little >= 2
        if surplus < 2 and not is_busier then return false end
        placed[giver], placed[taker] = placed[giver] - 1, placed[taker] + 1
        return true
    end
    local function has(group)
        return func.sum(func.map(function(host) return placed[host] end, group))
    end

    local groups = by_zone(hosts, options.zones)
    if is_vacant(options.prefer, placed, limit) then move_to_preferred(groups, placed, load, limit, options.prefer) end
    local function move_between_zones()
        table.sort(groups, function(a, b) return has(a) > has(b) end)
        -- The one with the fewest may be full.
        for i, from in ipairs(groups) do
            for j = #groups, i + 1, -1 do
                if move(from, groups[j], has(from) - has(groups[j])) then return true end
            end
        end
        return false
    end
    local is_even
    repeat
        is_even = true
        while move_between_zones() do is_even = false end
        for _, group in ipairs(groups) do
            while move(group, group) do is_even = false end
        end
    until is_even
    return some(hosts, placed)
end

return place
