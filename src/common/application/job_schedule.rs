//! The times of a scheduled job: `03:30`, `sun 03:30`, `every 10m` or a cron expression.
//!
//! An interval is aligned to the Unix epoch, so `every 10m` runs at :00, :10 and so on. A cron expression has five
//! fields with `*`, lists, ranges, steps and three-letter names, or is one of `@hourly`, `@daily`, `@weekly`,
//! `@monthly` and `@yearly`.

use std::ops::RangeInclusive;
use std::time::Duration;

use sys::calendar;
use sys::time::UnixTime;

use super::time_zone::TimeZoneRule;

/// If the clock goes back by up to this much, no run is repeated. After a larger jump, the earlier time counts as
/// wrong, because waiting for it could suspend a command for days.
pub const MAX_CLOCK_SKEW: Duration = Duration::from_secs(300);

const DAY: i64 = 86_400;
const WEEKDAYS: [&str; 7] = ["sun", "mon", "tue", "wed", "thu", "fri", "sat"];
const MONTHS: [&str; 12] = [
    "jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec",
];
/// February 29 falls on each weekday at least once in 40 years.
const MAX_SEARCH_DAYS: i64 = 40 * 366;

#[derive(Debug)]
pub enum JobSchedule {
    /// Aligned to the Unix epoch.
    Interval {
        seconds: u64,
    },
    Calendar(CronExpression, TimeZoneRule),
}

/// Each field has a bit for every value that matches.
#[derive(Debug)]
pub struct CronExpression {
    minutes: u64,
    hours: u64,
    days: u64,
    months: u64,
    weekdays: u64,
    /// As in cron, either the day or the weekday must match if neither field starts with `*`.
    is_either_day: bool,
}

pub fn validate(text: &str) -> Result<(), String> {
    JobSchedule::parse(text, None).map(drop)
}

impl JobSchedule {
    /// `time_zone` is a POSIX rule. The default is UTC.
    pub fn parse(text: &str, time_zone: Option<&str>) -> Result<JobSchedule, String> {
        let zone = time_zone
            .map(TimeZoneRule::parse)
            .transpose()?
            .unwrap_or(TimeZoneRule::UTC);
        if let Some(seconds) = text.strip_prefix("every ").and_then(parse_interval) {
            return Ok(JobSchedule::Interval { seconds });
        }
        match parse_time_of_day(text).or_else(|| CronExpression::parse(text)) {
            Some(cron) if (0..MAX_SEARCH_DAYS).any(|day| cron.matches_day(day)) => {
                Ok(JobSchedule::Calendar(cron, zone))
            }
            Some(_) => Err(format!(
                "invalid schedule {text:?}: no year has that date; correct the day or the month"
            )),
            None => Err(format!(
                "invalid schedule {text:?}; write a time such as \"03:30\" or \"sun 03:30\", an interval in minutes \
                 or hours such as \"every 10m\", or a cron expression such as \"30 3 1 * *\""
            )),
        }
    }

    /// Returns the first scheduled time that is later than `time`.
    pub fn next_after(&self, time: UnixTime) -> UnixTime {
        let (cron, zone) = match self {
            JobSchedule::Interval { seconds } => {
                return UnixTime::from_secs((time.as_secs() / seconds + 1) * seconds);
            }
            JobSchedule::Calendar(cron, zone) => (cron, zone),
        };
        let after = time.as_secs() as i64;
        let earliest = zone.to_local(after);
        let days = earliest / DAY..earliest / DAY + MAX_SEARCH_DAYS;
        let local_times = days.clone().filter(|day| cron.matches_day(*day)).flat_map(|day| {
            let hours = (0..24).filter(|hour| has_bit(cron.hours, *hour));
            hours.flat_map(move |hour| {
                let minutes = (0..60).filter(|minute| has_bit(cron.minutes, *minute));
                minutes.map(move |minute| day * DAY + i64::from(hour) * 3600 + i64::from(minute) * 60)
            })
        });
        let next = local_times
            .filter(|local| *local > earliest)
            .map(|local| zone.to_utc(local))
            .find(|utc| *utc > after);
        UnixTime::from_secs(next.unwrap_or(days.end * DAY) as u64)
    }
}

impl CronExpression {
    fn parse(text: &str) -> Option<CronExpression> {
        let text = match text {
            "@hourly" => "0 * * * *",
            "@daily" => "0 0 * * *",
            "@weekly" => "0 0 * * 0",
            "@monthly" => "0 0 1 * *",
            "@yearly" => "0 0 1 1 *",
            text => text,
        };
        let [minutes, hours, days, months, weekdays] = Vec::from_iter(text.split_ascii_whitespace())[..]
        else {
            return None;
        };
        Some(CronExpression {
            minutes: parse_field(minutes, 0..=59, &[])?,
            hours: parse_field(hours, 0..=23, &[])?,
            days: parse_field(days, 1..=31, &[])?,
            months: parse_field(months, 1..=12, &MONTHS)?,
            // Both 0 and 7 mean Sunday.
            weekdays: parse_field(weekdays, 0..=7, &WEEKDAYS).map(|bits| bits | (bits >> 7))?,
            is_either_day: !days.starts_with('*') && !weekdays.starts_with('*'),
        })
    }

    fn matches_day(&self, day: i64) -> bool {
        let date = calendar::to_civil(day * DAY);
        let is_day = has_bit(self.days, date.day() as u8);
        let is_weekday = has_bit(self.weekdays, date.weekday().to_sunday_zero_offset() as u8);
        has_bit(self.months, date.month() as u8)
            && if self.is_either_day {
                is_day || is_weekday
            } else {
                is_day && is_weekday
            }
    }
}

