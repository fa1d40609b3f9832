-- Applies what the cluster knows about deployed releases (`state.releases`) to a table of versions.
--
-- Version files in `runtime/` are not releases, and keep their order by name.
local func = require "toolbox/func"
local version = require "toolbox/version"
local releases = {}

-- Returns { image, sequence, supersedes, by_owner } if the version was deployed, otherwise nil.
local function find(state, name, variables)
    local image = type(variables) == "table" and variables.image
    local application = type(image) == "string" and image:match "^(.+)%.%x+$"
    local release = application and ((state.releases or {})[application] or {})[name]
    return release and release.image == image and release or nil
end

-- Returns the versions that no later deployment has replaced, and the set of the other names. Only releases in `versions` count,
-- because a scheduler may filter the table.
function releases.candidates(state, versions)
    if not state.releases then return versions, {} end
    local deployed, last = func.map_pairs(function(name, variables) return find(state, name, variables) end, versions), 0
    for _, release in pairs(deployed) do
        if release.supersedes then last = math.max(last, release.sequence) end
    end
    local superseded = func.map_pairs(function(_, release) return release.sequence < last or nil end, deployed)
    -- A version file that had already lost against a replaced release must not come back.
    local greatest, candidates = version.newest(superseded), {}
    for name, variables in pairs(versions) do
        local is_old_file = greatest and not deployed[name] and tostring(name):find "^v%d" and version.compare(name, greatest)
        if is_old_file or superseded[name] then superseded[name] = true else candidates[name] = variables end
    end
    return candidates, superseded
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
