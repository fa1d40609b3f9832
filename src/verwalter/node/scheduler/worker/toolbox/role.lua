-- Roles that drivers look after, from the state and back to the schedule.
local json = require "toolbox/json"
local log = require "toolbox/log"
local split = require "toolbox/split"
local role = {}

-- {name = role} for all roles of the runtime. Options: state; driver, a function (role, runtime) that returns a driver, or nil for roles
-- that have none; hooks for the driver.
--
-- A role has name, log, what the driver adds, and nodes, to be filled: nodes[HOST] are its variables on a machine.
function role.from_state(options)
    local state, roles = options.state or options[1], {}
    for name, runtime in pairs(state.runtime) do
        local own = { name = name, log = log.Logger(name), nodes = {} }
        local driver = type(runtime) == "table" and options.driver(own, runtime)
        if driver then
            local parents = {}
            for i, kept in ipairs(split.states(state, name)) do parents[i] = { state = kept } end
            driver.prepare {
                role = own, runtime = runtime, global_state = state, hooks = options.hooks or {},
                actions = split.actions(state, name), parents = parents,
            }
            roles[name] = own
        end
    end
    return roles
end

-- The schedule: state and roles as the drivers' output() gives them, and nodes.
function role.merge_output(roles)
    local schedule = { state = json.object {}, roles = json.object {}, nodes = json.object {} }
    for name, own in pairs(roles) do
        local output = own:output()
        schedule.state[name], schedule.roles[name] = output.state, output.role
        for host, variables in pairs(own.nodes) do
            schedule.nodes[host] = schedule.nodes[host] or { roles = json.object {} }
            schedule.nodes[host].roles[name] = variables
        end
    end
    return schedule
end

return role
