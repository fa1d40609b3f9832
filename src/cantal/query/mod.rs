//! Evaluates queries against the metric history. [`rule`] parses a query and [`budget`] limits its cost.
//!
//! All series share the same scan timestamps, so they can always be summed. A series that lacks a sample is
//! skipped for that timestamp. Samples and timestamps are always ordered newest first.

mod about;
mod budget;
mod names;
mod rule;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde_derive::Serialize;

pub use about::{describe, described, is_size};
pub use budget::Budget;
pub use names::metrics;
pub use rule::Rule;
use rule::{Extract, Function, Source};

use super::history::{History, Key, Kind, Of, State, View};
use crate::cluster::Now;

/// The numeric value of one sample. It is serialized as a plain JSON number.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
#[serde(untagged)]
pub enum Number {
    /// A monotonically increasing counter.
    Counter(u64),
    /// An integer gauge.
    Integer(i64),
    /// A floating-point gauge, or a computed rate.
    Float(f64),
}

/// One series in a query result. Its samples are ordered newest first and aligned with the timestamps of the
/// result. A recently created series has fewer samples than there are timestamps.
#[derive(Debug, PartialEq, Serialize)]
pub struct Series {
    /// Labels of the series. For a sum, the labels that it was grouped by.
    pub key: Key,
    /// Sample values. Missing samples are serialized as `null`.
    pub values: Vec<Option<Number>>,
}

/// The latest value of a series, or its change over a period.
#[derive(Debug, PartialEq, Serialize)]
pub struct Tip {
    /// Labels of the series.
    pub key: Key,
    /// The latest value or, for a difference query, the change.
    pub value: Number,
    /// Time of the latest sample, in milliseconds since the Unix epoch.
    pub time: u64,
    /// For a difference query, the time of the oldest sample used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<u64>,
}

/// The latest value of a state metric, a text in which an application reports its current activity.
#[derive(Debug, PartialEq, Serialize)]
pub struct StateTip {
    /// Labels that identify the state metric and its process.
    pub key: Key,
    /// The state text reported by the application.
    pub text: String,
    /// Time at which the state was entered, in milliseconds since the Unix epoch, or 0 if no state is set.
    pub since: u64,
    /// Time at which the state was last observed, in milliseconds since the Unix epoch.
    pub time: u64,
}

/// The result of one metric query.
#[derive(Debug, PartialEq, Serialize)]
#[serde(untagged)]
pub enum Answer {
    /// Sample history of the matching series.
    Series {
        /// Sample timestamps, in milliseconds since the Unix epoch.
        times: Vec<u64>,
        /// The matching series, in unspecified order.
        series: Vec<Series>,
        /// Whether the query summed all matches into at most one series.
        #[serde(skip)]
        is_sum: bool,
    },
    /// One value for each matching series.
    Tips {
        /// The values, in unspecified order.
        tips: Vec<Tip>,
    },
    /// The matching application states.
    States {
        /// The states, in unspecified order.
        states: Vec<StateTip>,
    },
}

impl Number {
    /// Converts the raw bits of a stored sample.
    pub fn new(kind: Kind, bits: u64) -> Number {
        match kind {
            Kind::Counter => Number::Counter(bits),
            Kind::Integer => Number::Integer(bits as i64),
            Kind::Float => Number::Float(f64::from_bits(bits)),
        }
    }

    /// Converts the value to `f64`, which may lose precision.
    pub fn float(self) -> f64 {
        match self {
            Number::Counter(n) => n as f64,
            Number::Integer(n) => n as f64,
            Number::Float(n) => n,
        }
    }

    fn plus(self, other: Number) -> Number {
        match (self, other) {
            (Number::Counter(a), Number::Counter(b)) => Number::Counter(a.saturating_add(b)),
            (Number::Integer(a), Number::Integer(b)) => Number::Integer(a.saturating_add(b)),
            (a, b) => Number::Float(a.float() + b.float()),
        }
    }

    /// Returns the change since the earlier sample `before`.
    ///
    /// A counter that dropped sharply was reset, so its increase is its current value. A counter that dropped
    /// by less than an eighth was only corrected, so its increase is unknown and reported as zero.
    pub fn change(self, before: Number) -> Number {
        match (self, before) {
            (Number::Counter(new), Number::Counter(old)) if new >= old => Number::Counter(new - old),
            (Number::Counter(new), Number::Counter(old)) if new > old - old / 8 => Number::Counter(0),
            (Number::Counter(new), Number::Counter(_)) => Number::Counter(new),
            (Number::Integer(new), Number::Integer(old)) => Number::Integer(new.saturating_sub(old)),
            (new, old) => Number::Float(new.float() - old.float()),
        }
    }
}

