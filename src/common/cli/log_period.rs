//! Parses the values of `--since` and `--until`, in the forms that `docker logs` accepts.

use sys::calendar::{self, UtcDateTime};
use sys::time::UnixTime;

use crate::config::duration;

/// Supplies the fields that a time omits. The year is always given.
const MIDNIGHT: &str = "0000-00-00T00:00:00";
const DATE_CHARS: usize = "0000-00-00".len();

/// The period that a log search covers. Both ends are inclusive.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct LogPeriod {
    pub since: Option<UnixTime>,
    pub until: Option<UnixTime>,
}

impl LogPeriod {
    /// The period consists of whole seconds, like the printed timestamps of a log.
    pub fn parse(since: Option<&str>, until: Option<&str>, is_following: bool) -> Result<LogPeriod, String> {
        let since = since.map(|text| parse_option("--since", text)).transpose()?;
        let until = until.map(|text| parse_option("--until", text)).transpose()?;
        if until.is_some() && is_following {
            return Err("--until cannot be used with --follow; remove one of them".into());
        }
        if since.zip(until).is_some_and(|(since, until)| until < since) {
            return Err("--until is earlier than --since; use an order such as --since 2h --until 1h".into());
        }
        let until = until.map(|time| UnixTime::from_millis(time.as_millis().saturating_add(999)));
        Ok(LogPeriod { since, until })
    }

    pub fn contains(&self, time: UnixTime) -> bool {
        self.since.is_none_or(|since| time >= since) && self.until.is_none_or(|until| time <= until)
    }
}

/// Parses the value of `option` as a time in whole seconds.
pub fn parse_option(option: &str, text: &str) -> Result<UnixTime, String> {
    let utc_offset_at = |time| calendar::local_time_zone(time).map_or(0, |(_, offset)| offset);
    parse_at(text, UnixTime::now(), utc_offset_at).ok_or_else(|| {
        format!(
            "{option}: invalid time {text:?}; use a value such as 10m, 2h, 2026-12-24 or 2026-12-24T18:00:00Z"
        )
    })
}

/// `utc_offset_at` returns the local time zone's offset east of UTC at a Unix time, both in seconds.
fn parse_at(text: &str, now: UnixTime, utc_offset_at: impl Fn(i64) -> i64) -> Option<UnixTime> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
    if let (Ok(seconds), Ok(_)) = (whole.parse(), fraction.parse::<u64>()) {
        return Some(UnixTime::from_secs(seconds));
    }
    let compose_age = || duration::parse_compose(text).filter(|_| !text.trim().is_empty());
    if let Some(age) = duration::parse(text).ok().or_else(compose_age) {
        return Some(UnixTime::from_secs((now - age).as_secs()));
    }
    let zone_start = text.get(DATE_CHARS..)?.find(['Z', 'z', '+', '-']);
    let (time, zone) = text.split_at(zone_start.map_or(text.len(), |start| DATE_CHARS + start));
    let time = format!("{time}{}", MIDNIGHT.get(time.len()..).unwrap_or_default());
    let seconds = if zone.is_empty() {
        let local = UtcDateTime::parse(&format!("{time}Z"))?.to_seconds();
        // The offset depends on the result, because of daylight saving time.
        local - utc_offset_at(local - utc_offset_at(local))
    } else {
        UtcDateTime::parse(&format!("{time}{zone}"))?.to_seconds()
    };
    Some(UnixTime::from_secs(seconds.max(0) as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn since(text: &str) -> Option<String> {
        let now = UtcDateTime::parse("2031-04-05T12:00:00Z").unwrap().to_seconds();
        let time = parse_at(text, UnixTime::from_millis(now as u64 * 1000 + 500), |_| 7200)?;
        assert_eq!(time.as_millis() % 1000, 0);
        Some(UtcDateTime::from_seconds(time.as_secs() as i64).to_string())
    }

    #[test]
    fn a_period_includes_its_last_second() {
        let period = LogPeriod::parse(Some("5"), Some("5"), false).unwrap();
        let contained = [4999, 5000, 5999, 6000].map(|millis| period.contains(UnixTime::from_millis(millis)));
        assert_eq!(contained, [false, true, true, false]);
        assert!(LogPeriod::parse(Some("1h"), Some("2h"), false).is_err());
        assert!(LogPeriod::parse(None, Some("2h"), true).is_err());
    }

    #[test]
    fn accepts_durations_times_and_dates() {
        for (text, expected) in [
            ("10m", "2031-04-05T11:50:00Z"),
            ("1h30m", "2031-04-05T10:30:00Z"),
            ("1.5h", "2031-04-05T10:30:00Z"),
            ("2d", "2031-04-03T12:00:00Z"),
            ("2031-04-05T06:07:08Z", "2031-04-05T06:07:08Z"),
            ("2031-04-05T06:07:08.9-01:00", "2031-04-05T07:07:08Z"),
            ("2031-04-05T06:07Z", "2031-04-05T06:07:00Z"),
            ("2031-04-05 06:07", "2031-04-05T04:07:00Z"),
            ("2031-04-05", "2031-04-04T22:00:00Z"),
            ("86400.5", "1970-01-02T00:00:00Z"),
        ] {
            assert_eq!(since(text).as_deref(), Some(expected), "{text}");
        }
        for text in [
            "",
            "yesterday",
            "-5m",
            "2031-02-30",
            "2031-04",
            "2031-04-0é",
            "06:07",
        ] {
            assert_eq!(since(text), None, "{text}");
        }
    }
}
