//! Evaluates queries against the metric history. [`rule`] parses a query and [`budget`] limits its cost.
//!
//! All series share the same sample timestamps, so any series can be added together. If a series has no
//! sample at some timestamp, the sum for that timestamp omits the series. Samples and timestamps are always
//! ordered newest first.

mod budget;
mod descriptions;
mod names;
mod releases;
mod rule;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde_derive::{Deserialize, Serialize};

pub use budget::MetricQueryBudget;
use cluster::ClockReading;
pub use descriptions::{describe, described_metrics, is_byte_metric};
pub use names::list_metrics;
pub use rule::{
    ParsedMetricQuery, QueriedMetricDataset, QuerySampleSelector, SeriesLabelFilter, SeriesTransformFunction,
};
use sys::time::UnixTime;

use crate::history::{
    DownsampledHistory, GaugeBucketStatistic, MetricHistory, RELEASE_LABEL, ReleaseHistory,
    SampleNumericType, SeriesOwner, StateMetricSample, TimeSeriesKey, TimeSeriesView, counter_increase,
    label_values,
};
use releases::release_of;

/// The numeric value of one sample. It is serialized as a plain JSON number.
#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
#[serde(untagged)]
pub enum MetricSampleValue {
    /// A monotonically increasing counter.
    Counter(u64),
    /// An integer gauge.
    Integer(i64),
    /// A floating-point gauge, or a computed rate.
    Float(f64),
}

/// One series in a query result. Its samples are ordered newest first and aligned with the timestamps of the
/// result. A recently created series has fewer samples than there are timestamps.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub struct QueryResultSeries {
    /// Labels of the series. If the series is a sum of other series, the labels by which they were grouped.
    pub key: TimeSeriesKey,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<SeriesOwner<String>>,
    /// Sample values. Missing samples are serialized as `null`.
    pub values: Vec<Option<MetricSampleValue>>,
}

/// The latest value of a series, or its change over a period.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub struct LatestSeriesValue {
    /// Labels of the series.
    pub key: TimeSeriesKey,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<SeriesOwner<String>>,
    /// The latest value of the series. If the query asks for the change over a period, the amount of that
    /// change.
    pub value: MetricSampleValue,
    /// Time of the latest sample.
    pub time: UnixTime,
    /// For a difference query, the time of the oldest sample used.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<UnixTime>,
}

/// The latest value of a state metric. A state metric is a string in which an application reports its current
/// activity.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub struct LatestStateMetricValue {
    /// Labels that identify the state metric and its process.
    pub key: TimeSeriesKey,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<SeriesOwner<String>>,
    /// The state text reported by the application.
    pub text: String,
    /// Time at which the state was entered, or 0 if no state is set.
    pub since: UnixTime,
    /// Time at which the state was last observed.
    pub time: UnixTime,
}

/// The result of one metric query.
#[derive(Debug, PartialEq, Serialize, Deserialize)]
#[serde(untagged)]
pub enum MetricQueryResult {
    /// Sample history of the matching series.
    Series {
        times: Vec<UnixTime>,
        /// The matching series, in unspecified order.
        series: Vec<QueryResultSeries>,
        /// Whether the query added up all matching series. If so, the result has at most one series.
        #[serde(skip)]
        is_sum: bool,
    },
    /// One value for each matching series.
    LatestValues {
        /// The values, in unspecified order.
        tips: Vec<LatestSeriesValue>,
    },
    /// The matching state metrics, which are strings in which applications report their current activity.
    States {
        /// The states, in unspecified order.
        states: Vec<LatestStateMetricValue>,
    },
}

/// The body of a `/v2/query` request. The agent reads each rule with [`ParsedMetricQuery::parse`].
#[derive(Serialize, Deserialize)]
pub struct QueryRequest<Rule> {
    pub rules: BTreeMap<String, Rule>,
}

