//! Builds the cantal query behind `vagga top`, and interprets its result.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use cluster::http::{HttpMethod, OutgoingHttpRequest};
use common::application::activity::{ApplicationActivity, InstanceActivity, PublishedState, RequestActivity};
use common::metrics::meta::{BUCKET_LABEL, SUM_LABEL_VALUE};
use serde::Deserialize as _;
use serde_derive::Deserialize;
use serde_json::{Value, json};
use sys::time::{self, UnixTime};

/// Shorter than the client's timeout, so that the client receives the reason for a failure.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_RESPONSE_BYTES: usize = 8 << 20;
const REQUEST_SPAN: Duration = Duration::from_secs(60);
const CPU_SPAN: Duration = Duration::from_secs(3);
/// The CPU time per second that equals 1% of a core.
const MICROS_PER_CPU_PERCENT: f64 = 10_000.0;

pub fn query(agent: SocketAddr, application: &str) -> OutgoingHttpRequest {
    let rule = |source: &str, condition: Value, extract: Value, functions: Value| {
        let series =
            json!({"source": source, "condition": ["And", condition, ["Eq", "application", application]]});
        json!({"series": series, "extract": extract, "functions": functions})
    };
    let latest = |source: &str, condition: Value| rule(source, condition, json!(["Tip"]), json!([]));
    let rates = |condition: Value, span: Duration| {
        rule(
            "Fine",
            condition,
            json!(["HistoryByTime", time::millis(span)]),
            json!([["NonNegativeDerivative"]]),
        )
    };
    // A metric that a service publishes under the same name has a `pid` label.
    let cgroup = |metric: &str| json!(["And", ["Eq", "metric", metric], ["Not", ["Has", "pid"]]]);
    let rules = json!({
        "requests": rates(json!(["And", ["Eq", "group", "proxy"], ["Not", ["Has", "service"]]]), REQUEST_SPAN),
        "cpu": rates(cgroup("cgroup.cpu.usage"), CPU_SPAN),
        "memory": latest("Fine", cgroup("cgroup.memory.working_set")),
        "limit": latest("Fine", cgroup("cgroup.memory.limit")),
        "kills": latest("Fine", cgroup("cgroup.memory.killed")),
        "states": latest("Tip", json!(["Has", "instance"])),
    });
    OutgoingHttpRequest::new(HttpMethod::Post, agent, "/v2/query")
        .body("application/json", json!({ "rules": rules }).to_string())
        .max_response_bytes(MAX_RESPONSE_BYTES)
        .timeout(QUERY_TIMEOUT)
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct RuleResult {
    /// The times of the scans, newest first.
    times: Vec<UnixTime>,
    #[serde(alias = "tips", alias = "states")]
    series: Vec<ResultItem>,
}

/// A series of rates, a latest value or a state.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ResultItem {
    key: BTreeMap<String, String>,
    owner: ItemOwner,
    values: Vec<Option<f64>>,
    value: Option<u64>,
    time: UnixTime,
    text: String,
    since: UnixTime,
}

/// Unlike the labels of a key, the owner cannot be forged by a container.
#[derive(Default, Deserialize)]
#[serde(default)]
struct ItemOwner {
    application: String,
    instance: Option<String>,
}

impl ResultItem {
    fn label(&self, name: &str) -> Option<&str> {
        self.key.get(name).map(String::as_str)
    }

    fn mean(&self) -> Option<f64> {
        let values = self.values.iter().flatten().copied();
        Some(values.clone().reduce(|a, b| a + b)? / values.count() as f64)
    }
}

/// The response to [`query`].
pub struct ActivityMetrics<'a> {
    application: &'a str,
    rules: BTreeMap<String, RuleResult>,
    /// cantal keeps the last values of exited processes. Only those of this scan are current.
    latest_scan: UnixTime,
}

impl<'a> ActivityMetrics<'a> {
    pub fn parse(body: &Value, application: &'a str) -> Result<Self, String> {
        let rules = BTreeMap::<String, RuleResult>::deserialize(&body["values"])
            .map_err(|e| format!("unexpected response: {e}"))?;
        let latest_scan = rules.get("cpu").and_then(|cpu| cpu.times.first().copied());
        Ok(ActivityMetrics {
            application,
            latest_scan: latest_scan.ok_or("it has collected no metrics yet")?,
            rules,
        })
    }

    pub fn add_to(&self, activity: &mut ApplicationActivity, now: UnixTime) {
        activity.requests = self.requests();
        for instance in &mut activity.instances {
            self.add_to_instance(instance, now);
        }
    }

    fn items(&self, rule: &str, instance: Option<&str>) -> Vec<&ResultItem> {
        let items = self.rules.get(rule).into_iter().flat_map(|result| &result.series);
        items
            .filter(|item| {
                item.owner.application == self.application && item.owner.instance.as_deref() == instance
            })
            .collect()
    }

