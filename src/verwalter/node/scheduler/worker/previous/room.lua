-- What machines have, and how much of it is promised to instances. Only the choice of a new place asks for it: what runs goes on where it is.
local room = {}
room.__index = room

-- What an instance can need, with its unit.
local KINDS = { memory = "MiB of memory", cpus = "CPUs" }

-- `has` and `used` of each machine that answers, and `wanted`, what the daemons of this run need. `told(name)` is where the newest parent has a daemon, { host = number }; `reserve`, what each
-- machine needs for itself.
function room.new(state, told, reserve)
    local self = setmetatable({ has = {}, used = {}, needs = {} }, room)
    local function add(host, machine)
        self.has[host], self.used[host] = {}, {}
        for kind in pairs(KINDS) do
            self.has[host][kind] = machine[kind] and machine[kind] - ((reserve or {})[kind] or 0)
            self.used[host][kind] = 0
        end
    end
    for _, peer in pairs(state.peers) do
        if peer.alive then add(peer.hostname, peer) end
    end
    add(state.current_host, state)
    for name, needs in pairs((state.parents[1] or {}).needs or {}) do self:take(name, needs, told(name)) end
    self.wanted = {}
    return self
end

-- Promises a daemon what its instances need, { host = number }, and takes back what it had.
function room:take(name, needs, placed)
    local function add(promise, sign)
        for host, number in pairs(promise and promise.placed or {}) do
            for kind, each in pairs(promise.needs) do
                local used = self.used[host]
                if used then used[kind] = used[kind] + sign * number * each end
            end
        end
    end
    add(self.needs[name], -1)
    self.needs[name] = needs and { needs = needs, placed = placed }
    if self.wanted then self.wanted[name] = needs end
    add(self.needs[name], 1)
end

-- Raises an error unless these are needs.
function room.check(needs)
    for kind, each in pairs(needs) do
        if not KINDS[kind] or type(each) ~= "number" or each < 0 then
            error("needs = { " .. tostring(kind) .. " = " .. tostring(each) .. " }: expected memory (in MiB) or cpus, with a non-negative number", 0)
        end
    end
end

-- How many instances can be on each machine, { host = number }; `before`, those that are there, whether that is enough or not. A machine that
-- does not say what it has, as older releases do, has enough.
function room:limits(hosts, needs, before)
    local result = {}
    local memory, cpus, huge, floor = needs.memory or 0, needs.cpus or 0, math.huge, math.floor
    for i = 1, #hosts do
        local host = hosts[i]
        local has, used, most = self.has[host], self.used[host], huge
        if memory > 0 and has.memory then most = (has.memory - used.memory) / memory end
        if cpus > 0 and has.cpus and (has.cpus - used.cpus) / cpus < most then most = (has.cpus - used.cpus) / cpus end
        -- Fractions of processors are not exact.
        if most < huge then most = floor(most + 1e-6) end
        local had = before[host] or 0
        result[host] = most > had and most or had
    end
    return result
end

-- `512 MiB of memory and 2 processors`
function room.text(needs)
    local texts = {}
    for kind, each in pairs(needs) do texts[#texts + 1] = ("%g %s"):format(each, KINDS[kind]) end
    return table.concat(texts, " and ")
end

-- Machines that have promised more than they have, with a text for each.
function room:problems()
    local result = {}
    for host, used in pairs(self.used) do
        for kind, number in pairs(used) do
            local has = self.has[host][kind]
            if has and number > has + 1e-6 then
                result[host] = ("overcommitted: its instances need %g %s, but the node has %g; run `verwalter balance`"):format(number, KINDS[kind], has)
            end
        end
    end
    return result
end

return room
