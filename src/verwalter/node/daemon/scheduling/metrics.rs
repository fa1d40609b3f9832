//! Collects the metrics that the scheduler needs. The leader polls the cantal agent of every node.
//!
//! The schedule lists the queries in `query_metrics`, such as `{"rules": {"shop.rps": RULE}}`. Each rule has
//! the format of cantal's `/query` route.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use cluster::cantal::result::{MetricQueryResult, QueryResponse};
use cluster::cantal::rule::{QUERY_PATH, QueryRequest, is_sum};
use cluster::http::OutgoingHttpRequest;
use cluster::{ClockReading, MachineId};
use serde_json::{Map, Value, json};
use sys::time::MonotonicTime;
use verwalter_model::schedule::roles;

/// Interval between two polls of the agents.
const POLL_INTERVAL: Duration = Duration::from_secs(10);
/// Age at which a node's metrics are considered stale.
const MAX_SAMPLE_AGE: Duration = Duration::from_secs(30);
/// Size limit for the response of one agent.
const MAX_RESPONSE_BYTES: usize = 1 << 20;

/// The scheduler's metric queries and the latest results from each node.
#[derive(Debug, Default)]
pub struct SchedulerInputMetrics {
    request: QueryRequest,
    /// The latest results of each node, with the time of their arrival.
    responses: BTreeMap<MachineId, (MonotonicTime, Value)>,
    next_poll_at: MonotonicTime,
    /// The error of the latest request, if that request failed.
    error: Option<String>,
}

impl SchedulerInputMetrics {
    /// Reads the metric queries from the active `schedule`. Pass `None` to stop polling for metrics when this
    /// node is not the leader.
    pub fn update_rules(&mut self, schedule: Option<&Map<String, Value>>) {
        let rules = schedule.into_iter().flat_map(roles::metric_rules);
        if !rules.clone().eq(&self.request.rules) {
            let rules = rules.map(|(name, rule)| (name.clone(), rule.clone()));
            *self = SchedulerInputMetrics {
                request: QueryRequest {
                    rules: rules.collect(),
                },
                ..SchedulerInputMetrics::default()
            };
        }
    }

    /// Returns the time of the next poll, or `None` if there are no rules.
    pub fn deadline(&self) -> Option<MonotonicTime> {
        (!self.request.rules.is_empty()).then_some(self.next_poll_at)
    }

    /// If it is time to poll for metrics, returns one query request for each of the cantal monitoring
    /// `agents`.
    pub fn due_requests(
        &mut self,
        agents: impl Iterator<Item = (MachineId, SocketAddr)>,
        now: ClockReading,
    ) -> Vec<(MachineId, OutgoingHttpRequest)> {
        if self.deadline().is_none_or(|at| now.monotonic < at) {
            return Vec::new();
        }
        self.next_poll_at = now.monotonic + POLL_INTERVAL;
        let call = |address| {
            self.request
                .to_http(address, QUERY_PATH)
                .max_response_bytes(MAX_RESPONSE_BYTES)
        };
        agents.map(|(id, address)| (id, call(address))).collect()
    }

    /// Records the response of the cantal monitoring agent on node `id`, or the failure of the request.
    pub fn handle_response(&mut self, id: MachineId, response: Result<Vec<u8>, String>, now: ClockReading) {
        match response
            .and_then(|body| serde_json::from_slice::<QueryResponse>(&body).map_err(|e| e.to_string()))
        {
            Ok(QueryResponse { values }) => {
                let datasets = values.iter().filter_map(|(name, result)| {
                    let rule = self.request.rules.get(name)?;
                    Some((name.clone(), to_dataset(result, is_sum(rule))))
                });
                self.responses.insert(id, (now.monotonic, datasets.collect()));
                self.error = None;
            }
            // Store the error without reporting it, because a single unreachable node is normal.
            // `SchedulerInputMetrics::error` reports the error only if no node returns results, which
            // indicates an invalid metric query.
            Err(reason) => self.error = Some(reason),
        }
    }

