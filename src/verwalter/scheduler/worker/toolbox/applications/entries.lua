-- Places an application's services, and builds its role on each node. The role's `entries` become the node's lithos processes file.
local addresses = require "toolbox/applications/addresses"
local func = require "toolbox/func"
local jobs = require "toolbox/applications/jobs"
local json = require "toolbox/json"
local release = require "toolbox/applications/release"
local upgrade = require "toolbox/upgrade"
local entries = {}

-- This many one-off commands of an application can run on a node at the same time.
local COMMAND_ADDRESSES = 8
local MAX_INSTANCES_PER_NODE = 100
-- The services of an unreachable node move only after this many seconds, so that a restart of verwalter moves nothing.
local FAILOVER_GRACE_SECONDS = 3
local MIB = 1024 * 1024

-- Returns the services to place. During a rollout, a service gets the larger number of instances and the stricter rules of both releases.
local function wanted_services(app)
    local memory, rollout = app.memory, app.rollout
    local early = func.filter_pairs(function(name, service)
        if memory.early[name] then return name, service end
    end, release.services(app, memory.candidate))
    local incoming = memory.released ~= rollout.failed and memory.released or rollout.to
    local result = {}
    for _, services in ipairs { release.services(app, rollout.from), release.services(app, incoming), early } do
        for name, service in pairs(services) do
            local other = result[name] or { instances = 0 }
            local is_once = service.once or other.once
            result[name] = {
                instances = is_once and 1 or math.max(service.instances, other.instances), once = is_once,
                has_volume = service.has_volume or other.has_volume, memory = service.memory,
            }
        end
    end
    return result
end

local function place_on_data_node(app, name, service, needs)
    local plan, host, key = app.plan, app:data_node(name), app.name .. "/" .. name
    if not host or not app.memory.connected[host] then return end
    app.serving[name], app.volume_daemons[name] = { [host] = service.instances }, { instances = service.instances }
    if not plan.nodes[host] then return end
    local capacity = plan.room.has[host].memory
    if needs and capacity and needs.memory * service.instances > capacity then
        app:warning(name, ("it needs %.0f MiB of memory, but its data node %s has %.0f MiB, so none is reserved; lower its `memory`")
            :format(needs.memory * service.instances, host, capacity))
        needs = nil
    end
    plan.room:take(key, needs, app.serving[name])
    plan.load[host] = (plan.load[host] or 0) + service.instances
    local roles = plan.nodes[host].roles
    roles[app.name] = roles[app.name] or { daemons = {} }
    roles[app.name].daemons[name] = { instances = service.instances }
    if plan.drained[host] then
        plan.held[key] = ("it stays with its data; to move it, change `data` in the sandbox of %s"):format(app.name)
        app:warning(name, ("its data is on %s, which is drained; it stays there until you change `data` in the sandbox"):format(host))
    end
end

-- Chooses the nodes of all services, and records in `app.serving` the instances that may receive requests.
function entries.place_services(app)
    local memory = app.memory
    local base = app.rollout.from or memory.released or memory.candidate
    local hosts = func.filter(function(host)
        return memory.connected[host] and (next(app.previous_roles[host] or {}) or app:has_images(host, base))
    end, app.plan.hosts)
    for name, service in pairs(wanted_services(app)) do
        local needs = service.memory and { memory = math.ceil(service.memory / MIB) }
        if service.has_volume then
            place_on_data_node(app, name, service, needs)
        else
            app.serving[name] = app.plan:spread(app.name, name, service.instances, nil, {
                hosts = hosts, needs = needs, once = service.once, persistent = false, graceful = true, grace = FAILOVER_GRACE_SECONDS,
                at_most = service.instances > MAX_INSTANCES_PER_NODE and MAX_INSTANCES_PER_NODE or nil,
            })
        end
    end
end

local function new_entry(kind, name, process, instances, entry_addresses)
    return {
        kind = kind, process = name, image = process.image, instances = instances, addresses = entry_addresses, memory = process.memory,
        environ = func.dict_or_nil(process.environ), secrets = func.dict_or_nil(process.secrets),
        secret_variables = func.dict_or_nil(process.secret_variables), variable_sets = process.variable_sets,
        has_private_config = process.has_private_config,
    }
end

-- Returns the version of a node. A node that lacks an image of its new version keeps the previous one.
local function node_version(app, host, rollout)
    local wanted, previous = upgrade.version(rollout, host), (app.previous_roles[host] or {}).version
    if wanted and (wanted == previous or app:has_images(host, wanted)) then return wanted end
    return app.memory.releases[previous] and previous or nil
