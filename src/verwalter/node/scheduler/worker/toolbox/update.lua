-- Updates in stages: commands, a test on some instances, restarts at once or step by step.
--
-- The configuration has an entry for each process of a version. Of a daemon: restart ("quick" or "smooth"), warmup_sec, test_mode_percent,
-- smooth_substeps. Of a command: mode ("run-with-ack", "run-with-ack-ignoring-errors" or "skip"), downgrade_mode, duration. Both:
-- stage, before, after.
local func = require "toolbox/func"
local T = require "toolbox/trafaret"
local version = require "toolbox/version"
local update = {}

-- An update that is paused for so long goes back, ms.
local LONGEST_PAUSE = 30 * 60 * 1000

local ORDER = {
    [T.Key { "stage", optional = true }] = T.String {},
    [T.Key { "before", default = {} }] = T.List { T.String {} },
    [T.Key { "after", default = {} }] = T.List { T.String {} },
}
local MODE = T.Enum { "run-with-ack", "run-with-ack-ignoring-errors", "skip" }
local COMMAND = T.Dict(func.merge_tables(ORDER, {
    mode = MODE,
    [T.Key { "downgrade_mode", optional = true }] = MODE,
    [T.Key { "duration", default = 0 }] = T.Number {},
}))
local DAEMON = T.Dict(func.merge_tables(ORDER, {
    [T.Key { "restart", default = "quick" }] = T.Enum { "quick", "smooth" },
    [T.Key { "warmup_sec", default = 5 }] = T.Number {},
    [T.Key { "test_mode_percent", default = 0 }] = T.Number {},
    [T.Key { "smooth_substeps", default = 10 }] = T.Number {},
    [T.Key { "smooth_mode", optional = true }] = T.String {},
}))

