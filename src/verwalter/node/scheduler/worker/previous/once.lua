-- What must not run twice: the next instance starts when the one before it has ended.
--
-- The schedule remembers for each such daemon `{ on = { host = number }, at = { host = number }, waits = text }`: where instances may run, where
-- they are to run, and why they do not. One starts only after more than half of the machines have a schedule that
-- announces it there: the next leader knows where it may run, whatever is lost with the present one.
local func = require "toolbox/func"
local health = require "toolbox/health"
local once = {}

-- Whether each later leader has been told of the newest schedule.
local function is_known(state)
    local stamp = #state.parents == 1 and (state.parent_stamps or {})[1]
    if not stamp then return false end
    local known, all = 1, 1
    for _, peer in pairs(state.peers) do
        all = all + 1
        if peer.schedule and peer.schedule.hash == stamp.hash then known = known + 1 end
    end
    return 2 * known > all
end

once.is_known = is_known

-- The machines that answer, and those that do not. One that is among neither is unknown, which does not say that it is off.
local function machines(state)
    local alive, silent = { [state.current_host] = state }, {}
    for _, peer in pairs(state.peers) do
        if peer.hostname ~= state.current_host then (peer.alive and alive or silent)[peer.hostname] = peer end
    end
    -- A machine that was installed anew is silent by its former id, and not off.
    for host in pairs(func.copy(silent)) do
        if alive[host] then silent[host] = nil end
    end
    return alive, silent
end

-- Machines of which an operator says that nothing of a role runs there: { host = true }.
local function said_to_be_off(state, role)
    local result = {}
    for _, action in pairs(state.actions or {}) do
        local button = type(action) == "table" and action.button
        if type(button) == "table" and button.role == role and button.action == "off" then result[button.host or ""] = true end
    end
    return result
end

-- How many instances may run on each machine, at most.
local function possible(state, role, name, told, alive)
    local result = {}
    local function add(counts, but)
        for host, count in pairs(counts or {}) do
            if not (but and but[host]) then result[host] = math.max(result[host] or 0, count) end
        end
    end
    for i, parent in ipairs(state.parents) do
        local place = (parent.once or {})[name] or {}
        add(told[i])
        add(place.on)
        -- Where it was only to start, a leader that is gone may have done that. A machine that answers would have told.
        add(place.at, alive)
    end
    -- A machine that has put the only schedule in force runs what that says.
    for host, machine in pairs(alive) do
        if #state.parents == 1 and health.is_applied(machine, role) then result[host] = told[1][host] end
    end
    return result
end

-- Why something does not run where it is to run, and what an operator can do; nil: nothing hinders it.
local function why_not(role, may, now, alive, silent)
    local texts = {}
    for host in pairs(may) do
        if not alive[host] then
            local is = silent[host] and " is unreachable" or " is unknown to the leader"
            texts[#texts + 1] = host .. is .. " and may still be running it; if it is not, run: verwalter action " .. role .. " off host=" .. host
        elseif not now[host] then
            texts[#texts + 1] = "the previous instance has not exited on " .. host
        end
    end
    return texts[1] and table.concat(texts, ", ") or nil
end

-- Where instances of a daemon run now, `count` at most: { host = number }. Options:
--
--     told       for each parent, how many it wants on which machine: { host = number }
--     spread     function(count, before): chooses among the machines that answer, { host = number }, and says how many have no place
--     off_after  a machine that has been silent for so many seconds is off; without it, an operator has to say so
--
-- The other values are how many have no place, and what the schedule has to remember.
function once.place(state, role, daemon, count, options)
    local name, told = role .. "/" .. daemon, options.told
    local alive, silent = machines(state)
    local may, off = possible(state, role, name, told, alive), said_to_be_off(state, role)
    local away, here = {}, count
    for host, number in pairs(func.copy(may)) do
        local machine = silent[host]
        local is_over = machine and options.off_after and state.now - machine.since >= options.off_after * 1000
        if off[host] or is_over then
            may[host] = nil
        elseif not alive[host] then
            away[host], here = number, here - number
        end
    end
    local newest = (state.parents[1] or {}).once or {}
    local announced = (newest[name] or {}).at or told[1] or {}
    local at, missing = options.spread(math.max(here, 0), announced)

    -- What runs where it is to run goes on.
    local now = func.map_pairs(function(host, number) return math.min(number, (told[1] or {})[host] or 0) end, at)
    -- A new machine that has not heard the others yet does not know what runs there.
    local is_alone = ((state.partition or {}).unanswered or 0) > 0
    local is_told = is_known(state) and not is_alone
    for host, number in pairs(at) do
        local others = 0
        for other in pairs(func.merge_tables(may, now)) do
            if other ~= host then others = others + math.max(may[other] or 0, now[other] or 0) end
        end
        local is_ready = number <= (may[host] or 0) or is_told and number <= (announced[host] or 0)
        if is_ready and others + number <= count then now[host] = number end
    end
    now = func.filter_pairs(function(host, number) if number > 0 then return host, number end end, now)
    local on = func.copy(may)
    for host, number in pairs(now) do on[host] = math.max(number, on[host] or 0) end
    local waits = count > 0 and why_not(role, may, now, alive, silent) or nil
    if is_alone and not next(now) and count > 0 then
        waits = "no other node has been reachable yet, and one may be running it; if this is the only node, start the cantal agent without --join"
    end
    return now, missing, { on = func.dict_or_nil(on), at = func.dict_or_nil(func.merge_tables(at, away)), waits = waits }
end

return once
