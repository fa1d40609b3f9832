-- Checking values from outside: actions, metadata.
--
--     local T = require "toolbox/trafaret"
--     local Button = T.Dict { role = T.String {}, [T.Key { "count", default = 1 }] = T.Number {} }
--     local ok, button, errors = T.validate(Button, action.button)
local func = require "toolbox/func"
local json = require "toolbox/json"
local T = {}

local function kind(check)
    return function(options) return { check = check, options = options or {} } end
end

local function run(trafaret, value, path, errors)
    return trafaret.check(trafaret.options, value, path, errors)
end

local function wrong(errors, path, message)
    errors[#errors + 1] = path .. ": " .. message
end

T.Any = kind(function(_, value) return value end)

T.Atom = kind(function(options, value, path, errors)
    if value ~= options[1] then
        wrong(errors, path, "Value must be " .. tostring(options[1]) .. ", but is " .. tostring(value))
    end
    return options[1]
end)

T.Number = kind(function(_, value, path, errors)
    if type(value) == "number" then return value end
    wrong(errors, path, "Value is not a number, but " .. type(value))
    return tonumber(value) or value
end)

T.Bool = kind(function(_, value, path, errors)
    if type(value) ~= "boolean" then wrong(errors, path, "Value is not a boolean, but " .. type(value)) end
    return value
end)

-- pattern: a pattern of Lua.
T.String = kind(function(options, value, path, errors)
    if type(value) ~= "string" then
        wrong(errors, path, "Value is not a string, but " .. type(value))
        return type(value) == "number" and tostring(value) or value
    end
    if options.pattern and not value:find(options.pattern) then
        wrong(errors, path, "Value does not match " .. options.pattern)
    end
    return value
end)

T.Enum = kind(function(options, value, path, errors)
    if func.contains(options, value) then return value end
    wrong(errors, path, "Must be one of " .. table.concat(func.map(tostring, options), ", "))
end)

local function is_table(value, path, errors)
    if type(value) == "table" then return true end
    wrong(errors, path, "Value is not a table, but " .. type(value))
end

T.List = kind(function(options, value, path, errors)
    local result = {}
    if is_table(value, path, errors) then
        for i, item in ipairs(value) do result[i] = run(options[1], item, path .. "." .. i, errors) end
    end
    return result
end)

T.Map = kind(function(options, value, path, errors)
    local result = json.object {}
    if is_table(value, path, errors) then
        for key, item in pairs(value) do
            local new_key = run(options[1], key, path .. "<key>", errors)
            result[new_key] = run(options[2], item, path .. "." .. tostring(key), errors)
        end
    end
    return result
end)

-- The first alternative that the value fits.
T.Or = kind(function(options, value, path, errors)
    local all = {}
    for i, alternative in ipairs(options) do
        local own = {}
        local result = run(alternative, value, path .. ".<alternative " .. i .. ">", own)
        if #own == 0 then return result end
        func.array_extend(all, own)
    end
    func.array_extend(errors, all)
    return value
end)

-- By the value of a field: Choice{"action", create = Dict{…}, delete = Dict{…}}.
T.Choice = kind(function(options, value, path, errors)
    local field = options[1]
    if not is_table(value, path, errors) then return value end
    if value[field] == nil then
        wrong(errors, path, "Dict must contain " .. field)
        return value
    end
    local chosen = type(value[field]) == "string" and options[value[field]]
    if not chosen then
        local names = func.filter(function(name) return type(name) == "string" end, func.keys(options))
        wrong(errors, path, "Key " .. field .. " must be one of " .. table.concat(names, ", "))
        return value
    end
    return run(chosen, value, path .. "<choice " .. value[field] .. ">", errors)
end)

-- A key of Dict that may be missing (optional), or is then this (default).
function T.Key(options) return { name = options[1], optional = options.optional, default = options.default } end

local function keys_of(options)
    local keys = {}
    for key, trafaret in pairs(options) do
        if key ~= "allow_extra" then
            key = type(key) == "table" and key or { name = key }
            keys[#keys + 1] = { name = key.name, optional = key.optional, default = key.default, trafaret = trafaret }
        end
    end
    table.sort(keys, function(a, b) return a.name < b.name end)
    return keys
end

-- allow_extra: other keys are kept.
T.Dict = kind(function(options, value, path, errors)
    local result, known = json.object {}, {}
    if not is_table(value, path, errors) then return result end
    for _, key in ipairs(keys_of(options)) do
        known[key.name] = true
        if value[key.name] ~= nil then
            result[key.name] = run(key.trafaret, value[key.name], path .. "." .. key.name, errors)
        elseif key.default ~= nil then
            result[key.name] = func.deepcopy(key.default)
        elseif not key.optional then
            wrong(errors, path .. "." .. key.name, "Required key")
        end
    end
    for key, item in pairs(value) do
        if not known[key] and options.allow_extra == true then
            result[key] = item
        elseif not known[key] then
            wrong(errors, path .. "." .. tostring(key), "Unexpected key")
        end
    end
    return result
end)

-- Returns true and the value with its defaults; or false, the nearest right value, and a list of what is wrong.
function T.validate(trafaret, value)
    local errors = {}
    local result = run(trafaret, value, "", errors)
    if #errors == 0 then return true, result end
    return false, result, errors
end

return T
