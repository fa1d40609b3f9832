//! Answers to questions about the history: [`rule`] is the question, [`budget`] what it may cost; what follows
//! from it is computed here.
//!
//! All series have the times of the passes in common, so that sums are always possible: where one has no
//! sample, the others count. Newest first everywhere.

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

/// A sample. In JSON it is the mere number.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
#[serde(untagged)]
pub enum Number {
    /// It only grows.
    Counter(u64),
    /// A quantity.
    Integer(i64),
    /// A quantity, or a rate.
    Float(f64),
}

/// Samples of a series, newest first, at the times of the answer. Shorter if the series is younger.
#[derive(Debug, PartialEq, Serialize)]
pub struct Series {
    /// Whose they are; of a sum what its parts have in common.
    pub key: Key,
    /// Missing ones are `null`.
    pub values: Vec<Option<Number>>,
}

/// A single value of a series.
#[derive(Debug, PartialEq, Serialize)]
pub struct Tip {
    /// Whose it is.
    pub key: Key,
    /// The value, or the change.
    pub value: Number,
    /// When it was measured, milliseconds since the epoch.
    pub time: u64,
    /// When that was measured from which the change is taken.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<u64>,
}

/// What a program says it is doing.
#[derive(Debug, PartialEq, Serialize)]
pub struct StateTip {
    /// Which program.
    pub key: Key,
    /// The state.
    pub text: String,
    /// When it was entered, milliseconds since the epoch; 0: it is in no state.
    pub since: u64,
    /// When it was last seen.
    pub time: u64,
}

/// An answer.
#[derive(Debug, PartialEq, Serialize)]
#[serde(untagged)]
pub enum Answer {
    /// Samples.
    Series {
        /// Milliseconds since the epoch.
        times: Vec<u64>,
        /// In no order.
        series: Vec<Series>,
        /// All that was found is summed up in at most one series.
        #[serde(skip)]
        is_sum: bool,
    },
    /// Single values.
    Tips {
        /// In no order.
        tips: Vec<Tip>,
    },
    /// States.
    States {
        /// In no order.
        states: Vec<StateTip>,
    },
}

impl Number {
    /// From the bits of a history.
    pub fn new(kind: Kind, bits: u64) -> Number {
        match kind {
            Kind::Counter => Number::Counter(bits),
            Kind::Integer => Number::Integer(bits as i64),
            Kind::Float => Number::Float(f64::from_bits(bits)),
        }
    }

    /// As a fraction, which may be less exact.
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

    /// How much it has changed since another sample. A counter that is far lower than before has begun anew,
    /// and has grown by what it is; one that is a little lower was corrected, and nothing is known of its growth.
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
    /// From the history.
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
    /// The answer at a moment. Errors say why there is none.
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
        // A query for some minutes returns no series that had ended before them.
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

    /// Those for whose keys the condition holds.
    fn find<T>(
        &self,
        all: impl Iterator<Item = T>,
        key: impl Fn(&T) -> &Key,
        budget: &Budget,
    ) -> Result<Vec<T>, String> {
        let mut found = Vec::new();
        // A look at the clock takes longer than a simple condition.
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

    /// The same from what is kept for a day.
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
    /// How many of the times, newest first, are asked for.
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

/// The newest value of a series.
pub fn tip(view: &View<'_>, times: &[u64]) -> Option<Tip> {
    let (bits, age) = view.last();
    Some(Tip {
        key: view.key().clone(),
        value: Number::new(view.kind(), bits),
        time: *times.get(usize::try_from(age).ok()?)?,
        since: None,
    })
}

/// The change from the oldest of so many samples to the newest, step by step.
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

/// Change per second between neighbours, at the time of the newer one.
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

/// Sample by sample; what is missing or no finite number is nothing, unless all are.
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
