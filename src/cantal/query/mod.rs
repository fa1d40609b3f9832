//! Evaluates queries against the metric history. [`cluster::cantal`] has the types of queries and results.
//!
//! All series share the same sample timestamps, so any series can be added together. If a series has no
//! sample at some timestamp, the sum for that timestamp omits the series. Samples and timestamps are always
//! ordered newest first.

mod descriptions;
mod names;
mod releases;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use cluster::ClockReading;
pub use cluster::cantal::budget::MetricQueryBudget;
pub use cluster::cantal::result::{
    LatestSeriesValue, LatestStateMetricValue, MetricQueryResult, MetricSampleValue, QueryResponse,
    QueryResultSeries,
};
pub use cluster::cantal::rule::{
    ParsedMetricQuery, QueriedMetricDataset, QueryRequest, QuerySampleSelector, SeriesLabelFilter,
    SeriesTransformFunction,
};
pub use descriptions::{describe, described_metrics, is_byte_metric};
pub use names::list_metrics;
use sys::time::UnixTime;

use crate::history::{
    DownsampledHistory, GaugeBucketStatistic, MetricHistory, RELEASE_LABEL, ReleaseHistory, SeriesOwner,
    StateMetricSample, TimeSeriesKey, TimeSeriesView, label_values,
};
use releases::release_of;

/// Creates a query result item from a state metric that is stored in the history.
pub fn latest_state(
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

/// Evaluates `query` at time `now`. Returns an error message if the query is invalid or exceeds `budget`.
pub fn evaluate(
    query: &ParsedMetricQuery,
    history: &MetricHistory,
    now: ClockReading,
    budget: &mut MetricQueryBudget,
) -> Result<MetricQueryResult, String> {
    QueryEvaluation {
        query,
        history,
        now,
        budget,
    }
    .run()
}

struct QueryEvaluation<'a> {
    query: &'a ParsedMetricQuery,
    history: &'a MetricHistory,
    now: ClockReading,
    budget: &'a mut MetricQueryBudget,
}