/// The body of a `/v2/query` response, with the result of each rule.
#[derive(Serialize, Deserialize)]
pub struct QueryResponse<Results = BTreeMap<String, MetricQueryResult>> {
    pub values: Results,
}

impl<'de> serde::Deserialize<'de> for MetricSampleValue {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<MetricSampleValue, D::Error> {
        // A value that is not finite was serialized as null.
        let Some(number) = Option::<serde_json::Number>::deserialize(deserializer)? else {
            return Ok(MetricSampleValue::Float(f64::NAN));
        };
        Ok(match (number.as_u64(), number.as_i64()) {
            (Some(count), _) => MetricSampleValue::Counter(count),
            (None, Some(level)) => MetricSampleValue::Integer(level),
            (None, None) => MetricSampleValue::Float(number.as_f64().unwrap_or(f64::NAN)),
        })
    }
}

impl MetricQueryResult {
    pub fn series(&self) -> &[QueryResultSeries] {
        match self {
            MetricQueryResult::Series { series, .. } => series,
            _ => &[],
        }
    }
}

impl MetricSampleValue {
    /// Converts the raw bits of a stored sample.
    pub fn new(kind: SampleNumericType, bits: u64) -> MetricSampleValue {
        match kind {
            SampleNumericType::Counter => MetricSampleValue::Counter(bits),
            SampleNumericType::Integer => MetricSampleValue::Integer(bits as i64),
            SampleNumericType::Float => MetricSampleValue::Float(f64::from_bits(bits)),
        }
    }

    /// Converts the value to `f64`, which may lose precision.
    pub fn to_f64(self) -> f64 {
        match self {
            MetricSampleValue::Counter(n) => n as f64,
            MetricSampleValue::Integer(n) => n as f64,
            MetricSampleValue::Float(n) => n,
        }
    }

    fn plus(self, other: MetricSampleValue) -> MetricSampleValue {
        match (self, other) {
            (MetricSampleValue::Counter(a), MetricSampleValue::Counter(b)) => {
                MetricSampleValue::Counter(a.saturating_add(b))
            }
            (MetricSampleValue::Integer(a), MetricSampleValue::Integer(b)) => {
                MetricSampleValue::Integer(a.saturating_add(b))
            }
            (a, b) => MetricSampleValue::Float(a.to_f64() + b.to_f64()),
        }
    }

    /// Returns the change since the earlier sample `before`.
    pub fn change_since(self, before: MetricSampleValue) -> MetricSampleValue {
        match (self, before) {
            (MetricSampleValue::Counter(new), MetricSampleValue::Counter(old)) => {
                MetricSampleValue::Counter(counter_increase(old, new))
            }
            (MetricSampleValue::Integer(new), MetricSampleValue::Integer(old)) => {
                MetricSampleValue::Integer(new.saturating_sub(old))
            }
            (new, old) => MetricSampleValue::Float(new.to_f64() - old.to_f64()),
        }
    }
}

impl LatestStateMetricValue {
    /// Creates a query result item from a state metric that is stored in the history.
    pub fn new(
        key: TimeSeriesKey,
        state: &StateMetricSample,
        releases: &ReleaseHistory,
        now: ClockReading,
    ) -> LatestStateMetricValue {
        LatestStateMetricValue {
            owner: releases
                .owner_at(&key, state.last_seen.as_millis() as i64)
                .map(SeriesOwner::into_owned),
            key,
            text: state.text.clone(),
            since: state.since,
            time: now.to_wall_time(state.last_seen),
        }
    }
}

