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

/// The notation of a duration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DurationSyntax {
    /// Our own files and flags: whole numbers, all units of `unit_seconds`, and optional spaces.
    Native,
    /// Compose files: decimal numbers, the units `us`, `ms`, `s`, `m` and `h`, and no spaces.
    Compose,
}

impl DurationSyntax {
    /// Splits `text` into its first number, the unit of that number, and the rest.
    fn split(self, text: &str) -> (&str, &str, &str) {
        match self {
            DurationSyntax::Native => {
                let (number, rest) = split_while(text, |c| c.is_ascii_digit());
                let (unit, rest) = split_while(rest.trim_start(), |c| c.is_ascii_alphabetic());
                (number, unit, rest.trim_start())
            }
            DurationSyntax::Compose => {
                let (number, rest) = split_while(text, |c| c.is_ascii_digit() || c == '.');
                let (unit, rest) = split_while(rest, |c| !c.is_ascii_digit());
                (number, unit, rest)
            }
        }
    }

    fn number(self, text: &str) -> Option<f64> {
        match self {
            DurationSyntax::Native => text.parse::<u32>().ok().map(f64::from),
            DurationSyntax::Compose => text.parse().ok(),
        }
    }

    fn unit_seconds(self, unit: &str) -> Option<f64> {
        match (self, unit) {
            (DurationSyntax::Native, _) | (_, "ms" | "s" | "m" | "h") => unit_seconds(unit),
            (DurationSyntax::Compose, "us") => Some(1e-6),
            (DurationSyntax::Compose, _) => None,
        }
    }
}

/// Parses a duration that consists of numbers with units, optionally separated by spaces. An error names the
/// invalid part.
pub fn parse(text: &str) -> Result<Duration, String> {
    parse_as(text, DurationSyntax::Native)
}

/// Parses a duration of a Compose file, such as `1m30s`, `500ms` or `1.5s`. An empty string is zero.
pub fn parse_compose(text: &str) -> Option<Duration> {
    parse_as(text, DurationSyntax::Compose).ok()
}

fn parse_as(text: &str, syntax: DurationSyntax) -> Result<Duration, String> {
    let invalid = |reason: String| {
        format!("invalid duration {text:?}: {reason}; use a value such as 10days or \"2h 30m\"")
    };
    let mut total = Duration::ZERO;
    let mut rest = text.trim();
    if rest.is_empty() && syntax == DurationSyntax::Native {
        return Err(invalid("the value is empty".to_string()));
    }
    while !rest.is_empty() {
        let (number, unit, after) = syntax.split(rest);
        let too_long = || invalid("the value is too large".to_string());
        let count = match number {
            "" => return Err(invalid(format!("expected a number at {rest:?}"))),
            number => syntax.number(number).ok_or_else(too_long)?,
        };
        let unit = match unit {
            "" => return Err(invalid(format!("{number} has no unit"))),
            unit => syntax
                .unit_seconds(unit)
                .ok_or_else(|| invalid(format!("unknown unit {unit:?}")))?,
        };
        let part = Duration::try_from_secs_f64(count * unit).map_err(|_| too_long())?;
        total = total.checked_add(part).ok_or_else(too_long)?;
        rest = after;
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
    use proptest::prelude::*;

    use super::*;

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

    #[test]
    fn parses_compose_durations() {
        for (text, ms) in [
            ("1m30s", 90_000),
            ("500ms", 500),
            ("1.5s", 1500),
            ("2h", 7_200_000),
            ("", 0),
        ] {
            assert_eq!(parse_compose(text), Some(Duration::from_millis(ms)), "{text}");
        }
        for bad in ["5", "5x", "s", "1d", "1m 30s"] {
            assert_eq!(parse_compose(bad), None, "{bad}");
        }
    }

    proptest! {
        #[test]
        fn never_panics(text in ".{0,40}") {
            let _ = parse(&text);
        }
    }
}
