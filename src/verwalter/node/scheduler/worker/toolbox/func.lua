-- Small functions for tables.
local func = {}

-- The results of f for the values of a list.
function func.map(f, list)
    local result = {}
    for i, value in ipairs(list) do result[i] = f(value) end
    return result
end

-- The same keys with the results of f(key, value).
function func.map_pairs(f, t)
    local result = {}
    for key, value in pairs(t) do result[key] = f(key, value) end
    return result
end

-- A table of what f(key, value) returns: a key and a value.
function func.map_to_dict(f, t)
    local result = {}
    for key, value in pairs(t) do
        local new_key, new_value = f(key, value)
        if new_key ~= nil then result[new_key] = new_value end
    end
    return result
end

-- A list of the results of f(key, value), without nil.
function func.map_to_array(f, t)
    local result = {}
    for key, value in pairs(t) do result[#result + 1] = f(key, value) end
    return result
end

-- The results of f for the values of a list, the last one first.
function func.map_reverse(f, list)
    local result = {}
    for i = #list, 1, -1 do result[#result + 1] = f(list[i]) end
    return result
end

-- A list of the values for which f is true.
function func.filter(f, t)
    return func.map_to_array(function(_, value) if f(value) then return value end end, t)
end

-- What f(key, value) returns: a new key and a value, or nil for what is left out.
func.filter_pairs = func.map_to_dict

function func.count_keys(t)
    local count = 0
    for _ in pairs(t) do count = count + 1 end
    return count
end

function func.keys(t)
    return func.map_to_array(function(key) return key end, t)
end

-- Whether a table has no keys.
function func.empty_dict(t) return next(t) == nil end

-- Whether a table has a value.
function func.contains(t, wanted)
    for _, value in pairs(t) do
        if value == wanted then return true end
    end
    return false
end

-- A table with the same keys and values; what is not a table is returned as it is.
function func.copy(value)
    if type(value) ~= "table" then return value end
    return setmetatable(func.map_pairs(function(_, item) return item end, value), getmetatable(value))
end

-- The same with copies of all tables inside.
function func.deepcopy(value)
    if type(value) ~= "table" then return value end
    return setmetatable(func.map_pairs(function(_, item) return func.deepcopy(item) end, value), getmetatable(value))
end

-- A sorted copy of a list.
function func.sorted(list, before)
    local result = func.copy(list)
    table.sort(result, before)
    return result
end

-- count numbers from start on, step apart.
function func.range_step_num(start, step, count)
    local result = {}
    for i = 1, count do result[i] = start + (i - 1) * step end
    return result
end

-- A list of count times the same value.
function func.repeat_num(value, count)
    local result = {}
    for i = 1, count do result[i] = value end
    return result
end

-- {value = true} for the values of a list.
function func.list_to_set(list)
    return func.map_to_dict(function(_, value) return value, true end, list)
end

-- A table with the keys of all; later tables win.
function func.merge_tables(...)
    local result = {}
    for _, t in ipairs { ... } do
        for key, value in pairs(t) do result[key] = value end
    end
    return result
end

-- Appends the values of other lists to the first, which is returned.
function func.array_extend(list, ...)
    for _, more in ipairs { ... } do
        for _, value in ipairs(more) do list[#list + 1] = value end
    end
    return list
end

function func.sum(t)
    local sum = 0
    for _, value in pairs(t) do sum = sum + value end
    return sum
end

-- The table, or nil if it is missing or has no keys.
function func.dict_or_nil(t)
    if t ~= nil and next(t) ~= nil then return t end
end

return func
