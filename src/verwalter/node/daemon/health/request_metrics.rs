//! Defines the metrics of an application's HTTP responses within the daemon's metric files.

use common::metrics::meta::{BUCKET_LABEL, MetricFieldKind, SUM_LABEL_VALUE};
use common::metrics::{MetricsWriter, PublishedMetricSpec};

use crate::probes::responses::{DURATION_BOUNDS_SECS, ResponseCounts};

const STATUS_CLASSES: [&str; 5] = ["1xx", "2xx", "3xx", "4xx", "5xx"];
/// The histogram also has an unbounded bucket and a sum.
pub const METRICS_PER_APPLICATION: usize = STATUS_CLASSES.len() + DURATION_BOUNDS_SECS.len() + 2;

pub fn specs(application: &str) -> Vec<PublishedMetricSpec> {
    let counter = |metric: &str, label: &str, value: &str| {
        let mut spec = PublishedMetricSpec::counter("proxy", metric);
        spec.description.0.extend([
            ("application".into(), application.into()),
            (label.into(), value.into()),
        ]);
        spec
    };
    let bucket = |bound: &str| counter("duration_seconds", BUCKET_LABEL, bound);
    let mut specs = Vec::from(STATUS_CLASSES.map(|class| counter("responses", "status", class)));
    specs.extend(DURATION_BOUNDS_SECS.map(|bound| bucket(&bound.to_string())));
    specs.push(bucket("+Inf"));
    specs.push(PublishedMetricSpec {
        kind: MetricFieldKind::Float,
        ..bucket(SUM_LABEL_VALUE)
    });
    specs
}

/// Adds `counts` to the metrics that start at `first_index`.
pub fn add(writer: &MetricsWriter, first_index: usize, counts: &ResponseCounts) {
    for (index, count) in (first_index..).zip(counts.by_status_class.iter().chain(&counts.by_duration)) {
        writer.add(index, *count);
    }
    writer.add_float(
        first_index + METRICS_PER_APPLICATION - 1,
        counts.duration_sum_secs,
    );
}
