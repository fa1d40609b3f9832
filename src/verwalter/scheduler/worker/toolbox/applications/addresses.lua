-- Allocates the addresses of an application's /16 network. `src/verwalter/applications/variables.rs` describes the layout.
--
-- `memory.numbers` has the last byte of each service's address. `memory.slots`, { key = { byte, … } }, has the last bytes of the addresses on a
-- node, which are the same on all nodes. A list only grows, so an instance keeps its address.
local func = require "toolbox/func"
local addresses = {}

local FIRST, LAST = 2, 254

local function address(app, node_number, byte)
    return ("%s.%d.%d"):format(app.settings.network:match "^%d+%.%d+", node_number, byte)
end

-- Returns the address of a service. Containers copy the hosts file at their start, so a service keeps its address after its removal.
function addresses.service(app, name)
    local numbers = app.memory.numbers
    if not numbers[name] then
        local owners = func.map_to_dict(function(owner, byte) return byte, owner end, numbers)
        local free, retired
        for byte = LAST, FIRST, -1 do
            if not owners[byte] then free = byte elseif not app.known_processes[owners[byte]] then retired = byte end
        end
        if not free and not retired then error("its network has no free service address; remove services", 0) end
        if not free then numbers[owners[retired]] = nil end
        numbers[name] = free or retired
    end
    return address(app, 0, numbers[name])
end

local function used_slots(memory)
    local used = {}
    for _, bytes in pairs(memory.slots) do
        for _, byte in ipairs(bytes) do used[byte] = true end
    end
    return used
end

-- Bytes are assigned in rotation, because a container that is still stopping may have one that was just released.
local function allocate_slot(memory)
    local used = used_slots(memory)
    for _ = FIRST, LAST do
        memory.last_slot = (memory.last_slot or LAST) >= LAST and FIRST or memory.last_slot + 1
        if not used[memory.last_slot] then return memory.last_slot end
    end
    error("a node has no free address for its containers; deploy fewer services or instances", 0)
end

-- Returns `count` addresses on a node. `key` is a process name, optionally followed by a colon and a purpose.
function addresses.on_node(app, host, key, count)
    local bytes, result = app.memory.slots[key] or {}, {}
    app.memory.slots[key] = bytes
    for i = 1, count do
        bytes[i] = bytes[i] or allocate_slot(app.memory)
        result[i] = address(app, app.members[host].number, bytes[i])
    end
    return result
end

-- Releases the node addresses of processes that are in no release in use.
function addresses.release_unused(app)
    for key in pairs(app.memory.slots) do
        local process = key:match "^[^:]+"
        if process and not app.known_processes[process] then app.memory.slots[key] = nil end
    end
end

return addresses
