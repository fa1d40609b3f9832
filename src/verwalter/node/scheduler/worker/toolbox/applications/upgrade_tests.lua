-- Alternates between the scheduler of 0.11.0 and the current one, as the leadership can during an upgrade. `cargo test` runs this file.
local func = require "toolbox/func"
local json = require "toolbox/json"
local simulation = require "simulation"
local shop = simulation.shop

local schedulers = { require("released/applications").scheduler, require("toolbox/applications").scheduler }
local environ = { environ = { TEXT = 'é"\n' } }

local function deploy(version, processes, variables)
    return function(world) world:deploy("shop", version, processes, variables) end
end

local function swap_sandbox(world)
    world.hidden, world.applications.shop = world.applications.shop, world.hidden
end

-- Each stage has an event and a number of steps.
local STAGES = {
    { deploy("v1", shop()), 12 },
    { deploy("v2", shop("shop.2", { migrate = environ })), 17 },
    { deploy("v3", shop("shop.2", { migrate = environ, web = { image = "shop.broken" } })), 16 },
    { deploy("v4", shop "shop.broken"), 7 },
    { function(world) world:step { role = "shop", action = "retry", version = "v4" } end, 7 },
    { function(world) world.now = world.now + 86400000 end, 6 },
    { deploy("v5", shop("shop.2", { migrate = environ, web = { image = "shop.broken" } })), 4 },
    { deploy("v6", shop "shop.6"), 17 },
    { deploy("v7", shop(), { rollback_of = "v1" }), 12 },
    { swap_sandbox, 3 },
    { swap_sandbox, 7 },
}

-- Returns the container starts, the roles and the results after each stage. `choose` maps a step's number to 0 for 0.11.0, or to 1.
local function play(choose)
    local count = 0
    local world = simulation.new(function(state)
        count = count + 1
        return schedulers[choose(count) + 1](state)
    end)
    world.applications.staging = nil
    return func.map(function(stage)
        stage[1](world)
        local schedule, starts = world:run(stage[2]), world.starts
        world.starts = {}
        table.sort(starts)
        local results = ((schedule.application_status or {}).shop or {}).results or {}
        -- 0.11.0 does not write these variables, which have no effect on the containers.
        local nodes = func.deepcopy(schedule.nodes)
        for _, node in pairs(nodes) do (node.roles.shop or {}).machine_id = nil end
        local roles = func.deepcopy(schedule.roles)
        for _, network in pairs(((roles or {})["application-network"] or {}).networks or {}) do
            for _, service in pairs(network.services or {}) do service.rollout = nil end
        end
        return json.encode { starts, nodes, roles, func.map_pairs(function(_, result) return result.result end, results) }
    end, STAGES)
end

return { scheduler = function()
    local expected = play(function() return 0 end)
    for name, choose in pairs {
        always = function() return 1 end, odd = function(step) return step % 2 end, even = function(step) return (step + 1) % 2 end,
        slowly = function(step) return step // 5 % 2 end,
    } do
        for stage, found in ipairs(play(choose)) do
            assert(found == expected[stage], ("%s, stage %d: expected\n%s\nfound\n%s"):format(name, stage, expected[stage], found))
        end
    end
    return { stages = #expected }
end }
