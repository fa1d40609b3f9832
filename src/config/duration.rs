//! Parses human-readable durations such as `10days`, `2h 30m`, `250ms` and `0s`.

use std::time::Duration;

/// Returns the length of `unit` in seconds. A year is 365.25 days and a month is a twelfth of a year.
fn unit_seconds(unit: &str) -> Option<f64> {
    const SECS_PER_DAY: f64 = 86400.0;
    Some(match unit {
        "ms" | "msec" => 0.001,
        "s" | "sec" | "secs" | "second" | "seconds" => 1.0,
        "m" | "min" | "mins" | "minute" | "minutes" => 60.0,
        "h" | "hr" | "hrs" | "hour" | "hours" => 3600.0,
        "d" | "day" | "days" => SECS_PER_DAY,
        "w" | "week" | "weeks" => 7.0 * SECS_PER_DAY,
        "M" | "month" | "months" => 30.4375 * SECS_PER_DAY,
        "y" | "year" | "years" => 365.25 * SECS_PER_DAY,
        _ => return None,
    })
}

/// Parses a duration that consists of numbers with units, optionally separated by spaces. An error names the
/// invalid part.
pub fn parse(text: &str) -> Result<Duration, String> {
    let invalid = |reason: String| {
        format!("invalid duration {text:?}: {reason}; use a value such as 10days or \"2h 30m\"")
    };
    let mut total = Duration::ZERO;
    let mut rest = text.trim();
    if rest.is_empty() {
        return Err(invalid("the value is empty".to_string()));
    }
    while !rest.is_empty() {
        let (number, after) = split_while(rest, |c| c.is_ascii_digit());
        let (unit, after) = split_while(after.trim_start(), |c| c.is_ascii_alphabetic());
        let too_long = || invalid("the value is too large".to_string());
        let count: u32 = match number {
            "" => return Err(invalid(format!("expected a number at {rest:?}"))),
            number => number.parse().map_err(|_| too_long())?,
        };
        let unit = match unit {
            "" => return Err(invalid(format!("{number} has no unit"))),
            unit => unit_seconds(unit).ok_or_else(|| invalid(format!("unknown unit {unit:?}")))?,
        };
        let part = Duration::try_from_secs_f64(f64::from(count) * unit).map_err(|_| too_long())?;
        total = total.checked_add(part).ok_or_else(too_long)?;
        rest = after.trim_start();
    }
    Ok(total)
}

/// Splits `text` after the longest prefix whose characters all satisfy `predicate`.
fn split_while(text: &str, predicate: impl Fn(char) -> bool) -> (&str, &str) {
    let end = text.find(|c| !predicate(c)).unwrap_or(text.len());
    text.split_at(end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn parses_documented_forms() {
        let secs = |text| parse(text).unwrap().as_secs();
        assert_eq!(secs("10days"), 864_000);
        assert_eq!(secs("2h 30m"), 9000);
        assert_eq!(secs("2h30m"), 9000);
        assert_eq!(secs("0s"), 0);
        assert_eq!(secs(" 1 week "), 604_800);
        assert_eq!(secs("1day"), 86_400);
    }

    #[test]
    fn errors_name_the_invalid_part() {
        for bad in [
            "",
            "5",
            "days",
            "5parsecs",
            "-1h",
            "1.5h",
            "99999999999d",
            "1h,2m",
        ] {
            let e = parse(bad).unwrap_err();
            assert!(e.contains("invalid duration"), "{bad}: {e}");
        }
        let reasons = [
            ("5parsecs", "unknown unit \"parsecs\""),
            ("5", "5 has no unit"),
            ("days", "expected a number"),
            ("99999999999d", "the value is too large"),
        ];
        for (bad, reason) in reasons {
            let e = parse(bad).unwrap_err();
            assert!(e.contains(reason), "{bad}: {e}");
        }
    }

    proptest! {
        #[test]
        fn never_panics(text in ".{0,40}") {
            let _ = parse(&text);
        }
    }
}