end

-- Returns the definition with which a service runs on a node, or nil if the node's version does not have the service yet.
local function service_definition(app, host, name, version, rollout)
    local memory = app.memory
    local early = memory.early[name] and memory.releases[memory.candidate][name]
    local previous = ((app.previous_roles[host] or {}).entries or {})[name]
    if early and (previous and previous.image == early.image or app:has_images(host, memory.candidate)) then return early end
    -- A service that the new release removes keeps running until the rollout ends, because the nodes with the old release may use it.
    return release.services(app, version)[name] or version and previous and release.services(app, rollout.from)[name]
end

-- lithos replaces instances by their number, so a single writer gets no instance until several predecessors have all exited.
local function limit_to_one_writer(entry, previous, counts)
    local count = counts and counts.ready + counts.starting + counts.stopping + counts.failing
    entry.awaits_exits = (previous.instances or 0) > 1 or previous.awaits_exits and count ~= 0 or nil
    entry.instances = entry.awaits_exits and 0 or 1
end

local function add_services(app, host, role, rollout, domains)
    for name, daemon in pairs(role.daemons or {}) do
        local service = service_definition(app, host, name, role.version, rollout)
        if service then
            local previous = ((app.previous_roles[host] or {}).entries or {})[name] or {}
            local is_public = not service.once and (service.is_web or func.contains(domains, name))
            -- A release of 0.11 cannot declare `stops_first`, so it inherits the rule from the instance that it replaces.
            local stops_first = service.stops_first or not service.has_private_config and service.instances == 1 and previous.stops_first
            local surge = is_public and not stops_first
            local instance_addresses = addresses.on_node(app, host, name, daemon.instances + (surge and 1 or 0))
            role.entries[name] = new_entry("Daemon", name, service, daemon.instances, instance_addresses)
            role.entries[name].surge, role.entries[name].revision, daemon.image = surge or nil, service.restart, service.image
            role.entries[name].stops_first, role.entries[name].drains = stops_first or nil, is_public and stops_first or nil
            if stops_first and service.instances == 1 then limit_to_one_writer(role.entries[name], previous, app:instance_counts(host, name)) end
        elseif app.memory.early[name] then
            role.entries[name] = ((app.previous_roles[host] or {}).entries or {})[name]
        end
    end
end

local function add_commands(app, host, role)
    for name, process in pairs(app.memory.releases[role.version] or {}) do
        local is_here = process.has_volume and host == app:data_node() or not process.has_volume and not app.plan.drained[host]
        if process.kind == "command" and is_here and not role.entries[name] then
            role.entries[name] = new_entry("Command", name, process, 1, addresses.on_node(app, host, ":commands", COMMAND_ADDRESSES))
        end
    end
end

local function add_jobs(app, host, role)
    for name, run in pairs(app.memory.runs) do
        if run.node == host and run.state == "running" then
            local entry = new_entry("Job", name, app.memory.releases[run.version][name], 1, addresses.on_node(app, host, name .. ":job", 1))
            entry.revision, role.entries[run.entry] = run.revision, entry
        end
    end
end

-- Returns the services that stay on an unreachable node: those with a volume, and those whose failover has not begun.
local function remaining_daemons(app, host)
    local daemons = host == app:data_node() and func.copy(app.volume_daemons) or {}
    for name in pairs(app.serving) do
        local instances = (app.plan.away[app.name .. "/" .. name] or {})[host]
        daemons[name] = daemons[name] or instances and { instances = instances }
    end
    return daemons
end

local function has_active_run(app, host)
    return func.filter(function(run) return run.node == host and jobs.is_active(run) end, app.memory.runs)[1] ~= nil
end

-- Returns the application's role by node. The role may be empty, because lithos needs a processes file for every sandbox.
-- An unreachable node keeps the role while it has a service or a job, which it would otherwise stop when it returns.
function entries.roles(app, rollout, domains)
    return func.map_pairs(function(host)
        local is_up = app.plan.nodes[host] ~= nil
        local daemons = is_up and app:daemons(host) or remaining_daemons(app, host)
        if not is_up and not next(daemons) and not has_active_run(app, host) then return nil end
        local role = { version = node_version(app, host, rollout), daemons = func.dict_or_nil(daemons), entries = {} }
        add_services(app, host, role, rollout, domains)
        add_commands(app, host, role)
        add_jobs(app, host, role)
        role.images, role.entries = role.version and app:images(role.version), func.dict_or_nil(role.entries)
        return json.object(role)
    end, app.memory.connected)
end

return entries
