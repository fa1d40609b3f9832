//! The results of metric queries. Samples and timestamps are ordered newest first.

use std::collections::BTreeMap;

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;

use super::key::TimeSeriesKey;
use super::owner::SeriesOwner;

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

    pub fn times(&self) -> &[UnixTime] {
        match self {
            MetricQueryResult::Series { times, .. } => times,
            _ => &[],
        }
    }
}

impl MetricSampleValue {
    /// Converts the value to `f64`, which may lose precision.
    pub fn to_f64(self) -> f64 {
        match self {
            MetricSampleValue::Counter(n) => n as f64,
            MetricSampleValue::Integer(n) => n as f64,
            MetricSampleValue::Float(n) => n,
        }
    }

    pub fn plus(self, other: MetricSampleValue) -> MetricSampleValue {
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

/// A counter that has dropped by an eighth or more was reset to zero. A smaller drop corrects the old value.
pub fn counter_increase(old: u64, new: u64) -> u64 {
    match new.checked_sub(old) {
        Some(increase) => increase,
        None if new > old - old / 8 => 0,
        None => new,
    }
}