impl ParsedMetricQuery {
    /// Evaluates the query at time `now`. Returns an error message if the query is invalid or exceeds
    /// `budget`.
    pub fn evaluate(
        &self,
        history: &MetricHistory,
        now: ClockReading,
        budget: &mut MetricQueryBudget,
    ) -> Result<MetricQueryResult, String> {
        let downsampled = match self.source {
            QueriedMetricDataset::Day(statistic) => Some((history.day(), statistic)),
            QueriedMetricDataset::Month(statistic) => Some((history.month(), statistic)),
            QueriedMetricDataset::Fine | QueriedMetricDataset::States => None,
        };
        if let Some((tier, statistic)) = downsampled {
            return self.evaluate_downsampled(tier, statistic, history, now, budget);
        }
        if self.source == QueriedMetricDataset::States {
            let found = self.filter_matching(history.states(), |(key, _)| key, history, budget)?;
            let states = found
                .into_iter()
                .map(|(key, state)| LatestStateMetricValue::new(key, state, history.releases(), now))
                .filter(|state| self.condition.matches(&state.key, release_of(&state.owner)));
            return Ok(MetricQueryResult::States {
                states: states.collect(),
            });
        }
        let times: Vec<UnixTime> = history.times().map(|at| now.signed_to_wall_time(at)).collect();
        let count = self.extract.sample_count(&times);
        // A query for a time range omits series that ended before the range began.
        let max_age = match self.extract {
            QuerySampleSelector::Latest | QuerySampleSelector::Difference(_) => u64::MAX,
            QuerySampleSelector::Samples(_) | QuerySampleSelector::Time(_) => count as u64,
        };
        let present = history.series().filter(|view| view.last().1 < max_age);
        let found = self.filter_matching(present, |view| view.key(), history, budget)?;
        match self.extract {
            QuerySampleSelector::Latest => {
                return self.latest_values_result(found.iter().filter_map(|view| latest_value(view, &times)));
            }
            QuerySampleSelector::Difference(max_samples) => {
                budget.consume(found.len(), max_samples.min(times.len()))?;
                return self.latest_values_result(
                    found
                        .iter()
                        .filter_map(|view| difference(view, max_samples, &times)),
                );
            }
            QuerySampleSelector::Samples(_) | QuerySampleSelector::Time(_) => {
                budget.consume(found.len(), count)?
            }
        }
        let series = found.iter().map(|view| {
            let samples = view.samples(count).into_iter();
            let values = samples.map(|bits| bits.map(|bits| MetricSampleValue::new(view.kind(), bits)));
            QueryResultSeries {
                key: view.key().clone(),
                owner: view.owner().map(SeriesOwner::into_owned),
                values: values.collect(),
            }
        });
        self.apply_functions(
            &Vec::from_iter(history.times().take(count)),
            series.collect(),
            history,
            now,
            budget,
        )
    }

    /// Returns the items whose key matches the query's condition in at least one release.
    fn filter_matching<T>(
        &self,
        items: impl Iterator<Item = T>,
        key: impl Fn(&T) -> &TimeSeriesKey,
        history: &MetricHistory,
        budget: &MetricQueryBudget,
    ) -> Result<Vec<T>, String> {
        let mut found = Vec::new();
        // Check the CPU time limit only every few items, because reading the clock costs more than evaluating
        // a simple filter condition.
        let check_interval = (1024 / self.condition.cost()).max(1);
        let uses_release = self.condition.uses_label(RELEASE_LABEL);
        for (number, item) in items.enumerate() {
            if number % check_interval == 0 {
                budget.check_deadline()?;
            }
            let matches = |release| self.condition.matches(key(&item), release);
            if matches(None) || uses_release && history.releases().all_of(key(&item)).map(Some).any(matches) {
                found.push(item);
            }
        }
        Ok(found)
    }

