-- Where instances run. A whole scheduler:
--
--     local cluster = require "toolbox/cluster"
--
--     return { scheduler = function(state)
--         local plan = cluster.plan(state)
--         plan:role("shop", { template = "containers/v1" })
--         plan:spread("shop", "web", 4, { image = "shop.v1", config = "/cfg/web.yaml" })
--         return plan:schedule()
--     end }
--
-- Instances stay where they are as long as their machine lives. What is missing goes to the machines with the fewest instances, in the zone with the
-- fewest. `src/verwalter/decisions/placement/` makes these decisions.
local _, builtin = ...
local func = require "toolbox/func"
local health = require "toolbox/health"
local json = require "toolbox/json"
local operations = require "toolbox/operations"
local pins = require "toolbox/pins"
local releases = require "toolbox/releases"
local upgrade = require "toolbox/upgrade"
local version = require "toolbox/version"
local watch = require "toolbox/watch"
local cluster = {}

-- Short names of the machines that live, this one included, sorted.
function cluster.alive(state)
    local hosts = { state.current_host }
    for _, peer in pairs(state.peers) do
        if peer.alive and peer.hostname ~= state.current_host then hosts[#hosts + 1] = peer.hostname end
    end
    table.sort(hosts)
    return hosts
end

-- Places `count` instances on `hosts`: returns { host = number }, without hosts that get none, and how many found no place.
--
-- `before` is where they were, { host = number }. Options: `at_most` instances on a host, a number or { host = number }; `zones`, { host = name };
-- `load`, { host = number }, how much else each host has to do.
function cluster.spread(hosts, count, before, options)
    return builtin.spread(hosts, count, before or {}, options or {})
end

-- For each parent what its machines have of each role, { role = { host = variables } }. There may be a thousand roles, and none of them
-- goes through all machines by itself: `pairs` sorts.
local function by_role(state)
    return func.map(function(parent)
        local result = {}
        for host, node in pairs(parent.nodes or {}) do
            for role, there in pairs(node.roles or {}) do
                result[role] = result[role] or {}
                result[role][host] = there
            end
        end
        return result
    end, state.parents)
end

-- Where one of these wants the instances of a daemon: { host = number }.
local function told(roles, role, daemon)
    return func.map_pairs(function(_, there) return ((there.daemons or {})[daemon] or {}).instances end, roles[role] or {})
end

local function placement(parents, role, daemon)
    for _, roles in ipairs(parents) do
        local placed = told(roles, role, daemon)
        if next(placed) then return placed end
    end
    return {}
end

-- Where the instances of a daemon were: { host = number }. The newest schedule that knows the daemon counts.
function cluster.placement(state, role, daemon)
    return placement(func.map(function(parent)
        return { [role] = func.map_pairs(function(_, node) return (node.roles or {})[role] end, parent.nodes or {}) }
    end, state.parents), role, daemon)
end

local Plan = {}
Plan.__index = Plan

-- A schedule to be filled. `hosts` are the machines that can be used: those that live, without those that operators have drained.
-- Options: `reserve`, { memory = MiB, cpus = number }, what each machine needs for itself.
function cluster.plan(state, options)
    local plan = {
        state = state, placer = builtin.new_placer(state, options and options.reserve), hosts = {}, roles = {}, nodes = {}, versions = {},
        problems = {}, drained = {}, parents = by_role(state), pinned = {}, watched = {}, rollbacks = {},
    }
    for _, peer in pairs(state.peers) do plan.drained[peer.hostname] = plan.placer:is_drained(peer.hostname) or nil end
    plan.drained[state.current_host] = plan.placer:is_drained(state.current_host) or nil
    -- A pin outlives its daemon, because the data is still on the node when the daemon is added again.
    for i = #state.parents, 1, -1 do plan.pinned = state.parents[i].pinned and func.copy(state.parents[i].pinned) or plan.pinned end
    for _, host in ipairs(cluster.alive(state)) do
        plan.nodes[host] = { roles = {} }
        if not plan.drained[host] then plan.hosts[#plan.hosts + 1] = host end
    end
    return setmetatable(plan, Plan)
end

-- Goes through all machines, once and only if a role asks for them: `machines` by name, and those that are `silent`.
function Plan:meet()
    if self.machines then return end
    self.machines, self.silent = {}, {}
    for _, peer in pairs(self.state.peers) do
        -- A machine that was installed anew is there twice, and silent by its former id.
        if peer.alive or not self.nodes[peer.hostname] then
            self.machines[peer.hostname] = peer
            -- That a drained machine is switched off is no fault of a version.
            self.silent[peer.hostname] = not peer.alive and not self.drained[peer.hostname] or nil
        end
    end
    self.machines[self.state.current_host], self.silent[self.state.current_host] = self.state, nil
end

-- Variables of a role on all machines.
function Plan:role(role, variables)
    self.roles[role] = variables
end

-- Places `count` instances of a daemon of a role; `settings` are given to its template, with `instances` added. Options as of
-- `cluster.spread`, and `hosts`, a list of the machines that may be used. Returns where they serve and how many have no place.
--
-- `needs`, { memory = MiB, cpus = number }: what an instance needs. A machine gets no more instances than it has room for.
-- `grace`: for so many seconds the instances of a machine that falls silent are not started elsewhere.
-- `once`: there are never more than `count`. What moves starts when it has ended where it was, and nothing moves while a machine on which it may run
-- is silent, unless that has lasted for `off_after` seconds or an operator says that it is off there.
-- `persistent`: whether instances stay on the nodes that hold their data. By default, the container file of a deployed release decides.
-- `graceful`: scaling down first takes instances out of service, as a drain does, and stops them when all nodes have applied that.
-- `balance`: running instances may move in this run, as after `verwalter balance`.
-- `prefer`: the node that gets the first new instance and keeps the last one. A running instance moves there only in a rebalance.
function Plan:spread(role, daemon, count, settings, options)
    options = options or {}
    local name = role .. "/" .. daemon
    if not tonumber(count) then error(name .. ": expected a number of instances, got " .. tostring(count), 2) end
    local request = func.merge_tables(options, { role = role, daemon = daemon, count = math.max(math.floor(tonumber(count)), 0) })
    local pin = self:pin(role, daemon, placement(self.parents, role, daemon), options)
    request.pin = pin and self:spread_pinned(request, pin)
    local placed, serving, missing = self.placer:place(request)
    for host, instances in pairs(placed) do
        local roles = self.nodes[host].roles
        roles[role] = roles[role] or { daemons = {} }
        local there = { instances = instances }
        for key, value in pairs(settings or {}) do there[key] = value end
        roles[role].daemons[daemon] = there
    end
    return serving, missing
end

-- Returns the pin of a daemon that has a persistent volume, otherwise nil. See toolbox/pins.
function Plan:pin(role, daemon, before, options)
    local name, is_persistent = role .. "/" .. daemon, options.persistent
    if is_persistent == nil then
        is_persistent = pins.detect(self.state, daemon, (self.parents[1] or {})[role], self.roles[role])
    end
    local stored = self.pinned[name]
    self.pinned[name] = nil
    if is_persistent == false or not (is_persistent or stored) then return nil end
    local pin = func.deepcopy(stored or { at = before })
    pin.at, pin.idle = pin.at or {}, pin.idle or {}
    pins.update_order(pin)
    for _, action in pairs(self.state.actions or {}) do
        local button = type(action) == "table" and action.button
        if type(button) == "table" and button.action == "move" and button.role == role and button.daemon == daemon then
            self:meet()
            local change = pins.move(pin, button, function(host) return self.machines[host] end)
            if change then self:change(role, change) end
        end
    end
    return pin
end

local function move_command(name, host)
    local role, daemon = name:match "^(.-)/(.*)$"
    return ("verwalter action %s move daemon=%s from=%s to=NODE"):format(role, daemon, host)
end

-- Places a pinned daemon. Only additional instances go to new nodes. Returns the `Pin` for the placer.
function Plan:spread_pinned(request, pin)
    local name, count, allowed_hosts = request.role .. "/" .. request.daemon, request.count, request.hosts
    pins.scale(pin, count, function(host) return not self.nodes[host] and 2 or self.drained[host] and 1 or 0 end)
    local usable = func.filter_pairs(function(host, number)
        if self.nodes[host] and not self.drained[host] then return host, number end
    end, pin.at)
    local missing = count - func.sum(pin.at)
    for host, number in pairs(missing > 0 and self.placer:choose(request, func.sum(usable) + missing, usable) or {}) do
        local added = math.min(number - (usable[host] or 0), missing)
        if added > 0 then pin.at[host], missing = (pin.at[host] or 0) + added, missing - added end
    end
    local placed = {}
    for host, number in pairs(pin.at) do
        if self.nodes[host] then
            placed[host] = number
            -- `hosts` may be computed or mistyped, so it does not move data.
            if allowed_hosts and not self.drained[host] and not func.contains(allowed_hosts, host) then
                self.problems[name] = ("its persistent volume is on %s, which is not in its `hosts`; add %s there, or copy the data and run: %s")
                    :format(host, host, move_command(name, host))
            end
        else
            self.problems[name] = ("its persistent volume is on %s, which is unreachable; bring %s back, or restore a backup on another node and run: %s")
                :format(host, host, move_command(name, host))
        end
    end
    pins.update_order(pin)
    self.pinned[name] = pin.order[1] and { at = func.dict_or_nil(pin.at), idle = func.dict_or_nil(pin.idle), order = pin.order }
    return { placed = placed, missing = missing, reason = "it stays with its persistent volume" }
end

-- An upgrade goes on when all instances of the new version have been ready for so long, seconds.
local HEALTHY = 5
-- A crash loop that starts within this many seconds after the last node still causes a rollback.
local WATCH_PERIOD = 180

-- How the machines are that can be used, { host = { errors = number, applied = boolean, instances = those of the role } }, and which do not answer,
-- { host = true }. Most roles are not being upgraded, and ask for none of it.
function Plan:conditions(role)
    self:meet()
    local function condition(_, host)
        local machine = self.nodes[host] and not self.drained[host] and self.machines[host]
        if not machine then return nil end
        local errors = health.errors(machine, role, self.parents[1] or {})
        return { errors = errors, applied = machine.applied == nil or health.is_applied(machine, role), instances = (machine.instances or {})[role] }
    end
    return setmetatable({}, { __index = condition }), self.silent
end

-- The machines that have a role by now, or had it in the newest schedule.
function Plan:hosts_of(role)
    local before = (self.parents[1] or {})[role] or {}
    return func.filter(function(host) return self.nodes[host].roles[role] or before[host] end, self.hosts)
end

-- The upgrade of a role as the newest parent knows it that does, and whether this machine may lack its versions: another one has decided it.
local function upgrade_before(state, role)
    for i, parent in ipairs(state.parents) do
        local before = (parent.upgrades or {})[role]
        if before then
            local stamp = (state.parent_stamps or {})[i]
            return before, before.lacking == state.current_host or stamp ~= nil and stamp.origin ~= state.current_id
        end
    end
end

-- The variables of the versions that machines have.
local function running(parents, role)
    local result = {}
    for _, roles in ipairs(parents) do
        for _, there in pairs(roles[role] or {}) do
            if there.version and not result[there.version] then
                result[there.version] = func.copy(there)
                result[there.version].daemons = nil
            end
        end
    end
    return result
end

-- An image that variables name and that is not complete on a machine, and how much of it is there. Of one that was copied by hand nothing is known.
local function lacking_image(images, host, value)
    if type(value) ~= "table" then
        local part = images[value] and (images[value][host] or 0)
        return part and part < 1 and value or nil, part
    end
    for _, inner in pairs(value) do
        local image, part = lacking_image(images, host, inner)
        if image then return image, part end
    end
end

cluster.lacking_image = lacking_image

-- Whether an operator asks for a version of a role.
local function is_asked_for(state, role, name)
    for _, action in pairs(state.actions or {}) do
        local button = type(action) == "table" and action.button
        if type(button) == "table" and button.role == role and button.version == name then return true end
    end
    return false
end

cluster.is_asked_for = is_asked_for

-- Gives each machine a version of a role: `versions`, { v1 = variables, … }, has them all, and the newest replaces the one before it
-- machine by machine, as soon as all roles are applied on the last one, and all instances of the role have been ready there for five seconds. When more
-- is wrong on a machine that has got it than before, such as instances that crash, or it falls silent, no other gets it; when that lasts for ten seconds, all go back. The variables of its version, and `version`, are added to those that the
-- role has on a machine; without any version the role is nowhere.
--
-- A version that has failed is tried again when an operator asks for it, with any button of the role that names it; and once by itself, when it has
-- failed because a machine fell silent, and this one answers again or was removed. A version that another leader has chosen and that this one lacks
-- stays.
--
-- Options: `version`, instead of the newest; `pause`, how many seconds a machine has the new version at least before the next one gets it; `healthy`,
-- how many seconds its instances have to be ready before that; `watch`, for how many seconds after the last node a crash loop causes a rollback.
-- `hosts` is a function that lists the nodes to update one by one, and `conditions` replaces the result of `Plan:conditions`.
function Plan:upgrade(role, versions, options)
    options, versions = options or {}, versions or {}
    local wanted, misnamed = options.version, nil
    local candidates, superseded = releases.candidates(self.state, versions)
    if not wanted then wanted, misnamed = version.newest(candidates) end
    if misnamed then self.problems[role] = misnamed .. " is not a valid version name and is ignored: rename it to v" .. misnamed:gsub("^V", "") end
    local before, is_foreign = upgrade_before(self.state, role)
    -- The file of a new version may have taken the place of the one before it.
    local is_replaced = before and not versions[before.from] and version.compare(before.from, wanted)
    if is_foreign or is_replaced then versions = func.merge_tables(running(self.parents, role), versions) end
    -- The version to go back to was removed, or the one that was on its way.
    if before and not versions[before.from] then before = nil end
    if before and not versions[before.to] then before = { from = before.from, to = before.from } end
    local rollback = not options.version and wanted and before and operations.rollback(self, role, versions, wanted, before)
    if rollback then wanted = rollback.version end
    local is_behind = not rollback and before and version.compare(wanted, before.to) and not superseded[before.to]
    local lacking = is_behind and is_foreign and not options.version and self.state.current_host or nil
    if lacking then wanted = before.to end
    self.versions[role] = function() end
    if not wanted then return self:tell_no_version(role, versions) end
    if not versions[wanted] then
        self.problems[role] = "unknown version " .. tostring(wanted) .. ": the scheduler requests it, but it has not been deployed"
        wanted = before and before.to or wanted
    end
    local machines, silent = self:conditions(role)
    local now, change = upgrade.step(before, {
        wanted = wanted, machines = options.conditions or machines, silent = silent, now = self.state.now, pause = options.pause or 0,
        healthy = options.healthy or HEALTHY, role = role, hosts = options.hosts or function() return self:hosts_of(role) end,
        retry = is_asked_for(self.state, role, wanted),
        lacks = function(host, name) return lacking_image(self.state.images or {}, host, versions[name]) end,
    })
    now, change = self:watch_release(role, versions, options.watch or WATCH_PERIOD, before, now, change)
    if lacking and before.lacking ~= lacking then
        self:change(role, before.to .. " stays active, although the new leader " .. lacking .. " has no runtime metadata for it")
    end
    if change then self:change(role, change) end
    now = func.copy(now)
    now.lacking = lacking
    if rollback and now.from == wanted and now.to == wanted then now.failed, now.why = rollback.newest, "the operator requested a rollback" end
    self.upgrades = self.upgrades or {}
    self.upgrades[role] = now
    self.versions[role] = function(host)
        local name = upgrade.version(now, host)
        if not versions[name] then name = now.from end
        return func.merge_tables(releases.variables(self.state, name, versions[name] or {}, self.roles[role]), { version = name })
    end
end

-- Watches a finished rollout. Takes the rollout state before and after this run and the message for the log of changes.
-- Returns the state and the message, which are replaced in case of a rollback.
function Plan:watch_release(role, versions, period, before, rollout, change)
    if not before or rollout.from ~= rollout.to then return rollout, change end
    if before.from ~= before.to then
        self.watched[role] = period > 0 and rollout.to == before.to and watch.start(before, self.state.now) or nil
        return rollout, change
    end
    local entry = ((self.state.parents[1] or {}).watched or {})[role]
    if not entry or entry.version ~= rollout.to or not versions[entry.previous] then return rollout, change end
    local host
    self.watched[role], host = watch.step(entry, self:conditions(role), self.state.now, period)
    if not host then return rollout, change end
    local why = "its instances are in a crash loop on " .. host
    return { from = entry.previous, to = entry.previous, failed = entry.version, why = why },
        ("%s is rolled back to %s: %s"):format(entry.version, entry.previous, why)
end

-- A role without versions is nowhere. That is no mistake, unless there are files that were meant to be some.
function Plan:tell_no_version(role, versions)
    for name in pairs(versions) do
        if tostring(name):find "^V?%d" then
            self.problems[role] = name .. " is not a valid version name, so the role is not scheduled: rename it to v" .. tostring(name):gsub("^V", "")
        end
    end
end

-- For the log of changes.
function Plan:change(role, text)
    self.placer:change(role, text)
end

-- Tells the operator how to move the pinned daemons that keep a drain from finishing.
function Plan:explain_drains(drains)
    for host, drain in pairs(drains) do
        for name, reason in pairs(drain.left or {}) do
            if self.pinned[name] then
                drain.left[name] = reason .. "; after copying the data to another node, run: " .. move_command(name, host)
                self.problems[name] = self.problems[name] or "its persistent volume is on " .. host .. ", which is drained"
            end
        end
    end
end

-- What the scheduler returns.
function Plan:schedule()
    local restarts = operations.restart(self, HEALTHY)
    -- The placer's schedule has its own records and the applications.
    local schedule = self.placer:finish(func.map_pairs(function(host) return self.nodes[host] end, self.drained))
    self:explain_drains(schedule.drained or {})
    local has_versions = next(self.versions) ~= nil
    for host, node in pairs(self.nodes) do
        for role, there in pairs(has_versions and node.roles or {}) do
            if self.versions[role] then
                local variables = self.versions[role](host)
                node.roles[role] = variables and func.merge_tables(variables, there)
            end
        end
        node.roles = json.object(func.merge_tables(node.roles, (schedule.nodes[host] or {}).roles))
        schedule.nodes[host] = node
    end
    schedule.roles, schedule.restarts = json.object(func.merge_tables(self.roles, schedule.roles)), restarts
    for _, key in ipairs { "pinned", "problems", "rollbacks", "upgrades", "watched" } do
        schedule[key] = func.dict_or_nil(func.merge_tables(self[key] or {}, schedule[key]))
    end
    return schedule
end

return cluster
