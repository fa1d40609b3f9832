//! Evaluates the rules in `alerts.yaml` against the metric history.

use std::collections::{BTreeMap, BTreeSet};

use serde_derive::Serialize;

use super::config::Rule;
use super::{rounded, Alert, Findings};
use crate::cantal::history::{History, Key, View};
use crate::cantal::query::{described, Number};
use crate::cluster::Now;
use crate::config::suggest::closest;

/// Number of recent scans over which the rate of a counter is computed.
const SAMPLES: usize = 6;
/// A series whose latest sample is more than this many scans old is considered gone.
const FRESH: u64 = 5;
/// Upper limit on the time for which a value must be healthy before its alert is resolved. Below this limit,
/// the rule's `after` duration is used.
const CALM: u64 = 300_000;

/// Minimum time for which a series must be missing before an alert fires. The agent needs several scans to
/// discover all series.
const FINDING: u64 = 20_000;

/// An alert rule that matches no series in the history.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Unmatched {
    pub rule: String,
    /// An explanation of why no series matches.
    pub text: String,
}

/// Evaluates `rules` against the latest values in `history`.
pub fn find(rules: &BTreeMap<String, Rule>, history: &History, now: Now) -> Findings {
    let mut found = Findings::default();
    let mut missing: BTreeMap<_, _> = rules.iter().filter(|(_, rule)| rule.missing).collect();
    for view in history.series().filter(|view| view.last().1 <= FRESH) {
        let key = view.key();
        let Some(metric) = key.get("metric") else { continue };
        let fitting = rules
            .iter()
            .filter(|(_, rule)| rule.metric == metric && rule.fits(key));
        for (name, rule) in fitting {
            missing.remove(name);
            let Some(value) = rule.value(&view, history, now) else {
                continue;
            };
            let program = program(key);
            found
                .known
                .extend(program.clone().map(|program| (name.clone(), program)));
            if rule.is_wrong(value) {
                let text = format!("{} is {}", names(key), rounded(value));
                found.wrong.push(Alert {
                    after: rule.after,
                    calm: rule.after.min(CALM),
                    program,
                    ..Alert::new(name, key.clone(), rule.severity, value, text)
                });
            }
        }
    }
    found
        .wrong
        .extend(missing.into_iter().map(|(name, rule)| rule.misses(name)));
    found
}

/// Formats the labels of `key`, for example `group=web metric=queue`.
pub fn names(key: &Key) -> String {
    let names: Vec<_> = key
        .pairs()
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    names.join(" ")
}

/// Returns `key` without its `pid` label, which identifies an application metric across restarts. Returns
/// `None` if no application publishes the series.
fn program(key: &Key) -> Option<Key> {
    let is_published = key.get("pid").is_some() && (key.get("group").or(key.get("state"))).is_some();
    is_published.then(|| Key::new(&key.pairs().filter(|pair| pair.0 != "pid").collect::<Vec<_>>()))
}

/// Returns the rules that match no series from the last hour.
pub fn unmatched(rules: &BTreeMap<String, Rule>, history: &History) -> Vec<Unmatched> {
    if rules.is_empty() {
        return Vec::new();
    }
    let (mut metrics, mut matched) = (BTreeSet::new(), BTreeSet::new());
    for key in history.series().map(|view| view.key()) {
        let Some(metric) = key.get("metric") else { continue };
        metrics.insert(metric);
        let fitting = rules
            .iter()
            .filter(|(_, rule)| rule.metric == metric && rule.fits(key));
        matched.extend(fitting.map(|(name, _)| name));
    }
    let why = |name: &String, rule: &Rule| {
        let mut wanted = std::iter::once(&rule.metric).chain(&rule.of);
        let Some(missing) = wanted.find(|metric| !metrics.contains(metric.as_str())) else {
            let with: Vec<_> = rule
                .with
                .iter()
                .map(|(name, value)| (&**name, &**value))
                .collect();
            let text = format!(
                "no series of metric {} has the labels {}",
                rule.metric,
                names(&Key::new(&with))
            );
            return (!matched.contains(name)).then_some(text);
        };
        Some(
            match closest(missing, described().chain(metrics.iter().copied())) {
                Some(near) if near != missing => {
                    format!("unknown metric {missing}; did you mean {near}?")
                }
                _ => format!("the metric {missing} has not been reported on this node yet"),
            },
        )
    };
    let one = |(name, rule)| {
        why(name, rule).map(|text| Unmatched {
            rule: name.clone(),
            text,
        })
    };
    rules.iter().filter_map(one).collect()
}

impl Rule {
    /// Creates the alert for a rule that matches no series. The alert is resolved as soon as a series
    /// appears, because a job may run for only a few seconds a day.
    fn misses(&self, name: &str) -> Alert {
        let with = self.with.iter().map(|(name, value)| (&**name, &**value));
        let key = Key::new(&with.chain([("metric", &*self.metric)]).collect::<Vec<_>>());
        let text = format!("{} is missing", names(&key));
        Alert {
            is_missing: true,
            after: self.after.max(FINDING),
            ..Alert::new(name, key, self.severity, 0.0, text)
        }
    }

    fn fits(&self, key: &Key) -> bool {
        self.with.iter().all(|(name, value)| key.get(name) == Some(value))
    }

    fn is_wrong(&self, value: f64) -> bool {
        self.above.is_some_and(|most| value > most.0) || self.below.is_some_and(|least| value < least.0)
    }

    /// Returns the value to compare with the thresholds, or `None` if it cannot be computed yet.
    fn value(&self, view: &View<'_>, history: &History, now: Now) -> Option<f64> {
        let value = current(view, history, now)?;
        let Some(of) = &self.of else { return Some(value) };
        let key = view.key();
        let pairs: Vec<_> = key
            .pairs()
            .map(|(name, value)| (name, if name == "metric" { of } else { value }))
            .collect();
        let whole = current(&history.get(&pairs)?, history, now)?;
        (whole != 0.0).then(|| 100.0 * value / whole)
    }
}

/// Returns the latest value of a gauge, or the rate per second of a counter.
fn current(view: &View<'_>, history: &History, now: Now) -> Option<f64> {
    let number = |bits| Number::new(view.kind(), bits);
    let newest = number(view.last().0);
    if !matches!(newest, Number::Counter(_)) {
        return Some(newest.float());
    }
    let dates = history.times().map(|at| now.past(at));
    let there = view
        .samples(SAMPLES)
        .into_iter()
        .zip(dates)
        .filter_map(|(bits, date)| Some((number(bits?), date)));
    let there: Vec<(Number, u64)> = there.collect();
    let growth: f64 = there
        .windows(2)
        .filter_map(|pair| Some(pair.first()?.0.change(pair.get(1)?.0).float()))
        .sum();
    let time = there.first()?.1.saturating_sub(there.last()?.1);
    (time > 0).then(|| growth * 1000.0 / time as f64)
}