impl QueryEvaluation<'_> {
    fn run(&mut self) -> Result<MetricQueryResult, String> {
        let QueryEvaluation { history, now, .. } = *self;
        let downsampled = match self.query.source {
            QueriedMetricDataset::Day(statistic) => Some((history.day(), statistic)),
            QueriedMetricDataset::Month(statistic) => Some((history.month(), statistic)),
            QueriedMetricDataset::Fine | QueriedMetricDataset::States => None,
        };
        if let Some((tier, statistic)) = downsampled {
            return self.evaluate_downsampled(tier, statistic);
        }
        if self.query.source == QueriedMetricDataset::States {
            let found = self.filter_matching(history.states(), |(key, _)| key)?;
            let states = found
                .into_iter()
                .map(|(key, state)| latest_state(key, state, history.releases(), now))
                .filter(|state| self.query.condition.matches(&state.key, release_of(&state.owner)));
            return Ok(MetricQueryResult::States {
                states: states.collect(),
            });
        }
        let times: Vec<UnixTime> = history.times().map(|at| now.signed_to_wall_time(at)).collect();
        let count = sample_count(self.query.extract, &times);
        // A query for a time range omits series that ended before the range began.
        let max_age = match self.query.extract {
            QuerySampleSelector::Latest | QuerySampleSelector::Difference(_) => u64::MAX,
            QuerySampleSelector::Samples(_) | QuerySampleSelector::Time(_) => count as u64,
        };
        let present = history.series().filter(|view| view.last().1 < max_age);
        let found = self.filter_matching(present, |view| view.key())?;
        match self.query.extract {
            QuerySampleSelector::Latest => {
                return self.latest_values_result(found.iter().filter_map(|view| latest_value(view, &times)));
            }
            QuerySampleSelector::Difference(max_samples) => {
                self.budget.consume(found.len(), max_samples.min(times.len()))?;
                return self.latest_values_result(
                    found
                        .iter()
                        .filter_map(|view| difference(view, max_samples, &times)),
                );
            }
            QuerySampleSelector::Samples(_) | QuerySampleSelector::Time(_) => {
                self.budget.consume(found.len(), count)?
            }
        }
        let series = found.iter().map(|view| {
            let samples = view.samples(count).into_iter();
            let values = samples.map(|bits| bits.map(|bits| view.kind().value(bits)));
            QueryResultSeries {
                key: view.key().clone(),
                owner: view.owner().map(SeriesOwner::into_owned),
                values: values.collect(),
            }
        });
        self.apply_functions(&Vec::from_iter(history.times().take(count)), series.collect())
    }

    /// Returns the items whose key matches the query's condition in at least one release.
    fn filter_matching<T>(
        &self,
        items: impl Iterator<Item = T>,
        key: impl Fn(&T) -> &TimeSeriesKey,
    ) -> Result<Vec<T>, String> {
        let mut found = Vec::new();
        // Check the CPU time limit only every few items, because reading the clock costs more than evaluating
        // a simple filter condition.
        let check_interval = (1024 / self.query.condition.cost()).max(1);
        let uses_release = self.query.condition.uses_label(RELEASE_LABEL);
        for (number, item) in items.enumerate() {
            if number % check_interval == 0 {
                self.budget.check_deadline()?;
            }
            let matches = |release| self.query.condition.matches(key(&item), release);
            if matches(None)
                || uses_release && self.history.releases().all_of(key(&item)).map(Some).any(matches)
            {
                found.push(item);
            }
        }
        Ok(found)
    }

    fn apply_functions(
        &mut self,
        monotonic_times: &[i64],
        series: Vec<QueryResultSeries>,
    ) -> Result<MetricQueryResult, String> {
        let times = monotonic_times.iter().map(|at| self.now.signed_to_wall_time(*at));
        let mut samples: TimestampedSeries = (times.collect(), series);
        let mut functions = self.query.functions.iter().peekable();
        if self.uses_release() {
            // Rates come first, so that the increase at the boundary of two releases is not lost.
            if let Some(function) = functions.next_if_eq(&&SeriesTransformFunction::Derivative) {
                samples = apply(samples, function);
            }
            samples.1 = self.split_by_release(samples.1, monotonic_times)?;
        }
        for function in functions {
            self.budget.check_deadline()?;
            samples = apply(samples, function);
        }
        let (times, series) = samples;
        Ok(MetricQueryResult::Series { times, series })
    }

    fn evaluate_downsampled(
        &mut self,
        tier: &DownsampledHistory,
        statistic: GaugeBucketStatistic,
    ) -> Result<MetricQueryResult, String> {
        if matches!(
            self.query.extract,
            QuerySampleSelector::Latest | QuerySampleSelector::Difference(_)
        ) {
            return Err(
                "this source supports only sample history; set \"extract\" to HistoryByNum or HistoryByTime"
                    .into(),
            );
        }
        let times: Vec<UnixTime> = tier.times().map(|at| self.now.signed_to_wall_time(at)).collect();
        let count = sample_count(self.query.extract, &times);
        let found = self.filter_matching(tier.keys(), |key| key)?;
        self.budget.consume(found.len(), count)?;
        let bucket_times = Vec::from_iter(tier.times().take(count));
        let series = found.into_iter().filter_map(|key| {
            let (kind, values) = tier.samples(&key, statistic, count)?;
            let number = |bits: Option<u64>| bits.map(|bits| kind.value(bits));
            let latest = values
                .iter()
                .zip(&bucket_times)
                .find(|(value, _)| value.is_some());
            let owner = self
                .history
                .releases()
                .owner_at(&key, latest.map_or(i64::MIN, |(_, time)| *time))
                .map(SeriesOwner::into_owned);
            let values = values.into_iter().map(number).collect();
            Some(QueryResultSeries { key, owner, values })
        });
        let series = series.collect();
        self.apply_functions(&bucket_times, series)
    }

    fn latest_values_result(
        &self,
        latest_values_result: impl Iterator<Item = LatestSeriesValue>,
    ) -> Result<MetricQueryResult, String> {
        match self.query.functions.first() {
            None => Ok(MetricQueryResult::LatestValues {
                tips: latest_values_result
                    .filter(|tip| self.query.condition.matches(&tip.key, release_of(&tip.owner)))
                    .collect(),
            }),
            Some(_) => Err(
                "functions require sample history; set \"extract\" to HistoryByNum or HistoryByTime".into(),
            ),
        }
    }
}

/// Returns the number of most recent samples that `selector` takes. `times` holds the sample
/// timestamps, newest first.
fn sample_count(selector: QuerySampleSelector, times: &[UnixTime]) -> usize {
    match selector {
        QuerySampleSelector::Latest | QuerySampleSelector::Difference(_) => 0,
        QuerySampleSelector::Samples(count) => count.min(times.len()),
        QuerySampleSelector::Time(span) => {
            let newest = times.first().copied().unwrap_or_default();
            let enough = times.iter().position(|at| newest.duration_since(*at) >= span);
            enough.map_or(times.len(), |at| at + 1)
        }
    }
}

/// Returns the latest value of a series.
pub fn latest_value(view: &TimeSeriesView<'_>, times: &[UnixTime]) -> Option<LatestSeriesValue> {
    let (bits, age) = view.last();
    Some(LatestSeriesValue {
        key: view.key().clone(),
        owner: view.owner().map(SeriesOwner::into_owned),
        value: view.kind().value(bits),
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
    let present = samples.filter_map(|(bits, time)| Some((view.kind().value(bits?), *time)));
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