    fn requests(&self) -> Option<RequestActivity> {
        let items = self.items("requests", None);
        // A restarted daemon starts new series, so each series may cover only a part of the measured intervals.
        let is_measured = |index: &usize| {
            items
                .iter()
                .any(|item| matches!(item.values.get(*index), Some(Some(_))))
        };
        let intervals = (0..self.rules.get("requests")?.times.len())
            .filter(is_measured)
            .count();
        if intervals == 0 {
            return None;
        }
        let mut total = 0.0;
        let mut errors = 0.0;
        let mut buckets = BTreeMap::<String, f64>::new();
        for item in items {
            let rate = item.values.iter().flatten().sum::<f64>() / intervals as f64;
            match (item.label("status"), item.label(BUCKET_LABEL)) {
                (Some(status), _) => {
                    total += rate;
                    if status == "5xx" {
                        errors += rate;
                    }
                }
                (None, None | Some(SUM_LABEL_VALUE)) => {}
                (None, Some(bound)) => *buckets.entry(bound.into()).or_default() += rate,
            }
        }
        Some(RequestActivity::new(total, errors, buckets))
    }

    fn add_to_instance(&self, instance: &mut InstanceActivity, now: UnixTime) {
        let name = instance.name();
        let items = |rule: &str| self.items(rule, Some(&name)).into_iter();
        let value_since = |rule: &str, time: UnixTime| items(rule).find(|item| item.time >= time)?.value;
        // The limit and the kills of an instance that waits for its restart are those of its last run.
        let last_seen = items("memory")
            .map(|item| item.time)
            .max()
            .unwrap_or(self.latest_scan);
        instance.memory_limit_bytes = value_since("limit", last_seen);
        instance.oom_kills = instance.oom_kills.max(value_since("kills", last_seen));
        instance.memory_bytes = value_since("memory", self.latest_scan);
        instance.cpu_percent = items("cpu")
            .find_map(ResultItem::mean)
            .map(|rate| rate / MICROS_PER_CPU_PERCENT);
        if instance.memory_bytes.is_none() && instance.cpu_percent.is_none() {
            return;
        }
        let lithos_status = format!("{}/{name}", self.application);
        let states = items("states")
            .filter(|item| {
                item.time >= self.latest_scan && item.label("state") != Some(lithos_status.as_str())
            })
            .filter_map(|item| {
                let pid = item.label("pid").and_then(|pid| pid.parse().ok());
                PublishedState::new(
                    item.label("state").unwrap_or("state"),
                    &item.text,
                    pid,
                    item.since,
                    now,
                )
            });
        instance.states = Some(states.collect());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_current_metrics_of_the_application_count() {
        let owner =
            |application: &str, instance: &str| json!({"application": application, "instance": instance});
        let tip = |instance, value: u64, time: u64| json!({"owner": owner("shop", instance), "value": value, "time": time});
        let state = |application, name: &str, since: u64, time: u64| json!({"owner": owner(application, "web.0"), "key": {"state": name, "application": "shop"}, "since": since, "time": time});
        let responses = |status: &str, values: Value| json!({"owner": {"application": "shop"}, "key": {"status": status}, "values": values});
        let body = json!({"values": {
            "requests": {"times": [9000, 7000, 5000], "series": [
                responses("2xx", json!([4])), responses("2xx", json!([null, 2])), responses("5xx", json!([1, 1])),
            ]},
            "cpu": {"times": [9000], "series": [{"owner": owner("shop", "web.0"), "values": [500_000]}]},
            "memory": {"tips": [tip("web.0", 10, 9000), tip("web.1", 20, 5000)]},
            "limit": {"tips": [tip("web.0", 30, 5000), tip("web.1", 30, 5000)]},
            "kills": {"tips": [tip("web.1", 2, 5000)]},
            "states": {"states": [
                state("shop", "job", 1000, 9000), state("shop", "exited", 1000, 7000), state("shop", "idle", 0, 9000),
                state("shop", "shop/web.0", 1000, 9000), state("blog", "foreign", 1000, 9000),
            ]},
        }});
        let instances =
            json!({"instances": [{"service": "web", "number": 0}, {"service": "web", "number": 1}]});
        let mut activity = ApplicationActivity::deserialize(instances).unwrap();
        ActivityMetrics::parse(&body, "shop")
            .unwrap()
            .add_to(&mut activity, UnixTime::from_millis(10_000));
        let expected = json!({"requests": {"per_second": 4, "errors_per_second": 1}, "instances": [
            {"service": "web", "number": 0, "cpu_percent": 50, "memory_bytes": 10, "states": [{"name": "job", "age_seconds": 9}]},
            {"service": "web", "number": 1, "memory_limit_bytes": 30, "oom_kills": 2},
        ]});
        assert_eq!(activity, ApplicationActivity::deserialize(expected).unwrap());
    }
}
