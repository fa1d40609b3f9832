//! Converts between Unix time and Gregorian calendar dates in UTC, using Hinnant's "chrono-compatible
//! low-level date algorithms". Leap seconds are ignored, as in Unix time.

use std::fmt;
use std::time::{SystemTime, UNIX_EPOCH};

/// Days from 0000-03-01 to 1970-01-01.
const UNIX_EPOCH_DAYS: i64 = 719_468;
/// Number of days in an era, the 400-year cycle of the Gregorian calendar.
const DAYS_PER_ERA: i64 = 146_097;
const SECONDS_PER_DAY: i64 = 86_400;

/// A date and time in UTC. Displayed in RFC 3339 format, such as `2026-09-12T07:55:41Z`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct UtcDateTime {
    /// The year, which may be negative.
    pub year: i64,
    /// The month, from 1 to 12.
    pub month: u8,
    /// The day of the month, from 1 to 31.
    pub day: u8,
    /// The hour, from 0 to 23.
    pub hour: u8,
    /// The minute, from 0 to 59.
    pub minute: u8,
    /// The second, from 0 to 59.
    pub second: u8,
}

/// Returns the name of the host's time zone at the given time and its offset east of UTC in seconds, or `None`
/// if the zone is unknown.
// The C integer types are narrower on 32-bit targets.
#[allow(clippy::useless_conversion)]
pub fn local_time_zone(unix_seconds: i64) -> Option<(String, i64)> {
    let time = unix_seconds as libc::time_t;
    // SAFETY: `tm` is a plain C struct for which all zeros is a valid value.
    let mut local: libc::tm = unsafe { std::mem::zeroed() };
    // SAFETY: both pointers are valid for the duration of the call.
    if unsafe { libc::localtime_r(&time, &mut local) }.is_null() || local.tm_zone.is_null() {
        return None;
    }
    // SAFETY: `tm_zone` is non-null and points to a NUL-terminated string owned by the C library.
    let name = unsafe { std::ffi::CStr::from_ptr(local.tm_zone) };
    #[allow(clippy::useless_conversion)] // `tm_gmtoff` is 32 bits wide on some architectures.
    let utc_offset = i64::from(local.tm_gmtoff);
    Some((name.to_string_lossy().into_owned(), utc_offset))
}

impl UtcDateTime {
    /// Converts a Unix time in seconds to a date and time.
    pub fn from_seconds(seconds: i64) -> UtcDateTime {
        let days = seconds.div_euclid(SECONDS_PER_DAY) + UNIX_EPOCH_DAYS;
        let second_of_day = seconds.rem_euclid(SECONDS_PER_DAY);
        let (era, day_of_era) = (days.div_euclid(DAYS_PER_ERA), days.rem_euclid(DAYS_PER_ERA));
        let year_of_era = (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
        let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
        let month_from_march = (5 * day_of_year + 2) / 153;
        let month = if month_from_march < 10 {
            month_from_march + 3
        } else {
            month_from_march - 9
        };
        UtcDateTime {
            year: year_of_era + era * 400 + i64::from(month <= 2),
            month: month as u8,
            day: (day_of_year - (153 * month_from_march + 2) / 5 + 1) as u8,
            hour: (second_of_day / 3600) as u8,
            minute: (second_of_day / 60 % 60) as u8,
            second: (second_of_day % 60) as u8,
        }
    }

    /// Returns the current time from the system clock.
    pub fn now() -> UtcDateTime {
        UtcDateTime::from_seconds(now())
    }

    /// Returns the current time in RFC 3339 format with microsecond precision.
    pub fn now_rfc3339_micros() -> String {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let whole = UtcDateTime::from_seconds(since.as_secs() as i64).to_string();
        format!("{}.{:06}Z", whole.trim_end_matches('Z'), since.subsec_micros())
    }

    /// Returns the Unix time in seconds.
    pub fn to_seconds(self) -> i64 {
        let (month, day) = (i64::from(self.month), i64::from(self.day));
        let year = self.year - i64::from(month <= 2);
        let (era, year_of_era) = (year.div_euclid(400), year.rem_euclid(400));
        let day_of_year = (153 * ((month + 9) % 12) + 2) / 5 + day - 1;
        let days = era * DAYS_PER_ERA + year_of_era * 365 + year_of_era / 4 - year_of_era / 100 + day_of_year
            - UNIX_EPOCH_DAYS;
        days * SECONDS_PER_DAY
            + i64::from(self.hour) * 3600
            + i64::from(self.minute) * 60
            + i64::from(self.second)
    }

    /// Parses an RFC 3339 timestamp. The date and time may be separated by `T` or a space, and must be
    /// followed by `Z` or a UTC offset. Fractional seconds are discarded.
    ///
    /// Returns `None` for any other input, including dates that do not exist.
    pub fn parse(text: &str) -> Option<UtcDateTime> {
        let (date, rest) = (text.get(..10)?, text.get(10..)?);
        let time = rest.strip_prefix(['T', 't', ' '])?;
        let (clock, mut zone) = (time.get(..8)?, time.get(8..)?);
        if let Some(fraction) = zone.strip_prefix('.') {
            zone = fraction.trim_start_matches(|c: char| c.is_ascii_digit());
            if zone.len() == fraction.len() {
                return None;
            }
        }
        let [year, month, day] = parse_three_numbers(date, '-', [4, 2, 2])?;
        let [hour, minute, second] = parse_three_numbers(clock, ':', [2, 2, 2])?;
        let parsed = UtcDateTime {
            year,
            month: month as u8,
            day: day as u8,
            hour: hour as u8,
            minute: minute as u8,
            // Treat a leap second as the preceding second.
            second: second.min(59) as u8,
        };
        let exists = hour < 24
            && minute < 60
            && second <= 60
            && UtcDateTime::from_seconds(parsed.to_seconds()) == parsed;
        let utc_seconds = parsed.to_seconds() - parse_utc_offset(zone)?;
        exists.then(|| UtcDateTime::from_seconds(utc_seconds))
    }
}

impl fmt::Display for UtcDateTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let UtcDateTime {
            year,
            month,
            day,
            hour,
            minute,
            second,
        } = self;
        write!(
            f,
            "{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}Z"
        )
    }
}

