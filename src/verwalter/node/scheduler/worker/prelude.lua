-- The environment of schedulers: the globals of Lua 5.3 and 5.4 without a way out, and with the same result on every machine.
--
-- Lua visits the keys of a table in an order that depends on a random seed and on addresses. Here `pairs` and `next` have one order:
-- numbers, texts by their bytes, false and true, then tables and functions by what they look like. `table.sort` is stable, texts
-- for tables and functions are numbered instead of showing an address, and random numbers begin anew with each run.
local host = ...

local type, select, error, rawget, rawset = type, select, error, rawget, rawset
local rawnext, rawload, rawformat, rawtostring = next, load, string.format, tostring
local rawsort, concat, getmetatable, rawsetmetatable = table.sort, table.concat, getmetatable, setmetatable
local find, gsub = string.find, string.gsub

-- Objects ------------------------------------------------------------------------------------------------------------

-- Numbers of tables and functions that have been ordered or shown.
local numbers, last = rawsetmetatable({}, { __mode = "k" }), 0

local function number(object)
    if not numbers[object] then
        last = last + 1
        numbers[object] = last
    end
    return numbers[object]
end

local ordered

-- A text for what an object looks like.
local function describe(value, depth)
    local kind = type(value)
    if kind == "table" then
        if numbers[value] then return "table " .. numbers[value] end
        if depth == 0 then return "table" end
        local parts = {}
        for _, key in ipairs(ordered(value, depth - 1)) do
            parts[#parts + 1] = describe(key, depth - 1) .. "=" .. describe(rawget(value, key), depth - 1)
        end
        return "{" .. concat(parts, ",") .. "}"
    elseif kind == "function" then
        return "function " .. host.place(value)
    end
    return kind .. " " .. rawtostring(value)
end

-- Sorts the objects of a table that is only described: those that look alike give the same text in any order.
local function sort_described(t, objects, depth)
    local texts = {}
    for _, object in ipairs(objects) do texts[object] = describe(object, depth) .. "=" .. describe(rawget(t, object), depth) end
    rawsort(objects, function(a, b) return texts[a] < texts[b] end)
end

-- Sorts the objects of a table that is visited, and numbers those that have no number yet.
local function sort_objects(t, objects)
    local depth = 4
    local new = {}
    for _, object in ipairs(objects) do
        if not numbers[object] then
            new[#new + 1] = { describe(object, depth) .. "=" .. describe(rawget(t, object), depth), object }
        end
    end
    rawsort(new, function(a, b) return a[1] < b[1] end)
    for i, entry in ipairs(new) do
        if i > 1 and new[i - 1][1] == entry[1] then
            error("cannot order the keys of a table: two " .. type(entry[2]) .. "s used as keys look the same; use strings as keys", 0)
        end
    end
    for _, entry in ipairs(new) do number(entry[2]) end
    rawsort(objects, function(a, b) return numbers[a] < numbers[b] end)
end

-- Keys --------------------------------------------------------------------------------------------------------------

local RANK = { number = 1, string = 2, boolean = 3 }

local function append(list, more)
    for _, value in ipairs(more) do list[#list + 1] = value end
end

-- Keys of several types, in order. `depth`: as of `ordered`.
local function sort_mixed(t, keys, depth)
    local groups = { {}, {}, {}, {} }
    for _, key in ipairs(keys) do
        local group = groups[RANK[type(key)] or 4]
        group[#group + 1] = key
    end
    local sorted, texts, flags, objects = groups[1], groups[2], groups[3], groups[4]
    rawsort(sorted)
    rawsort(texts)
    append(sorted, texts)
    append(sorted, #flags == 2 and { false, true } or flags)
    if #objects > 0 and depth then sort_described(t, objects, depth) end
    if #objects > 0 and not depth then sort_objects(t, objects) end
    append(sorted, objects)
    return sorted
end

-- All keys of a table in order. `depth`: how deep to look into objects to describe them; without it they are visited.
function ordered(t, depth)
    local keys, n, list, kind = {}, 0, true, nil
    for key in rawnext, t do
        n = n + 1
        keys[n] = key
        if key ~= n then list = false end
        if kind == nil then kind = type(key) elseif kind ~= type(key) then kind = "several" end
    end
    if list then return keys end
    if kind ~= "number" and kind ~= "string" then return sort_mixed(t, keys, depth) end
    rawsort(keys)
    return keys
end

local function check_table(value, name)
    if type(value) ~= "table" then
        error("bad argument #1 to '" .. name .. "' (table expected, got " .. (value == nil and "nil" or type(value)) .. ")", 3)
    end
end

function pairs(t)
    local meta = getmetatable(t)
    if type(meta) == "table" and meta.__pairs then
        local f, s, v = meta.__pairs(t)
        return f, s, v
    end
    check_table(t, "pairs")
    local keys, i = ordered(t), 0
    return function()
        while true do
            i = i + 1
            local key = keys[i]
            if key == nil then return nil end
            local value = rawget(t, key)
            if value ~= nil then return key, value end
        end
    end, t, nil
end

-- The table that is being visited by `next`, its keys, and where the last one is.
local visited, visited_keys, position

function next(t, key)
    check_table(t, "next")
    if key == nil then
        if rawnext(t) == nil then return nil end
        visited, visited_keys, position = t, ordered(t), 0
    elseif visited ~= t or visited_keys[position] ~= key then
        if key ~= key then error("invalid key to 'next'", 2) end
        -- A field may be cleared while its table is visited: for a moment it is there again, to find its place.
        local is_cleared = rawget(t, key) == nil
        if is_cleared then rawset(t, key, true) end
        visited, visited_keys, position = t, ordered(t), 1
        if is_cleared then rawset(t, key, nil) end
        while visited_keys[position] ~= key do position = position + 1 end
    end
    while true do
        position = position + 1
        local following = visited_keys[position]
        if following == nil then
            visited, visited_keys = nil, nil
            return nil
        end
        local value = rawget(t, following)
        if value ~= nil then return following, value end
    end
end

-- Sorting ------------------------------------------------------------------------------------------------------------

local function less(a, b) return a < b end

-- Merges from[low..middle-1] and from[middle..high-1] into `to`.
local function merge(from, to, low, middle, high, before)
    local left, right = low, middle
    for at = low, high - 1 do
        if left < middle and (right >= high or not before(from[right], from[left])) then
            to[at] = from[left]
            left = left + 1
        else
            to[at] = from[right]
            right = right + 1
        end
    end
end

function table.sort(list, before)
    check_table(list, "sort")
    before = before or less
    local n, from, to, width = #list, {}, {}, 1
    for i = 1, n do from[i] = list[i] end
    while width < n do
        for low = 1, n, 2 * width do
            merge(from, to, low, math.min(low + width, n + 1), math.min(low + 2 * width, n + 1), before)
        end
        from, to, width = to, from, width * 2
    end
    for i = 1, n do list[i] = from[i] end
end

-- Texts --------------------------------------------------------------------------------------------------------------

local ADDRESS = { table = true, ["function"] = true }

function tostring(...)
    local value = ...
    if not ADDRESS[type(value)] then return rawtostring(...) end
    local meta = getmetatable(value)
    if type(meta) == "table" and meta.__tostring then return rawtostring(value) end
    local name = type(meta) == "table" and type(meta.__name) == "string" and meta.__name or type(value)
    return name .. ": " .. number(value)
end

-- True when a text for these would show an address.
local function shows_address(format, ...)
    for i = 1, select("#", ...) do
        if ADDRESS[type((select(i, ...)))] then return true end
    end
    return type(format) == "string" and find(format, "p", 1, true) and find(format, "%%[-%d]*p")
end

function string.format(format, ...)
    if not shows_address(format, ...) then return rawformat(format, ...) end
    local values, at = { ... }, 0
    format = gsub(format, "%%([-+ #0%d.]*)(.)", function(flags, letter)
        if letter == "%" then return nil end
        at = at + 1
        if letter == "p" then values[at] = ADDRESS[type(values[at])] and number(values[at]) or "(null)" end
        if letter == "s" then values[at] = tostring(values[at]) end
        return "%" .. flags .. (letter == "p" and "s" or letter)
    end)
    return rawformat(format, table.unpack(values, 1, select("#", ...)))
end

function print(...)
    local texts = {}
    for i = 1, select("#", ...) do texts[i] = tostring((select(i, ...))) end
    host.log(concat(texts, "\t"))
end

-- Code ---------------------------------------------------------------------------------------------------------------

-- Text only: bytecode can do anything.
function load(chunk, name, _, ...)
    return rawload(chunk, name, "t", ...)
end

local loaded = { _G = _G, string = string, table = table, math = math, utf8 = utf8 }
local loading = {}
-- Toolbox modules by file. A module has several names, and all of them must share its state.
local toolbox = {}

function require(name)
    if type(name) ~= "string" then error("bad argument #1 to 'require' (string expected, got " .. type(name) .. ")", 2) end
    if loaded[name] ~= nil then return loaded[name] end
    if loading[name] then error("module '" .. name .. "' requires itself", 2) end
    local text, file, shipped = host.source(name)
    if not text then error(file, 2) end
    if toolbox[file] then return toolbox[file] end
    local chunk, problem = rawload(text, "@" .. file, "t")
    if not chunk then error(problem, 0) end
    loading[name] = true
    local module = chunk(name, shipped and host or nil)
    loading[name] = nil
    if module == nil then module = true end
    loaded[name] = module
    if shipped then toolbox[file] = module end
    return module
end

-- Memory is given back at the end of each run. What depends on when that happens would differ from machine to machine.
function setmetatable(t, meta)
    if type(meta) == "table" then
        if rawget(meta, "__gc") ~= nil then rawset(meta, "__gc", nil) end
        if rawget(meta, "__mode") ~= nil then rawset(meta, "__mode", nil) end
    end
    return rawsetmetatable(t, meta)
end

function collectgarbage() return 0 end

local rawrandomseed = math.randomseed
function math.randomseed(...)
    if select("#", ...) == 0 then rawrandomseed(0) else rawrandomseed(...) end
end
rawrandomseed(0)

debug = { traceback = host.traceback }
dofile, loadfile, warn, string.dump, package, io, os, coroutine = nil