fn has_bit(bits: u64, position: u8) -> bool {
    (bits >> position) & 1 == 1
}

fn parse_field(text: &str, range: RangeInclusive<u16>, names: &[&str]) -> Option<u64> {
    let value = |text: &str| {
        let named = range
            .clone()
            .zip(names)
            .find(|(_, name)| name.eq_ignore_ascii_case(text));
        named
            .map(|(value, _)| value)
            .or(number(text))
            .filter(|value| range.contains(value))
    };
    let mut bits = 0;
    for item in text.split(',') {
        let (span, step) = item.split_once('/').unwrap_or((item, "1"));
        let values = match span.split_once('-') {
            Some((first, last)) => value(first)?..=value(last)?,
            None if span == "*" => range.clone(),
            None => value(item)?..=value(item)?,
        };
        let step = number(step).filter(|step| *step > 0 && !values.is_empty())?;
        bits = values
            .step_by(step.into())
            .fold(bits, |bits, value| bits | (1 << value));
    }
    Some(bits)
}

fn number(digits: &str) -> Option<u16> {
    digits.parse().ok().filter(|_| !digits.starts_with('+'))
}

fn parse_interval(text: &str) -> Option<u64> {
    let count = number(text.strip_suffix(['m', 'h'])?).filter(|count| *count > 0)?;
    Some(u64::from(count) * if text.ends_with('h') { 3600 } else { 60 })
}

fn parse_time_of_day(text: &str) -> Option<CronExpression> {
    let (day, time) = text
        .split_once(' ')
        .filter(|(day, _)| WEEKDAYS.contains(day))
        .unwrap_or(("*", text));
    let (hour, minute) = time
        .split_once(':')
        .filter(|(hour, minute)| hour.len() == 2 && minute.len() == 2)?;
    CronExpression::parse(&format!("{} {} * * {day}", number(minute)?, number(hour)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lists the next three times in UTC after the start of a day of 2027, whose day 0 is a Friday.
    fn next_times(text: &str, zone: Option<&str>, day: u64) -> String {
        let schedule = JobSchedule::parse(text, zone).unwrap();
        let mut time = UnixTime::from_secs(1_798_761_600 + day * 86400);
        let times = [(); 3].map(|()| {
            time = schedule.next_after(time);
            let date = calendar::UtcDateTime::from_seconds(time.as_secs() as i64);
            format!("{}-{} {}:{:02}", date.month, date.day, date.hour, date.minute)
        });
        times.join(", ")
    }

    #[test]
    fn computes_the_times_of_each_form() {
        for (text, expected) in [
            ("03:30", "1-1 3:30, 1-2 3:30, 1-3 3:30"),
            ("sun 23:59", "1-3 23:59, 1-10 23:59, 1-17 23:59"),
            ("every 10m", "1-1 0:10, 1-1 0:20, 1-1 0:30"),
            ("every 2h", "1-1 2:00, 1-1 4:00, 1-1 6:00"),
            ("*/40 9 * * MON-fri", "1-1 9:00, 1-1 9:40, 1-4 9:00"),
            ("0 0 5,6 * 7", "1-3 0:00, 1-5 0:00, 1-6 0:00"),
            ("0 0 29 feb *", "2-29 0:00, 2-29 0:00, 2-29 0:00"),
            ("@monthly", "2-1 0:00, 3-1 0:00, 4-1 0:00"),
        ] {
            assert_eq!(next_times(text, None, 0), expected, "{text}");
        }
    }

    #[test]
    fn a_daily_job_runs_once_on_the_day_of_a_clock_change() {
        let berlin = "CET-1CEST,M3.5.0,M10.5.0/3";
        for (zone, day, expected) in [
            (berlin, 85, "3-27 1:30, 3-28 1:00, 3-29 0:30"),
            (berlin, 302, "10-30 0:30, 10-31 0:30, 11-1 1:30"),
            ("EST5EDT,M3.2.0,M11.1.0", 71, "3-13 7:30, 3-14 7:00, 3-15 6:30"),
            (
                "AEST-10AEDT,M10.1.0,M4.1.0/3",
                91,
                "4-2 15:30, 4-3 15:30, 4-4 16:30",
            ),
            (
                "IST-1GMT0,M10.5.0,M3.5.0/1",
                85,
                "3-27 2:30, 3-28 1:30, 3-29 1:30",
            ),
            (
                "<-02>2<-01>,M3.5.0/-1,M10.5.0/0",
                85,
                "3-27 4:30, 3-28 3:30, 3-29 3:30",
            ),
            (
                "EET-2EEST,M3.4.4/50,M10.4.4/50",
                84,
                "3-26 0:30, 3-27 0:00, 3-27 23:30",
            ),
            ("<+0545>-5:45", 0, "1-1 20:45, 1-2 20:45, 1-3 20:45"),
        ] {
            assert_eq!(next_times("02:30", Some(zone), day), expected, "{zone}");
        }
    }

    #[test]
    fn rejects_invalid_schedules_and_zones() {
        let schedules = "|3:30|24:00|03:60|Sun 03:30|every 0m|every +5m|every 5|* * * *|60 * * * *|*/0 * * * *|\
                         5-1 * * * *|5/2 * * * *|0 0 30 2 *|@reboot";
        for text in schedules.split('|') {
            assert!(validate(text).is_err(), "{text}");
        }
        for zone in ["", "Europe/Berlin", "CET-1CEST", "CET-1CEST,M13.5.0,M10.5.0"] {
            assert!(JobSchedule::parse("03:30", Some(zone)).is_err(), "{zone}");
        }
    }
}
