-- A simulated cluster with the nodes a, b and c, for the tests of toolbox/applications.
--
-- In each step, the scheduler runs and the reachable nodes apply its schedule. An instance is ready one step after its start. An image whose
-- name contains "broken" makes a service crash and a job fail.
local applications = require "toolbox/applications"
local func = require "toolbox/func"
local json = require "toolbox/json"
local simulation = {}

local World = {}
World.__index = World

local function new_node(id)
    return { id = id, containers = {}, jobs = {} }
end

-- Returns the processes of a typical application. `changes` replaces fields, such as { web = { instances = 5 } }.
function simulation.shop(image, changes)
    image = image or "shop.1"
    return func.map_pairs(function(name, process) return func.merge_tables(process, (changes or {})[name] or {}) end, {
        db = { kind = "service", image = "shop.db", instances = 1, has_volume = true },
        migrate = { kind = "job", image = image, instances = 1, after = { "db" } },
        web = { kind = "service", image = image, instances = 3, after = { "migrate" }, is_web = true, port = 8000 },
        worker = { kind = "service", image = image, instances = 1, after = { "migrate" } },
        report = { kind = "command", image = image, instances = 1, schedule = "03:30" },
        dump = { kind = "command", image = "shop.db", instances = 1, has_volume = true },
    })
end

function simulation.new(scheduler)
    local function settings(number, domain)
        return { network = "10." .. number .. ".0.0/16", bridge = "app-" .. number, data = "b", domains = { [domain] = "" } }
    end
    return setmetatable({
        scheduler = scheduler or applications.scheduler, now = 20000 * 86400000, leader = "a", down = {}, job_seconds = 2,
        nodes = { a = new_node "id-a", b = new_node "id-b", c = new_node "id-c" }, runtime = {}, releases = {}, images = {},
        applications = { shop = settings(201, "shop.test"), staging = settings(202, "staging.test") },
        -- `starts` lists every container start as "APP/ENTRY on NODE".
        starts = {}, schedule = nil,
    }, World)
end

function World:deploy(app, version, processes, variables)
    self.runtime[app], self.releases[app] = self.runtime[app] or {}, self.releases[app] or {}
    self.runtime[app][version] = func.merge_tables({ processes = processes }, variables or {})
    self.releases[app][version] = { sequence = func.count_keys(self.runtime[app]) }
end

-- Stops a node's containers. The node is unreachable until `down[host]` is cleared.
function World:power_off(host)
    self.down[host], self.nodes[host].containers = true, {}
    for _, job in pairs(self.nodes[host].jobs) do
        if job.state == "running" then job.state = "interrupted" end
    end
end

function World:reinstall(host)
    self.nodes[host] = new_node("new-" .. host)
end

function World:report(host)
    local node = self.nodes[host]
    local report = {
        hostname = host, id = node.id, alive = not self.down[host], applied = true, errors = 0, role_errors = {}, instances = {},
        since = node.down_since or 0, schedule = { hash = self.is_replication_stalled and "old" or "new" }, services = {}, jobs = {},
        wireguard = { key = "key-" .. node.id, address = node.address or "192.0.2." .. host:byte() }, memory = self.node_memory,
    }
    for _, container in pairs(node.containers) do
        local app, state = container.app, container.state
        report.services[app], report.instances[app] = report.services[app] or {}, report.instances[app] or { total = 0, ready = 0, crashing = 0 }
        local counts, totals = report.services[app][container.name] or { ready = 0, starting = 0, stopping = 0, failing = 0 }, report.instances[app]
        report.services[app][container.name], counts[state], totals.total = counts, counts[state] + 1, totals.total + 1
        if state == "ready" then totals.ready = totals.ready + 1 end
        if state == "failing" then totals.crashing, report.role_errors[app] = totals.crashing + 1, (report.role_errors[app] or 0) + 1 end
    end
    for _, job in pairs(node.jobs) do
        report.jobs[job.app] = func.merge_tables(report.jobs[job.app] or {}, { [job.name] = job })
    end
    return report
end

function World:apply_job(host, app, name, entry, previous)
    if not previous or previous.revision ~= entry.revision then
        table.insert(self.starts, ("%s/%s on %s"):format(app, name, host))
        return { app = app, name = name, revision = entry.revision, state = "running", since = self.now }
    end
    if previous.state == "running" and self.now - previous.since >= self.job_seconds * 1000 then
        previous.exit_code = (self.do_jobs_fail or entry.image:find "broken") and 3 or 0
        previous.state, previous.since = previous.exit_code == 0 and "done" or "failed", self.now
    end
    return previous
end

function World:apply(host)
    local node, containers, jobs = self.nodes[host], {}, {}
    for app, role in pairs((self.schedule.nodes[host] or {}).roles or {}) do
        for name, entry in pairs(role.entries or {}) do
            local key = app .. "/" .. name
            if entry.kind == "Job" then jobs[key] = self:apply_job(host, app, name, entry, node.jobs[key]) end
            for number = 1, entry.kind == "Daemon" and entry.instances or 0 do
                local identity = json.encode {
                    image = entry.image, environ = entry.environ, secrets = entry.secrets, revision = entry.revision,
                    address = entry.addresses[number],
                }
                local is_running = (node.containers[key .. number] or {}).identity == identity
                if not is_running then table.insert(self.starts, key .. " on " .. host) end
                local state = not is_running and "starting" or entry.image:find "broken" and "failing" or "ready"
                containers[key .. number] = { app = app, name = name, identity = identity, state = state }
            end
        end
    end
    node.containers, node.jobs = containers, jobs
end

-- Runs one step of `seconds`, with an optional operator action. Returns the schedule.
function World:step(button, seconds)
    self.now = self.now + (seconds or 1) * 1000
    local peers = func.map_pairs(function(host) return host ~= self.leader and self:report(host) or nil end, self.nodes)
    local state = func.merge_tables(self:report(self.leader), {
        current_host = self.leader, current_id = self.nodes[self.leader].id, peers = peers, now = self.now, parents = { self.schedule },
        parent_stamps = { { hash = "new", origin = self.origin } }, actions = { [self.now] = button and { button = button } },
        applications = self.applications, applications_unknown = self.applications_unknown, runtime = self.runtime, releases = self.releases,
        images = self.images,
    })
    self.schedule, self.origin = json.decode(json.encode(self.scheduler(state))), state.current_id
    for key, problem in pairs(self.schedule.problems or {}) do
        assert(self.allows_errors or not problem:find "cannot schedule", key .. ": " .. problem)
    end
    for host in pairs(self.nodes) do
        if not self.down[host] then self:apply(host) end
    end
    return self.schedule
end

function World:run(steps, seconds)
    for _ = 1, steps do self:step(nil, seconds) end
    return self.schedule
end

-- Returns the container starts since the last call, as one string.
function World:take_starts()
    local starts = table.concat(self.starts, ", ")
    self.starts = {}
    return starts
end

return simulation
