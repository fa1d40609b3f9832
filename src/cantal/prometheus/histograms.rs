//! Exports application histograms. The history stores each bucket as a separate series, and this module
//! combines them into one metric family.

use std::collections::BTreeMap;
use std::fmt::Write;

use common::metrics::meta::{BUCKET_LABEL, SUM_LABEL_VALUE};

use super::ExpositionFormat;
use crate::history::{MetricHistory, SampleNumericType, TimeSeriesKey, TimeSeriesView};

/// The buckets of one histogram as (upper bound, count), and the sum of all observed values.
type HistogramBuckets = (Vec<(f64, u64)>, f64);

/// The histograms of one `/metrics` response, indexed by name and then by labels.
#[derive(Default)]
pub struct HistogramFamilies(BTreeMap<String, BTreeMap<String, HistogramBuckets>>);

/// Returns `true` if the series `key` is a bucket of a histogram, which is the case if `history` also
/// contains that histogram's sum series. The label with the bucket's upper bound is not enough evidence,
/// because any application may use a label of that name.
pub fn has_sum(key: &TimeSeriesKey, history: &MetricHistory) -> bool {
    let pairs = key.pairs().map(|(name, value)| {
        (
            name,
            if name == BUCKET_LABEL {
                SUM_LABEL_VALUE
            } else {
                value
            },
        )
    });
    let sum = history.get(&pairs.collect::<Vec<_>>());
    sum.is_some_and(|sum| sum.kind() == SampleNumericType::Float)
}

impl HistogramFamilies {
    /// Adds one bucket or the sum of a histogram. `labels` must not include the bucket bound.
    pub fn add(&mut self, name: &str, labels: &str, bound: &str, view: &TimeSeriesView<'_>) {
        let (value, _) = view.last();
        let family = self.0.entry(name.to_string()).or_default();
        let (counts, sum) = family.entry(labels.to_string()).or_default();
        match (bound.parse(), view.kind()) {
            (Ok(bound), SampleNumericType::Counter) => counts.push((bound, value)),
            (_, SampleNumericType::Float) if bound == SUM_LABEL_VALUE => *sum = f64::from_bits(value),
            _ => {}
        }
    }

    /// Appends all histograms to `text`, except those whose name collides with another metric family.
    pub fn render(mut self, text: &mut String, format: ExpositionFormat, is_taken: impl Fn(&str) -> bool) {
        for (name, family) in &mut self.0 {
            if ["", "_bucket", "_count", "_sum"]
                .iter()
                .any(|suffix| is_taken(&format!("{name}{suffix}")))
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
                let label_prefix = if others.is_empty() {
                    "{".into()
                } else {
                    format!("{others},")
                };
                let mut cumulative = 0u64;
                for (bound, count) in counts {
                    cumulative = cumulative.saturating_add(*count);
                    let bound = format_bound(*bound, format);
                    let _ = writeln!(text, "{name}_bucket{label_prefix}le=\"{bound}\"}} {cumulative}");
                }
                let _ = writeln!(
                    text,
                    "{name}_sum{labels} {sum}\n{name}_count{labels} {cumulative}"
                );
            }
        }
    }
}

/// Formats the upper bound of a histogram bucket. Bounds are label values and are compared as strings, so the
/// OpenMetrics specification prescribes one spelling for each number (section "Canonical Numbers").
fn format_bound(bound: f64, format: ExpositionFormat) -> String {
    if bound.is_infinite() {
        return if bound > 0.0 { "+Inf" } else { "-Inf" }.into();
    }
    let scientific = format!("{bound:e}");
    let parts = scientific.split_once('e');
    match (
        format,
        parts.and_then(|(digits, power)| Some((digits, power.parse::<i32>().ok()?))),
    ) {
        (ExpositionFormat::OpenMetrics, Some((digits, power))) if !(-4..6).contains(&power) => {
            format!("{digits}e{power:+03}")
        }
        (ExpositionFormat::OpenMetrics, _) if bound.fract() == 0.0 => format!("{bound}.0"),
        _ => bound.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use common::metrics::values::MetricValue;
    use sys::time::MonotonicTime;

    use super::*;
    use crate::history::tests::LIMITS;

    #[test]
    fn bounds_are_canonical_in_openmetrics() {
        let all =
            "0.0 0.001 0.95 1.0 1.7 10.0 -2.0 1e-10 1e-05 0.0001 100000.0 1e+06 1.048576e+06 1e+100 +Inf";
        for text in all.split(' ') {
            assert_eq!(
                format_bound(text.parse().unwrap(), ExpositionFormat::OpenMetrics),
                text
            );
        }
        assert_eq!(
            [1.0, 1e6].map(|bound| format_bound(bound, ExpositionFormat::Text)),
            ["1", "1000000"]
        );
    }

    #[test]
    fn buckets_are_sorted_and_cumulative() {
        let mut history = MetricHistory::new(LIMITS);
        history.begin_scan(MonotonicTime::from_millis(1000));
        for (bound, value) in [
            ("10", MetricValue::Counter(2)),
            ("+Inf", MetricValue::Counter(1)),
            ("0.5", MetricValue::Counter(4)),
            (SUM_LABEL_VALUE, MetricValue::Float(31.5)),
        ] {
            history.record(&[(BUCKET_LABEL, bound), ("metric", "latency")], value);
        }
        // This series has a bucket label but no matching sum series, so it is not part of a histogram.
        history.record(
            &[(BUCKET_LABEL, "10"), ("metric", "other")],
            MetricValue::Counter(7),
        );
        let (mut histograms, mut others) = (HistogramFamilies::default(), 0);
        for view in history.series() {
            match view
                .key()
                .get(BUCKET_LABEL)
                .filter(|_| has_sum(view.key(), &history))
            {
                Some(bound) => histograms.add("latency", "{pid=\"7\"}", bound, &view),
                None => others += 1,
            }
        }
        let mut text = String::new();
        histograms.render(&mut text, ExpositionFormat::Text, |name| name == "taken");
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
