-- Watches a version after its rollout has reached the last node, and rolls it back if it enters a crash loop.
--
-- The schedule stores `watched`, { ROLE = { version, previous, since = ms, errors = { host = number }, crashed = { host = true },
-- crashing = { host = ms } } }. `errors` and `crashed` have the role's errors and crash loops before the rollout, and `crashing` has the start
-- of each new crash loop. An entry stays until the next rollout, so that the end of the period does not cause a new schedule.
local func = require "toolbox/func"
local watch = {}

-- A crash loop must last this long, in milliseconds. A shorter one may be caused by the restart of a database.
local MIN_CRASH_LOOP_DURATION = 10000

-- Returns the entry for a rollout that has just finished.
function watch.start(rollout, now)
    return { version = rollout.to, previous = rollout.from, since = now, errors = func.dict_or_nil(rollout.done), crashed = rollout.crashed }
end

-- Returns the next entry, and the node whose crash loop requires a rollback, if there is one.
-- `machines` is as in `upgrade.step`. `period` is in seconds.
function watch.step(entry, machines, now, period)
    -- A time in the future comes from the clock of another leader.
    local since, crashing = math.min(entry.since, now), {}
    for host, errors in pairs(entry.errors or {}) do
        local started = (entry.crashing or {})[host]
        local machine = (started or now - since < period * 1000) and machines[host]
        local is_crashing = machine and machine.instances and machine.instances.crashing > 0
        -- A crash loop may replace an earlier error, which leaves the number of errors unchanged.
        if is_crashing and (machine.errors > errors or not (entry.crashed or {})[host]) then
            crashing[host] = math.min(started or now, now)
            if now - crashing[host] >= MIN_CRASH_LOOP_DURATION then return nil, host end
        end
    end
    local result = func.copy(entry)
    result.since, result.crashing = since, func.dict_or_nil(crashing)
    return result
end

return watch
