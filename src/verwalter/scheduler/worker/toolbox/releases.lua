-- Applies what the cluster knows about deployed releases (`state.releases`) to a table of versions.
--
-- Version files in `runtime/` are not releases. These functions leave them unchanged.
local func = require "toolbox/func"
local releases = {}

-- Returns { image, superseded, by_owner } if the version was deployed, otherwise nil.
local function find(state, name, variables)
    local image = type(variables) == "table" and variables.image
    local application = type(image) == "string" and image:match "^(.+)%.%x+$"
    local release = application and ((state.releases or {})[application] or {})[name]
    return release and release.image == image and release or nil
end

-- Returns whether a later deployment has replaced the version, whatever the order of their names.
function releases.is_superseded(state, name, variables)
    return (find(state, name, variables) or {}).superseded == true
end

-- Returns the versions that no later deployment has replaced.
function releases.candidates(state, versions)
    if not state.releases then return versions end
    local current = func.filter_pairs(function(name, variables)
        if not releases.is_superseded(state, name, variables) then return name, variables end
    end, versions)
    -- The scheduler may have removed the last release from the table on purpose.
    return require("toolbox/version").newest(current) and current or versions
end

-- Returns the variables of a version. A deploy key cannot override a variable that the operator gave to the role.
function releases.variables(state, name, variables, role_variables)
    local release = find(state, name, variables)
    if not release or release.by_owner then return variables end
    return func.filter_pairs(function(key, value)
        if key == "image" or (role_variables or {})[key] == nil then return key, value end
    end, variables)
end

return releases
