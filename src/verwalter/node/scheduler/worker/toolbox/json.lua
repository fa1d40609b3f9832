-- JSON. All functions can be called with a dot or a colon.
--
--     json.encode(value)         compact text, keys sorted
--     json.encode_pretty(value)  the same for people
--     json.decode(text)          null is nil
--     json.object{...}           is an object also when it is empty or its keys are numbers; an empty table is a list otherwise
--     json.array{...}            is a list when it is empty, also if it was an empty object of the input
local _, host = ...
local json = {}

-- The argument after `json:` or `json.`.
local function argument(first, ...)
    if first == json then return (...) end
    return first
end

-- The result, or an error at the place of the call.
local function check(result, problem)
    if problem then error("json: " .. problem, 3) end
    return result
end

function json.encode(...)
    local text = check(host.encode(argument(...), false))
    return text
end

function json.encode_pretty(...)
    local text = check(host.encode(argument(...), true))
    return text
end

function json.decode(...)
    local value = check(host.decode(argument(...)))
    return value
end

function json.object(...) return setmetatable(argument(...) or {}, host.object) end
function json.array(...) return setmetatable(argument(...) or {}, nil) end

return json
