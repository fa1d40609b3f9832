-- From one version to the next, machine by machine; and back, if a machine does not stand the new one.
--
-- The state of an upgrade is {from, to, done = {host = errors}, at = {host = ms}, since, well = {host = ms}, failing = {host = ms}, again}: which
-- machines have the new version, how much was wrong on each before, when each got it and when the last one did, since when all instances of the role
-- are ready there, which are in trouble since when, and whether the version is tried for the second time. `waits` says why it does not go on;
-- `between`, {host = {version, errors}}, are machines with a version that a newer one has overtaken. Between upgrades `from` and `to` are the
-- same, `failed` is a version not to be tried again, `why` says what it did, and `missing` is a list of machines: when these answer again, it is.
-- `crashed`, {host = true}, lists the nodes that had a crash loop before they received the new version.
local func = require "toolbox/func"
local upgrade = {}

-- What is over sooner is not the new version's fault, ms: a disk was full for a moment, or a command was too slow once. The daemon tries a role
-- again 5 s after it has failed.
local LASTING = 10000

-- A machine that falls silent within this time after it got a version may have died of it, ms. Later it is one of those that just break.
local SOON = 600000

-- Of another leader, whose clock may be wrong: a time in the future is now.
local function past(times, now)
    return func.map_pairs(function(_, time) return math.min(time, now) end, times or {})
end

local function is_crashing(machine)
    return machine and machine.instances and (machine.instances.crashing or 0) > 0
end

-- Of the machines that have the new version those in trouble, since when; nil: there is none. More is wrong on them than before, or they fell
-- silent soon after they got it.
local function failing(state, options)
    local result
    for host, errors in pairs(state.done) do
        local machine, since = options.machines[host], state.failing[host]
        local is_victim = options.silent[host] and (since or options.now - (state.at[host] or state.since) < math.max(SOON, options.pause * 1000))
        -- A crash loop may replace an earlier error, which leaves the number of errors unchanged.
        local has_new_crashes = errors > 0 and is_crashing(machine) and not (state.crashed or {})[host]
        if machine and machine.errors > errors or has_new_crashes or is_victim then
            result = result or {}
            result[host] = since or options.now
        end
    end
    return result
end

-- Since when all instances are ready on the machines that have the new version. A machine says that all is applied when it has looked at them.
local function watch(state, options)
    local well = {}
    for host in pairs(state.done) do
        local machine = options.machines[host]
        local there = machine and machine.instances
        if there and there.ready == there.total then well[host] = (state.well or {})[host] or machine.applied and options.now or nil end
    end
    return func.dict_or_nil(well)
end

-- Whether the next machine has to wait, and why, if that is worth to be told: each other text is another schedule.
local function waits(state, options, pause)
    local now, is_held = options.now, false
    for host in pairs(state.failing or {}) do
        return true, options.silent[host] and host .. " is unreachable" or "new errors on " .. host .. " since the update"
    end
    for host in pairs(state.done) do
        local machine, well = options.machines[host], (state.well or {})[host]
        -- One on which something else fails never says that all is applied; one that knows nothing of instances is not asked for them.
        local is_busy = machine and not machine.applied and machine.errors == 0
        local there = machine and machine.instances
        if not well and (is_busy or there) and now - (state.at[host] or state.since) >= LASTING then
            if not there or there.ready == there.total then return true, host .. " has not applied all of its roles" end
            return true, ("%d of %d instances are ready on %s"):format(there.ready, there.total, host)
        end
        is_held = is_held or is_busy or there and (not well or now - well < options.healthy * 1000)
    end
    if now - state.since < pause * 1000 then return true, ("pausing for %g s after each node"):format(pause) end
    return is_held
end

-- A version that comes during an upgrade may be the mend of the one before it: that spreads no further.
local function overtake(state, wanted)
    local between = func.map_pairs(function(_, errors) return { version = state.to, errors = errors } end, state.done)
    return { from = state.from, to = wanted, done = {}, at = {}, between = func.merge_tables(state.between or {}, between) }
end

-- The machine whose turn it is: first those that have an overtaken version.
local function next_host(state, hosts)
    local first
    for _, host in ipairs(hosts) do
        if (state.between or {})[host] then return host end
        first = first or not state.done[host] and host
    end
    return first
end

