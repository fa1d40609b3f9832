//! Parses human-readable numbers such as `0o755`, `1_000` and `64 Mi`.

use super::duration;

/// Unit suffixes and their multipliers. The first match wins, so longer suffixes come first.
const UNITS: [(&str, i64); 13] = [
    ("KiB", 1 << 10),
    ("MiB", 1 << 20),
    ("GiB", 1 << 30),
    ("TiB", 1 << 40),
    ("Ki", 1 << 10),
    ("ki", 1 << 10),
    ("Mi", 1 << 20),
    ("Gi", 1 << 30),
    ("Ti", 1 << 40),
    ("k", 1_000),
    ("M", 1_000_000),
    ("G", 1_000_000_000),
    ("T", 1_000_000_000_000),
];

/// Common chmod(1) and umask(1) values. A configuration may write these modes without a leading zero, and
/// they are still read as octal.
const COMMON_FILE_MODES: [i64; 31] = [
    0o400, 0o440, 0o444, 0o500, 0o550, 0o555, 0o600, 0o640, 0o644, 0o660, 0o664, 0o666, 0o700, 0o710, 0o711,
    0o750, 0o751, 0o755, 0o770, 0o771, 0o775, 0o777, 0o1770, 0o1777, 0o2755, 0o2770, 0o2775, 0o4755, 0o22,
    0o27, 0o77,
];

/// Parses an integer with an optional sign, base prefix (`0x`, `0o` or `0b`), underscores and unit suffix.
/// The error is a short description.
pub fn parse(text: &str) -> Result<i64, &'static str> {
    let text = text.trim();
    let unit = UNITS.iter().find_map(|(unit, factor)| {
        let digits = text.strip_suffix(unit)?;
        (!digits.is_empty()).then_some((digits.trim_end(), *factor))
    });
    let (digits, factor) = unit.unwrap_or((text, 1));
    let (sign, digits) = match digits.strip_prefix('-') {
        Some(rest) => (-1, rest),
        None => (1, digits.strip_prefix('+').unwrap_or(digits)),
    };
    let (radix, digits) = match digits.get(..2) {
        Some("0x") => (16, &digits[2..]),
        Some("0o") => (8, &digits[2..]),
        Some("0b") => (2, &digits[2..]),
        _ => (10, digits),
    };
    let value = magnitude(digits, radix)?;
    (value.checked_mul(sign))
        .and_then(|v| v.checked_mul(factor))
        .ok_or("number is too large or too small")
}

/// Parses file permission bits. `0o755`, `0755` and `755` are equivalent.
///
/// A number without a leading zero is read as octal only if the result is one of the `COMMON_FILE_MODES`.
/// Otherwise it is read as decimal, because generated configuration files contain decimal modes, such as
/// `493` for `0o755`. No number gives a common mode in both interpretations.
pub fn parse_mode(text: &str) -> Result<i64, &'static str> {
    let text = text.trim();
    let digits = !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    match magnitude(text, 8) {
        octal if digits && text.len() > 1 && text.starts_with('0') => octal,
        Ok(mode) if digits && COMMON_FILE_MODES.contains(&mode) => Ok(mode),
        _ => parse(text),
    }
}

/// Returns a suffix for an error message that suggests how to write the invalid number `text`, or an empty
/// string if there is no suggestion. `max` is the largest allowed value.
pub fn syntax_hint(text: &str, max: i64) -> String {
    let text = text.trim();
    let split = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (digits, unit) = text.split_at(split);
    let seconds = duration::parse(text).map(|length| length.as_secs());
    if let (Ok(seconds), true) = (seconds, max <= i64::from(u32::MAX)) {
        return format!("; write the seconds alone, {seconds}");
    }
    let unit = unit.trim_start().to_lowercase();
    let (decimal, binary) = match unit.strip_suffix('b').unwrap_or(&unit) {
        "k" => ("k", "ki"),
        "m" => ("M", "Mi"),
        "g" => ("G", "Gi"),
        "t" => ("T", "Ti"),
        _ => return String::new(),
    };
    match digits {
        "" => String::new(),
        _ => format!("; write {digits}{decimal} for powers of 1000, {digits}{binary} for powers of 1024"),
    }
}

