-- A driver for roles whose services operators arrange in groups, by buttons or over HTTP, and update in stages.
--
-- state.groups[GROUP] = { version, auto_update, last_deployed = {version = ms}, services = {NAME = {service, servers, number_per_server,
-- variables}}, update }. Where the processes run is up to the scheduler: it fills role.nodes, with `current` and `spread` of
-- toolbox/update.
local func = require "toolbox/func"
local json = require "toolbox/json"
local T = require "toolbox/trafaret"
local update = require "toolbox/update"
local version = require "toolbox/version"
local api = {}

local DAY = 24 * 3600 * 1000

local SERVICE = T.Dict {
    service = T.String {},
    servers = T.List { T.String {} },
    number_per_server = T.Number {},
    [T.Key { "variables", optional = true }] = T.Any {},
}
local GROUP = T.Dict {
    version = T.String {},
    [T.Key { "auto_update", default = false }] = T.Bool {},
    [T.Key { "last_deployed", default = json.object {} }] = T.Map { T.String {}, T.Number {} },
    [T.Key { "services", default = json.object {} }] = T.Map { T.String {}, SERVICE },
    [T.Key { "update", optional = true }] = T.Any {},
    [T.Key { "extra", optional = true }] = T.Any {},
}
local STATE = T.Dict { [T.Key { "groups", default = json.object {} }] = T.Map { T.String {}, GROUP }, allow_extra = true }

local function fields(names, optional)
    local result = { role = T.String {}, action = T.String {} }
    for name, trafaret in pairs(names) do result[name] = trafaret end
    for name, trafaret in pairs(optional or {}) do result[T.Key { name, optional = true }] = trafaret end
    return T.Dict(result)
end

local TEXT, NUMBER, SERVERS = T.String {}, T.Number {}, T.List { T.String {} }
local BUTTON = T.Choice { "action",
    create_group = fields { group_name = TEXT, version = TEXT },
    delete_group = fields { group = TEXT },
    add_daemon = fields({ group = TEXT, new_name = TEXT, service = TEXT, servers = SERVERS, number_per_server = NUMBER },
        { variables = T.Any {} }),
    delete_daemon = fields { group = TEXT, name = TEXT },
    set_servers = fields { group = TEXT, service = TEXT, servers = SERVERS },
    set_number_per_server = fields { group = TEXT, service = TEXT, number_per_server = NUMBER },
    enable_auto_update = fields { group = TEXT },
    disable_auto_update = fields { group = TEXT },
    force_version = fields { group = TEXT, to_version = TEXT },
    start_update = fields { group = TEXT, to_version = TEXT },
    update_action = fields({ group = TEXT, update_action = T.Enum { "pause", "resume", "revert", "skip", "proceed", "ack", "error" } },
        { step = TEXT, error_message = TEXT }),
}

-- Parents -------------------------------------------------------------------------------------------------------------

-- The groups of all parents; what the newest says about a group counts, and of `last_deployed` the latest time.
local function merge(role, parents)
    local groups = {}
    for _, parent in ipairs(parents) do
        local ok, state, errors = T.validate(STATE, parent.state)
        if not ok then
            -- To go on would be to forget processes.
            error("role " .. role.name .. ": invalid state in the previous schedule: " .. table.concat(errors, "; "), 0)
        end
        for name, group in pairs(state.groups) do
            if groups[name] then
                for deployed, at in pairs(group.last_deployed) do
                    groups[name].last_deployed[deployed] = math.max(at, groups[name].last_deployed[deployed] or 0)
                end
            else
                groups[name] = group
            end
        end
    end
    return groups
end

-- Actions -------------------------------------------------------------------------------------------------------------

-- The stages from what the group runs to a version; nil and the reason when there are none.
local function pipeline(role, group, to_version)
    local target = role.versions[to_version]
    if not target then return nil, "unknown version " .. tostring(to_version) end
    local config = {}
    for _, service in pairs(group.services) do
        local daemon = (target.daemons or {})[service.service]
        if not daemon then return nil, to_version .. " has no daemon " .. service.service end
        config[service.service] = daemon.update or {}
    end
    for name, command in pairs(target.commands or {}) do
        if command.update then config[name] = command.update end
    end
    local ok, valid, errors = update.validate_config(config)
    if not ok then return nil, table.concat(errors, "; ") end
    local stages = update.derive_pipeline(valid)
    return stages, stages and nil or "the update stages have a circular dependency"
end

local function begin(role, group, to_version, auto)
    if group.update then return "an update is already in progress" end
    local stages, problem = pipeline(role, group, to_version)
    if not stages then return problem end
    group.update = update.start(group.version, to_version, stages, auto, role.now)
    role.log:change("Update from", group.version, "to", to_version, auto and "started automatically" or "started")
end

local ACTIONS = {}

function ACTIONS.add_daemon(role, group, button)
    local about = role.versions[group.version]
    if not ((about or {}).daemons or {})[button.service] then return group.version .. " has no daemon " .. button.service end
    if group.services[button.new_name] then return "service " .. button.new_name .. " already exists" end
    group.services[button.new_name] = {
        service = button.service, servers = button.servers, number_per_server = button.number_per_server, variables = button.variables,
    }
end

function ACTIONS.delete_daemon(_, group, button) group.services[button.name] = nil end
function ACTIONS.enable_auto_update(_, group) group.auto_update = true end
function ACTIONS.disable_auto_update(_, group) group.auto_update = false end

