//! Groups the samples of a `/metrics` response into metric families.
//!
//! The module ensures that each family has exactly one type, and that each label name appears only once per
//! sample. An application with unusual metric names therefore cannot make the whole response invalid.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::ops::Range;

use super::ExpositionFormat;
use super::PrometheusMetricType::{self, Counter, Gauge, Untyped};

/// The metric families of one Prometheus `/metrics` response. There may be 100,000 samples, so the labels of
/// all samples are stored in one string to save allocations.
#[derive(Default)]
pub struct MetricFamilies {
    index_by_name: BTreeMap<String, usize>,
    families: Vec<MetricFamily>,
    labels: String,
    /// Scratch buffer for [`write_labels`].
    names: Vec<Range<usize>>,
}

struct MetricFamily {
    kind: PrometheusMetricType,
    /// Text of the `# HELP` line.
    help: String,
    lines: Vec<MetricSampleLine>,
}

struct MetricSampleLine {
    labels: Range<usize>,
    value: f64,
}

impl MetricFamilies {
    /// Returns the index of the family `name`, creating it with the text `help` if necessary. Returns `None`
    /// if the family already exists with a different type.
    pub(super) fn get_or_insert(
        &mut self,
        name: &str,
        kind: PrometheusMetricType,
        help: &str,
    ) -> Option<usize> {
        // Strip the `_total` suffix from the family name. Counters get the suffix back when they are
        // rendered, and gauges must not have it.
        let base = match kind {
            Untyped => name,
            _ => name.trim_end_matches("_total"),
        };
        let index = match self.index_by_name.get(base) {
            Some(index) => *index,
            None => {
                self.index_by_name.insert(base.to_string(), self.families.len());
                self.families.push(MetricFamily {
                    kind,
                    help: help.replace('\\', "\\\\").replace('\n', "\\n").replace('"', "'"),
                    lines: Vec::new(),
                });
                self.families.len() - 1
            }
        };
        (self.families.get(index)?.kind == kind).then_some(index)
    }

    /// Adds a sample to a family. If two samples have the same labels, the last one wins.
    pub fn add_line<'a>(
        &mut self,
        index: usize,
        labels: impl IntoIterator<Item = (&'a str, &'a str)>,
        value: f64,
    ) {
        let start = self.labels.len();
        write_labels(&mut self.labels, &mut self.names, labels);
        let labels = start..self.labels.len();
        if let Some(family) = self.families.get_mut(index) {
            family.lines.push(MetricSampleLine { labels, value });
        }
    }

    /// Returns `true` if a family called `name` exists.
    pub fn has(&self, name: &str) -> bool {
        self.index_by_name.contains_key(name)
    }

    /// Renders all families, sorted by name.
    pub fn render(&mut self, format: ExpositionFormat) -> String {
        let (index_by_name, all, labels) = (&self.index_by_name, &mut self.families, &self.labels);
        let labels = |line: &MetricSampleLine| labels.get(line.labels.clone()).unwrap_or_default();
        // Preallocate from an estimated length of name and value, to avoid copying while the string grows.
        let count: usize = all.iter().map(|family| family.lines.len() + 4).sum();
        let mut text = String::with_capacity(self.labels.len() + 48 * count);
        for (name, index) in index_by_name {
            // Skip `X_created` if `X` is a counter, because OpenMetrics would read it as the counter's
            // creation time.
            let base_family = name
                .strip_suffix("_created")
                .and_then(|name| index_by_name.get(name));
            if base_family.is_some_and(|index| all.get(*index).is_some_and(|family| family.kind == Counter)) {
                continue;
            }
            let Some(MetricFamily { kind, help, lines }) =
                all.get_mut(*index).filter(|family| !family.lines.is_empty())
            else {
                continue;
            };
            let suffix = if *kind == Counter { "_total" } else { "" };
            let help_suffix = if format == ExpositionFormat::Text {
                suffix
            } else {
                ""
            };
            let _ = writeln!(text, "# HELP {name}{help_suffix} {help}");
            let _ = match (format, kind) {
                (ExpositionFormat::Text, Counter) => writeln!(text, "# TYPE {name}_total counter"),
                (_, Counter) => writeln!(text, "# TYPE {name} counter"),
                (_, Gauge) => writeln!(text, "# TYPE {name} gauge"),
                (ExpositionFormat::Text, Untyped) => writeln!(text, "# TYPE {name} untyped"),
                (_, Untyped) => writeln!(text, "# TYPE {name} unknown"),
            };
            lines.sort_by(|a, b| labels(a).cmp(labels(b)));
            for (at, line) in lines.iter().enumerate() {
                let line_labels = labels(line);
                if lines.get(at + 1).is_some_and(|next| labels(next) == line_labels) {
                    continue;
                }
                [name, suffix, line_labels]
                    .iter()
                    .for_each(|part| text.push_str(part));
                write_value(&mut text, line.value);
            }
        }
        text
    }
}

/// Appends the sample value and a newline.
fn write_value(text: &mut String, value: f64) {
    /// Bound below which an `f64` represents every integer exactly.
    const MAX_EXACT_INTEGER: i64 = 1 << 53;
    let integer = value as i64;
    let _ = match value {
        f64::INFINITY => writeln!(text, " +Inf"),
        f64::NEG_INFINITY => writeln!(text, " -Inf"),
        // Most values are integers, which format several times faster than floats.
        _ if integer as f64 == value && (-MAX_EXACT_INTEGER..MAX_EXACT_INTEGER).contains(&integer) => {
            writeln!(text, " {integer}")
        }
        _ => writeln!(text, " {value}"),
    };
}

/// Restricts a name to letters, digits and underscores. For example, `Active(anon)` becomes `Active_anon`.
pub fn sanitize_name(name: &str) -> Cow<'_, str> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || c == '_';
    if name.bytes().all(|byte| is_plain(byte.into())) {
        return name.trim_end_matches('_').into();
    }
    let replaced = name.replace(|c| !is_plain(c), "_");
    replaced.trim_end_matches('_').to_string().into()
}

/// Appends `{name="value",…}` to `text`, or nothing if there are no labels. `name_ranges` is a scratch buffer
/// for the positions of the label names in `text`.
pub fn write_labels<'a>(
    text: &mut String,
    name_ranges: &mut Vec<Range<usize>>,
    labels: impl IntoIterator<Item = (&'a str, &'a str)>,
) {
    name_ranges.clear();
    for (name, value) in labels {
        let name = sanitize_name(name);
        // Label names must be unique and start with a letter.
        let is_same_name = |range: &Range<usize>| text.get(range.clone()) == Some(&name);
        if !name.starts_with(|c: char| c.is_ascii_alphabetic()) || name_ranges.iter().any(is_same_name) {
            continue;
        }
        text.push(if name_ranges.is_empty() { '{' } else { ',' });
        name_ranges.push(text.len()..text.len() + name.len());
        text.push_str(&name);
        text.push_str("=\"");
        if value.bytes().any(|byte| matches!(byte, b'\\' | b'"' | b'\n')) {
            text.push_str(
                &value
                    .replace('\\', "\\\\")
                    .replace('"', "\\\"")
                    .replace('\n', "\\n"),
            );
        } else {
            text.push_str(value);
        }
        text.push('"');
    }
    if !name_ranges.is_empty() {
        text.push('}');
    }
}