/// Parses a number that may have a decimal fraction, such as `0.25`, and returns it in thousandths. Further
/// digits are truncated.
pub fn parse_thousandths(text: &str) -> Result<i64, &'static str> {
    let (whole, fraction) = text.trim().split_once('.').unwrap_or((text, "0"));
    let decimal = |digits: &str| !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit());
    if !decimal(fraction) || (text.contains('.') && !decimal(whole)) {
        return Err("invalid digit");
    }
    let thousandths = fraction.bytes().chain(*b"000").take(3);
    let part = thousandths.fold(0, |sum, digit| sum * 10 + i64::from(digit - b'0'));
    (parse(whole)?.checked_mul(1000))
        .and_then(|v| v.checked_add(part))
        .ok_or("number is too large or too small")
}

fn magnitude(digits: &str, radix: u32) -> Result<i64, &'static str> {
    if digits.is_empty() {
        return Err("number is empty");
    }
    if digits.starts_with('_') {
        return Err("invalid digit");
    }
    let mut value: i64 = 0;
    for c in digits.chars().filter(|c| *c != '_') {
        let digit = c.to_digit(radix).ok_or("invalid digit")?;
        value = value
            .checked_mul(i64::from(radix))
            .and_then(|v| v.checked_add(i64::from(digit)))
            .ok_or("number is too large or too small")?;
    }
    Ok(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_documented_spellings() {
        let cases = [
            ("1_000 ki", 1_024_000),
            ("1M", 1_000_000),
            ("0o755", 493),
            ("0xFF", 255),
            ("0b101", 5),
            ("-17", -17),
            ("+3", 3),
            ("64Mi", 64 << 20),
            ("2Ti", 2 << 40),
            ("512MiB", 512 << 20),
            ("4 Ki", 4096),
        ];
        for (text, value) in cases {
            assert_eq!(parse(text), Ok(value), "{text}");
        }
    }

    #[test]
    fn parses_modes_like_chmod() {
        let cases = [
            ("0o700", 0o700),
            ("0700", 0o700),
            ("700", 0o700),
            ("0755", 0o755),
            ("1777", 0o1777),
            ("002", 0o2),
            ("22", 0o22),
            ("0", 0),
            // Decimal forms of 0755, 0700, 0777, 0644 and 0640, as written by programs without octal support.
            ("493", 0o755),
            ("448", 0o700),
            ("511", 0o777),
            ("420", 0o644),
            ("416", 0o640),
        ];
        for (text, mode) in cases {
            assert_eq!(parse_mode(text), Ok(mode), "{text}");
        }
        for text in ["", "0799", "rwx", "-1x", "u+x"] {
            assert!(parse_mode(text).is_err(), "{text}");
        }
    }

    #[test]
    fn suggests_the_correct_syntax() {
        let cases = [
            (
                "512MB",
                i64::MAX,
                "write 512M for powers of 1000, 512Mi for powers of 1024",
            ),
            (
                "1g",
                i64::MAX,
                "write 1G for powers of 1000, 1Gi for powers of 1024",
            ),
            ("2m", 86_400, "write the seconds alone, 120"),
            ("10s", 86_400, "write the seconds alone, 10"),
            ("MB", i64::MAX, ""),
            ("x", 5, ""),
        ];
        for (text, max, advice) in cases {
            assert_eq!(
                super::syntax_hint(text, max).trim_start_matches("; "),
                advice,
                "{text}"
            );
        }
    }

    #[test]
    fn rejects_invalid_numbers() {
        for text in [
            "",
            "k",
            "x",
            "1.5",
            "_1",
            "0x",
            "1 2",
            "99999999999999999999",
            "9999999999 Gi",
            "я",
            "0я",
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn fractions_are_truncated_to_three_digits() {
        let cases = [
            ("0.25", 250),
            ("1.0009", 1000),
            (" 2.5 ", 2500),
            ("1_000", 1_000_000),
            ("-1", -1000),
            ("0x10", 16_000),
        ];
        for (text, value) in cases {
            assert_eq!(parse_thousandths(text), Ok(value), "{text}");
        }
        for text in [
            "",
            ".5",
            "1.",
            "-0.5",
            "1.5k",
            "1.2.3",
            "1.+5",
            "0x1.8",
            "1e3",
            "9223372036854775807",
        ] {
            assert!(parse_thousandths(text).is_err(), "{text}");
        }
    }

    #[test]
    fn rejects_underflow_instead_of_wrapping() {
        assert!(parse("-9223372036854775809").is_err());
    }
}
