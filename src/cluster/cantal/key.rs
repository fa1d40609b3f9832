//! The key that identifies a time series: a set of labels such as `metric=rss`, `pid=42`.
//!
//! Keys are compared, hashed and sent in canonical form: a CBOR map from string to string, with label names
//! sorted bytewise. A key without labels is encoded as zero bytes.

use std::collections::BTreeMap;
use std::rc::Rc;

use minicbor::{Decoder, Encoder};

/// The set of labels that identifies a time series, stored in canonical CBOR form.
#[derive(Debug, Clone, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TimeSeriesKey(pub Rc<[u8]>);

impl TimeSeriesKey {
    /// Creates a key from labels in any order. If a label name is repeated, the last value wins.
    pub fn new(pairs: &[(&str, &str)]) -> TimeSeriesKey {
        let mut bytes = Vec::new();
        write(pairs, &mut bytes);
        TimeSeriesKey(bytes.into())
    }

    /// Returns the canonical CBOR encoding.
    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// Returns all labels as name-value pairs, sorted by name.
    pub fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        let mut rest = self.encoded_labels();
        std::iter::from_fn(move || {
            let (name, value) = (take_string(&mut rest)?, take_string(&mut rest)?);
            Some((std::str::from_utf8(name).ok()?, std::str::from_utf8(value).ok()?))
        })
    }

    /// Returns the value of the label `name`.
    pub fn get(&self, name: &str) -> Option<&str> {
        let mut rest = self.encoded_labels();
        while let (Some(label), Some(value)) = (take_string(&mut rest), take_string(&mut rest)) {
            if label == name.as_bytes() {
                return std::str::from_utf8(value).ok();
            }
        }
        None
    }

    /// Returns the encoded label names and values that follow the CBOR map header.
    fn encoded_labels(&self) -> &[u8] {
        if let Some((0xa0..0xb8, texts)) = self.0.split_first() {
            return texts;
        }
        let mut decoder = Decoder::new(&self.0);
        match decoder.map() {
            Ok(_) => self.0.get(decoder.position()..).unwrap_or_default(),
            Err(_) => &[],
        }
    }
}

/// Consumes one CBOR string from the front of `rest`. Queries scan the keys of all series and nearly all
/// strings are short, so short strings have a fast path.
fn take_string<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let (text, after) = match rest.split_first()? {
        (head @ 0x60..0x78, after) => after.split_at_checked(usize::from(head - 0x60))?,
        _ => {
            let mut decoder = Decoder::new(rest);
            (decoder.str().ok()?.as_bytes(), rest.get(decoder.position()..)?)
        }
    };
    *rest = after;
    Some(text)
}

impl serde::Serialize for TimeSeriesKey {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map(self.pairs())
    }
}

impl<'de> serde::Deserialize<'de> for TimeSeriesKey {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<TimeSeriesKey, D::Error> {
        let labels = BTreeMap::<String, String>::deserialize(deserializer)?;
        let pairs = labels.iter().map(|(name, value)| (name.as_str(), value.as_str()));
        Ok(TimeSeriesKey::new(&Vec::from_iter(pairs)))
    }
}

/// Replaces the contents of `bytes` with the canonical encoding of `pairs`.
pub fn write(pairs: &[(&str, &str)], bytes: &mut Vec<u8>) {
    bytes.clear();
    if pairs.is_empty() {
        return;
    }
    // Fast path: this runs on every scan, and nearly all callers pass labels that are already sorted.
    if !pairs.is_sorted_by(|a, b| a.0 < b.0) {
        let unique = pairs
            .iter()
            .enumerate()
            .filter(|(at, (name, _))| pairs.iter().skip(at + 1).all(|(other, _)| other != name));
        let mut sorted: Vec<_> = unique.map(|(_, pair)| *pair).collect();
        sorted.sort_unstable();
        return write(&sorted, bytes);
    }
    let mut encoder = Encoder::new(bytes);
    // Writing to a `Vec` cannot fail.
    let _ = encoder.map(pairs.len() as u64);
    for (name, value) in pairs {
        let _ = encoder.str(name).and_then(|e| e.str(value));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_sorted_cbor() {
        let key = TimeSeriesKey::new(&[("pid", "42"), ("metric", "x"), ("metric", "rss")]);
        assert_eq!(key.as_bytes(), b"\xa2\x66metric\x63rss\x63pid\x6242");
        assert_eq!(key, TimeSeriesKey::new(&[("metric", "rss"), ("pid", "42")]));
        assert_eq!((key.get("pid"), key.get("cgroup")), (Some("42"), None));
        assert_eq!(
            serde_json::to_string(&key).unwrap(),
            r#"{"metric":"rss","pid":"42"}"#
        );
        assert_eq!(TimeSeriesKey::new(&[]).as_bytes(), b"");
        assert_eq!(TimeSeriesKey::new(&[]).pairs().count(), 0);
    }

    #[test]
    fn supports_long_label_names_and_values() {
        let long = "x".repeat(300);
        for length in [0, 1, 23, 24, 255, 256, 300] {
            let value = &long[..length];
            let pairs = [("a", value), (value, "ä"), ("z", "")];
            let key = TimeSeriesKey::new(&pairs);
            assert_eq!((key.get("a"), key.get("z")), (Some(value), Some("")), "{length}");
            let mut sorted = pairs;
            sorted.sort_unstable();
            assert!(key.pairs().eq(sorted), "{length}");
        }
        // Malformed keys can only come from a history file written by another program.
        for damaged in [
            &b"\xa1"[..],
            b"\xa1\x61",
            b"\xa1\x61a\x62b",
            b"\xa1\x61a\x05",
            b"\xa1\x61a\x61\xff",
            b"a",
        ] {
            let key = TimeSeriesKey(damaged.into());
            assert_eq!((key.get("a"), key.pairs().count()), (None, 0), "{damaged:?}");
        }
    }
}
