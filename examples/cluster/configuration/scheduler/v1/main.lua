-- Decides which services run on which nodes. The leader calls it every few seconds, and whenever a node joins or leaves.
local cluster, func = require "toolbox/cluster", require "toolbox/func"

local ADDRESS = "10.77.0.10"
local INSTANCES = 10

return { scheduler = function(state)
    local plan = cluster.plan(state)

    plan:role("site", { template = "containers/v1" })
    local placed = plan:spread("site", "web", INSTANCES, { config = "/config/web.yaml" })
    -- The latest deployed version is rolled out node by node, and rolled back if it fails.
    plan:upgrade("site", state.runtime.site)

    -- The proxy is versioned separately, so it keeps running while the site is updated.
    plan:role("front", { template = "front/v1", address = ADDRESS, backends = func.keys(placed) })
    plan:spread("front", "proxy", 1, { config = "/config/front.yaml" })
    plan:upgrade("front", state.runtime.front)
    return plan:schedule()
end }
