//! The format of the metrics metadata file `PREFIX.meta`. Each line describes one field of the binary file
//! `PREFIX.values`, in storage order.
//!
//! ```text
//! counter 8: {"group":"web","metric":"requests"}
//! level 8 signed: {"group":"web","metric":"queue"}
//! pad 40
//! state 64: {"state":"web.worker"}
//! histogram 40 0.01,0.1,1: {"group":"web","metric":"latency"}
//! ```

use std::collections::BTreeMap;
use std::fmt;

use serde_json::Value as Json;

/// Maximum size of the metadata text that is parsed.
pub const MAX_METADATA_BYTES: usize = 1 << 20;
/// Maximum number of fields in a metrics file.
pub const MAX_FIELDS: usize = 10_000;
/// Maximum number of bucket bounds in a histogram. The size of a histogram's JSON description (its labels) is
/// limited too, because the description is copied for every bucket.
const MAX_HISTOGRAM_BOUNDS: usize = 100;
const MAX_HISTOGRAM_DESCRIPTION_BYTES: usize = 1000;
/// The name of the label that identifies a histogram bucket. Its value is the bucket's upper bound, as in
/// Prometheus, or `SUM_LABEL_VALUE` for the sum of all observations.
pub const BUCKET_LABEL: &str = "le";
/// The value of `BUCKET_LABEL` for the field that holds the sum of all observations of a histogram.
pub const SUM_LABEL_VALUE: &str = "sum";

/// The type of a field in a metrics file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MetricFieldKind {
    /// A monotonically increasing counter, usually a `u64`.
    Counter,
    /// A signed gauge, usually an `i64`.
    Signed,
    /// An unsigned gauge, usually a `u64`.
    Unsigned,
    /// A floating-point gauge, either an `f64` or an `f32`.
    Float,
    /// A `u64` timestamp in milliseconds since the Unix epoch, followed by text up to the first NUL.
    State,
    /// Padding bytes.
    Pad,
    /// A field of an unrecognized type. Its bytes are skipped.
    Unknown,
}

/// The definition of one field of a metrics file.
#[derive(Debug, Clone, PartialEq)]
pub struct MetricFileField {
    pub kind: MetricFieldKind,
    /// The size of the field in the values file, in bytes.
    pub length: usize,
    /// The field's labels as JSON, exactly as they appear in the metadata file. Empty for padding.
    pub json: String,
}

impl MetricFileField {
    /// Returns whether [`super::values::decode`] can decode this field.
    pub fn is_readable(&self) -> bool {
        match self.kind {
            MetricFieldKind::Counter | MetricFieldKind::Signed | MetricFieldKind::Unsigned => {
                matches!(self.length, 1 | 2 | 4 | 8)
            }
            MetricFieldKind::Float => matches!(self.length, 4 | 8),
            MetricFieldKind::State => self.length >= 9,
            MetricFieldKind::Pad | MetricFieldKind::Unknown => false,
        }
    }
}

/// The error returned when a metrics metadata file is invalid. The whole file is rejected.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MetricsMetadataError {
    /// The 1-based line number, or 0 if the error applies to the whole file.
    pub line: usize,
    pub reason: &'static str,
}

impl fmt::Display for MetricsMetadataError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            0 => f.write_str(self.reason),
            line => write!(f, "line {line}: {}", self.reason),
        }
    }
}

impl std::error::Error for MetricsMetadataError {}

/// The labels that identify a metric, as name-value pairs. All client libraries write them sorted by name.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct MetricLabels(pub Vec<(String, String)>);

impl MetricLabels {
    /// Creates a label set with the two labels that nearly all metrics have: `group` and `metric`.
    pub fn new(group: &str, metric: &str) -> MetricLabels {
        let pair = |k: &str, v: &str| (k.to_string(), v.to_string());
        MetricLabels(vec![pair("group", group), pair("metric", metric)])
    }

    /// Returns the labels as a compact JSON object with sorted keys.
    pub fn to_json(&self) -> String {
        let mut pairs: Vec<_> = self.0.iter().collect();
        pairs.sort();
        let quoted = |text: &str| Json::String(text.to_string()).to_string();
        let members: Vec<String> = pairs
            .iter()
            .map(|(k, v)| format!("{}:{}", quoted(k), quoted(v)))
            .collect();
        format!("{{{}}}", members.join(","))
    }
}

/// Parses a metadata file. One invalid line rejects the whole file, because the offsets of all later fields
/// would be unknown.
pub fn parse(text: &str) -> Result<Vec<MetricFileField>, MetricsMetadataError> {
    let file_error = |reason| MetricsMetadataError { line: 0, reason };
    if text.len() > MAX_METADATA_BYTES {
        return Err(file_error(
            "the metrics metadata is larger than 1 MiB; publish fewer metrics or use shorter names",
        ));
    }
    match parse_truncating(text)? {
        (fields, false) => Ok(fields),
        (_, true) => Err(file_error("more than 10000 fields")),
    }
}

