//! The rules of `alerts.yaml`, held against the history.

use std::collections::{BTreeMap, BTreeSet};

use serde_derive::Serialize;

use super::config::Rule;
use super::{rounded, Alert, Findings};
use crate::cantal::history::{History, Key, View};
use crate::cantal::query::{described, Number};
use crate::cluster::Now;
use crate::config::suggest::closest;

/// Passes over which changes are taken.
const SAMPLES: usize = 6;
/// Older values belong to something that is gone, passes.
const FRESH: u64 = 5;
/// A number has to be right for as long as it had to be wrong, but no longer than this, milliseconds.
const CALM: u64 = 300_000;

/// Series are missing for at least so long before it is an alert: the agent takes some scans to find all, milliseconds.
const FINDING: u64 = 20_000;

/// A rule that cannot become an alert as things are.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct Unmatched {
    pub rule: String,
    /// Why not.
    pub text: String,
}

/// What is wrong by the rules.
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

/// `group=web metric=queue`
pub fn names(key: &Key) -> String {
    let names: Vec<_> = key
        .pairs()
        .map(|(name, value)| format!("{name}={value}"))
        .collect();
    names.join(" ")
}

/// Whose number it is, whatever the process is called; `None`: it is none that a program publishes.
fn program(key: &Key) -> Option<Key> {
    let is_published = key.get("pid").is_some() && (key.get("group").or(key.get("state"))).is_some();
    is_published.then(|| Key::new(&key.pairs().filter(|pair| pair.0 != "pid").collect::<Vec<_>>()))
}

/// Rules for which the last hour has no series.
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
    /// The alert about having no series. It ends with the first one: a job may be there for some seconds a day.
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

    /// `None`: it is not known yet.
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

/// A quantity as it is, or the growth of a count a second.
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
