//! Converts times to the local time zone with localtime_r(3), which uses `TZ` and `/etc/localtime`.

use std::mem;
use std::time::{SystemTime, UNIX_EPOCH};

use crate::calendar::UtcDateTime;

/// Formats `at` as a local time such as `14:03:12`, or as `--:--:--` if the time is out of range.
pub fn time_of_day(at: SystemTime) -> String {
    match local(at) {
        Some(date) => format!("{:02}:{:02}:{:02}", date.hour, date.minute, date.second),
        None => "--:--:--".into(),
    }
}

/// Loads the time zone in advance, for a process that will lose access to `/etc/localtime`.
pub fn preload_time_zone() {
    let _ = local(SystemTime::now());
}

/// Converts `at` to the local date and time. Returns `None` if it is out of range. The time zone is loaded on
/// the first call.
pub fn local(at: SystemTime) -> Option<UtcDateTime> {
    let seconds = at.duration_since(UNIX_EPOCH).map_or(0, |d| d.as_secs());
    let seconds = libc::time_t::try_from(seconds).unwrap_or_default();
    // SAFETY: all zeros is a valid `tm`, because its only pointer field may be null.
    let mut parts: libc::tm = unsafe { mem::zeroed() };
    // SAFETY: both pointers are valid for the duration of the call. The process is single-threaded, so the
    // environment is not modified concurrently.
    let ok = unsafe { !libc::localtime_r(&seconds, &mut parts).is_null() };
    let to_u8 = |n: libc::c_int| u8::try_from(n).ok();
    Some(UtcDateTime {
        year: i64::from(ok.then_some(parts.tm_year)?) + 1900,
        month: to_u8(parts.tm_mon + 1)?,
        day: to_u8(parts.tm_mday)?,
        hour: to_u8(parts.tm_hour)?,
        minute: to_u8(parts.tm_min)?,
        second: to_u8(parts.tm_sec)?,
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn seconds_are_independent_of_time_zone() {
        let text = time_of_day(UNIX_EPOCH + Duration::from_secs(86400 * 365 * 30 + 59));
        assert_eq!(text.len(), 8);
        assert!(text.ends_with(":59"), "{text}");
    }
}