/// Parses a metadata file like [`parse`], but truncates oversized input instead of failing. Returns at most
/// `MAX_FIELDS` fields, and a flag that is true if any fields were dropped. Text longer than
/// `MAX_METADATA_BYTES` is cut after the last complete line within the limit.
pub fn parse_truncating(text: &str) -> Result<(Vec<MetricFileField>, bool), MetricsMetadataError> {
    // Search the bytes, because the limit may fall inside a multi-byte character.
    let head = text
        .as_bytes()
        .get(..MAX_METADATA_BYTES)
        .filter(|_| text.len() > MAX_METADATA_BYTES);
    let last_newline = head.and_then(|head| head.iter().rposition(|byte| *byte == b'\n'));
    let (text, is_truncated) = match last_newline.and_then(|end| text.get(..end)) {
        Some(lines) => (lines, true),
        None => (text, false),
    };
    let mut fields = Vec::new();
    for (index, line) in text.lines().enumerate() {
        let line_error = |reason| MetricsMetadataError {
            line: index + 1,
            reason,
        };
        let (field, parameter) = parse_line(line.trim()).map_err(line_error)?;
        match expand_histogram(&field, parameter) {
            Some(buckets) => fields.extend(buckets),
            None => fields.push(field),
        }
        if fields.len() > MAX_FIELDS {
            fields.truncate(MAX_FIELDS);
            return Ok((fields, true));
        }
    }
    Ok((fields, is_truncated))
}

/// Parses one metadata line. Returns the field and, for a histogram, its comma-separated bucket bounds.
fn parse_line(line: &str) -> Result<(MetricFileField, &str), &'static str> {
    let (left, right) = match line.split_once(':') {
        Some((left, right)) => (left, Some(right)),
        None => (line, None),
    };
    let mut words = left.trim_end().split(' ');
    let word = words.next().unwrap_or_default();
    let limit = match word {
        "counter" | "level" => 255,
        _ => 65_535,
    };
    let length = words
        .next()
        .filter(|w| w.bytes().all(|b| b.is_ascii_digit()))
        .and_then(|w| w.parse::<usize>().ok())
        .filter(|n| *n <= limit)
        .ok_or("invalid field length")?;
    let parameter = words.next();
    let kind = parse_kind(word, parameter)?;
    let json = match (kind, right) {
        (MetricFieldKind::Pad, _) => String::new(),
        (_, None) => return Err("missing field description"),
        (_, Some(json)) => validate_description(json.trim())?,
    };
    let bounds = parameter.filter(|_| word == "histogram").unwrap_or_default();
    Ok((MetricFileField { kind, length, json }, bounds))
}

/// Expands a histogram into one counter per bucket and one field for the sum of all observations. Buckets are
/// not cumulative, and the last bucket counts the observations above the highest bound.
///
/// Returns `None` if the field is not a histogram in a supported format.
fn expand_histogram(histogram: &MetricFileField, bounds: &str) -> Option<Vec<MetricFileField>> {
    let bounds: Option<Vec<f64>> = bounds.split(',').map(|bound| bound.parse().ok()).collect();
    let bounds = bounds?;
    let are_sorted = bounds.is_sorted_by(|a, b| a < b) && bounds.iter().all(|bound| bound.is_finite());
    let fits =
        bounds.len() <= MAX_HISTOGRAM_BOUNDS && histogram.json.len() <= MAX_HISTOGRAM_DESCRIPTION_BYTES;
    if !are_sorted || !fits || histogram.length != 8 * (bounds.len() + 2) {
        return None;
    }
    let labels: BTreeMap<String, String> = serde_json::from_str(&histogram.json).ok()?;
    let field = |bound: String| {
        let kind = if bound == SUM_LABEL_VALUE {
            MetricFieldKind::Float
        } else {
            MetricFieldKind::Counter
        };
        let mut labels = labels.clone();
        labels.insert(BUCKET_LABEL.into(), bound);
        let json = MetricLabels(labels.into_iter().collect()).to_json();
        MetricFileField {
            kind,
            length: 8,
            json,
        }
    };
    let names = bounds.iter().map(f64::to_string);
    Some(
        names
            .chain(["+Inf".into(), SUM_LABEL_VALUE.into()])
            .map(field)
            .collect(),
    )
}

fn parse_kind(word: &str, parameter: Option<&str>) -> Result<MetricFieldKind, &'static str> {
    Ok(match (word, parameter) {
        ("counter", _) => MetricFieldKind::Counter,
        ("level", Some("signed")) => MetricFieldKind::Signed,
        ("level", Some("unsigned")) => MetricFieldKind::Unsigned,
        ("level", Some("float")) => MetricFieldKind::Float,
        ("level", _) => {
            return Err(
                "the type of a `level` (gauge) metric must be signed, unsigned or float; \
            fix the program that writes this file",
            );
        }
        ("state", _) => MetricFieldKind::State,
        ("pad", _) => MetricFieldKind::Pad,
        _ => MetricFieldKind::Unknown,
    })
}

