-- Builds the variables of the role that configures the private network and the proxy on every node.
local addresses = require "toolbox/applications/addresses"
local func = require "toolbox/func"
local health = require "toolbox/health"
local network = {}

network.ROLE = "application-network"

local MAX_NODE_NUMBER = 254
-- A node keeps forwarding a service's address for this many milliseconds after its last instance there was unscheduled.
local FORWARDING_GRACE_PERIOD = 10000
-- The nodes get this many milliseconds to delete an empty application's sandbox, which lithos considers invalid without its bridge.
local SANDBOX_REMOVAL_PERIOD = 5000

-- Returns the lowest unused node number. If there is none, takes the number of a node that has left the cluster.
local function allocate_number(plan, members)
    local owners = func.map_to_dict(function(host, member) return member.number, host end, members)
    for number = 1, MAX_NODE_NUMBER do
        if not owners[number] then return number end
    end
    for number, host in pairs(owners) do
        if not plan.machines[host] then
            members[host] = nil
            return number
        end
    end
end

-- Returns whether the /16 network `subnet` contains `address`.
local function contains(subnet, address)
    local prefix = subnet:match "^%d+%.%d+%."
    return address ~= nil and address:sub(1, #prefix) == prefix
end

-- Returns the nodes that have joined the network, { host = { number, id, key, address } }, updated from their reports.
-- A node whose address is in a network with services gets only { number, conflict }, so that those services keep their network.
function network.members(plan, previous, previous_networks)
    local members = func.deepcopy(previous or {})
    for host in pairs(plan.nodes) do
        local node, member = plan.machines[host], members[host]
        local id = node.current_id or node.id
        if member and member.id ~= id then members[host] = { number = member.number } end
        local number = node.wireguard and (member and member.number or allocate_number(plan, members))
        if number then
            local address = node.wireguard.address or node.addr and node.addr:match "^%[?(.-)%]?:%d+$" or members[host] and members[host].address
            members[host] = { number = number, id = id, key = node.wireguard.key, address = address }
            for _, used in pairs(previous_networks) do
                if used.services and contains(used.network, address) then members[host] = { number = number, conflict = used.network } end
            end
        end
    end
    return members
end

-- Returns the role variable `members`.
function network.member_variables(plan, members)
    return func.map_pairs(function(host, member)
        if not member.key or not plan.machines[host] then return nil end
        return { number = member.number, address = member.address, wireguard_key = member.key, is_unreachable = not plan.nodes[host] or nil }
    end, members)
end

-- Returns a node whose own address is in the /16 network `subnet`. The nodes reject the whole network role if it has such a network.
function network.node_inside(plan, members, subnet)
    for host, member in pairs(network.member_variables(plan, members)) do
        if contains(subnet, member.address) then return host end
    end
end

-- Returns whether a node has applied the network role of the previous schedule.
function network.is_applied(app, host)
    return ((app.plan.parents[1] or {})[network.ROLE] or {})[host] ~= nil and health.is_applied(app.plan.machines[host], network.ROLE)
end

-- Records in `memory.connected` the machine ID of each node that has created the application's network.
function network.record_connected_nodes(app)
    for host in pairs(app.plan.nodes) do
        local id = (app.members[host] or {}).id
        if app.memory.connected[host] ~= id then
            app.memory.connected[host] = app.previous_network and network.is_applied(app, host) and id or nil
        end
    end
end

-- Returns the service that receives the requests for a domain, or nil and the problem.
local function domain_target(processes, wanted)
    local names = func.map_to_array(function(name, process)
        if process.kind == "service" and (name == wanted or wanted == "" and process.is_web) then return name end
    end, processes)
    if #names == 1 and processes[names[1]].port then return names[1] end
    if #names == 1 then return nil, ("service %s has no port; add it to `ports` in the deploy file"):format(names[1]) end
    if wanted ~= "" then return nil, ("the release has no service %s; correct `domains` in the sandbox"):format(wanted) end
    if not names[1] then return nil, "the release has no web service with a known port; add `ports: {SERVICE: PORT}` to the deploy file" end
    return nil, ("the release has several web services (%s); name the service under `domains` in the sandbox"):format(table.concat(names, ", "))
end

-- Returns the service of each domain, or "" if there is none. The running release takes precedence over the one that is rolled out.
function network.domains(app, running, incoming)
    return func.map_pairs(function(domain, wanted)
        if not running then return "" end
        local target, problem = domain_target(running, wanted)
        target = target or incoming and domain_target(incoming, wanted)
        if not target then app:problem(nil, ("cannot serve %s: %s"):format(domain, problem)) end
        return target or ""
    end, app.settings.domains or {})
end

-- Returns a service's `nodes`. `roles` has the application's new role on each node.
local function service_nodes(app, name, roles, draining)
    local previous = (((app.previous_network or {}).services or {})[name] or {}).nodes or {}
    local nodes = {}
    for host, role in pairs(roles) do
        local entry = (role.entries or {})[name]
        if entry and entry.kind == "Daemon" then
            local counts = app:instance_counts(host, name)
            local ready = counts and counts.ready or app.plan.nodes[host] and (previous[host] or {}).weight or 0
            nodes[host] = {
                address = addresses.on_node(app, host, name .. ":forward", 1)[1], instances = entry.addresses,
                weight = math.min(ready, (app.serving[name] or {})[host] or 0),
            }
        end
    end
    for host, node in pairs(previous) do
        local key = name .. "/" .. host
        local since = math.min(app.memory.draining[key] or app.now, app.now)
        if not nodes[host] and app.plan.nodes[host] and app.memory.connected[host] and app.now - since < FORWARDING_GRACE_PERIOD then
            nodes[host], draining[key] = func.merge_tables(node, { weight = 0 }), since
        end
    end
    return func.dict_or_nil(nodes)
end

-- Returns the application's entry of the role variable `networks`. `services` has the definition of each service.
function network.variables(app, services, domains, roles)
    local draining = {}
    local variables = func.map_pairs(function(name, service)
        local stops_first = service.stops_first
        for _, role in pairs(roles) do stops_first = stops_first or ((role.entries or {})[name] or {}).stops_first end
        return {
            address = addresses.service(app, name), port = service.port, nodes = service_nodes(app, name, roles, draining), stops_first = stops_first,
        }
    end, services)
    app.memory.draining = draining
    return {
        network = app.settings.network, bridge = app.settings.bridge, services = func.dict_or_nil(variables), domains = func.dict_or_nil(domains),
    }
end

-- Returns the network of a removed application, or nil once every node has removed its role. lithos needs the bridge to stop the containers.
function network.retire(app)
    local plan, memory, previous = app.plan, app.memory, app.previous_network
    if not previous then return nil end
    for _, settings in pairs(app.state.applications or {}) do
        if settings.network == previous.network or settings.bridge == previous.bridge then return nil end
    end
    for host in pairs(memory.connected) do
        local node = plan.machines[host]
        local is_clean = plan.nodes[host] and memory.is_removed and health.is_applied(node, app.name) and not (node.instances or {})[app.name]
        if is_clean or not node then memory.connected[host] = nil end
    end
    memory.emptied_at = not next(memory.connected) and math.min(memory.emptied_at or app.now, app.now) or nil
    if memory.emptied_at and app.now - memory.emptied_at >= SANDBOX_REMOVAL_PERIOD then return nil end
    return { network = previous.network, bridge = previous.bridge }
end

return network
