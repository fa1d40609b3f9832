//! Time zones as POSIX rules, such as `CET-1CEST,M3.5.0,M10.5.0/3`.
//!
//! A release carries the rule instead of the zone's name, so that every leader computes the same times without a
//! time zone database. All times in this module are seconds.

use sys::calendar::UtcDateTime;

const ZONE_DIR: &str = "/usr/share/zoneinfo";
const HOUR: i64 = 3600;
pub(super) const DAY: i64 = 24 * HOUR;

/// The default is UTC.
#[derive(Debug, Default)]
pub struct TimeZoneRule {
    /// Local time minus UTC.
    offset: i64,
    daylight_saving: Option<DaylightSaving>,
}

#[derive(Debug)]
struct DaylightSaving {
    offset: i64,
    start: YearlyTransition,
    end: YearlyTransition,
}

#[derive(Debug)]
struct YearlyTransition {
    month: u8,
    /// From 1 to 5, where 5 selects the last such weekday of the month.
    week: u8,
    weekday: u8,
    local_time: i64,
}

/// Returns the current rule of a zone such as `Europe/Berlin`, which is the last line of its TZif file.
pub fn read_rule(name: &str) -> Result<String, String> {
    let bytes = std::fs::read(format!("{ZONE_DIR}/{name}")).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    let Some(rule) = text.lines().last().filter(|_| text.starts_with("TZif")) else {
        return Err(format!("cannot find the time zone {name:?} in {ZONE_DIR}; write a name such as Europe/Berlin, and install tzdata"));
    };
    TimeZoneRule::parse(rule).map(|_| rule.into())
}

/// Returns 0 for a Sunday. `day` counts from the Unix epoch, which was a Thursday.
pub(super) fn weekday(day: i64) -> u8 {
    (day + 4).rem_euclid(7) as u8
}

impl TimeZoneRule {
    pub fn parse(text: &str) -> Result<TimeZoneRule, String> {
        Self::parse_parts(&Vec::from_iter(text.split(',')))
            .ok_or_else(|| format!("unsupported time zone rule {text:?}; choose another time zone"))
    }

    fn parse_parts(parts: &[&str]) -> Option<TimeZoneRule> {
        let rest = skip_name(parts[0])?;
        let (standard, summer) = rest.split_at(
            rest.find(|c: char| c == '<' || c.is_ascii_alphabetic())
                .unwrap_or(rest.len()),
        );
        let offset = -parse_time(standard)?;
        let daylight_saving = match parts {
            [_] if summer.is_empty() => None,
            [_, start, end] => Some(DaylightSaving {
                offset: match skip_name(summer)? {
                    "" => offset + HOUR,
                    time => -parse_time(time)?,
                },
                start: YearlyTransition::parse(start)?,
                end: YearlyTransition::parse(end)?,
            }),
            _ => return None,
        };
        Some(TimeZoneRule {
            offset,
            daylight_saving,
        })
    }

    /// Converts a local time. A time that occurs twice means its first occurrence, and a time that a transition
    /// skips means the moment of that transition. The result therefore never decreases.
    pub fn to_utc(&self, local: i64) -> i64 {
        let Some(summer) = &self.daylight_saving else {
            return local - self.offset;
        };
        let [start, end] = [&summer.start, &summer.end].map(|transition| transition.latest(local));
        if start > end {
            (local - summer.offset).max(start - self.offset)
        } else {
            (local - self.offset).max(end - summer.offset)
        }
    }

    pub(super) fn min_offset(&self) -> i64 {
        self.daylight_saving
            .as_ref()
            .map_or(self.offset, |summer| summer.offset.min(self.offset))
    }
}

impl YearlyTransition {
    fn parse(text: &str) -> Option<YearlyTransition> {
        let (date, time) = text.split_once('/').unwrap_or((text, "2"));
        let numbers: Option<Vec<u8>> = date
            .strip_prefix('M')?
            .split('.')
            .map(|number| number.parse().ok())
            .collect();
        let [month @ 1..=12, week @ 1..=5, weekday @ 0..=6] = numbers?[..] else {
            return None;
        };
        Some(YearlyTransition {
            month,
            week,
            weekday,
            local_time: parse_time(time)?,
        })
    }

    /// Returns the local time of the last transition up to `local`.
    fn latest(&self, local: i64) -> i64 {
        let mut day = (local - self.local_time).div_euclid(DAY);
        day -= i64::from((weekday(day) + 7 - self.weekday) % 7);
        loop {
            let [date, week_later] = [day, day + 7].map(|day| UtcDateTime::from_seconds(day * DAY));
            if date.month == self.month
                && (date.day.div_ceil(7) == self.week || self.week == 5 && week_later.month != self.month)
            {
                return day * DAY + self.local_time;
            }
            day -= 7;
        }
    }
}

fn skip_name(text: &str) -> Option<&str> {
    match text.strip_prefix('<') {
        Some(quoted) => Some(quoted.split_once('>')?.1),
        None => Some(text.trim_start_matches(|c: char| c.is_ascii_alphabetic())),
    }
}

/// Parses `[-]HOURS[:MINUTES]`.
fn parse_time(text: &str) -> Option<i64> {
    let (sign, digits) = text.strip_prefix('-').map_or((1, text), |digits| (-1, digits));
    let (hours, minutes) = digits.split_once(':').unwrap_or((digits, "0"));
    let number = |text: &str| {
        text.parse::<u8>()
            .ok()
            .filter(|number| *number < 60)
            .map(i64::from)
    };
    Some(sign * (number(hours)? * HOUR + number(minutes)? * 60))
}