/// Checks that a field description is valid JSON. Any JSON value is accepted, and serde_json limits the
/// nesting depth to 128.
fn validate_description(json: &str) -> Result<String, &'static str> {
    serde_json::from_str::<serde::de::IgnoredAny>(json)
        .map(|_| json.to_string())
        .map_err(|_| "the metric's description is not valid JSON; fix the program that writes this file")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn kinds(text: &str) -> Vec<(MetricFieldKind, usize)> {
        parse(text).unwrap().iter().map(|f| (f.kind, f.length)).collect()
    }

    #[test]
    fn parses_example_metadata() {
        let text = "counter 8: {\"group\": \"web\", \"metric\": \"requests\"}\r\n  level 8 signed: {}\nlevel 8 float : 5\npad 40 x\nstate 64: {\"state\":\"a:b\"}";
        assert_eq!(
            kinds(text),
            [
                (MetricFieldKind::Counter, 8),
                (MetricFieldKind::Signed, 8),
                (MetricFieldKind::Float, 8),
                (MetricFieldKind::Pad, 40),
                (MetricFieldKind::State, 64)
            ]
        );
        assert_eq!(parse(text).unwrap()[4].json, "{\"state\":\"a:b\"}");
        assert_eq!(kinds(""), []);
    }

    #[test]
    fn invalid_line_rejects_whole_file() {
        for (text, line) in [
            ("counter 8: {}\n\ncounter 8: {}", 2),
            ("counter  8: {}", 1),
            ("level 8: {}", 1),
            ("counter 8", 1),
            ("counter 300: {}", 1),
            ("pad 70000", 1),
            ("counter +8: {}", 1),
            ("counter 8: {", 1),
            ("histo 16", 1),
        ] {
            assert_eq!(parse(text).unwrap_err().line, line, "{text:?}");
        }
        assert_eq!(kinds("histo 16: {}"), [(MetricFieldKind::Unknown, 16)]);
    }

    #[test]
    fn expands_histogram_into_buckets_and_sum() {
        let fields = parse("histogram 32 0.5,10: {\"metric\":\"x\"}\ncounter 8: {}").unwrap();
        let expanded: Vec<_> = fields.iter().map(|field| (field.kind, &*field.json)).collect();
        assert_eq!(
            expanded,
            [
                (MetricFieldKind::Counter, r#"{"le":"0.5","metric":"x"}"#),
                (MetricFieldKind::Counter, r#"{"le":"10","metric":"x"}"#),
                (MetricFieldKind::Counter, r#"{"le":"+Inf","metric":"x"}"#),
                (MetricFieldKind::Float, r#"{"le":"sum","metric":"x"}"#),
                (MetricFieldKind::Counter, "{}"),
            ]
        );
        // A malformed histogram is skipped like a field of an unknown type.
        for line in [
            "histogram 32: {}",
            "histogram 24 1,2: {}",
            "histogram 32 2,1: {}",
            "histogram 32 1,inf: {}",
        ] {
            assert_eq!(kinds(line).len(), 1, "{line}");
            assert_eq!(kinds(line)[0].0, MetricFieldKind::Unknown, "{line}");
        }
    }

    #[test]
    fn rejects_or_truncates_oversized_metadata() {
        assert!(parse(&"pad 8\n".repeat(MAX_FIELDS + 1)).is_err());
        assert!(parse(&" ".repeat(MAX_METADATA_BYTES + 1)).is_err());
        let first =
            |text: &str| parse_truncating(text).map(|(fields, is_truncated)| (fields.len(), is_truncated));
        assert_eq!(first(&"pad 8\n".repeat(MAX_FIELDS)), Ok((MAX_FIELDS, false)));
        assert_eq!(first(&"pad 8\n".repeat(MAX_FIELDS + 1)), Ok((MAX_FIELDS, true)));
        let long = format!("pad 8 {}\n", "x".repeat(1017));
        assert_eq!(first(&long.repeat(2000)), Ok((1024, true)));
    }

    #[test]
    fn descriptions_are_sorted_and_quoted() {
        let description = MetricLabels::new("processes.a.\"b\"", "started");
        assert_eq!(
            description.to_json(),
            r#"{"group":"processes.a.\"b\"","metric":"started"}"#
        );
    }

    proptest! {
        #[test]
        fn parser_never_panics(text in "(counter|level|state|pad|x| |:|8|64|signed|\\{\\}|\"|\n|\\PC){0,40}") {
            let _ = parse(&text);
        }
    }

    #[test]
    fn truncates_when_the_limit_is_inside_a_character() {
        let line = format!("pad 8 x{}\n", "é".repeat(496));
        let text = line.repeat(2000);
        assert!(!text.is_char_boundary(MAX_METADATA_BYTES));
        let (fields, is_truncated) = parse_truncating(&text).unwrap();
        assert_eq!(
            (fields.len(), is_truncated),
            (MAX_METADATA_BYTES / line.len(), true)
        );
    }
}
