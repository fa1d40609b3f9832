//! The request rate, error rate and response time of an application.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde_derive::{Deserialize, Serialize};

use crate::cli::units;

/// The requests that the proxy has served in the last minute.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RequestActivity {
    pub per_second: f64,
    /// Responses with a 5xx status.
    pub errors_per_second: f64,
    pub median_seconds: Option<f64>,
    pub p95_seconds: Option<f64>,
    /// Requests per second by the upper bound of their response time. Unlike percentiles, buckets can be added up.
    pub duration_buckets: BTreeMap<String, f64>,
}

impl RequestActivity {
    pub fn new(per_second: f64, errors_per_second: f64, duration_buckets: BTreeMap<String, f64>) -> Self {
        RequestActivity {
            per_second,
            errors_per_second,
            median_seconds: percentile(&duration_buckets, 0.5),
            p95_seconds: percentile(&duration_buckets, 0.95),
            duration_buckets,
        }
    }

    pub(super) fn merge(&mut self, other: &RequestActivity) {
        let mut buckets = std::mem::take(&mut self.duration_buckets);
        for (bound, rate) in &other.duration_buckets {
            *buckets.entry(bound.clone()).or_default() += rate;
        }
        *self = RequestActivity::new(
            self.per_second + other.per_second,
            self.errors_per_second + other.errors_per_second,
            buckets,
        );
    }
}

/// Interpolates within a bucket, as the web UI does. Returns `None` without requests.
fn percentile(buckets: &BTreeMap<String, f64>, fraction: f64) -> Option<f64> {
    let parsed = buckets
        .iter()
        .filter_map(|(bound, rate)| Some((bound.parse().ok()?, *rate)));
    let mut buckets: Vec<(f64, f64)> = parsed.collect();
    buckets.sort_by(|a, b| a.0.total_cmp(&b.0));
    let mut remaining = buckets.iter().map(|(_, rate)| rate).sum::<f64>() * fraction;
    let mut lower = 0.0;
    for (upper, rate) in buckets {
        if rate > 0.0 && remaining <= rate {
            let width = if upper.is_finite() { upper - lower } else { 0.0 };
            return Some(lower + width * remaining / rate);
        }
        remaining -= rate;
        lower = upper;
    }
    None
}

impl fmt::Display for RequestActivity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.per_second <= 0.0 {
            return f.write_str("no requests");
        }
        let bounds = self
            .duration_buckets
            .keys()
            .filter_map(|bound| bound.parse::<f64>().ok());
        let limit = bounds.filter(|bound| bound.is_finite()).reduce(f64::max);
        let time = |seconds: Option<f64>| {
            let duration = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
            let prefix = if limit.is_some() && seconds == limit {
                "over "
            } else {
                ""
            };
            prefix.to_owned() + &duration.map_or("?".into(), units::duration)
        };
        // One request in a minute must not be rounded to zero.
        let decimals = if self.per_second < 1.0 { 2 } else { 1 };
        write!(
            f,
            "{:.decimals$} requests/s, {:.1}% errors (5xx), median {}, p95 {}",
            self.per_second,
            100.0 * self.errors_per_second / self.per_second,
            time(self.median_seconds),
            time(self.p95_seconds)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_cover_the_requests_of_all_nodes() {
        let buckets =
            |fast, slow| BTreeMap::from([("2".into(), fast), ("10".into(), 0.0), ("+Inf".into(), slow)]);
        let mut total = RequestActivity::new(0.0, 0.0, buckets(0.0, 0.0));
        assert_eq!(total.median_seconds, None);
        total.merge(&RequestActivity::new(8.0, 0.0, buckets(8.0, 0.0)));
        total.merge(&RequestActivity::new(2.0, 1.0, buckets(0.0, 2.0)));
        assert_eq!(
            total.to_string(),
            "10.0 requests/s, 10.0% errors (5xx), median 1.2s, p95 over 10s"
        );
    }
}
