//! Evaluates the rules in `alerts.yaml` against the metric history.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cluster::ClockReading;
use common::config::suggest::closest;
use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;

use super::config::AlertRule;
use super::{AlertEvaluationResult, MonitoringAlert, format_rounded};
use crate::history::{MetricHistory, RELEASE_LABEL, TimeSeriesKey, TimeSeriesView, label_values};
use crate::query::{MetricSampleValue, described_metrics};

/// Number of recent scans over which the rate of a counter is computed.
const RATE_WINDOW_SCANS: usize = 6;
/// A time series is treated as no longer existing if its latest sample is more than this many metric scans
/// old.
const MAX_SAMPLE_AGE_SCANS: u64 = 5;
/// Upper limit on the time for which a value must be healthy before its alert is resolved. The actual delay
/// is the rule's `after` duration or this limit, whichever is shorter.
const MAX_RESOLVE_DELAY: Duration = Duration::from_secs(300);

/// Minimum time for which a series must be missing before an alert fires. The agent needs several scans to
/// discover all series.
const MIN_MISSING_DURATION: Duration = Duration::from_secs(20);

/// An alert rule that matches no series in the history.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnmatchedAlertRule {
    pub rule: String,
    /// An explanation of why no series matches.
    pub text: String,
}

/// Evaluates `rules` against the latest values in `history`.
pub fn evaluate(
    rules: &BTreeMap<String, AlertRule>,
    history: &MetricHistory,
    now: ClockReading,
) -> AlertEvaluationResult {
    let mut evaluation = AlertEvaluationResult::default();
    let mut missing: BTreeMap<_, _> = rules.iter().filter(|(_, rule)| rule.missing).collect();
    for view in history
        .series()
        .filter(|view| view.last().1 <= MAX_SAMPLE_AGE_SCANS)
    {
        let key = view.key();
        let Some(metric) = key.get("metric") else { continue };
        for (name, rule) in rules.iter().filter(|(_, rule)| rule.metric == metric) {
            if !rule.matches_labels(&view) {
                // The alert of a release is resolved when another release reports the metric.
                if rule.with.contains_key(RELEASE_LABEL) {
                    evaluation
                        .reported
                        .extend(program_key(key).map(|program| (name.clone(), program)));
                }
                continue;
            }
            missing.remove(name);
            let Some(value) = rule.value(&view, history, now) else {
                continue;
            };
            let program = program_key(key);
            evaluation
                .reported
                .extend(program.clone().map(|program| (name.clone(), program)));
            if rule.is_violated_by(value) {
                let text = format!("{} is {}", format_labels(key), format_rounded(value));
                evaluation.triggered.push(MonitoringAlert {
                    fire_after: Duration::from_millis(rule.after),
                    resolve_after: Duration::from_millis(rule.after).min(MAX_RESOLVE_DELAY),
                    program_key: program,
                    ..MonitoringAlert::new(name, key.clone(), rule.severity, value, text)
                });
            }
        }
    }
    evaluation.triggered.extend(
        missing
            .into_iter()
            .map(|(name, rule)| rule.missing_series_alert(name)),
    );
    evaluation
}

/// Formats the labels of `key`, for example `group=web metric=queue`.
pub fn format_labels(key: &TimeSeriesKey) -> String {
    let names: Vec<_> = key
        .pairs()
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    names.join(" ")
}

/// Returns `key` without its `pid` label. The result identifies an application metric across restarts of the
/// application. Returns `None` if the series is not an application metric.
fn program_key(key: &TimeSeriesKey) -> Option<TimeSeriesKey> {
    let is_published = key.get("pid").is_some() && (key.get("group").or(key.get("state"))).is_some();
    is_published.then(|| TimeSeriesKey::new(&key.pairs().filter(|pair| pair.0 != "pid").collect::<Vec<_>>()))
}

