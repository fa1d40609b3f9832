-- The scheduler of servers.bash: a new version is on all machines at once.
local cluster = require "toolbox/cluster"

local ADDRESS = "10.77.0.10"
local INSTANCES = 6

-- The newest image that the build system has announced in runtime/site/VERSION.yaml.
local function newest(versions)
    local last
    for version in pairs(versions) do
        if not last or version > last then last = version end
    end
    return last and versions[last].image
end

return { scheduler = function(state)
    local plan = cluster.plan(state)
    local image = newest((state.runtime or {}).site or {})
    if not image then return plan:schedule() end

    plan:role("site", { template = "containers/v1" })
    local placed = plan:spread("site", "web", INSTANCES, { image = image, config = "/config/web.yaml" })

    local backends = {}
    for host in pairs(placed) do backends[#backends + 1] = host end
    plan:role("front", { template = "front/v1", address = ADDRESS, backends = backends })
    plan:spread("front", "proxy", 1, { image = image, config = "/config/front.yaml" })
    return plan:schedule()
end }
