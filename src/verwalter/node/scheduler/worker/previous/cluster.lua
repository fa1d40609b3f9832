-- Where instances run. A whole scheduler:
--
--     local cluster = require "previous/cluster"
--
--     return { scheduler = function(state)
--         local plan = cluster.plan(state)
--         plan:role("shop", { template = "containers/v1" })
--         plan:spread("shop", "web", 4, { image = "shop.v1", config = "/cfg/web.yaml" })
--         return plan:schedule()
--     end }
--
-- Instances stay where they are as long as their machine lives. What is missing goes to the machines with the fewest instances, in the zone with the
-- fewest.
local func = require "toolbox/func"
local health = require "toolbox/health"
local json = require "toolbox/json"
local moves = require "previous/moves"
local once = require "previous/once"
local operations = require "toolbox/operations"
local pins = require "toolbox/pins"
local place = require "previous/place"
local releases = require "toolbox/releases"
local room = require "previous/room"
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
cluster.spread = place.spread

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

-- The zone of each machine that has one, { host = name }; nil: there are none.
local function zones(state)
    local result = { [state.current_host] = state.zone }
    for _, peer in pairs(state.peers) do result[peer.hostname] = result[peer.hostname] or peer.zone end
    return func.dict_or_nil(result)
end

-- A schedule to be filled. `hosts` are the machines that can be used: those that live, without those that operators have drained.
-- Options: `reserve`, { memory = MiB, cpus = number }, what each machine needs for itself.
function cluster.plan(state, options)
    local drained = moves.drained(state)
    local plan = {
        state = state, hosts = {}, load = {}, roles = {}, nodes = {}, versions = {}, changes = {}, problems = {},
        zones = zones(state), drained = drained, left = {}, moving = {}, away = {}, parents = by_role(state),
        pinned = {}, watched = {}, rollbacks = {}, held = {}, finishers = {},
    }
    -- A pin outlives its daemon, because the data is still on the node when the daemon is added again.
    for i = #state.parents, 1, -1 do plan.pinned = state.parents[i].pinned and func.copy(state.parents[i].pinned) or plan.pinned end
    for _, host in ipairs(cluster.alive(state)) do
        plan.nodes[host] = { roles = {} }
        if drained[host] then plan.left[host] = {} else plan.hosts[#plan.hosts + 1] = host end
    end
    plan.room = room.new(state, function(name)
        local role, daemon = name:match "^(.-)/(.*)$"
        return role and told(plan.parents[1], role, daemon) or {}
    end, options and options.reserve)
    return setmetatable(plan, Plan)
end

-- Goes through all machines, once and only if a role asks for them: `machines` by name, those that are `silent`, and a list of the `unused` ones.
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
    self.unused = func.keys(func.merge_tables(self.silent, self.drained))
end

-- Variables of a role on all machines.
function Plan:role(role, variables)
    self.roles[role] = variables
end

-- Chooses machines for a daemon: a function(number, before) that returns { host = number } and how many find no place.
function Plan:chooser(role, hosts, options)
    local function choose(number, before, limits)
        return place.spread(hosts, number, before, { at_most = limits, zones = self.zones, load = self.load, prefer = options.prefer })
    end
    -- The smaller one of both limits.
    local function limits(before)
        if not options.needs then return options.at_most end
        local most = self.room:limits(hosts, options.needs, before)
        local at_most, each = type(options.at_most) == "table" and options.at_most or {}, tonumber(options.at_most) or math.huge
        for _, host in ipairs(options.at_most and hosts or {}) do most[host] = math.min(most[host], at_most[host] or each) end
        return most
    end
    -- Most daemons stay as they are, which is known without a look at all machines.
    local function stays(number, before)
        if options.hosts or type(options.at_most) == "table" then return nil end
        local placed = {}
        for host, had in pairs(before) do
            local is_usable = self.nodes[host] and not self.left[host]
            if not is_usable or math.type(had) ~= "integer" or had < 1 or had > (options.at_most or had) then return nil end
            placed[host], number = had, number - had
        end
        return number == 0 and placed or nil
    end
    return function(number, before)
        local is_balanced = options.balance or moves.is_balanced(self.state, role)
        local placed, missing = not is_balanced and stays(number, before), nil
        if placed then return placed, 0 end
        if is_balanced then
            -- What has more than there is room for may give some of it, if others have it.
            local strict = limits {}
            placed, missing = choose(number, before, strict)
            if missing == 0 then placed = self:balance(hosts, placed, before, strict, options.prefer) end
        end
        if not placed or missing > 0 then placed, missing = choose(number, before, limits(before)) end
        -- What has no place elsewhere stays on a drained machine.
        for host in pairs(self.left) do
            local stays = math.min(before[host] or 0, missing)
            if stays > 0 then placed[host], missing = stays, missing - stays end
        end
        return placed, missing
    end
end

-- Moves instances of a daemon so that all machines have alike many, those of other daemons included. `before` is where the newest schedule has them.
function Plan:balance(hosts, placed, before, limits, prefer)
    if not self.total then
        self.total = {}
        for host in pairs(self.nodes) do
            local node, number = ((self.state.parents[1] or {}).nodes or {})[host] or {}, 0
            for _, there in pairs(node.roles or {}) do
                for _, daemon in pairs(there.daemons or {}) do number = number + (daemon.instances or 0) end
            end
            self.total[host] = number
        end
    end
    for host, number in pairs(before) do self.total[host] = (self.total[host] or 0) - number end
    placed = place.balance(hosts, placed, { at_most = limits, zones = self.zones, load = self.total, prefer = prefer })
    for host, number in pairs(placed) do self.total[host] = self.total[host] + number end
    return placed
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
    count = math.floor(tonumber(count))
    room.check(options.needs or {})
    local hosts = self.hosts
    if options.hosts then
        local allowed = func.list_to_set(options.hosts)
        hosts = func.filter(function(host) return allowed[host] end, hosts)
    end
    local before = placement(self.parents, role, daemon)
    self.room:take(name, nil)
    local spread = self:chooser(role, hosts, options)
    local placed, serving, missing
    local pin = self:pin(role, daemon, before, options)
    if pin then
        placed, missing = self:spread_pinned(role, daemon, count, pin, spread, options.hosts)
        if options.once then
            local wanted = placed
            placed = self:spread_once(role, daemon, count, function() return wanted, 0 end, options.off_after)
        end
        serving = placed
    elseif options.once then
        placed, missing = self:spread_once(role, daemon, count, spread, options.off_after)
        serving = placed
        -- What must not run twice has left a machine only when it may run elsewhere.
        if next(placed) then self:tell_moves(role, daemon, before, placed) end
    else
        placed, serving, missing = self:spread_freely(role, daemon, count, spread, before, hosts, options)
    end
    self.room:take(name, options.needs, placed)
    for host, instances in pairs(placed) do
        self.load[host] = (self.load[host] or 0) + instances
        local roles = self.nodes[host].roles
        roles[role] = roles[role] or { daemons = {} }
        local there = { instances = instances }
        for key, value in pairs(settings or {}) do there[key] = value end
        roles[role].daemons[daemon] = there
    end
    if missing > 0 then
        local why = "cannot place " .. missing .. " of " .. count .. " instances: " .. self:why_no_place(hosts, options)
        print(name .. ": " .. why)
        self.problems[name] = why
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

-- Places a pinned daemon. Only additional instances go to new nodes. Returns where it runs, and how many instances have no place.
function Plan:spread_pinned(role, daemon, count, pin, spread, allowed_hosts)
    local name = role .. "/" .. daemon
    pins.scale(pin, count, function(host) return not self.nodes[host] and 2 or self.left[host] and 1 or 0 end)
    local usable = func.filter_pairs(function(host, number)
        if self.nodes[host] and not self.left[host] then return host, number end
    end, pin.at)
    local missing = count - func.sum(pin.at)
    for host, number in pairs(missing > 0 and spread(func.sum(usable) + missing, usable) or {}) do
        local added = math.min(number - (usable[host] or 0), missing)
        if added > 0 then pin.at[host], missing = (pin.at[host] or 0) + added, missing - added end
    end
    local placed = {}
    for host, number in pairs(pin.at) do
        if self.nodes[host] then
            placed[host] = number
            -- `hosts` may be computed or mistyped, so it does not move data.
            if allowed_hosts and not self.left[host] and not func.contains(allowed_hosts, host) then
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
    return placed, missing
end

-- What limits the instances of a daemon, which could use `hosts`.
function Plan:why_no_place(hosts, options)
    local texts = { options.needs and "each needs " .. room.text(options.needs) }
    if type(options.at_most) == "number" then texts[#texts + 1] = ("at most %g per node"):format(options.at_most) end
    texts[#texts + 1] = #hosts == 1 and "1 node is available" or #hosts .. " nodes are available"
    local unused = {}
    self:meet()
    for _, host in ipairs(options.hosts or self.unused) do
        local is = self.drained[host] and "drained" or not self.nodes[host] and (self.machines[host] and "unreachable" or "not in the cluster")
        if is and #unused < 5 then unused[#unused + 1] = host .. " is " .. is end
    end
    return table.concat(func.array_extend(texts, unused), "; ")
end

-- What may run twice for a moment: returns where it runs, where it serves, and how many have no place.
function Plan:spread_freely(role, daemon, count, spread, before, hosts, options)
    local grace = options.grace
    local name, parent = role .. "/" .. daemon, self.state.parents[1] or {}
    local move, away = (parent.moving or {})[name], {}
    -- With those that wait for their machine.
    local known = func.merge_tables((parent.away or {})[name] or {}, move and move.at or before)
    if grace then
        local missing = count
        for _, host in ipairs(hosts) do missing = missing - (known[host] or 0) end
        away = moves.away(self.state, known, math.max(missing, 0), grace)
        self.away[name] = func.dict_or_nil(away)
        for host in pairs(away) do
            if not ((parent.away or {})[name] or {})[host] then self:change(role, daemon .. " is waiting for " .. host .. ", which is unreachable") end
        end
    end
    local at, missing = spread(count - func.sum(away), known)
    self:tell_moves(role, daemon, known, func.merge_tables(away, at))
    local is_moving = move or options.graceful or moves.is_balanced(self.state, role)
    for host in pairs(self.left) do is_moving = is_moving or before[host] end
    if not is_moving then return at, at, missing end
    local placed, serving
    placed, serving, self.moving[name] = moves.step(self.state, role, move, before, at)
    return placed, serving, missing
end

-- For the log of changes: which machines a daemon leaves, whether they are silent, and where it goes.
function Plan:tell_moves(role, daemon, before, placed)
    local function more(here, there, show)
        local hosts = func.filter(function(host) return here[host] > (there[host] or 0) end, func.keys(here))
        return table.concat(func.map(show, hosts), ", ")
    end
    local function why(host) return not self.nodes[host] and " (unreachable)" or self.left[host] and " (drained)" or "" end
    local left = more(before, placed, function(host) return host .. why(host) end)
    local taken = more(placed, before, function(host) return host end)
    if left == "" then return end
    local asked = moves.is_balanced(self.state, role) and ", to rebalance the cluster" or ""
    self:change(role, daemon .. " moves off " .. left .. (taken ~= "" and " to " .. taken or "") .. asked)
end

-- The same for what must not run twice: only where it runs now.
function Plan:spread_once(role, daemon, count, spread, off_after)
    local name, state = role .. "/" .. daemon, self.state
    local placed, missing, place = once.place(state, role, daemon, count, {
        told = func.map(function(roles) return told(roles, role, daemon) end, self.parents), spread = spread, off_after = off_after,
    })
    self.once = self.once or {}
    self.once[name] = place
    local before = ((state.parents[1] or {}).once or {})[name] or {}
    if place.waits then print(name .. " is waiting: " .. place.waits) end
    if place.waits ~= before.waits then self:change(role, daemon .. (place.waits and " is waiting: " .. place.waits or " is no longer waiting")) end
    return placed, missing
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
        local machine = self.nodes[host] and not self.left[host] and self.machines[host]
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
    self.changes[#self.changes + 1] = role .. ": " .. text
end

-- What must not run twice and is no longer wanted may run still. It could be wanted again in the next moment.
function Plan:remember_once()
    for _, parent in ipairs(self.state.parents) do
        for name in pairs(parent.once or {}) do
            local role, daemon = name:match "^(.-)/(.*)$"
            if role and not (self.once or {})[name] then
                self:spread_once(role, daemon, 0, function() return {}, 0 end)
                if not self.once[name].on then self.once[name] = nil end
            end
        end
    end
    self.once = func.dict_or_nil(self.once)
end

-- The machines that operators have drained, with what is left there, and why: { host = { since = ms, left = { ["ROLE/DAEMON"] = text } } }.
function Plan:drains()
    for host, left in pairs(self.left) do
        for role, there in pairs(self.nodes[host].roles) do
            for daemon in pairs(there.daemons or {}) do
                local name = role .. "/" .. daemon
                local move = self.moving[name]
                if self.held[name] then
                    left[name] = self.held[name]
                elseif self.pinned[name] then
                    left[name] = "it stays with its persistent volume; after copying the data to another node, run: " .. move_command(name, host)
                    self.problems[name] = self.problems[name] or "its persistent volume is on " .. host .. ", which is drained"
                elseif move and not move.waits then
                    left[name] = "moving to another node"
                elseif move then
                    left[name] = "will move when " .. (move.ready and move.waits .. " has applied the schedule" or "its replacement is ready on " .. move.waits)
                else
                    left[name] = "no other node has capacity for it"
                    self.problems[name] = "no other node has capacity, so it stays on " .. host .. ", which is drained"
                end
            end
        end
    end
    return func.dict_or_nil(func.map_pairs(function(host, since)
        return { since = since, left = func.dict_or_nil(self.left[host]) }
    end, self.drained))
end

-- What the scheduler returns.
function Plan:schedule()
    self:remember_once()
    local drained = self:drains()
    self.problems = func.merge_tables(self.room:problems(), self.problems)
    local restarts = operations.restart(self, HEALTHY)
    local has_versions = next(self.versions) ~= nil
    for host, node in pairs(self.nodes) do
        for role, there in pairs(has_versions and node.roles or {}) do
            if self.versions[role] then
                local variables = self.versions[role](host)
                node.roles[role] = variables and func.merge_tables(variables, there)
            end
        end
        json.object(node.roles)
    end
    local schedule = {
        restarts = restarts, rollbacks = func.dict_or_nil(self.rollbacks),
        roles = json.object(self.roles), nodes = json.object(self.nodes),
        upgrades = self.upgrades, once = self.once, drained = drained, moving = func.dict_or_nil(self.moving), away = func.dict_or_nil(self.away),
        pinned = func.dict_or_nil(self.pinned), watched = func.dict_or_nil(self.watched),
        needs = func.dict_or_nil(self.room.wanted), changes = self.changes[1] and self.changes, problems = func.dict_or_nil(self.problems),
    }
    for _, finish in ipairs(self.finishers) do finish(schedule) end
    return schedule
end

return cluster
