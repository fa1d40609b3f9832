//! Collects the metrics that the scheduler needs. The leader polls the cantal agent of every node.
//!
//! The schedule lists the queries in `query_metrics`, such as `{"rules": {"shop.rps": RULE}}`. Each rule has
//! the format of cantal's `/query` route.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use serde_json::{json, Map, Value};

use crate::cluster::{MachineId, Now};
use crate::http::{Call, Method};

/// Interval between two polls of the agents.
const PAUSE: u64 = 10_000;
/// Age at which a node's metrics are considered stale.
const FRESH: u64 = 30_000;
/// Size limit for the response of one agent.
const LARGEST: usize = 1 << 20;

/// The scheduler's metric queries and the latest results from each node.
#[derive(Debug, Default)]
pub struct Metrics {
    rules: Map<String, Value>,
    /// The latest results of each node, with the monotonic time of their arrival in milliseconds.
    answers: BTreeMap<MachineId, (u64, Value)>,
    /// Monotonic time of the next poll, in milliseconds.
    at: u64,
    /// The error of the latest request, if that request failed.
    error: Option<String>,
}

impl Metrics {
    /// Takes the query rules from the active schedule. `None` stops polling; pass it when this node is not
    /// the leader.
    pub fn want(&mut self, schedule: Option<&Map<String, Value>>) {
        let rules = schedule.and_then(|data| data.get("query_metrics")?.get("rules")?.as_object());
        if rules.is_none_or(Map::is_empty) {
            *self = Metrics::default();
        } else if rules != Some(&self.rules) {
            *self = Metrics {
                rules: rules.cloned().unwrap_or_default(),
                ..Metrics::default()
            };
        }
    }

    /// Returns the monotonic time of the next poll in milliseconds, or `None` if there are no rules.
    pub fn deadline(&self) -> Option<u64> {
        (!self.rules.is_empty()).then_some(self.at)
    }

    /// Returns one query request for each of `agents` if a poll is due.
    pub fn calls(
        &mut self,
        agents: impl Iterator<Item = (MachineId, SocketAddr)>,
        now: Now,
    ) -> Vec<(MachineId, Call)> {
        if self.deadline().is_none_or(|at| now.steady < at) {
            return Vec::new();
        }
        self.at = now.steady + PAUSE;
        let body = json!({ "rules": self.rules }).to_string();
        let call = |address| {
            let call = Call::new(Method::Post, address, "/query.json").limit(LARGEST);
            call.body("application/json", body.clone())
        };
        agents.map(|(id, address)| (id, call(address))).collect()
    }

    /// Records the response of the agent on node `id`, or the failure of the request.
    pub fn answered(&mut self, id: MachineId, answer: Result<Vec<u8>, String>, now: Now) {
        let values = answer.and_then(|body| {
            let answer: Value = serde_json::from_slice(&body).map_err(|e| e.to_string())?;
            Ok(answer
                .get("values")
                .and_then(Value::as_object)
                .cloned()
                .unwrap_or_default())
        });
        match values {
            Ok(values) => {
                let known = values.iter().filter_map(|(name, found)| {
                    let rule = self.rules.get(name)?;
                    Some((name.clone(), dataset(found, is_sum(rule))))
                });
                self.answers.insert(id, (now.steady, known.collect()));
                self.error = None;
            }
            // An unreachable node is normal, but an invalid rule is not. See `SchedulerMetrics::error`.
            Err(why) => self.error = Some(why),
        }
    }

    /// Returns the scheduler's `state.metrics`: the recent results of each node, keyed by rule name.
    pub fn state(&self, now: Now) -> Value {
        let fresh = self.answers.iter().filter(|(_, (at, _))| now.steady < at + FRESH);
        fresh
            .map(|(id, (_, values))| (id.to_string(), values.clone()))
            .collect()
    }

    /// Returns the latest error, but only if no node has recent results.
    pub fn error(&self, now: Now) -> Option<&str> {
        let nobody = self.answers.values().all(|(at, _)| now.steady >= at + FRESH);
        if nobody {
            self.error.as_deref()
        } else {
            None
        }
    }
}

/// Returns whether `rule` sums all matching series into a single series.
fn is_sum(rule: &Value) -> bool {
    let functions = rule.get("functions").and_then(Value::as_array);
    functions
        .into_iter()
        .flatten()
        .any(|function| function.get(0) == Some(&"Sum".into()))
}

/// Converts a cantal query result to the dataset format that schedulers expect.
fn dataset(answer: &Value, is_sum: bool) -> Value {
    let list = |name: &str| answer.get(name).and_then(Value::as_array).cloned();
    let (kind, mut items): (&str, Vec<Value>) = if let Some(series) = list("series") {
        let item = |one: &Value| json!({ "key": one["key"], "values": one["values"], "timestamps": answer["times"] });
        ("series", series.iter().map(item).collect())
    } else if let Some(tips) = list("tips") {
        let item = |tip: &Value| {
            let (new, old) = (&tip["time"], tip.get("since").unwrap_or(&tip["time"]));
            match is_sum {
                true => {
                    json!({ "key": tip["key"], "value": tip["value"], "old_timestamp": old, "new_timestamp": new })
                }
                false => json!({ "key": tip["key"], "value": tip["value"], "timestamp": new }),
            }
        };
        ("tip", tips.iter().map(item).collect())
    } else {
        return json!({ "type": "error", "error": "incompatible" });
    };
    if !is_sum {
        return json!({ "type": format!("multi_{kind}"), "items": items });
    }
    match items.pop() {
        Some(Value::Object(mut item)) => {
            item.insert("type".into(), format!("single_{kind}").into());
            item.into()
        }
        _ => Value::Null,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Now = Now { steady: 5, wall: 7 };

    fn later(ms: u64) -> Now {
        Now {
            steady: NOW.steady + ms,
            ..NOW
        }
    }

    #[test]
    fn agents_are_asked_for_what_the_schedule_wants() {
        let id: MachineId = "11111111111111111111111111111111".parse().unwrap();
        let agents = || [(id, "127.0.0.1:5".parse().unwrap())].into_iter();
        let mut metrics = Metrics::default();
        let rules = json!({"query_metrics": {"rules": {"a": {"functions": [["Sum", "Ignore"]]}, "b": {"functions": []}}}});
        assert!(metrics.calls(agents(), NOW).is_empty());
        metrics.want(rules.as_object());
        assert_eq!(metrics.calls(agents(), NOW).len(), 1);
        assert!(metrics.calls(agents(), later(PAUSE - 1)).is_empty());
        let answer = json!({"values": {
            "a": {"times": [9, 8], "series": [{"key": {"x": "y"}, "values": [1, null]}]},
            "b": {"tips": [{"key": {}, "value": 2, "time": 9}]},
            "unasked": {},
        }});
        metrics.answered(id, Ok(answer.to_string().into_bytes()), NOW);
        let expected = json!({id.to_string(): {
            "a": {"type": "single_series", "key": {"x": "y"}, "values": [1, null], "timestamps": [9, 8]},
            "b": {"type": "multi_tip", "items": [{"key": {}, "value": 2, "timestamp": 9}]},
        }});
        metrics.want(rules.as_object());
        assert_eq!(metrics.state(NOW), expected);
        assert_eq!(metrics.state(later(FRESH)), json!({}));
        metrics.answered(id, Err("no rule".into()), NOW);
        assert_eq!(
            (metrics.error(NOW), metrics.error(later(FRESH))),
            (None, Some("no rule"))
        );
        metrics.want(None);
        assert!(metrics.deadline().is_none() && metrics.state(NOW) == json!({}));
    }
}
