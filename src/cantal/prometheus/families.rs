//! Groups the samples of a `/metrics` response into metric families.
//!
//! Each family has exactly one type and each label appears once, so that an application with unusual metric
//! names cannot make the whole response invalid.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::ops::Range;

use super::Format;
use super::Type::{self, Counter, Gauge, Untyped};

/// The metric families of one `/metrics` response. The labels of all samples share one string, because there
/// may be 100,000 samples.
#[derive(Default)]
pub struct Families {
    places: BTreeMap<String, usize>,
    all: Vec<Family>,
    labels: String,
    /// Scratch buffer for [`write_labels`].
    names: Vec<Range<usize>>,
}

struct Family {
    kind: Type,
    /// Text of the `# HELP` line.
    about: String,
    lines: Vec<Line>,
}

struct Line {
    labels: Range<usize>,
    value: f64,
}

impl Families {
    /// Returns the index of the family `name`, creating it with the text `help` if necessary. Returns `None`
    /// if the family already exists with a different type.
    pub(super) fn place(&mut self, name: &str, kind: Type, about: &str) -> Option<usize> {
        // The `_total` suffix is added to counters when rendering, and gauges must not have it.
        let base = match kind {
            Untyped => name,
            _ => name.trim_end_matches("_total"),
        };
        let place = match self.places.get(base) {
            Some(place) => *place,
            None => {
                self.places.insert(base.to_string(), self.all.len());
                self.all.push(Family {
                    kind,
                    about: about.replace('\\', "\\\\").replace('\n', "\\n").replace('"', "'"),
                    lines: Vec::new(),
                });
                self.all.len() - 1
            }
        };
        (self.all.get(place)?.kind == kind).then_some(place)
    }

    /// Adds a sample to a family. If two samples have the same labels, the last one wins.
    pub fn add_line<'a>(
        &mut self,
        place: usize,
        labels: impl IntoIterator<Item = (&'a str, &'a str)>,
        value: f64,
    ) {
        let start = self.labels.len();
        write_labels(&mut self.labels, &mut self.names, labels);
        let labels = start..self.labels.len();
        if let Some(family) = self.all.get_mut(place) {
            family.lines.push(Line { labels, value });
        }
    }

    /// Returns `true` if a family called `name` exists.
    pub fn has(&self, name: &str) -> bool {
        self.places.contains_key(name)
    }

    /// Renders all families, sorted by name.
    pub fn print(&mut self, format: Format) -> String {
        let (places, all, labels) = (&self.places, &mut self.all, &self.labels);
        let labels = |line: &Line| labels.get(line.labels.clone()).unwrap_or_default();
        // Preallocate from an estimated length of name and value, to avoid copying while the string grows.
        let count: usize = all.iter().map(|family| family.lines.len() + 4).sum();
        let mut text = String::with_capacity(self.labels.len() + 48 * count);
        for (name, place) in places {
            // Skip `X_created` if `X` is a counter, because OpenMetrics would read it as the counter's
            // creation time.
            let counted = name.strip_suffix("_created").and_then(|name| places.get(name));
            if counted.is_some_and(|place| all.get(*place).is_some_and(|family| family.kind == Counter)) {
                continue;
            }
            let Some(Family { kind, about, lines }) =
                all.get_mut(*place).filter(|family| !family.lines.is_empty())
            else {
                continue;
            };
            let end = if *kind == Counter { "_total" } else { "" };
            let named = if format == Format::Text { end } else { "" };
            let _ = writeln!(text, "# HELP {name}{named} {about}");
            let _ = match (format, kind) {
                (Format::Text, Counter) => writeln!(text, "# TYPE {name}_total counter"),
                (_, Counter) => writeln!(text, "# TYPE {name} counter"),
                (_, Gauge) => writeln!(text, "# TYPE {name} gauge"),
                (Format::Text, Untyped) => writeln!(text, "# TYPE {name} untyped"),
                (_, Untyped) => writeln!(text, "# TYPE {name} unknown"),
            };
            lines.sort_by(|a, b| labels(a).cmp(labels(b)));
            for (at, line) in lines.iter().enumerate() {
                let own = labels(line);
                if lines.get(at + 1).is_some_and(|next| labels(next) == own) {
                    continue;
                }
                [name, end, own].iter().for_each(|part| text.push_str(part));
                write_value(&mut text, line.value);
            }
        }
        text
    }
}

/// Appends the sample value and a newline.
fn write_value(text: &mut String, value: f64) {
    /// Bound below which an `f64` represents every integer exactly.
    const EXACT: i64 = 1 << 53;
    let whole = value as i64;
    let _ = match value {
        f64::INFINITY => writeln!(text, " +Inf"),
        f64::NEG_INFINITY => writeln!(text, " -Inf"),
        // Most values are integers, which format several times faster than floats.
        _ if whole as f64 == value && (-EXACT..EXACT).contains(&whole) => writeln!(text, " {whole}"),
        _ => writeln!(text, " {value}"),
    };
}

/// Restricts a name to letters, digits and underscores. For example, `Active(anon)` becomes `Active_anon`.
pub fn clean(name: &str) -> Cow<'_, str> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || c == '_';
    if name.bytes().all(|byte| is_plain(byte.into())) {
        return name.trim_end_matches('_').into();
    }
    let all = name.replace(|c| !is_plain(c), "_");
    all.trim_end_matches('_').to_string().into()
}

/// Appends `{name="value",…}` to `text`, or nothing if there are no labels. `name_ranges` is a scratch buffer
/// for the positions of the label names in `text`.
pub fn write_labels<'a>(
    text: &mut String,
    known: &mut Vec<Range<usize>>,
    labels: impl IntoIterator<Item = (&'a str, &'a str)>,
) {
    known.clear();
    for (name, value) in labels {
        let name = clean(name);
        // Label names must be unique and start with a letter.
        let is_it = |place: &Range<usize>| text.get(place.clone()) == Some(&name);
        if !name.starts_with(|c: char| c.is_ascii_alphabetic()) || known.iter().any(is_it) {
            continue;
        }
        text.push(if known.is_empty() { '{' } else { ',' });
        known.push(text.len()..text.len() + name.len());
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
    if !known.is_empty() {
        text.push('}');
    }
}
