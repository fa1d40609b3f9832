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

use rustc_serialize::hex::ToHex;
use serde::Serialize;
use serde_json::ser::{Formatter, Serializer};
use sha1::{Digest, Sha1};

/// The maximum number of digits before the decimal point in a float that is written without an exponent.
const MAX_INTEGER_DIGITS: i32 = 21;
/// The maximum number of leading zeros after the decimal point in a float that is written without an
/// exponent.
const MAX_LEADING_ZEROS: i32 = 5;

/// Returns the SHA-1 hash of canonical JSON as 40 lowercase hexadecimal digits.
pub fn hash(text: &str) -> String {
    Sha1::digest(text).to_hex()
}

/// Serializes `value` as canonical JSON. Infinity and NaN become null, because JSON cannot represent them.
pub fn to_json(value: &impl Serialize) -> String {
    let mut out = Vec::new();
    // Serialization fails only if the writer or a map fails, which cannot happen here.
    let _ = value.serialize(&mut Serializer::with_formatter(&mut out, CanonicalJsonFormatter));
    String::from_utf8(out).unwrap_or_default()
}

struct CanonicalJsonFormatter;

impl Formatter for CanonicalJsonFormatter {
    fn write_f64<W: ?Sized + io::Write>(&mut self, writer: &mut W, value: f64) -> io::Result<()> {
        writer.write_all(format_float(value).as_bytes())
    }
}

/// Formats a finite float in canonical form.
pub fn format_float(value: f64) -> String {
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
    if !(-MAX_LEADING_ZEROS..=MAX_INTEGER_DIGITS).contains(&point) {
        return shortest;
    }
    let Ok(integer_len) = usize::try_from(point) else {
        return format!("{sign}0.{}{digits}", "0".repeat(point.unsigned_abs() as usize));
    };
    match digits.split_at_checked(integer_len) {
        Some(("", fraction)) => format!("{sign}0.{fraction}"),
        Some((integer_len, "")) => format!("{sign}{integer_len}.0"),
        Some((integer_len, fraction)) => format!("{sign}{integer_len}.{fraction}"),
        None => format!("{sign}{digits}{}.0", "0".repeat(integer_len - digits.len())),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;

    fn hash_of(json: &str) -> String {
        hash(&to_json(&serde_json::from_str::<Value>(json).unwrap()))
    }

    #[test]
    fn hashes_match_reference_values() {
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
    fn numbers_have_canonical_format() {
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
            assert_eq!(format_float(value), text);
            assert_eq!(text.parse::<f64>().unwrap().to_bits(), value.to_bits());
        }
        let canonicalize = |text: &str| super::to_json(&serde_json::from_str::<Value>(text).unwrap());
        assert_eq!(
            canonicalize("[18446744073709551615, 18446744073709551616, -9223372036854775808, 1E2, 1.50]"),
            "[18446744073709551615,18446744073709552000.0,-9223372036854775808,100.0,1.5]"
        );
        assert_eq!(
            canonicalize(r#""\u00e9\/\n\u0001\u007f""#),
            "\"é/\\n\\u0001\u{7f}\""
        );
    }

    proptest::proptest! {
        #[test]
        fn floats_round_trip(bits in proptest::prelude::any::<u64>()) {
            let value = f64::from_bits(bits);
            if value.is_finite() {
                let text = format_float(value);
                let parsed: Value = serde_json::from_str(&text).unwrap();
                assert_eq!(parsed.as_f64().map(f64::to_bits), Some(bits), "{text}");
                assert!(text.contains(['.', 'e']), "{text} would be read as a whole number");
            }
        }
    }
}
