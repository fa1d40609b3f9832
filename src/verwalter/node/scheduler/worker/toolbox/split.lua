-- Parts of the state that concern one role.
local func = require "toolbox/func"
local version = require "toolbox/version"
local split = {}

-- The actions whose button names the role, by their numbers.
function split.actions(state, role)
    return func.filter_pairs(function(id, action)
        if type(action) == "table" and type(action.button) == "table" and action.button.role == role then return id, action end
    end, state.actions)
end

-- What parents have kept of the role in their `state`, the newest first.
function split.states(state, role)
    return func.map_to_array(function(_, parent) return parent.state and parent.state[role] end, state.parents)
end

-- {host = {metric = data}} of the metrics whose names begin with the role and a dot.
function split.metrics(state, role)
    local result, start = {}, role .. "."
    for id, metrics in pairs(state.metrics or {}) do
        local peer = state.peers[id]
        local host = id == state.current_id and state.current_host or peer and peer.hostname
        for name, data in pairs(host and metrics or {}) do
            if name:sub(1, #start) == start then
                result[host] = result[host] or {}
                result[host][name:sub(#start + 1)] = data
            end
        end
    end
    return result
end

-- For each role of config, {ROLE = {runtime = NAME, daemons = …}}, all that there is about it.
function split.state_by_role(state, config)
    local hosts = func.map_to_array(function(_, peer) return peer.hostname end, state.peers)
    if not func.contains(hosts, state.current_host) then hosts[#hosts + 1] = state.current_host end
    table.sort(hosts)
    return func.map_pairs(function(role, about)
        local runtime = state.runtime[about.runtime or role] or {}
        local names, versions, parameters = version.split_versions(runtime)
        return {
            role = role,
            runtime = runtime,
            versions = versions,
            descending_versions = names,
            parameters = parameters,
            actions = split.actions(state, role),
            parents = split.states(state, role),
            metrics = split.metrics(state, role),
            daemons = about.daemons,
            peers = hosts,
            peer_set = func.list_to_set(hosts),
            now = state.now,
        }
    end, config)
end

return split