    fn apply_functions(
        &self,
        monotonic_times: &[i64],
        series: Vec<QueryResultSeries>,
        history: &MetricHistory,
        now: ClockReading,
        budget: &mut MetricQueryBudget,
    ) -> Result<MetricQueryResult, String> {
        let times = monotonic_times.iter().map(|at| now.signed_to_wall_time(*at));
        let mut samples: TimestampedSeries = (times.collect(), series);
        let mut functions = self.functions.iter().peekable();
        if self.uses_release() {
            // Rates come first, so that the increase at the boundary of two releases is not lost.
            if let Some(function) = functions.next_if_eq(&&SeriesTransformFunction::Derivative) {
                samples = apply(samples, function);
            }
            samples.1 = self.split_by_release(samples.1, monotonic_times, history.releases(), budget)?;
        }
        for function in functions {
            budget.check_deadline()?;
            samples = apply(samples, function);
        }
        let ((times, series), is_sum) = (samples, self.functions.contains(&SeriesTransformFunction::Sum));
        Ok(MetricQueryResult::Series {
            times,
            series,
            is_sum,
        })
    }

    fn evaluate_downsampled(
        &self,
        tier: &DownsampledHistory,
        statistic: GaugeBucketStatistic,
        history: &MetricHistory,
        now: ClockReading,
        budget: &mut MetricQueryBudget,
    ) -> Result<MetricQueryResult, String> {
        if matches!(
            self.extract,
            QuerySampleSelector::Latest | QuerySampleSelector::Difference(_)
        ) {
            return Err(
                "this source supports only sample history; set \"extract\" to HistoryByNum or HistoryByTime"
                    .into(),
            );
        }
        let times: Vec<UnixTime> = tier.times().map(|at| now.signed_to_wall_time(at)).collect();
        let count = self.extract.sample_count(&times);
        let found = self.filter_matching(tier.keys(), |key| key, history, budget)?;
        budget.consume(found.len(), count)?;
        let bucket_times = Vec::from_iter(tier.times().take(count));
        let series = found.into_iter().filter_map(|key| {
            let (kind, values) = tier.samples(&key, statistic, count)?;
            let number = |bits: Option<u64>| bits.map(|bits| MetricSampleValue::new(kind, bits));
            let latest = values
                .iter()
                .zip(&bucket_times)
                .find(|(value, _)| value.is_some());
            let owner = history
                .releases()
                .owner_at(&key, latest.map_or(i64::MIN, |(_, time)| *time))
                .map(SeriesOwner::into_owned);
            let values = values.into_iter().map(number).collect();
            Some(QueryResultSeries { key, owner, values })
        });
        self.apply_functions(&bucket_times, series.collect(), history, now, budget)
    }

    fn latest_values_result(
        &self,
        latest_values_result: impl Iterator<Item = LatestSeriesValue>,
    ) -> Result<MetricQueryResult, String> {
        match self.functions.first() {
            None => Ok(MetricQueryResult::LatestValues {
                tips: latest_values_result
                    .filter(|tip| self.condition.matches(&tip.key, release_of(&tip.owner)))
                    .collect(),
            }),
            Some(_) => Err(
                "functions require sample history; set \"extract\" to HistoryByNum or HistoryByTime".into(),
            ),
        }
    }
}

impl QuerySampleSelector {
    /// Returns the number of most recent samples that this selector takes. `times` holds the sample
    /// timestamps, newest first.
    fn sample_count(self, times: &[UnixTime]) -> usize {
        match self {
            QuerySampleSelector::Latest | QuerySampleSelector::Difference(_) => 0,
            QuerySampleSelector::Samples(count) => count.min(times.len()),
            QuerySampleSelector::Time(span) => {
                let newest = times.first().copied().unwrap_or_default();
                let enough = times.iter().position(|at| newest.duration_since(*at) >= span);
                enough.map_or(times.len(), |at| at + 1)
            }
        }
    }
}

/// Returns the latest value of a series.
pub fn latest_value(view: &TimeSeriesView<'_>, times: &[UnixTime]) -> Option<LatestSeriesValue> {
    let (bits, age) = view.last();
    Some(LatestSeriesValue {
        key: view.key().clone(),
        owner: view.owner().map(SeriesOwner::into_owned),
        value: MetricSampleValue::new(view.kind(), bits),
        time: *times.get(usize::try_from(age).ok()?)?,
        since: None,
    })
}