/// Returns the rules that match no series from the last hour.
pub fn unmatched(rules: &BTreeMap<String, AlertRule>, history: &MetricHistory) -> Vec<UnmatchedAlertRule> {
    if rules.is_empty() {
        return Vec::new();
    }
    let (mut metrics, mut matched) = (BTreeSet::new(), BTreeSet::new());
    for view in history.series() {
        let Some(metric) = view.key().get("metric") else {
            continue;
        };
        metrics.insert(metric);
        let matching = rules
            .iter()
            .filter(|(_, rule)| rule.metric == metric && rule.matches_labels(&view));
        matched.extend(matching.map(|(name, _)| name));
    }
    let explain = |name: &String, rule: &AlertRule| {
        let mut required = std::iter::once(&rule.metric).chain(&rule.of);
        let Some(missing) = required.find(|metric| !metrics.contains(metric.as_str())) else {
            let with: Vec<_> = rule
                .with
                .iter()
                .map(|(name, value)| (&**name, &**value))
                .collect();
            let text = format!(
                "no series of metric {} has the labels {}",
                rule.metric,
                format_labels(&TimeSeriesKey::new(&with))
            );
            return (!matched.contains(name)).then_some(text);
        };
        Some(
            match closest(missing, described_metrics().chain(metrics.iter().copied())) {
                Some(near) if near != missing => {
                    format!("unknown metric {missing}; did you mean {near}?")
                }
                _ => format!(
                    "the metric {missing} has not been reported on this node yet, so the rule cannot \
                     fire; if an application should publish it, check that the application runs and \
                     that alerts.yaml spells the name correctly"
                ),
            },
        )
    };
    let to_unmatched = |(name, rule)| {
        explain(name, rule).map(|text| UnmatchedAlertRule {
            rule: name.clone(),
            text,
        })
    };
    rules.iter().filter_map(to_unmatched).collect()
}

impl AlertRule {
    /// Creates the alert that reports that no time series matches this rule. The alert is resolved as soon as
    /// a matching series appears, because the job that publishes the series may run for only a few seconds a
    /// day.
    fn missing_series_alert(&self, name: &str) -> MonitoringAlert {
        let with = self.with.iter().map(|(name, value)| (&**name, &**value));
        let key = TimeSeriesKey::new(&with.chain([("metric", &*self.metric)]).collect::<Vec<_>>());
        let text = format!("{} is missing", format_labels(&key));
        MonitoringAlert {
            is_missing: true,
            fire_after: Duration::from_millis(self.after).max(MIN_MISSING_DURATION),
            ..MonitoringAlert::new(name, key, self.severity, 0.0, text)
        }
    }

    fn matches_labels(&self, view: &TimeSeriesView<'_>) -> bool {
        let release = view.owner().and_then(|owner| owner.release);
        self.with
            .iter()
            .all(|(name, value)| label_values(view.key(), release, name).any(|found| found == value))
    }

    fn is_violated_by(&self, value: f64) -> bool {
        self.above.is_some_and(|max| value > max.0) || self.below.is_some_and(|min| value < min.0)
    }

    /// Returns the value of the series `view` that is compared with this rule's thresholds, or `None` if the
    /// value cannot be computed yet.
    fn value(&self, view: &TimeSeriesView<'_>, history: &MetricHistory, now: ClockReading) -> Option<f64> {
        let value = current_value(view, history, now)?;
        let Some(total_metric) = &self.of else {
            return Some(value);
        };
        let key = view.key();
        let pairs: Vec<_> = key
            .pairs()
            .map(|(name, value)| (name, if name == "metric" { total_metric } else { value }))
            .collect();
        let total = current_value(&history.get(&pairs)?, history, now)?;
        (total != 0.0).then(|| 100.0 * value / total)
    }
}

/// Returns the latest value of a gauge, or the rate per second of a counter.
fn current_value(view: &TimeSeriesView<'_>, history: &MetricHistory, now: ClockReading) -> Option<f64> {
    let number = |bits| view.kind().value(bits);
    let newest = number(view.last().0);
    if !matches!(newest, MetricSampleValue::Counter(_)) {
        return Some(newest.to_f64());
    }
    let timestamps = history.times().map(|at| now.signed_to_wall_time(at));
    let samples = view
        .samples(RATE_WINDOW_SCANS)
        .into_iter()
        .zip(timestamps)
        .filter_map(|(bits, timestamp)| Some((number(bits?), timestamp)));
    let samples: Vec<(MetricSampleValue, UnixTime)> = samples.collect();
    let growth: f64 = samples
        .windows(2)
        .filter_map(|pair| Some(pair.first()?.0.change_since(pair.get(1)?.0).to_f64()))
        .sum();
    let elapsed_ms = samples.first()?.1.duration_since(samples.last()?.1).as_millis();
    (elapsed_ms > 0).then(|| growth * 1000.0 / elapsed_ms as f64)
}
