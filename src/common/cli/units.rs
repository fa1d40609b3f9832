//! Formats sizes and durations for display in every tool.
//!
//! A formatted value never contains a space, so it is a single field for `awk` and `sort -h`. The web UI uses
//! the same notation (see the functions `bytes` and `duration` in `http/page/live.js`).

use std::time::Duration;

const SECS_PER_MINUTE: u64 = 60;
const SECS_PER_HOUR: u64 = 60 * SECS_PER_MINUTE;
const SECS_PER_DAY: u64 = 24 * SECS_PER_HOUR;

/// Formats a size in binary units, with one decimal below 100: `469B`, `1.5MiB`, `178MiB`.
pub fn size(bytes: u64) -> String {
    if bytes < 1024 {
        return format!("{bytes}B");
    }
    let (mut value, mut unit) = (bytes as f64 / 1024.0, "KiB");
    for larger_unit in ["MiB", "GiB", "TiB", "PiB"] {
        // The thresholds allow for rounding, which would otherwise print `1024KiB` or `100.0KiB`.
        if value >= 1023.5 {
            (value, unit) = (value / 1024.0, larger_unit);
        }
    }
    let decimals = usize::from(value < 99.95);
    format!("{value:.decimals$}{unit}")
}

/// Formats a duration in at most two units, rounded down: `250ms`, `1.5s`, `45s`, `2m5s`, `5h`, `3d4h`.
pub fn duration(time: Duration) -> String {
    let two_units = |major: u64, major_unit: char, minor: u64, minor_unit: char| match minor {
        0 => format!("{major}{major_unit}"),
        _ => format!("{major}{major_unit}{minor}{minor_unit}"),
    };
    let (total, millis) = (time.as_secs(), time.subsec_millis());
    match total {
        0 if millis > 0 => format!("{millis}ms"),
        1..10 if millis >= 100 => format!("{total}.{}s", millis / 100),
        0..SECS_PER_MINUTE => format!("{total}s"),
        SECS_PER_MINUTE..SECS_PER_HOUR => {
            two_units(total / SECS_PER_MINUTE, 'm', total % SECS_PER_MINUTE, 's')
        }
        SECS_PER_HOUR..SECS_PER_DAY => two_units(
            total / SECS_PER_HOUR,
            'h',
            total % SECS_PER_HOUR / SECS_PER_MINUTE,
            'm',
        ),
        SECS_PER_DAY.. => two_units(
            total / SECS_PER_DAY,
            'd',
            total % SECS_PER_DAY / SECS_PER_HOUR,
            'h',
        ),
    }
}

/// Formats a number of whole seconds as a [`duration`].
pub fn seconds(count: u64) -> String {
    duration(Duration::from_secs(count))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_use_binary_units() {
        for (bytes, text) in [
            (0, "0B"),
            (1023, "1023B"),
            (1024, "1.0KiB"),
            (1536, "1.5KiB"),
            (102_390, "100KiB"),
            (1_048_200, "1.0MiB"),
            (178 << 20, "178MiB"),
            (25_276_178_432, "23.5GiB"),
            (1 << 42, "4.0TiB"),
            (u64::MAX, "16384PiB"),
        ] {
            assert_eq!(size(bytes), text);
        }
    }

    #[test]
    fn short_durations_keep_their_fraction() {
        for (millis, text) in [
            (0, "0s"),
            (250, "250ms"),
            (1_050, "1s"),
            (1_500, "1.5s"),
            (9_990, "9.9s"),
            (12_700, "12s"),
        ] {
            assert_eq!(duration(Duration::from_millis(millis)), text);
        }
    }

    #[test]
    fn long_durations_have_at_most_two_units() {
        for (count, text) in [
            (59, "59s"),
            (SECS_PER_MINUTE, "1m"),
            (125, "2m5s"),
            (SECS_PER_HOUR + 59, "1h"),
            (3 * SECS_PER_HOUR + 121, "3h2m"),
            (2 * SECS_PER_DAY + 4 * SECS_PER_HOUR + 6 * SECS_PER_MINUTE, "2d4h"),
            (400 * SECS_PER_DAY + 5, "400d"),
        ] {
            assert_eq!(seconds(count), text);
        }
    }
}
