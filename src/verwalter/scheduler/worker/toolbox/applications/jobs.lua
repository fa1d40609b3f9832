-- Runs release jobs and scheduled commands, each at most once.
--
-- `memory.runs` has the latest run of each process: { version, node, machine, entry, revision, state, exit_code, since, missing_since }.
-- A run is first only announced (`waiting`). It starts when a majority of the nodes has that schedule, so every later leader knows its node.
local func = require "toolbox/func"
local network = require "toolbox/applications/network"
local once = require "toolbox/once"
local operations = require "toolbox/operations"
local time = require "toolbox/time"
local jobs = {}

-- A run is lost if its node is up but has not reported it for this many milliseconds.
local REPORT_TIMEOUT = 45000
-- Entry names have at most 48 bytes, including the suffix of a scheduled run.
local MAX_SCHEDULED_NAME_BYTES = 38
local MINUTE, HOUR, DAY = 60000, 3600000, 86400000

function jobs.is_active(run)
    return run ~= nil and (run.state == "waiting" or run.state == "running")
end

-- Describes a run that has ended without success.
function jobs.describe_failure(app, name, run)
    if run.state == "interrupted" then return ("%s was interrupted on %s and may be incomplete"):format(name, run.node) end
    if run.exit_code then return ("%s failed on %s with exit code %d"):format(name, run.node, run.exit_code) end
    return ("%s could not start on %s (see `verwalter logs --node %s %s`)"):format(name, run.node, run.node, app.name)
end

local function finish(app, name, run, state, report)
    run.state, run.exit_code, run.since, run.missing_since = state, report and report.exit_code, report and report.since or app.now, nil
    local failure = state ~= "done" and jobs.describe_failure(app, name, run) or nil
    if run.entry ~= name then
        app.memory.command_failures[name] = failure
    elseif state == "done" then
        app.memory.succeeded[name] = app:fingerprint(app.memory.releases[run.version][name])
    end
    app.plan:change(app.name, failure or ("%s succeeded on %s"):format(name, run.node))
end

local function advance(app, name, run)
    local node = app.plan.nodes[run.node] and app.plan.machines[run.node]
    if not node then
        -- A previous leader may have started a run that was only announced.
        run.state, run.missing_since = "running", nil
        if (operations.requests(app.state, "off")[app.name] or {}).host == run.node then return finish(app, name, run, "interrupted") end
        return app:problem(name, ("%s is unreachable and may be running it; if it is not, run: verwalter action %s off host=%s")
            :format(run.node, app.name, run.node))
    end
    if (node.current_id or node.id) ~= run.machine then return finish(app, name, run, "interrupted") end
    local report = ((node.jobs or {})[app.name] or {})[run.entry]
    if report and report.revision == run.revision then
        if report.state ~= "running" then return finish(app, name, run, report.state, report) end
        run.state, run.missing_since, run.has_started = "running", nil, true
    elseif run.state == "waiting" then
        if once.is_known(app.state) and network.is_applied(app, run.node) then
            run.state, run.since, run.missing_since = "running", app.now, app.now
            app.plan:change(app.name, ("%s starts on %s"):format(name, run.node))
        end
    elseif node.services then
        run.missing_since = math.min(run.missing_since or app.now, app.now)
        if app.now - run.missing_since >= REPORT_TIMEOUT then finish(app, name, run, run.has_started and "interrupted" or "failed") end
    end
end

-- Updates the active runs from the reports of their nodes.
function jobs.observe(app)
    for name, run in pairs(app.memory.runs) do
        if jobs.is_active(run) then advance(app, name, run) end
    end
end

-- Announces a run on a node that has the release's images. Returns false if no node can run it yet.
function jobs.launch(app, name, version)
    local process = app.memory.releases[version][name]
    local hosts = process.has_volume and { app:data_node(name) } or app.plan.hosts
    local host = func.filter(function(candidate)
        return app.plan.nodes[candidate] and app.memory.connected[candidate] and app:has_images(candidate, version)
    end, hosts)[1]
    if not host then return false end
    app.memory.runs[name] = {
        version = version, node = host, machine = app.members[host].id, state = "waiting", since = app.now, revision = ("%d"):format(app.now),
        entry = process.kind == "job" and name or name:sub(1, MAX_SCHEDULED_NAME_BYTES) .. "-scheduled",
    }
    return true
end

-- Returns the latest and the next time of a schedule: "03:30", "sun 03:30" or "every 10m".
local function due_times(schedule, now)
    local count, unit = schedule:match "^every (%d+)([mh])$"
    local period = count and tonumber(count) * (unit == "m" and MINUTE or HOUR) or schedule:find " " and 7 * DAY or DAY
    local latest = count and now - now % period or time.last(now, schedule)
    return latest, latest + period
end

-- Launches the scheduled commands of the running release that are due. Times that were missed result in a single run.
function jobs.run_scheduled(app, version)
    local memory, timers = app.memory, {}
    for name, process in pairs(memory.releases[version] or {}) do
        if process.kind == "command" and process.schedule then
            local latest, following = due_times(process.schedule, app.now)
            local timer = memory.timers[name]
            if not timer or timer.schedule ~= process.schedule then timer = { schedule = process.schedule, latest = latest } end
            if latest > timer.latest and not jobs.is_active(memory.runs[name]) and jobs.launch(app, name, version) then timer.latest = latest end
            timer.next_run_at, timers[name] = following, timer
        end
    end
    memory.timers = timers
    for name, failure in pairs(memory.command_failures) do
        if timers[name] then
            app:problem(name, ("the scheduled job %s; see `verwalter app logs %s %s`"):format(failure, app.name, name))
        else
            memory.command_failures[name] = nil
        end
    end
end

-- Returns the `jobs` of the application's status, and forgets the runs of processes that no longer exist.
function jobs.status(app, running_version)
    local memory, result = app.memory, {}
    for name, run in pairs(memory.runs) do
        if app.known_processes[name] then
            result[name] = { version = run.version, node = run.node, state = run.state, exit_code = run.exit_code, since = run.since }
        else
            memory.runs[name], memory.succeeded[name] = nil, nil
        end
    end
    for name, timer in pairs(memory.timers) do
        result[name] = result[name] or { version = running_version, state = "waiting" }
        result[name].next_run_at = timer.next_run_at
    end
    return func.dict_or_nil(result)
end

return jobs
