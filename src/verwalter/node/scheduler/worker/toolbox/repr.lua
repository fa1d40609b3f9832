-- A value as one line for logs: `{a=1, b={c=...}}`. At most ten keys of a table, two levels, and a hundred characters of a text.
--
--     print(repr(value))
local KEYS, LEVELS, CHARACTERS = 10, 2, 100

local function text(value)
    local length = utf8.len(value)
    if not length then return string.format("%q", value:sub(1, CHARACTERS)) end
    if length <= CHARACTERS then return '"' .. value .. '"' end
    return '"' .. value:sub(1, utf8.offset(value, CHARACTERS + 1) - 1) .. '..."'
end

local function repr(value, level)
    if type(value) == "string" then return text(value) end
    if type(value) ~= "table" then return tostring(value) end
    if level > LEVELS then return "..." end
    local parts, count, listed = {}, 0, 0
    for key, item in pairs(value) do
        count = count + 1
        if count > KEYS then
            parts[count] = "..."
            break
        end
        if key == listed + 1 then
            listed = key
            parts[count] = repr(item, level + 1)
        else
            parts[count] = (type(key) == "string" and key or "[" .. tostring(key) .. "]") .. "=" .. repr(item, level + 1)
        end
    end
    return "{" .. table.concat(parts, ", ") .. "}"
end

local function log_repr(value) return repr(value, 0) end

return setmetatable({ log_repr = log_repr }, { __call = function(_, value) return log_repr(value) end })