-- Returns true and the configuration with its defaults; or false, the nearest right one, and a list of what is wrong.
function update.validate_config(config)
    local result, errors = {}, {}
    for name, process in pairs(config) do
        local is_command = type(process) == "table" and process.mode ~= nil
        local ok, value, problems = T.validate(is_command and COMMAND or DAEMON, process)
        result[name] = value
        if not ok then
            for _, problem in ipairs(problems) do errors[#errors + 1] = "." .. name .. problem end
        end
    end
    if #errors == 0 then return true, result end
    return false, result, errors
end

-- The pipeline --------------------------------------------------------------------------------------------------------

local ACKNOWLEDGED = { ["run-with-ack"] = "ack", ["run-with-ack-ignoring-errors"] = "ack_ignore_errors", skip = "skip" }

local function command_stage(name, process)
    return {
        name = process.stage or "cmd_" .. name,
        kind = "run_once",
        forward_mode = ACKNOWLEDGED[process.mode],
        forward_downgrade_mode = ACKNOWLEDGED[process.downgrade_mode],
        backward_mode = "skip",
        forward_time = process.duration,
        processes = { name },
    }
end

-- Adds a daemon to a stage that several share.
local function join(stages, name, kind, mode, process_name, process)
    local stage = stages[name]
    if not stage then
        stage = { name = name, kind = kind, forward_mode = mode, backward_mode = kind == "test_mode" and "time" or mode,
            forward_time = 0, backward_time = 0, processes = {} }
        stages[name] = stage
    end
    stage.processes[#stage.processes + 1] = process_name
    local time = process.warmup_sec
    if kind == "smooth" then
        stage.substeps = math.max(stage.substeps or 1, process.smooth_substeps)
        time = time * process.smooth_substeps
    end
    if kind == "test_mode" then
        stage.percent = stage.percent or {}
        stage.percent[process_name] = process.test_mode_percent
    end
    stage.forward_time = math.max(stage.forward_time, time)
    stage.backward_time = stage.forward_time
    return stage
end

-- Stages by name, and {earlier = {later = true}}.
local function collect(config)
    local stages, later = {}, {}
    local function order(first, second)
        later[first] = later[first] or {}
        later[first][second] = true
    end
    for name, process in pairs(config) do
        local stage
        if process.mode then
            stage = command_stage(name, process)
            stages[stage.name] = stage
        else
            if process.test_mode_percent > 0 then join(stages, "test_mode", "test_mode", "manual", name, process) end
            local is_smooth = process.restart == "smooth"
            local kind, mode = is_smooth and "smooth" or "restart", is_smooth and "smooth" or "time"
            stage = join(stages, process.stage or process.restart .. "_restart", kind, mode, name, process)
            order("test_mode", stage.name)
        end
        for _, other in ipairs(process.before) do order(stage.name, other) end
        for _, other in ipairs(process.after) do order(other, stage.name) end
    end
    order("quick_restart", "smooth_restart")
    -- What comes before the test comes before the restarts, also when nothing is tested.
    for _, after in pairs(later) do
        if after.test_mode then after.quick_restart, after.smooth_restart = true, true end
    end
    return stages, later
end

-- The stages in their order, or nil when they wait for one another. config: as update.validate_config returns it.
function update.derive_pipeline(config)
    local stages, later = collect(config)
    local pipeline, names = {}, func.keys(stages)
    while #names > 0 do
        -- The first by name that waits for none of the others.
        local position
        for i, name in ipairs(names) do
            local waits = func.filter(function(other) return later[other] and later[other][name] end, names)
            if #waits == 0 then
                position = i
                break
            end
        end
        if not position then return nil end
        pipeline[#pipeline + 1] = stages[table.remove(names, position)]
    end
    return pipeline
end

-- The update ----------------------------------------------------------------------------------------------------------

local function name_and_more(source)
    if type(source) == "table" then return source.version, source.extra end
    return source, nil
end

-- An update between two versions (a name, or {version, extra}). auto: tests end by themselves. now: ms.
function update.start(source, target, pipeline, auto, now)
    local state = { pipeline = pipeline, auto = auto, step = "start", direction = "forward", start_ts = now, step_ts = now, change_ts = now }
    state.source_ver, state.source_extra = name_and_more(source)
    state.target_ver, state.target_extra = name_and_more(target)
    state.downgrade = version.compare(state.target_ver, state.source_ver) or nil
    return state
end

local function position(state)
    for i, stage in ipairs(state.pipeline) do
        if stage.name == state.step then return i, stage end
    end
end

-- Goes to the next stage of a direction.
local function move(state, direction, now)
    local at = position(state) or 0
    at = at + (direction == "backward" and -1 or 1)
    local stage = state.pipeline[at]
    state.direction, state.step_ts, state.change_ts = direction, now, now
    state.step = stage and stage.name or direction == "backward" and "revert_done" or "done"
    state.smooth_step = stage and stage.kind == "smooth" and (direction == "backward" and stage.substeps or 0) or nil
    return state
end

local function mode_of(state, stage)
    if state.direction == "backward" then return stage.backward_mode end
    return state.downgrade and stage.forward_downgrade_mode or stage.forward_mode
end

local ACTIONS = {}

function ACTIONS.pause(state, _, _, now)
    if state.direction == "pause" then return end
    state.paused, state.direction, state.pause_ts, state.change_ts = state.direction, "pause", now, now
end

function ACTIONS.resume(state, _, _, now)
    if state.direction == "pause" then
        state.step_ts = state.step_ts + now - state.pause_ts
        state.direction, state.paused, state.pause_ts, state.change_ts = state.paused, nil, nil, now
    elseif state.direction == "error" then
        state.direction, state.error_message, state.step_ts, state.change_ts = "forward", nil, now, now
    end
end

function ACTIONS.revert(state, _, _, now)
    state.direction, state.paused, state.pause_ts, state.step_ts, state.change_ts = "backward", nil, nil, now, now
end

function ACTIONS.skip(state, _, _, now) move(state, "forward", now) end

function ACTIONS.proceed(state, _, stage, now, log)
    if mode_of(state, stage) ~= "manual" then return log:error("Cannot proceed: no manual confirmation is pending in step", state.step) end
    move(state, "forward", now)
end

local ACK = { ack = true, ack_ignore_errors = true }

function ACTIONS.ack(state, _, stage, now, log)
    if not ACK[mode_of(state, stage)] then return log:error("Cannot acknowledge: no acknowledgement is pending in step", state.step) end
    move(state, "forward", now)
end

function ACTIONS.error(state, action, stage, now, log)
    local mode = mode_of(state, stage)
    if mode == "ack_ignore_errors" then return move(state, "forward", now) end
    if mode ~= "ack" then return log:error("Cannot report an error: no acknowledgement is pending in step", state.step) end
    state.direction, state.error_message, state.change_ts = "error", action.error_message, now
end

-- Whether a stage is over by itself.
local function is_over(state, stage, now)
    local mode, passed = mode_of(state, stage), now - state.step_ts
    local seconds = state.direction == "backward" and stage.backward_time or stage.forward_time or 0
    if mode == "skip" then return now > state.step_ts or state.direction == "backward" end
    if mode == "time" or mode == "manual" and state.auto then return passed > seconds * 1000 end
    return false
end

-- One step of a smooth restart after another.
local function advance_smooth(state, stage, now)
    local pause = stage.forward_time * 1000 / stage.substeps
    if now - state.step_ts <= pause then return end
    local forward = state.direction == "forward"
    local step = state.smooth_step + (forward and 1 or -1)
    if step > stage.substeps or step < 0 then return move(state, state.direction, now) end
    state.smooth_step, state.step_ts = step, now
end

-- The next state, given the actions {action, step, error_message} of this run; nil when the update is over.
function update.tick(state, actions, now, log)
    state = func.copy(state)
    -- Of another leader, whose clock may be wrong: a time in the future is now.
    for _, name in ipairs { "step_ts", "pause_ts", "change_ts" } do state[name] = state[name] and math.min(state[name], now) end
    if state.step == "done" or state.step == "revert_done" then return nil end
    if state.step == "start" then return move(state, "forward", now) end
    for _, action in ipairs(actions) do
        local _, stage = position(state)
        if not stage then return state end
        local act = ACTIONS[action.action]
        if not act then
            log:error("Unknown action", action.action)
        elseif action.step and action.step ~= state.step then
            log:error("Action", action.action, "is for step", action.step, "but the update is in step", state.step)
        else
            act(state, action, stage, now, log)
        end
    end
    local _, stage = position(state)
    if not stage or state.direction == "error" then return state end
    if state.direction == "pause" then
        if now - state.pause_ts > LONGEST_PAUSE then ACTIONS.revert(state, nil, nil, now) end
    elseif stage.kind == "smooth" then
        advance_smooth(state, stage, now)
    elseif is_over(state, stage, now) then
        move(state, state.direction, now)
    end
    return state
end

-- Where instances run -------------------------------------------------------------------------------------------------

local function share(state, percent)
    local result = {}
    if percent < 100 and state.source_ver then result[state.source_ver] = 100 - percent end
    if percent > 0 then result[state.target_ver] = (result[state.target_ver] or 0) + percent end
    return result
end

-- How much of a process is of the new version in its stage: before it, in it, after it.
local function percent_in(state, stage, is_past, is_now, is_back)
    if is_past then return 100 end
    if not is_now then return 0 end
    if stage.kind == "smooth" then return math.floor(state.smooth_step * 100 / stage.substeps) end
    return is_back and 0 or 100
end

-- {process = {version = percent}}: which versions run now. A command runs in its own stage only, and never backwards.
function update.current(state)
    local at = position(state) or state.step == "done" and #state.pipeline + 1 or 0
    local is_back = state.direction == "backward" or state.paused == "backward"
    local result, tested = {}, {}
    for i, stage in ipairs(state.pipeline) do
        for _, name in ipairs(stage.processes) do
            if stage.kind == "run_once" then
                result[name] = i == at and not is_back and { [state.target_ver] = 100 } or {}
            elseif stage.kind == "test_mode" then
                tested[name] = (i < at or i == at and not is_back) and stage.percent[name] or 0
            else
                local percent = percent_in(state, stage, i < at, i == at, is_back)
                result[name] = share(state, math.max(percent, tested[name] or 0))
            end
        end
    end
    return result
end

-- Splits num instances on each item by percentages, so that the totals are right: {item = {count, …}}. seed: where the remainder goes.
function update.spread(items, num, percentages, seed)
    local result, n = {}, #percentages
    local is_empty = percentages[n] == 0 and (percentages[n - 1] or 0) == 0
    for _, item in ipairs(items) do result[item] = func.repeat_num(0, n) end
    if is_empty then return result end
    local shift = seed
    local function count(total, percent) return math.floor(total * percent / 100) end
    for _, item in ipairs(items) do
        local rest = num
        for i = 1, n - 1 do
            result[item][i] = count(num, percentages[i])
            rest = rest - result[item][i]
        end
        result[item][n] = rest
    end
    for i = 1, n - 1 do
        local missing = count(num * #items, percentages[i]) - count(num, percentages[i]) * #items
        for k = 0, missing - 1 do
            local counts = result[items[(shift + k) % #items + 1]]
            counts[i], counts[n] = counts[i] + 1, counts[n] - 1
        end
        shift = shift + missing
    end
    return result
end

return update
