//! Lists the available metrics and their label names, so that clients can build queries.

use std::collections::{BTreeMap, BTreeSet};

use serde_derive::Serialize;

use super::descriptions::describe;
use crate::history::{MetricHistory, SampleNumericType};

/// Summary of all series that have the same metric name.
#[derive(Debug, Default, PartialEq, Serialize)]
pub struct MetricNameSeriesSummary {
    /// Description of a built-in metric. Application metrics have none.
    #[serde(skip_serializing_if = "Option::is_none")]
    about: Option<&'static str>,
    /// Whether the metric is a counter, which is best displayed as a per-second rate.
    is_counted: bool,
    /// Number of series.
    series: usize,
    /// Names of the labels, other than `metric`, that distinguish the series.
    names: BTreeSet<String>,
}

/// Returns a summary of each metric that was recorded in the last hour, by metric name.
pub fn list_metrics(history: &MetricHistory) -> BTreeMap<String, MetricNameSeriesSummary> {
    let mut summaries: BTreeMap<String, MetricNameSeriesSummary> = BTreeMap::new();
    for view in history.series() {
        let key = view.key();
        // Applications may publish values without a `metric` label.
        let Some(name) = key.get("metric") else { continue };
        let metric = summaries.entry(name.into()).or_default();
        // An application metric may have the same name as a built-in metric.
        let is_application_metric = key.get("group").is_some() || key.get("state").is_some();
        metric.about = metric
            .about
            .or_else(|| describe(name).filter(|_| !is_application_metric));
        metric.is_counted |= view.kind() == SampleNumericType::Counter;
        metric.series += 1;
        let names = key.pairs().map(|(name, _)| name).filter(|name| *name != "metric");
        metric.names.extend(names.map(String::from));
        if let Some(owner) = view.owner() {
            metric
                .names
                .extend(owner.labels().map(|(name, _)| name.to_string()));
        }
    }
    summaries
}

#[cfg(test)]
mod tests {
    use common::metrics::values::MetricValue;
    use sys::time::MonotonicTime;

    use super::*;
    use crate::history::tests::LIMITS;

    #[test]
    fn lists_metrics_by_name() {
        let mut history = MetricHistory::new(LIMITS);
        history.begin_scan(MonotonicTime::from_millis(0));
        history.record(&[("metric", "bytes"), ("device", "a")], MetricValue::Counter(5));
        history.record(
            &[("metric", "bytes"), ("device", "b"), ("pid", "1")],
            MetricValue::Counter(5),
        );
        history.record(&[("metric", "load")], MetricValue::Float(0.5));
        let json = serde_json::to_string(&list_metrics(&history)).unwrap();
        let bytes = r#""bytes":{"is_counted":true,"series":2,"names":["device","pid"]}"#;
        assert_eq!(
            json,
            format!(r#"{{{bytes},"load":{{"is_counted":false,"series":1,"names":[]}}}}"#)
        );
    }
}
