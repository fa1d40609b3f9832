-- Numbers the nodes of the private network, which all applications share.
local func = require "toolbox/func"
local network = {}

network.ROLE = "application-network"

local MAX_NODE_NUMBER = 254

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

return network