impl StateTip {
    /// Converts a state stored in the history.
    pub fn new(key: Key, state: &State, now: Now) -> StateTip {
        StateTip {
            key,
            text: state.text.clone(),
            since: state.since,
            time: now.date(state.seen),
        }
    }
}

impl Rule {
    /// Evaluates the query at time `now`. Returns an error message if the query is invalid or exceeds
    /// `budget`.
    pub fn answer(&self, history: &History, now: Now, budget: &mut Budget) -> Result<Answer, String> {
        if let Source::Day(of) = self.source {
            return self.day(of, history, now, budget);
        }
        if self.source == Source::States {
            let found = self.find(history.states(), |(key, _)| key, budget)?;
            let states = found
                .into_iter()
                .map(|(key, state)| StateTip::new(key, state, now));
            return Ok(Answer::States {
                states: states.collect(),
            });
        }
        let times: Vec<u64> = history.times().map(|at| now.past(at)).collect();
        let count = self.extract.count(&times);
        // A query for a time range omits series that ended before the range began.
        let reach = match self.extract {
            Extract::Tip | Extract::Difference(_) => u64::MAX,
            Extract::Samples(_) | Extract::Time(_) => count as u64,
        };
        let there = history.series().filter(|view| view.last().1 < reach);
        let found = self.find(there, |view| view.key(), budget)?;
        match self.extract {
            Extract::Tip => return self.tips(found.iter().filter_map(|view| tip(view, &times))),
            Extract::Difference(most) => {
                budget.take(found.len(), most.min(times.len()))?;
                return self.tips(found.iter().filter_map(|view| difference(view, most, &times)));
            }
            Extract::Samples(_) | Extract::Time(_) => budget.take(found.len(), count)?,
        }
        let series = found.iter().map(|view| {
            let samples = view.samples(count).into_iter();
            let values = samples.map(|bits| bits.map(|bits| Number::new(view.kind(), bits)));
            Series {
                key: view.key().clone(),
                values: values.collect(),
            }
        });
        self.applied(times.into_iter().take(count).collect(), series.collect(), budget)
    }

    /// Returns the items whose key matches the query's condition.
    fn find<T>(
        &self,
        all: impl Iterator<Item = T>,
        key: impl Fn(&T) -> &Key,
        budget: &Budget,
    ) -> Result<Vec<T>, String> {
        let mut found = Vec::new();
        // Check the time budget only periodically, because reading the clock costs more than a simple
        // condition.
        let pause = (1024 / self.condition.weight()).max(1);
        for (number, one) in all.enumerate() {
            if number % pause == 0 {
                budget.check()?;
            }
            if self.condition.holds(key(&one)) {
                found.push(one);
            }
        }
        Ok(found)
    }

    fn applied(&self, times: Vec<u64>, series: Vec<Series>, budget: &Budget) -> Result<Answer, String> {
        let mut samples = (times, series);
        for function in &self.functions {
            budget.check()?;
            samples = apply(samples, function);
        }
        let ((times, series), is_sum) = (samples, self.functions.contains(&Function::Sum));
        Ok(Answer::Series {
            times,
            series,
            is_sum,
        })
    }

    /// Evaluates the query against the downsampled history of the last day.
    fn day(&self, of: Of, history: &History, now: Now, budget: &mut Budget) -> Result<Answer, String> {
        if matches!(self.extract, Extract::Tip | Extract::Difference(_)) {
            return Err(
                "this source supports only sample history; set \"extract\" to HistoryByNum or HistoryByTime"
                    .into(),
            );
        }
        let times: Vec<u64> = history.day().times().map(|at| now.past(at)).collect();
        let count = self.extract.count(&times);
        let found = self.find(history.day().keys(), |key| key, budget)?;
        budget.take(found.len(), count)?;
        let series = found.into_iter().filter_map(|key| {
            let (kind, values) = history.day().samples(&key, of, count)?;
            let number = |bits: Option<u64>| bits.map(|bits| Number::new(kind, bits));
            let values = values.into_iter().map(number).collect();
            Some(Series { key, values })
        });
        self.applied(
            times.iter().take(count).copied().collect(),
            series.collect(),
            budget,
        )
    }