-- The state after a version has failed on a machine for too long, and what to tell.
local function go_back(state, host, options)
    local result = { from = state.from, to = state.from, failed = state.to }
    if not options.silent[host] then
        local there = options.machines[host].instances
        local crashes = there and there.crashing > 0
        result.why = crashes and "its instances are in a crash loop on " .. host
            or ("new errors appeared on %s; see `verwalter logs --node %s %s`"):format(host, host, options.role)
        return result, state.to .. " failed on " .. host .. ", rolling back to " .. state.from .. (crashes and ": " .. result.why or "")
    end
    result.why = host .. " became unreachable after the update"
    -- One machine may have died for another reason, two have not.
    local text = host .. " became unreachable after the update to " .. state.to .. ", rolling back to " .. state.from
    if state.again then return result, text end
    result.missing = func.filter(function(name) return options.silent[name] end, func.keys(state.failing))
    return result, text .. " until the node is up again"
end

-- Whether all machines that a version seemed to have killed are well again, or no part of the cluster any more.
local function are_back(missing, options)
    for _, host in ipairs(missing or {}) do
        if options.silent[host] or options.machines[host] and not options.machines[host].applied then return false end
    end
    return missing ~= nil
end

-- The next state; state is nil at first. Options:
--
--     role      its name
--     wanted    the version that shall run
--     machines  { host = { errors = number, applied = boolean, instances = { total, ready, crashing } } }: those that live, how much is wrong
--               there, whether all is in force, and how the instances of the role fare; nil: there are none, or the machine does not tell
--     hosts     a function that lists those of them which have the role; the others prove nothing about a version
--     lacks     a function(host, version) that returns an image of the version that the machine has not all of, and how much; nil: there is none
--     silent    { host = true }: those that do not answer
--     now       ms
--     pause     seconds that a machine has the new version at least before the next one gets it
--     healthy   seconds that all instances of the new version are ready before that
--     retry     an operator wants a version that has failed to be tried again
--
-- The second value says what has happened, if it is worth to be told.
function upgrade.step(state, options)
    local wanted, machines, now = options.wanted, options.machines, options.now
    if not state then return { from = wanted, to = wanted } end
    if state.from == state.to then
        if wanted == state.to then return state end
        local is_back = are_back(state.missing, options)
        if wanted == state.failed and not is_back and not options.retry then return state end
        state = { from = state.to, to = wanted, done = {}, at = {}, again = wanted == state.failed and is_back or nil }
    else
        state = func.copy(state)
        state.since = math.min(state.since, now)
        state.at, state.failing = past(state.at, now), past(state.failing, now)
        state.well = state.well and past(state.well, now)
        state.failing = failing(state, options)
        state.well = watch(state, options)
        for host, since in pairs(state.failing or {}) do
            if now - since >= LASTING then return go_back(state, host, options) end
        end
        if wanted == state.from then return { from = wanted, to = wanted }, "rolling back to " .. wanted end
        local is_old, is_held = wanted ~= state.to, nil
        is_held, state.waits = waits(state, options, is_old and 0 or options.pause)
        -- What all machines have is about to prove itself as the version to go back to.
        if is_old and (state.waits or next_host(state, options.hosts())) then
            state = overtake(state, wanted)
        elseif is_held then
            return state
        end
    end
    local hosts, lacking = {}, {}
    for _, host in ipairs(options.hosts()) do
        local image, part = options.lacks(host, state.to)
        if image and not state.done[host] then
            lacking[#lacking + 1] = { image = image, text = part > 0 and ("%s (%d %%)"):format(host, math.floor(part * 100 + 0.5)) or host }
        else
            hosts[#hosts + 1] = host
        end
    end
    local host = next_host(state, hosts)
    if not host and lacking[1] then
        local more = #lacking > 1 and " and " .. #lacking - 1 .. " more" or ""
        -- No pause has begun before the first machine.
        state.since, state.waits = state.since or 0, "image " .. lacking[1].image .. " is not on " .. lacking[1].text .. more .. " yet"
        return state
    end
    if host then
        local between = func.copy(state.between or {})
        state.done = func.merge_tables(state.done, { [host] = (between[host] or machines[host]).errors })
        if is_crashing(machines[host]) then state.crashed = func.merge_tables(state.crashed or {}, { [host] = true }) end
        between[host] = nil
        state.at, state.since, state.between = func.merge_tables(state.at, { [host] = now }), now, func.dict_or_nil(between)
        return state, state.to .. " on " .. host .. (state.again and ", second attempt" or "")
    end
    return { from = state.to, to = state.to }, state.to .. " is on all nodes"
end

-- The version that a machine has.
function upgrade.version(state, host)
    local between = state.between and state.between[host]
    return between and between.version or state.done and state.done[host] and state.to or state.from
end

return upgrade
