-- Runs on the leader every few seconds, and whenever a machine comes or goes: where does what run?
local cluster, func = require "toolbox/cluster", require "toolbox/func"

local ADDRESS = "10.77.0.10"
local INSTANCES = 10

return { scheduler = function(state)
    local plan = cluster.plan(state)

    plan:role("site", { template = "containers/v1" })
    local placed = plan:spread("site", "web", INSTANCES, { config = "/config/web.yaml" })
    -- What was deployed last goes from machine to machine, and back if it fails.
    plan:upgrade("site", state.runtime.site)

    -- The proxy has versions of its own: it stays while the site changes behind it.
    plan:role("front", { template = "front/v1", address = ADDRESS, backends = func.keys(placed) })
    plan:spread("front", "proxy", 1, { config = "/config/front.yaml" })
    plan:upgrade("front", state.runtime.front)
    return plan:schedule()
end }