    fn tips(&self, tips: impl Iterator<Item = Tip>) -> Result<Answer, String> {
        match self.functions.first() {
            None => Ok(Answer::Tips { tips: tips.collect() }),
            Some(_) => Err(
                "functions require sample history; set \"extract\" to HistoryByNum or HistoryByTime".into(),
            ),
        }
    }
}

impl Extract {
    /// Returns how many of `times`, counted from the newest, the query selects.
    fn count(self, times: &[u64]) -> usize {
        match self {
            Extract::Tip | Extract::Difference(_) => 0,
            Extract::Samples(count) => count.min(times.len()),
            Extract::Time(span) => {
                let newest = times.first().copied().unwrap_or(0);
                let enough = times.iter().position(|at| newest.saturating_sub(*at) >= span);
                enough.map_or(times.len(), |at| at + 1)
            }
        }
    }
}

/// Returns the latest value of a series.
pub fn tip(view: &View<'_>, times: &[u64]) -> Option<Tip> {
    let (bits, age) = view.last();
    Some(Tip {
        key: view.key().clone(),
        value: Number::new(view.kind(), bits),
        time: *times.get(usize::try_from(age).ok()?)?,
        since: None,
    })
}

/// Returns the change over the last `max_samples` intervals. Adding up the individual steps handles counter
/// resets.
fn difference(view: &View<'_>, most: usize, times: &[u64]) -> Option<Tip> {
    let samples = view.samples(most.saturating_add(1)).into_iter().zip(times);
    let there = samples.filter_map(|(bits, time)| Some((Number::new(view.kind(), bits?), *time)));
    let there: Vec<(Number, u64)> = there.collect();
    let steps = there
        .windows(2)
        .filter_map(|pair| Some(pair.first()?.0.change(pair.get(1)?.0)));
    Some(Tip {
        key: view.key().clone(),
        value: steps.reduce(Number::plus)?,
        time: there.first()?.1,
        since: there.last().map(|(_, time)| *time),
    })
}

type Samples = (Vec<u64>, Vec<Series>);

fn apply((times, series): Samples, function: &Function) -> Samples {
    match function {
        Function::Derivative => derivative(times, series),
        Function::Sum => {
            let all = sum(&series.iter().collect::<Vec<_>>(), Key::new(&[]));
            (times, if series.is_empty() { series } else { vec![all] })
        }
        Function::SumBy(name, total) => {
            let mut groups: BTreeMap<&str, Vec<&Series>> = BTreeMap::new();
            for one in &series {
                one.key
                    .get(name)
                    .into_iter()
                    .for_each(|value| groups.entry(value).or_default().push(one));
            }
            let sums = groups
                .iter()
                .map(|(value, parts)| sum(parts, Key::new(&[(name, value)])));
            let mut sums: Vec<Series> = sums.collect();
            if *total && sums.len() > 1 {
                sums.push(sum(&sums.iter().collect::<Vec<_>>(), Key::new(&[])));
            }
            (times, sums)
        }
    }
}

/// Computes the per-second rate between adjacent samples. Each rate gets the timestamp of the newer sample.
fn derivative(times: Vec<u64>, series: Vec<Series>) -> Samples {
    let rate = |values: &[Option<Number>], times: &[u64]| {
        let (&[newer, older], &[end, start]) = (values, times) else {
            return None;
        };
        let seconds = end.saturating_sub(start) as f64 / 1000.0;
        (seconds > 0.0).then_some(Number::Float(newer?.change(older?).float() / seconds))
    };
    let rates = series.into_iter().map(|one| Series {
        values: one
            .values
            .windows(2)
            .zip(times.windows(2))
            .map(|(v, t)| rate(v, t))
            .collect(),
        key: one.key,
    });
    let rates = rates.collect();
    (
        times
            .split_last()
            .map(|(_, times)| times.to_vec())
            .unwrap_or_default(),
        rates,
    )
}

/// Sums the series sample by sample, skipping missing and non-finite values. A sum is missing only if all its
/// inputs are skipped.
fn sum(series: &[&Series], key: Key) -> Series {
    let longest = series.iter().map(|one| one.values.len()).max().unwrap_or(0);
    let at = |index: usize| {
        let there = series.iter().filter_map(|one| *one.values.get(index)?);
        there
            .filter(|value| value.float().is_finite())
            .reduce(Number::plus)
    };
    Series {
        key,
        values: (0..longest).map(at).collect(),
    }
}
