//! Canonical JSON serialization, which is the input to schedule hashes.
//!
//! The output is compact, and object keys are sorted bytewise. Strings escape only `"`, `\` and control
//! characters.
//!
//! Numbers without a fraction or exponent stay integers if they fit in 64 bits. All other numbers are 64-bit
//! floats, written with the fewest digits that round-trip. Floats from 1e-6 up to but excluding 1e21 use
//! decimal notation with at least one fractional digit (`1.0`, `-0.0`, `10000000000000000.0`). Other floats
//! use an exponent (`1e21`, `1.5e-7`).

use std::io;

use serde::Serialize;
use serde_json::ser::{Formatter, Serializer};
use sha1::{Digest, Sha1};

/// The maximum number of digits before the decimal point in a float that is written without an exponent.
const MOST_DIGITS: i32 = 21;
/// The maximum number of leading zeros after the decimal point in a float that is written without an
/// exponent.
const MOST_ZEROS: i32 = 5;

/// Returns the SHA-1 hash of canonical JSON as 40 lowercase hexadecimal digits.
pub fn hash(text: &str) -> String {
    let digest = Sha1::digest(text.as_bytes());
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Serializes `value` as canonical JSON. Infinity and NaN become null, because JSON cannot represent them.
pub fn text(value: &impl Serialize) -> String {
    let mut out = Vec::new();
    // Serialization fails only if the writer or a map fails, which cannot happen here.
    let _ = value.serialize(&mut Serializer::with_formatter(&mut out, Canonical));
    String::from_utf8(out).unwrap_or_default()
}

struct Canonical;

impl Formatter for Canonical {
    fn write_f64<W: ?Sized + io::Write>(&mut self, writer: &mut W, value: f64) -> io::Result<()> {
        writer.write_all(float(value).as_bytes())
    }
}

/// Formats a finite float in canonical form.
pub fn float(value: f64) -> String {
    // `{:e}` produces the shortest digits that round-trip, such as `-1.25e-7`.
    let shortest = format!("{value:e}");
    let (mantissa, exponent) = shortest.split_once('e').unwrap_or((&shortest, "0"));
    let (sign, mantissa) = match mantissa.strip_prefix('-') {
        Some(rest) => ("-", rest),
        None => ("", mantissa),
    };
    let digits = mantissa.replace('.', "");
    // The position of the decimal point, counted from the first digit.
    let point = exponent.parse::<i32>().unwrap_or(0).saturating_add(1);
    if !(-MOST_ZEROS..=MOST_DIGITS).contains(&point) {
        return shortest;
    }
    let Ok(whole) = usize::try_from(point) else {
        return format!("{sign}0.{}{digits}", "0".repeat(point.unsigned_abs() as usize));
    };
    match digits.split_at_checked(whole) {
        Some(("", fraction)) => format!("{sign}0.{fraction}"),
        Some((whole, "")) => format!("{sign}{whole}.0"),
        Some((whole, fraction)) => format!("{sign}{whole}.{fraction}"),
        None => format!("{sign}{digits}{}.0", "0".repeat(whole - digits.len())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::Value;

    fn hash_of(json: &str) -> String {
        hash(&text(&serde_json::from_str::<Value>(json).unwrap()))
    }

    #[test]
    fn hashes_are_those_of_the_format() {
        assert_eq!(hash_of("{}"), "bf21a9e8fbc5a3846fb05b4fa0859e0917b2202f");
        let text = concat!(
            r#"{"nodes":{"alpha":{"roles":{"web":{"daemons":{"http":{"config":"/cfg/http.yaml","image":"web.v2","instances":2}}}}}},"#,
            r#""roles":{"web":{"template":"web/v1","version":"v2"}},"state":{"web":{"version":"v2"}},"vars":{"cluster":"demo"}}"#
        );
        assert_eq!(text.len(), 229);
        assert_eq!(hash_of(text), "ec354c56c0c53da0405464c09f90af59d60bc492");
        let other = text.replacen(r#"{"nodes""#, r#"{ "vars" : {"cluster":"d\u0065mo"}, "nodes""#, 1);
        assert_eq!(hash_of(&other), hash_of(text), "neither order nor layout counts");
    }

    #[test]
    fn numbers_have_one_text() {
        for (value, text) in [
            (1.0, "1.0"),
            (0.1, "0.1"),
            (-0.0, "-0.0"),
            (100_000.0, "100000.0"),
            (1e16, "10000000000000000.0"),
            (123_456_789_012_345_680_000.0, "123456789012345680000.0"),
            (1e21, "1e21"),
            (1e100, "1e100"),
            (1e-6, "0.000001"),
            (1e-7, "1e-7"),
            (-1.25e-7, "-1.25e-7"),
            (5e-324, "5e-324"),
            (0.30000000000000004, "0.30000000000000004"),
            (-12.5, "-12.5"),
            (f64::MAX, "1.7976931348623157e308"),
        ] {
            assert_eq!(float(value), text);
            assert_eq!(text.parse::<f64>().unwrap().to_bits(), value.to_bits());
        }
        let text_of = |text: &str| super::text(&serde_json::from_str::<Value>(text).unwrap());
        assert_eq!(
            text_of("[18446744073709551615, 18446744073709551616, -9223372036854775808, 1E2, 1.50]"),
            "[18446744073709551615,18446744073709552000.0,-9223372036854775808,100.0,1.5]"
        );
        assert_eq!(text_of(r#""\u00e9\/\n\u0001\u007f""#), "\"é/\\n\\u0001\u{7f}\"");
    }

    proptest::proptest! {
        #[test]
        fn numbers_read_back_as_they_were(bits in proptest::prelude::any::<u64>()) {
            let value = f64::from_bits(bits);
            if value.is_finite() {
                let text = float(value);
                let back: Value = serde_json::from_str(&text).unwrap();
                assert_eq!(back.as_f64().map(f64::to_bits), Some(bits), "{text}");
                assert!(text.contains(['.', 'e']), "{text} would be read as a whole number");
            }
        }
    }
}
