//! Exports application histograms. The history stores each bucket as a separate series, and this module
//! combines them into one metric family.

use std::collections::BTreeMap;
use std::fmt::Write;

use super::Format;
use crate::cantal::history::{History, Key, Kind, View};
use crate::metrics::meta::{BOUND, SUM};

/// The buckets of one histogram as (upper bound, count), and the sum of all observed values.
type Buckets = (Vec<(f64, u64)>, f64);

/// The histograms of one `/metrics` response, indexed by name and then by labels.
#[derive(Default)]
pub struct Histograms(BTreeMap<String, BTreeMap<String, Buckets>>);

/// Returns `true` if a series with a bucket bound label has a matching sum series and is therefore part of a
/// histogram. The label alone is not enough, because any application may use it.
pub fn has_sum(key: &Key, history: &History) -> bool {
    let pairs = key
        .pairs()
        .map(|(name, value)| (name, if name == BOUND { SUM } else { value }));
    let sum = history.get(&pairs.collect::<Vec<_>>());
    sum.is_some_and(|sum| sum.kind() == Kind::Float)
}

impl Histograms {
    /// Adds one bucket or the sum of a histogram. `labels` must not include the bucket bound.
    pub fn add(&mut self, name: &str, labels: &str, bound: &str, view: &View<'_>) {
        let (value, _) = view.last();
        let family = self.0.entry(name.to_string()).or_default();
        let (counts, sum) = family.entry(labels.to_string()).or_default();
        match (bound.parse(), view.kind()) {
            (Ok(bound), Kind::Counter) => counts.push((bound, value)),
            (_, Kind::Float) if bound == SUM => *sum = f64::from_bits(value),
            _ => {}
        }
    }

    /// Appends all histograms to `text`, except those whose name collides with another metric family.
    pub fn print(mut self, text: &mut String, format: Format, is_taken: impl Fn(&str) -> bool) {
        for (name, family) in &mut self.0 {
            if ["", "_bucket", "_count", "_sum"]
                .iter()
                .any(|end| is_taken(&format!("{name}{end}")))
            {
                continue;
            }
            let _ = writeln!(
                text,
                "# HELP {name} Histogram published by an application.\n# TYPE {name} histogram"
            );
            for (labels, (counts, sum)) in family {
                counts.sort_by(|a, b| a.0.total_cmp(&b.0));
                let others = labels.trim_end_matches('}');
                let begin = if others.is_empty() {
                    "{".into()
                } else {
                    format!("{others},")
                };
                let mut all = 0u64;
                for (bound, count) in counts {
                    all = all.saturating_add(*count);
                    let bound = written(*bound, format);
                    let _ = writeln!(text, "{name}_bucket{begin}le=\"{bound}\"}} {all}");
                }
                let _ = writeln!(text, "{name}_sum{labels} {sum}\n{name}_count{labels} {all}");
            }
        }
    }
}

/// Formats a bucket bound. Bounds are label values and are compared as strings, so OpenMetrics prescribes one
/// spelling for each ("Canonical Numbers").
fn written(bound: f64, format: Format) -> String {
    if bound.is_infinite() {
        return if bound > 0.0 { "+Inf" } else { "-Inf" }.into();
    }
    let scientific = format!("{bound:e}");
    let parts = scientific.split_once('e');
    match (
        format,
        parts.and_then(|(digits, power)| Some((digits, power.parse::<i32>().ok()?))),
    ) {
        (Format::OpenMetrics, Some((digits, power))) if !(-4..6).contains(&power) => {
            format!("{digits}e{power:+03}")
        }
        (Format::OpenMetrics, _) if bound.fract() == 0.0 => format!("{bound}.0"),
        _ => bound.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cantal::history::tests::LIMITS;
    use crate::metrics::values::Value;

    #[test]
    fn bounds_are_canonical_in_openmetrics() {
        let all =
            "0.0 0.001 0.95 1.0 1.7 10.0 -2.0 1e-10 1e-05 0.0001 100000.0 1e+06 1.048576e+06 1e+100 +Inf";
        for text in all.split(' ') {
            assert_eq!(written(text.parse().unwrap(), Format::OpenMetrics), text);
        }
        assert_eq!(
            [1.0, 1e6].map(|bound| written(bound, Format::Text)),
            ["1", "1000000"]
        );
    }

    #[test]
    fn buckets_are_added_up_in_their_order() {
        let mut history = History::new(LIMITS);
        history.begin(1000);
        for (bound, value) in [
            ("10", Value::Counter(2)),
            ("+Inf", Value::Counter(1)),
            ("0.5", Value::Counter(4)),
            (SUM, Value::Float(31.5)),
        ] {
            history.record(&[(BOUND, bound), ("metric", "latency")], value);
        }
        // This series has no matching sum, so it is not a histogram.
        history.record(&[(BOUND, "10"), ("metric", "other")], Value::Counter(7));
        let (mut histograms, mut others) = (Histograms::default(), 0);
        for view in history.series() {
            match view.key().get(BOUND).filter(|_| has_sum(view.key(), &history)) {
                Some(bound) => histograms.add("latency", "{pid=\"7\"}", bound, &view),
                None => others += 1,
            }
        }
        let mut text = String::new();
        histograms.print(&mut text, Format::Text, |name| name == "taken");
        let expected = "# HELP latency Histogram published by an application.\n# TYPE latency histogram
latency_bucket{pid=\"7\",le=\"0.5\"} 4
latency_bucket{pid=\"7\",le=\"10\"} 6
latency_bucket{pid=\"7\",le=\"+Inf\"} 7
latency_sum{pid=\"7\"} 31.5
latency_count{pid=\"7\"} 7
";
        assert_eq!((text.as_str(), others), (expected, 1));
    }
}
