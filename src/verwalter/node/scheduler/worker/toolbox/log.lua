-- Lines for the log of the scheduler, and for the log of changes.
local json = require "toolbox/json"
local repr = require "toolbox/repr"
local log = {}

-- Changes of this run.
local changes = {}

local function text(...)
    local words = {}
    for i = 1, select("#", ...) do
        local value = select(i, ...)
        if value ~= nil then words[#words + 1] = type(value) == "string" and value or repr(value) end
    end
    return table.concat(words, " ")
end

-- print as it was: one line, which the daemon keeps.
local line = print

local function write(role, level, ...)
    local message = text(...)
    line("[" .. role .. "]:" .. level .. ": " .. message)
    if level == "CHANGE" then changes[#changes + 1] = role .. ": " .. message end
end

function log.role_debug(role, ...) write(role, "DEBUG", ...) end
function log.role_error(role, ...) write(role, "ERROR", ...) end
-- Also for the log of changes, which every machine has.
function log.role_change(role, ...) write(role, "CHANGE", ...) end

local Logger = {}
Logger.__index = Logger

-- The same for one role, with a text before each message.
function log.Logger(role, prefix) return setmetatable({ role = role, prefix = prefix }, Logger) end
function Logger:debug(...) write(self.role, "DEBUG", self.prefix, ...) end
function Logger:error(...) write(self.role, "ERROR", self.prefix, ...) end
function Logger:change(...) write(self.role, "CHANGE", self.prefix, ...) end

-- An error with the value that is wrong, and what is wrong with it.
function Logger:invalid(message, value, errors)
    self:error(message, value)
    for _, problem in ipairs(errors or {}) do self:error("  " .. problem) end
end

-- A logger with one more word before each message.
function Logger:sub(name)
    return log.Logger(self.role, self.prefix and self.prefix .. " " .. name or name)
end

local function leader_before(parents)
    local names = {}
    for _, parent in ipairs(parents) do names[#names + 1] = parent.owner_hostname or "?" end
    return table.concat(names, ", ")
end

-- The function to export as `scheduler`: f, whose schedule gets `changes` and `owner_hostname`. `print` writes debug lines meanwhile.
function log.wrap_scheduler(f)
    return function(state)
        changes = {}
        function print(...) log.role_debug("no-role", ...) end
        local parents = state.parents or {}
        if #parents ~= 1 or parents[1].owner_hostname ~= state.current_host then
            log.role_change("no-role", "Leader change [" .. leader_before(parents) .. "] -> " .. state.current_host)
        end
        local schedule, message, answers = f(state)
        if type(schedule) == "string" then schedule = json.decode(schedule) end
        if type(schedule) == "table" then
            local all = {}
            for _, change in ipairs(schedule.changes or {}) do all[#all + 1] = change end
            for _, change in ipairs(changes) do all[#all + 1] = change end
            schedule.changes, schedule.owner_hostname = all, state.current_host
        end
        return schedule, message, answers
    end
end

return log
