//! Converts between Unix time and Gregorian calendar dates in UTC. Leap seconds are ignored, as in Unix time.

use std::fmt;
use std::time::{SystemTime, UNIX_EPOCH};

use jiff::SignedDuration;
use jiff::civil::{self, DateTime};
use jiff::fmt::strtime::BrokenDownTime;

/// Times are counted from here, because `jiff::Timestamp` ends before 9999-12-31, which certificates use for "never".
const EPOCH: DateTime = civil::datetime(1970, 1, 1, 0, 0, 0, 0);

/// Converts Unix time in seconds. A time outside the years -9999 to 9999 becomes the nearest one inside.
pub fn to_civil(seconds: i64) -> DateTime {
    EPOCH.saturating_add(SignedDuration::from_secs(seconds))
}

fn to_unix_seconds(time: DateTime) -> i64 {
    time.duration_since(EPOCH).as_secs()
}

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
        let time = to_civil(seconds);
        UtcDateTime {
            year: time.year().into(),
            month: time.month() as u8,
            day: time.day() as u8,
            hour: time.hour() as u8,
            minute: time.minute() as u8,
            second: time.second() as u8,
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

    /// Returns the Unix time in seconds. A day or time beyond its range carries over, as in timegm(3).
    pub fn to_seconds(self) -> i64 {
        let year = self.year.clamp(-9999, 9999) as i16;
        let first_of_month = civil::date(year, self.month.clamp(1, 12) as i8, 1);
        to_unix_seconds(first_of_month.into())
            + (i64::from(self.day) - 1) * 86_400
            + i64::from(self.hour) * 3600
            + i64::from(self.minute) * 60
            + i64::from(self.second)
    }

    /// Parses an RFC 3339 timestamp. The date and time may be separated by `T` or a space, and must be
    /// followed by `Z` or a UTC offset. Fractional seconds are discarded.
    ///
    /// Returns `None` for any other input, including dates that do not exist.
    pub fn parse(text: &str) -> Option<UtcDateTime> {
        let (local, mut zone) = text.split_at_checked(19)?;
        // jiff also accepts the shorter forms of ISO 8601.
        if local.get(16..17) != Some(":") {
            return None;
        }
        if let Some(fraction) = zone.strip_prefix('.') {
            zone = fraction.trim_start_matches(|c: char| c.is_ascii_digit());
            if zone.len() == fraction.len() {
                return None;
            }
        }
        let seconds = to_unix_seconds(local.parse().ok()?) - parse_utc_offset(zone)?;
        Some(UtcDateTime::from_seconds(seconds))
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

/// Formats a Unix time in seconds as an HTTP date, such as `Sat, 12 Sep 2026 07:55:41 GMT`.
pub fn format_http_date(seconds: i64) -> String {
    to_civil(seconds)
        .strftime("%a, %d %b %Y %H:%M:%S GMT")
        .to_string()
}

/// Parses a date such as `Sat, 12 Sep 2026 07:55:41 GMT`, as used in email, HTTP and Debian archives, into
/// Unix time in seconds. Returns `None` for other formats and for time zones other than UTC.
pub fn parse_http_date(text: &str) -> Option<i64> {
    let text = text.split_once(',').map_or(text, |(_, rest)| rest);
    let mut words = text.split_whitespace();
    let date_and_time = Vec::from_iter(words.by_ref().take(4)).join(" ");
    let time = DateTime::strptime("%d %b %Y %H:%M:%S", date_and_time).ok()?;
    let is_utc = matches!(words.next(), None | Some("UTC" | "GMT" | "Z" | "+0000"));
    is_utc.then(|| to_unix_seconds(time))
}

/// Returns the current Unix time in seconds, which is negative if the system clock is set before 1970.
pub fn now() -> i64 {
    match SystemTime::now().duration_since(UNIX_EPOCH) {
        Ok(since) => since.as_secs() as i64,
        Err(before) => -(before.duration().as_secs() as i64),
    }
}

/// Parses an RFC 3339 offset (`Z` or `±HH:MM`) into seconds east of UTC.
fn parse_utc_offset(zone: &str) -> Option<i64> {
    if matches!(zone, "Z" | "z") {
        return Some(0);
    }
    // jiff also accepts seconds, and more than 23 hours.
    let offset = BrokenDownTime::parse("%:z", zone).ok()?.offset()?.seconds();
    (zone.len() == 6 && offset.abs() < 86_400).then_some(offset.into())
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
    fn handles_the_last_second_of_the_calendar() {
        let last = UtcDateTime::parse("9999-12-31T23:59:59Z").unwrap();
        assert_eq!(last.to_seconds(), 253_402_300_799);
        assert_eq!(UtcDateTime::from_seconds(i64::MAX), last);
        assert_eq!(format_http_date(0), "Thu, 01 Jan 1970 00:00:00 GMT");
    }

    #[test]
    fn parses_the_date_variants_of_debian_archives() {
        for text in [
            "Fri, 02 Jan 1970  9:00:01 UTC",
            "2 JAN 1970 09:00:01 +0000",
            "Mon, 2 jan 1970 09:00:01",
        ] {
            assert_eq!(parse_http_date(text), Some(118_801), "{text:?}");
        }
        assert_eq!(parse_http_date("Fri, 02 Jan 1970 09:00:01 +0100"), None);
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
            "2026-01-01T00:00:00+24:00",
            "2026-01-01T00:00:00+01:00:00",
            "+026-01-01T00:00:00Z",
            "2026-01-01T00:00:0éZ",
        ] {
            assert_eq!(UtcDateTime::parse(text), None, "{text:?}");
        }
    }

    proptest! {
        #[test]
        fn parses_http_dates(seconds in 0i64..253_000_000_000, garbage in "[A-Za-z0-9:, \n]{0,200}") {
            prop_assert_eq!(parse_http_date(&format_http_date(seconds)), Some(seconds));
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