local function set(name)
    return function(_, group, button)
        local service = group.services[button.service]
        if not service then return "unknown service " .. button.service end
        service[name] = button[name]
    end
end
ACTIONS.set_servers, ACTIONS.set_number_per_server = set "servers", set "number_per_server"

function ACTIONS.force_version(role, group, button)
    if not role.versions[button.to_version] then return "unknown version " .. button.to_version end
    group.last_deployed[group.version] = role.now
    group.version, group.update = button.to_version, nil
end

function ACTIONS.start_update(role, group, button) return begin(role, group, button.to_version, false) end

function ACTIONS.update_action(role, group, button)
    if not group.update then return "no update is in progress" end
    local action = { action = button.update_action, step = button.step, error_message = button.error_message }
    group.update = update.tick(group.update, { action }, role.now, role.log)
    role.ticked[group] = true
end

local function execute(role, button)
    if button.action == "create_group" then
        if role.groups[button.group_name] then return "group " .. button.group_name .. " already exists" end
        if not role.versions[button.version] then return "unknown version " .. button.version end
        role.groups[button.group_name] = {
            version = button.version, auto_update = false, last_deployed = json.object {}, services = json.object {},
        }
    elseif not role.groups[button.group] then
        return "unknown group " .. button.group
    elseif button.action == "delete_group" then
        role.groups[button.group] = nil
    else
        return ACTIONS[button.action](role, role.groups[button.group], button)
    end
end

local function act(role, actions)
    for id, action in pairs(actions) do
        local ok, button, errors = T.validate(BUTTON, action.button)
        local problem = nil
        if ok then problem = execute(role, button) else role.log:invalid("Invalid action", action, errors) end
        if problem then role.log:error(button.action .. ":", problem) end
        if not ok then role.invalid_actions[id] = action end
        if ok and not problem then role.log:change("Action", button) end
    end
end

-- Updates -------------------------------------------------------------------------------------------------------------

local function advance(role, hooks)
    for name, group in pairs(role.groups) do
        local newest = role.descending_versions[1]
        if group.auto_update and not group.update and version.compare(group.version, newest) then
            local problem = begin(role, group, newest, true)
            if problem then role.log:error("Group", name .. ":", problem) end
        end
        local state = group.update
        if state and (state.step == "done" or state.step == "revert_done") then
            if state.step == "done" then
                group.last_deployed[group.version] = role.now
                group.version = state.target_ver
            end
            group.update = nil
            role.log:change("Group", name, state.step == "done" and "was updated to" or "was rolled back to", group.version)
            local hook = hooks[state.step == "done" and "update_done" or "revert_done"]
            if hook then hook(role, name, group) end
        elseif state and not role.ticked[group] then
            group.update = update.tick(state, {}, role.now, role.log)
        end
    end
end

local function uploaded(about) return (tonumber(about.timestamp) or 0) * 1000 end

-- Versions whose images have to stay on the disks.
local function alive(role)
    local result = {}
    for i = 1, 2 do
        if role.descending_versions[i] then result[role.descending_versions[i]] = true end
    end
    for _, group in pairs(role.groups) do
        local state = group.update or {}
        local last
        result[group.version] = true
        for _, name in ipairs { state.source_ver or group.version, state.target_ver } do result[name] = true end
        for name, at in pairs(group.last_deployed) do
            if not last or at > group.last_deployed[last] then last = name end
            if role.now - at < DAY then result[name] = true end
        end
        if last then result[last] = true end
    end
    for name, about in pairs(role.versions) do
        if role.now - uploaded(about) < DAY then result[name] = true end
    end
    return func.filter(function(name) return result[name] end, role.descending_versions)
end

local function images(role)
    local set = {}
    for _, name in ipairs(role.alive_versions) do
        local about = role.versions[name]
        local containers = about.containers or func.merge_tables(about.daemons or {}, about.commands or {})
        for _, container in pairs(containers) do
            set[type(container) == "table" and container.image or container] = true
        end
    end
    return func.keys(set)
end

local function version_info(role)
    return func.map_to_dict(function(_, name)
        local about, pipelines = role.versions[name], json.object {}
        for group_name, group in pairs(role.groups) do
            if name ~= group.version then pipelines[group_name] = pipeline(role, group, name) end
        end
        return name, { timestamp = uploaded(about) / 1000, daemons = about.daemons, group_pipelines = pipelines }
    end, role.alive_versions)
end

-- Fills a role of toolbox/role: groups, versions, alive_versions, invalid_actions and output().
function api.prepare(props)
    local role = props.role
    role.now, role.ticked, role.invalid_actions = props.global_state.now, {}, {}
    role.descending_versions, role.versions = version.split_versions(props.runtime)
    role.versions = func.map_pairs(function(_, about) return type(about) == "table" and about or {} end, role.versions)
    role.groups = merge(role, props.parents)
    act(role, props.actions)
    advance(role, props.hooks)
    role.alive_versions = alive(role)
    function role:output()
        return {
            state = { groups = json.object(self.groups) },
            role = {
                frontend = { kind = "api" },
                versions = #self.alive_versions > 0 and self.alive_versions or self.descending_versions,
                version_info = json.object(version_info(self)),
                images = images(self),
            },
        }
    end
end

return api
