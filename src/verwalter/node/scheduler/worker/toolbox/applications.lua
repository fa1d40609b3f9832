-- Lets a custom scheduler place the applications beside its own roles:
--
--     local plan = cluster.plan(state)
--     plan:spread("mail", "smtp", 2, { … })
--     applications.place(plan)
--     return plan:schedule()
--
-- `src/verwalter/decisions/applications/` makes all decisions.
local cluster = require "toolbox/cluster"
local func = require "toolbox/func"
local applications = {}

-- Adds all applications and their network to `plan`.
function applications.place(plan)
    local runtime = plan.state.runtime or {}
    plan.placer:place_applications(func.map_pairs(function(name) return runtime[name] end, plan.state.applications or {}))
end

function applications.scheduler(state)
    local plan = cluster.plan(state)
    applications.place(plan)
    return plan:schedule()
end

return applications
