-- Extracts one application's input for the release state machine. `src/verwalter/decisions/releases/input.rs` describes the fields.
local func = require "toolbox/func"
local health = require "toolbox/health"
local json = require "toolbox/json"
local network = require "previous/applications/members"
local once = require "previous/once"
local version = require "toolbox/version"
local input = {}

local function observe_node(plan, name, host, node)
    if not plan.nodes[host] then return { is_up = false, is_drained = plan.drained[host] ~= nil } end
    local previous_roles = plan.parents[1] or {}
    return {
        id = node.current_id or node.id, is_up = true, is_drained = plan.drained[host] ~= nil, memory_mib = plan.room.has[host].memory,
        is_applied = node.applied == nil or health.is_applied(node, name), errors = health.errors(node, name, previous_roles),
        is_network_applied = (previous_roles[network.ROLE] or {})[host] ~= nil and health.is_applied(node, network.ROLE),
        has_network_errors = (node.role_errors or {})[network.ROLE] ~= nil, has_reported = node.services ~= nil,
        has_crash_loop = (((node.instances or {})[name] or {}).crashing or 0) > 0,
        services = (node.services or {})[name], jobs = (node.jobs or {})[name], data = (node.data_directories or {})[name],
        requests = (node.requests or {})[name], pending_checks = (node.pending_checks or {})[name],
    }
end

-- Returns the names of the uploaded releases, oldest first.
local function sorted_versions(releases, catalog)
    local names = func.keys(releases)
    table.sort(names, function(a, b)
        local first, second = (catalog[a] or {}).sequence or 0, (catalog[b] or {}).sequence or 0
        if first ~= second then return first < second end
        return version.compare(a, b)
    end)
    return names
end

local function actions(state, name)
    local function text(value) return type(value) == "string" and value or nil end
    return func.map_to_array(function(_, action)
        local button = type(action) == "table" and action.button
        if type(button) ~= "table" or button.role ~= name then return nil end
        return {
            action = text(button.action) or "", host = text(button.host), version = text(button.version),
            volumes = text(button.volumes), request = text(button.request),
        }
    end, state.actions or {})
end

local function is_claimed(state, used)
    for _, settings in pairs(used and state.applications or {}) do
        if settings.network == used.network or settings.bridge == used.bridge then return true end
    end
    return false
end

-- Returns the application's part of the schedule `parent`.
function input.previous(parent, name)
    local roles, state = parent.roles or {}, ((parent.application_state or {}).applications or {})[name]
    return {
        state = state, rollout = (parent.upgrades or {})[name],
        watch = (parent.watched or {})[name], variables = roles[name], network = ((roles[network.ROLE] or {}).networks or {})[name],
        roles = func.map_pairs(function(_, node) return (node.roles or {})[name] end, parent.nodes or {}),
    }
end

function input.build(plan, members, name, previous, networks)
    local state = plan.state
    local releases = func.map_pairs(function(_, variables)
        return type(variables) == "table" and type(variables.processes) == "table" and variables or nil
    end, (state.runtime or {})[name] or {})
    local versions = sorted_versions(releases, (state.releases or {})[name] or {})
    local newest, retained = versions[#versions] or "", (((previous.state or {}).retained or {}).records or {}).candidate or ""
    local requests, uploaded = actions(state, name), { [newest] = releases[newest], [retained] = releases[retained] }
    for _, request in ipairs(requests) do
        -- A restore can return to any release.
        if request.action == "data-operation" then uploaded = releases end
    end
    local copy_of = ((state.applications or {})[name] or {}).copy_of
    local function has_owner(image, owner) return owner and image:sub(1, #owner + 1) == owner .. "." end
    return {
        parent_network = copy_of and networks[copy_of],
        name = name, now = state.now, leader_id = state.current_id, settings = (state.applications or {})[name], previous = previous,
        are_sandboxes_unknown = state.applications_unknown, is_network_claimed = is_claimed(state, previous.network),
        is_replicated = once.is_known(state), members = members, actions = requests,
        nodes = func.map_pairs(function(host, node) return observe_node(plan, name, host, node) end, plan.machines),
        images = func.map_pairs(function(image, fractions)
            return (has_owner(image, name) or has_owner(image, copy_of)) and json.object(func.copy(fractions)) or nil
        end, state.images or {}),
        versions = versions, uploaded = uploaded,
        commits = func.map_pairs(function(_, release)
            return type(release.commit) == "string" and release.commit .. (release.dirty == true and "-dirty" or "") or nil
        end, releases),
    }
end

return input