const MONTHS: [&str; 12] = [
    "Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec",
];

/// Formats a Unix time in seconds as an HTTP date, such as `Sat, 12 Sep 2026 07:55:41 GMT`.
pub fn format_http_date(seconds: i64) -> String {
    const DAYS: [&str; 7] = ["Thu", "Fri", "Sat", "Sun", "Mon", "Tue", "Wed"];
    let date = UtcDateTime::from_seconds(seconds);
    let day = DAYS
        .get(seconds.div_euclid(SECONDS_PER_DAY).rem_euclid(7) as usize)
        .unwrap_or(&"");
    let month = MONTHS.get(usize::from(date.month) - 1).unwrap_or(&"");
    format!(
        "{day}, {:02} {month} {:04} {:02}:{:02}:{:02} GMT",
        date.day, date.year, date.hour, date.minute, date.second
    )
}

/// Parses a date such as `Sat, 12 Sep 2026 07:55:41 GMT`, as used in email, HTTP and Debian archives, into
/// Unix time in seconds. Returns `None` for other formats and for time zones other than UTC.
pub fn parse_http_date(text: &str) -> Option<i64> {
    let text = text.split_once(',').map_or(text, |(_, rest)| rest);
    let mut words = text.split_whitespace();
    let day: u8 = words.next()?.parse().ok().filter(|d| (1..=31).contains(d))?;
    let name = words.next()?;
    let month = MONTHS.iter().position(|m| m.eq_ignore_ascii_case(name))? as u8 + 1;
    let year: i64 = words.next()?.parse().ok().filter(|y| (1970..=9999).contains(y))?;
    let mut clock = words
        .next()?
        .splitn(3, ':')
        .map(|n| n.parse::<i64>().ok().filter(|n| (0..=60).contains(n)));
    let (hours, minutes, seconds) = (clock.next()??, clock.next()??, clock.next()??);
    match words.next() {
        None | Some("UTC" | "GMT" | "Z" | "+0000") => {}
        Some(_) => return None,
    }
    let date = UtcDateTime {
        year,
        month,
        day,
        hour: 0,
        minute: 0,
        second: 0,
    };
    Some(date.to_seconds() + hours * 3600 + minutes * 60 + seconds)
}

