//! Converts times to the local time zone with localtime_r(3), which uses `TZ` and `/etc/localtime`.

use std::time::SystemTime;

use jiff::civil::DateTime;

use crate::calendar;
use crate::time::UnixTime;

/// Formats `at` as a local time such as `14:03:12`, or as `--:--:--` if the time is out of range.
pub fn time_of_day(at: SystemTime) -> String {
    match local(at) {
        Some(date) => date.strftime("%H:%M:%S").to_string(),
        None => "--:--:--".into(),
    }
}

/// Loads the time zone in advance, for a process that will lose access to `/etc/localtime`.
pub fn preload_time_zone() {
    let _ = local(SystemTime::now());
}

/// Converts `at` to the local date and time. Returns `None` if it is out of range. The time zone is loaded on
/// the first call.
pub fn local(at: SystemTime) -> Option<DateTime> {
    let seconds = UnixTime::from(at).as_secs() as i64;
    let (_, utc_offset) = calendar::local_time_zone(seconds)?;
    Some(calendar::to_civil(seconds + utc_offset))
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    #[test]
    fn seconds_are_independent_of_time_zone() {
        let text = time_of_day(UNIX_EPOCH + Duration::from_secs(86400 * 365 * 30 + 59));
        assert_eq!(text.len(), 8);
        assert!(text.ends_with(":59"), "{text}");
    }
}
