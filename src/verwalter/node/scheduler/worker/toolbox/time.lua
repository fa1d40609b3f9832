-- The time of day where people live, for periodic work. Schedulers know only `state.now`; a zone is told by its rule, as POSIX has it for TZ:
-- "CET-1CEST,M3.5.0,M10.5.0/3" is Berlin. `tail -n 1 /usr/share/zoneinfo/Europe/Berlin` prints it. Without a zone it is UTC.
local time = {}

local DAY, HOUR = 86400, 3600
local DAYS = { sun = 0, mon = 1, tue = 2, wed = 3, thu = 4, fri = 5, sat = 6 }

-- Days from 1970-01-01 to a day of the Gregorian calendar; March is the first month, so that a leap day is the last of a year.
local function days_before(year, month, day)
    if month <= 2 then year, month = year - 1, month + 12 end
    return 365 * year + year // 4 - year // 100 + year // 400 + (153 * (month - 3) + 2) // 5 + day - 719469
end

-- Year, month and day of a number of days since 1970-01-01.
local function date(days)
    local year = 1970 + days * 400 // 146097
    while days_before(year, 1, 1) > days do year = year - 1 end
    while days_before(year + 1, 1, 1) <= days do year = year + 1 end
    local month = 12
    while days_before(year, month, 1) > days do month = month - 1 end
    return year, month, days - days_before(year, month, 1) + 1
end

-- "-1", "+5:30" or "3:00:00" in seconds.
local function seconds(text)
    local sign, hours, minutes, rest = text:match "^([+-]?)(%d+):?(%d*):?(%d*)$"
    if not hours then return nil end
    local number = hours * HOUR + (tonumber(minutes) or 0) * 60 + (tonumber(rest) or 0)
    return math.tointeger(sign == "-" and -number or number)
end

-- The moment of "M3.5.0/2" in a year (the last Sunday in March, 2:00), "J60" or "59" (the 60th day), seconds by the clock that goes until then.
local function change(text, year)
    local day, at = text:match "^([^/]+)/?(.*)$"
    at = at == "" and 2 * HOUR or seconds(at or "")
    local month, week, weekday = (day or ""):match "^M(%d+)%.(%d)%.(%d)$"
    local first = days_before(year, 1, 1)
    if not at then return nil end
    if month then
        month, week, weekday = math.tointeger(month), math.tointeger(week), math.tointeger(weekday)
        if month < 1 or month > 12 then return nil end
        local begin = days_before(year, month, 1)
        local next = month == 12 and days_before(year + 1, 1, 1) or days_before(year, month + 1, 1)
        local found = begin + (weekday - (begin + 4)) % 7 + 7 * (week - 1)
        while found >= next do found = found - 7 end
        return found * DAY + at
    end
    local number = math.tointeger(day:match "^J?(%d+)$")
    if not number then return nil end
    local is_leap = days_before(year, 3, 1) - first == 60
    if day:find "^J" then number = number - ((is_leap and number >= 60) and 0 or 1) end
    return (first + number) * DAY + at
end

-- What a rule says: seconds that the clock is ahead of UTC, in winter and in summer, and when it changes.
local function read(zone)
    if zone == nil then return { 0 } end
    local name = "%a%a%a+"
    if zone:find "^<" then name = "<[%w+-]+>" end
    local offset, rest = zone:match("^" .. name .. "([+-]?[%d:]+)(.*)$")
    offset = offset and seconds(offset)
    local rule = offset and { -offset, -offset + HOUR }
    if offset and rest == "" then return { -offset } end
    if rule then
        local own, begin, ending = rest:match "^%a%a%a+([+-]?[%d:]*),([^,]+),([^,]+)$"
        if not own then own, begin, ending = rest:match "^<[%w+-]+>([+-]?[%d:]*),([^,]+),([^,]+)$" end
        if own and own ~= "" then rule[2] = seconds(own) and -seconds(own) end
        rule.begin, rule.ending = begin, ending
        if own and rule[2] and change(begin, 1970) and change(ending, 1970) then return rule end
    end
    error(("invalid time zone rule %q; expected a rule such as CET-1CEST,M3.5.0,M10.5.0/3, which `tail -n 1 /usr/share/zoneinfo/Europe/Berlin` prints"):format(zone), 0)
end

-- Seconds that the clock is ahead of UTC at a moment, in seconds.
local function ahead(rule, at)
    if not rule.begin then return rule[1] end
    local year = date((at + rule[1]) // DAY)
    local begin, ending = change(rule.begin, year) - rule[1], change(rule.ending, year) - rule[2]
    local is_summer
    if begin < ending then is_summer = at >= begin and at < ending else is_summer = at >= begin or at < ending end
    return is_summer and rule[2] or rule[1]
end

-- What clock and calendar show: { year, month, day, hour, minute, weekday (0 is Sunday) }. `now`: ms, as `state.now`.
function time.clock(now, zone)
    local at = now // 1000
    at = at + ahead(read(zone), at)
    local year, month, day = date(at // DAY)
    return {
        year = year, month = month, day = day, hour = at % DAY // HOUR, minute = at % HOUR // 60, weekday = (at // DAY + 4) % 7,
    }
end

-- When it was "03:30" or "sun 03:30" last, ms. A time that the clock leaves out in spring is as much later; one that comes twice counts once.
function time.last(now, text, zone)
    local weekday, hour, minute = text:lower():match "^(%a*) ?(%d%d?):(%d%d)$"
    hour, minute = math.tointeger(hour), math.tointeger(minute)
    if not hour or hour > 23 or minute > 59 or weekday ~= "" and not DAYS[weekday] then
        error(("invalid time of day %q; expected a time such as 03:30 or sun 03:30"):format(text), 0)
    end
    local rule, at = read(zone), now // 1000
    local today = (at + ahead(rule, at)) // DAY
    for day = today, today - 8, -1 do
        if weekday == "" or (day + 4) % 7 == DAYS[weekday] then
            local clock = day * DAY + hour * HOUR + minute * 60
            -- By the clock of summer, if that goes then; it is the first of two.
            local moment = clock - (rule[2] or rule[1])
            if ahead(rule, moment) ~= (rule[2] or rule[1]) then moment = clock - rule[1] end
            if moment <= at then return moment * 1000 end
        end
    end
end

-- Whether it is between two times of day: time.is_between(state.now, "22:00", "06:00", zone).
function time.is_between(now, from, to, zone)
    return time.last(now, from, zone) > time.last(now, to, zone)
end

return time