/// Returns the current Unix time in seconds, which is negative if the system clock is set before 1970.
pub fn now() -> i64 {
    match SystemTime::now().duration_since(UNIX_EPOCH) {
        Ok(since) => since.as_secs() as i64,
        Err(before) => -(before.duration().as_secs() as i64),
    }
}

/// Parses exactly three fixed-width decimal numbers separated by `separator`.
fn parse_three_numbers(text: &str, separator: char, widths: [usize; 3]) -> Option<[i64; 3]> {
    let mut parts = text.split(separator);
    let mut read = |width: usize| -> Option<i64> {
        let part = parts.next()?;
        let digits = part.len() == width && part.bytes().all(|b| b.is_ascii_digit());
        digits.then(|| part.parse().ok()).flatten()
    };
    let values = [read(widths[0])?, read(widths[1])?, read(widths[2])?];
    parts.next().is_none().then_some(values)
}

/// Parses an RFC 3339 offset (`Z` or `±HH:MM`) into seconds east of UTC.
fn parse_utc_offset(zone: &str) -> Option<i64> {
    if matches!(zone, "Z" | "z") {
        return Some(0);
    }
    let sign = match zone.get(..1)? {
        "+" => 1,
        "-" => -1,
        _ => return None,
    };
    let clock = format!("{}:00", zone.get(1..)?);
    let [hours, minutes, _] = parse_three_numbers(&clock, ':', [2, 2, 2])?;
    (hours < 24 && minutes < 60).then_some(sign * (hours * 3600 + minutes * 60))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn formats_and_parses_known_dates() {
        for (seconds, text) in [
            (0, "1970-01-01T00:00:00Z"),
            (-1, "1969-12-31T23:59:59Z"),
            (951_782_400, "2000-02-29T00:00:00Z"),
            (1_735_607_045, "2024-12-31T01:04:05Z"),
            (4_107_542_400, "2100-03-01T00:00:00Z"),
        ] {
            assert_eq!(UtcDateTime::from_seconds(seconds).to_string(), text);
            assert_eq!(UtcDateTime::parse(text).unwrap().to_seconds(), seconds);
        }
    }

    #[test]
    fn parses_offsets_fractions_and_leap_seconds() {
        let parse = |text| UtcDateTime::parse(text).map(UtcDateTime::to_seconds);
        assert_eq!(parse("1970-01-01T01:00:00+01:00"), Some(0));
        assert_eq!(parse("1969-12-31 19:30:00.123-04:30"), Some(0));
        assert_eq!(parse("2016-12-31T23:59:60Z"), parse("2016-12-31T23:59:59Z"));
    }

    #[test]
    fn rejects_invalid_dates() {
        for text in [
            "",
            "2026-02-29T00:00:00Z",
            "2026-13-01T00:00:00Z",
            "2026-01-01T24:00:00Z",
            "2026-01-01T00:00:00",
            "2026-01-01T00:00:00.Z",
            "2026-1-01T00:00:00Z",
            "2026-01-01T00:00:00+1:00",
            "+026-01-01T00:00:00Z",
            "2026-01-01T00:00:0éZ",
        ] {
            assert_eq!(UtcDateTime::parse(text), None, "{text:?}");
        }
    }

    proptest! {
        #[test]
        fn parses_http_dates(seconds in 0i64..253_000_000_000, garbage in "[A-Za-z0-9:, \n]{0,200}") {
            let UtcDateTime { year, month, day, hour, minute, second } = UtcDateTime::from_seconds(seconds);
            let name = MONTHS[usize::from(month) - 1];
            let text = format!("Sat, {day:02} {name} {year} {hour:02}:{minute:02}:{second:02} GMT");
            prop_assert_eq!(parse_http_date(&text), Some(seconds));
            let _ = parse_http_date(&garbage);
        }

        #[test]
        fn conversions_round_trip(seconds in -62_135_596_800i64..253_402_300_799) {
            let date = UtcDateTime::from_seconds(seconds);
            prop_assert_eq!(date.to_seconds(), seconds);
            if date.year >= 0 {
                prop_assert_eq!(UtcDateTime::parse(&date.to_string()), Some(date));
            }
        }

        #[test]
        fn parse_never_panics(text in "[-0-9TZ:. é+]{0,30}") {
            let _ = UtcDateTime::parse(&text);
        }
    }
}