    /// Returns the `metrics` field of the scheduler's input: the recent query results from each node, keyed
    /// by the name of the query.
    pub fn state(&self, now: ClockReading) -> Value {
        let fresh = self
            .responses
            .iter()
            .filter(|(_, (at, _))| now.monotonic < *at + MAX_SAMPLE_AGE);
        fresh
            .map(|(id, (_, values))| (id.to_string(), values.clone()))
            .collect()
    }

    /// Returns the error of the latest metric query, but only if no node has returned recent results.
    pub fn error(&self, now: ClockReading) -> Option<&str> {
        let all_stale = self
            .responses
            .values()
            .all(|(at, _)| now.monotonic >= *at + MAX_SAMPLE_AGE);
        if all_stale { self.error.as_deref() } else { None }
    }
}

/// Converts a cantal query result to the dataset format that schedulers expect.
fn to_dataset(result: &MetricQueryResult, is_sum: bool) -> Value {
    match result {
        MetricQueryResult::Series { times, series } if is_sum => series.last().map_or(Value::Null, |sum| {
            json!({ "type": "single_series", "key": sum.key, "values": sum.values, "timestamps": times })
        }),
        MetricQueryResult::Series { times, series } => {
            let items = series.iter().map(|item| json!({ "key": item.key, "values": item.values, "timestamps": times }));
            json!({ "type": "multi_series", "items": Value::from_iter(items) })
        }
        // cantal refuses to add up latest values.
        MetricQueryResult::LatestValues { tips } => {
            let items = tips.iter().map(|tip| json!({ "key": tip.key, "value": tip.value, "timestamp": tip.time }));
            json!({ "type": "multi_tip", "items": Value::from_iter(items) })
        }
        MetricQueryResult::States { .. } => json!({ "type": "error", "error": "incompatible" }),
    }
}

#[cfg(test)]
mod tests {
    use sys::time::UnixTime;

    use super::*;

    const NOW: ClockReading = ClockReading {
        monotonic: MonotonicTime::from_millis(5),
        wall: UnixTime::from_millis(7),
    };

    fn later(delay: Duration) -> ClockReading {
        ClockReading {
            monotonic: NOW.monotonic + delay,
            ..NOW
        }
    }

    #[test]
    fn polls_agents_with_the_rules_from_the_schedule() {
        let id: MachineId = "11111111111111111111111111111111".parse().unwrap();
        let agents = || [(id, "127.0.0.1:5".parse().unwrap())].into_iter();
        let mut metrics = SchedulerInputMetrics::default();
        let rules = json!({"query_metrics": {"rules": {"a": {"functions": [["Sum", "Ignore"]]}, "b": {"functions": []}}}});
        assert!(metrics.due_requests(agents(), NOW).is_empty());
        metrics.update_rules(rules.as_object());
        assert_eq!(metrics.due_requests(agents(), NOW).len(), 1);
        assert!(
            metrics
                .due_requests(agents(), later(POLL_INTERVAL - Duration::from_millis(1)))
                .is_empty()
        );
        let response = json!({"values": {
            "a": {"times": [9, 8], "series": [{"key": {"x": "y"}, "values": [1, null]}]},
            "b": {"tips": [{"key": {}, "value": 2, "time": 9}]},
            "unasked": {"tips": []},
        }});
        metrics.handle_response(id, Ok(response.to_string().into_bytes()), NOW);
        let expected = json!({id.to_string(): {
            "a": {"type": "single_series", "key": {"x": "y"}, "values": [1, null], "timestamps": [9, 8]},
            "b": {"type": "multi_tip", "items": [{"key": {}, "value": 2, "timestamp": 9}]},
        }});
        metrics.update_rules(rules.as_object());
        assert_eq!(metrics.state(NOW), expected);
        assert_eq!(metrics.state(later(MAX_SAMPLE_AGE)), json!({}));
        metrics.handle_response(id, Err("no rule".into()), NOW);
        assert_eq!(
            (metrics.error(NOW), metrics.error(later(MAX_SAMPLE_AGE))),
            (None, Some("no rule"))
        );
        metrics.update_rules(None);
        assert!(metrics.deadline().is_none() && metrics.state(NOW) == json!({}));
    }
}