/// Returns the change of a series over the last `max_samples` scan intervals. The changes between adjacent
/// samples are added up, so that a counter reset does not distort the result.
fn difference(
    view: &TimeSeriesView<'_>,
    max_samples: usize,
    times: &[UnixTime],
) -> Option<LatestSeriesValue> {
    let samples = view.samples(max_samples.saturating_add(1)).into_iter().zip(times);
    let present =
        samples.filter_map(|(bits, time)| Some((MetricSampleValue::new(view.kind(), bits?), *time)));
    let present: Vec<(MetricSampleValue, UnixTime)> = present.collect();
    let steps = present
        .windows(2)
        .filter_map(|pair| Some(pair.first()?.0.change_since(pair.get(1)?.0)));
    Some(LatestSeriesValue {
        key: view.key().clone(),
        owner: view.owner().map(SeriesOwner::into_owned),
        value: steps.reduce(MetricSampleValue::plus)?,
        time: present.first()?.1,
        since: present.last().map(|(_, time)| *time),
    })
}

type TimestampedSeries = (Vec<UnixTime>, Vec<QueryResultSeries>);

fn apply((times, series): TimestampedSeries, function: &SeriesTransformFunction) -> TimestampedSeries {
    match function {
        SeriesTransformFunction::Derivative => derivative(times, series),
        SeriesTransformFunction::Sum => {
            let total = sum(&series.iter().collect::<Vec<_>>(), TimeSeriesKey::new(&[]));
            (times, if series.is_empty() { series } else { vec![total] })
        }
        SeriesTransformFunction::SumBy(name, total) => {
            let mut groups: BTreeMap<&str, Vec<&QueryResultSeries>> = BTreeMap::new();
            for member in &series {
                if let Some(value) = label_values(&member.key, release_of(&member.owner), name).next() {
                    groups.entry(value).or_default().push(member);
                }
            }
            let sums = groups
                .iter()
                .map(|(value, parts)| sum(parts, TimeSeriesKey::new(&[(name, value)])));
            let mut sums: Vec<QueryResultSeries> = sums.collect();
            if *total && sums.len() > 1 {
                sums.push(sum(&sums.iter().collect::<Vec<_>>(), TimeSeriesKey::new(&[])));
            }
            (times, sums)
        }
    }
}

/// Computes the per-second rate between adjacent samples. Each rate gets the timestamp of the newer sample.
fn derivative(times: Vec<UnixTime>, series: Vec<QueryResultSeries>) -> TimestampedSeries {
    let rate = |values: &[Option<MetricSampleValue>], times: &[UnixTime]| {
        let (&[newer, older], &[end, start]) = (values, times) else {
            return None;
        };
        let seconds = end.duration_since(start).as_millis() as f64 / 1000.0;
        (seconds > 0.0).then_some(MetricSampleValue::Float(
            newer?.change_since(older?).to_f64() / seconds,
        ))
    };
    let rates = series.into_iter().map(|input| QueryResultSeries {
        values: input
            .values
            .windows(2)
            .zip(times.windows(2))
            .map(|(v, t)| rate(v, t))
            .collect(),
        key: input.key,
        owner: input.owner,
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

/// Adds up the series at each timestamp, skipping missing and non-finite values. The result has no value at a
/// timestamp only if all input values at that timestamp were skipped.
fn sum(series: &[&QueryResultSeries], key: TimeSeriesKey) -> QueryResultSeries {
    let max_len = series.iter().map(|input| input.values.len()).max().unwrap_or(0);
    let at = |index: usize| {
        let present = series.iter().filter_map(|input| *input.values.get(index)?);
        present
            .filter(|value| value.to_f64().is_finite())
            .reduce(MetricSampleValue::plus)
    };
    QueryResultSeries {
        key,
        owner: None,
        values: (0..max_len).map(at).collect(),
    }
}
