-- The order of versions, and which of them is to run.
local func = require "toolbox/func"
local version = {}

-- Numbers within a text count as such: rc9 is older than rc10.
local function padded(text)
    return (text:gsub("%d+", function(digits) return ("0"):rep(20 - #digits) .. digits end))
end

-- Letters and digits between other signs: v1.2-rc is 1, 2, rc. With a word right behind it a number is half a step less: v1.2rc1 is between v1.1
-- and v1.2. The hash of a commit has no number in it.
local function parts(text)
    local result = {}
    for part in text:gsub("^v", ""):gmatch "%w+" do
        local number, word = part:match "^(%d+)(.*)$"
        if word == "" then
            result[#result + 1] = tonumber(number)
        elseif number and not (#part >= 7 and part:find "^%x+$") then
            result[#result + 1] = tonumber(number) - 0.5
            result[#result + 1] = padded(word)
        else
            result[#result + 1] = padded(part)
        end
    end
    return result
end

-- Whether a version with the parts of `left` is older than one with those of `right`.
local function is_older(left, right)
    for i, part in ipairs(left) do
        local other = right[i]
        if other == nil then return false end
        if part ~= other then
            if type(part) == type(other) then return part < other end
            return type(part) == "string"
        end
    end
    return #left < #right
end

-- Whether a is an older version than b. Numbers count as such, a text is older than a number, nil is the oldest.
function version.compare(a, b)
    if a == nil or b == nil then return a == nil and b ~= nil end
    return is_older(parts(a), parts(b))
end

-- The names among the keys of a table that are versions (v and a digit), the oldest first, and the same as a set.
function version.version_numbers(runtime)
    local names = func.filter(function(name) return type(name) == "string" and name:find "^v%d" end, func.keys(runtime))
    -- There may be thousands, and each is compared a dozen times.
    local parts_of = {}
    for _, name in ipairs(names) do parts_of[name] = parts(name) end
    table.sort(names, function(a, b) return is_older(parts_of[a], parts_of[b]) end)
    return names, func.list_to_set(names)
end

-- What comes before a release, behind its name.
local EARLY = { alpha = true, beta = true, dev = true, pre = true, rc = true }

-- The newest version among the keys of a table, or nil. A release takes the place of its candidates, although v2-rc1 is sorted behind v2, as
-- v2-5-g3f9a12c is. A second value is a name like 2.1 or V2.1 that would be newer if it were a version.
function version.newest(runtime)
    local best, best_parts, misnamed
    for name in pairs(runtime) do
        local first = type(name) == "string" and name:match "^v(%d+)"
        -- There may be thousands, and most are old by their first number.
        if first and not (best and type(best_parts[1]) == "number" and tonumber(first) < best_parts[1]) then
            local own = parts(name)
            if not best or not is_older(own, best_parts) then best, best_parts = name, own end
        elseif not first and type(name) == "string" and name:find "^V?%d+%.%d" then
            if not misnamed or version.compare(misnamed:lower(), name:lower()) then misnamed = name end
        end
    end
    local release, word = (best or ""):match "^(v[%d.]*%d)[-._~]?(%a+)"
    local newest = release and EARLY[word:lower()] and runtime[release] ~= nil and release or best
    if misnamed and version.compare(newest, misnamed:lower()) then return newest, misnamed end
    return newest
end

-- The versions of a table, the newest first; the versions with their values; everything else.
function version.split_versions(runtime)
    local names, set = version.version_numbers(runtime)
    local versions, others = {}, {}
    for key, value in pairs(runtime) do
        if set[key] then versions[key] = value else others[key] = value end
    end
    return func.map_reverse(function(name) return name end, names), versions, others
end

-- A list of names, or a set.
local function is_valid(name, valid)
    return name ~= nil and (valid[name] ~= nil or func.contains(valid, name))
end

-- What the newest action with a version says: {version, timestamp}, or nil.
function version.latest_version_button(actions, valid)
    local latest
    for id, action in pairs(actions) do
        local chosen = type(action) == "table" and type(action.button) == "table" and action.button.version
        if chosen and not is_valid(chosen, valid) then
            print("action " .. id .. ": unknown version " .. tostring(chosen))
        elseif chosen and (not latest or id > latest.timestamp) then
            latest = { version = chosen, timestamp = id }
        end
    end
    return latest
end

-- The choice that was made last among parents with version and version_timestamp: {version, timestamp}, or nil.
function version.latest_parent_version(parents, valid)
    local latest
    for _, parent in ipairs(parents) do
        local timestamp = parent.version_timestamp or 0
        if is_valid(parent.version, valid) and (not latest or timestamp > latest.timestamp) then
            latest = { version = parent.version, timestamp = timestamp }
        end
    end
    return latest
end

-- What operators or parents say; the second value tells whether an action was newer.
local function chosen(props, set)
    local button = version.latest_version_button(props.actions or {}, set)
    local parent = version.latest_parent_version(props.parents or {}, set)
    if button and (not parent or button.timestamp > parent.timestamp) then return button, true end
    return parent, false
end

-- The version that operators have chosen; before that, the newest. props: runtime, actions and parents of a role.
-- Returns all versions, the oldest first, and {version, timestamp}, or nil without any version.
function version.manual(props)
    local names, set = version.version_numbers(props.runtime)
    -- So that a choice made on the other side of a split counts more than none.
    local newest = #names > 0 and { version = names[#names], timestamp = 0 } or nil
    return names, (chosen(props, set)) or newest
end

-- The newest version as soon as its metadata have a timestamp (seconds) after the last choice. props: also now.
function version.auto(props)
    local names, set = version.version_numbers(props.runtime)
    local choice, is_button = chosen(props, set)
    if is_button then return names, { version = choice.version, timestamp = props.now } end
    local newest = names[#names]
    if not newest then return names, nil end
    local about = props.runtime[newest]
    local uploaded = math.floor((type(about) == "table" and tonumber(about.timestamp) or 0) * 1000)
    if not choice or uploaded > choice.timestamp then return names, { version = newest, timestamp = uploaded } end
    return names, choice
end

return version
