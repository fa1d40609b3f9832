//! Builds the cantal query behind `vagga top`, and interprets its result.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use cluster::cantal::owner::SeriesOwner;
use cluster::cantal::result::{
    LatestSeriesValue, MetricQueryResult, MetricSampleValue, QueryResponse, QueryResultSeries,
};
use cluster::cantal::rule::{
    ParsedMetricQuery, QUERY_PATH, QueriedMetricDataset, QueryRequest, QuerySampleSelector,
    SeriesLabelFilter, SeriesTransformFunction,
};
use cluster::http::OutgoingHttpRequest;
use common::application::activity::{ApplicationActivity, InstanceActivity, PublishedState, RequestActivity};
use common::metrics::meta::{BUCKET_LABEL, SUM_LABEL_VALUE};
use serde::Deserialize as _;
use serde_json::Value;
use sys::time::UnixTime;

/// Shorter than the client's timeout, so that the client receives the reason for a failure.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
const MAX_RESPONSE_BYTES: usize = 8 << 20;
const REQUEST_SPAN: Duration = Duration::from_secs(60);
const CPU_SPAN: Duration = Duration::from_secs(3);
/// The CPU time per second that equals 1% of a core.
const MICROS_PER_CPU_PERCENT: f64 = 10_000.0;

pub fn query(agent: SocketAddr, application: &str) -> OutgoingHttpRequest {
    let latest = |condition: SeriesLabelFilter| ParsedMetricQuery {
        source: QueriedMetricDataset::Fine,
        condition: condition.and(SeriesLabelFilter::equals("application", application)),
        extract: QuerySampleSelector::Latest,
        functions: Vec::new(),
    };
    let rates = |condition, span| ParsedMetricQuery {
        extract: QuerySampleSelector::Time(span),
        functions: vec![SeriesTransformFunction::Derivative],
        ..latest(condition)
    };
    let states = ParsedMetricQuery {
        source: QueriedMetricDataset::States,
        ..latest(SeriesLabelFilter::Has("instance".into()))
    };
    let lacks = |label: &str| SeriesLabelFilter::Not(Box::new(SeriesLabelFilter::Has(label.into())));
    // A metric that a service publishes under the same name has a `pid` label.
    let cgroup = |metric| SeriesLabelFilter::equals("metric", metric).and(lacks("pid"));
    let proxy = SeriesLabelFilter::equals("group", "proxy").and(lacks("service"));
    let request = QueryRequest::new(&[
        ("requests", &rates(proxy, REQUEST_SPAN)),
        ("cpu", &rates(cgroup("cgroup.cpu.usage"), CPU_SPAN)),
        ("memory", &latest(cgroup("cgroup.memory.working_set"))),
        ("limit", &latest(cgroup("cgroup.memory.limit"))),
        ("kills", &latest(cgroup("cgroup.memory.killed"))),
        ("states", &states),
    ]);
    let call = request.to_http(agent, QUERY_PATH);
    call.max_response_bytes(MAX_RESPONSE_BYTES).timeout(QUERY_TIMEOUT)
}

fn samples(series: &QueryResultSeries) -> impl Iterator<Item = f64> {
    let values = series.values.iter().flatten();
    values.map(|value| value.to_f64())
}

/// The response to [`query`].
pub struct ActivityMetrics<'a> {
    application: &'a str,
    rules: BTreeMap<String, MetricQueryResult>,
    /// cantal keeps the last values of exited processes. Only those of this scan are current.
    latest_scan: UnixTime,
}

impl<'a> ActivityMetrics<'a> {
    pub fn parse(body: &Value, application: &'a str) -> Result<Self, String> {
        let rules: BTreeMap<_, MetricQueryResult> = QueryResponse::deserialize(body)
            .map_err(|e| format!("unexpected response: {e}"))?
            .values;
        let latest_scan = rules.get("cpu").and_then(|cpu| cpu.times().first().copied());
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

    /// Unlike the labels of a key, the owner cannot be forged by a container.
    fn is_own(&self, owner: &Option<SeriesOwner<String>>, instance: Option<&str>) -> bool {
        owner.as_ref().is_some_and(|owner| {
            owner.application == self.application && owner.instance.as_deref() == instance
        })
    }

    fn series(&self, rule: &str, instance: Option<&str>) -> Vec<&QueryResultSeries> {
        let all = self
            .rules
            .get(rule)
            .into_iter()
            .flat_map(MetricQueryResult::series);
        all.filter(|series| self.is_own(&series.owner, instance))
            .collect()
    }

    fn latest_values(&self, rule: &str, instance: &str) -> Vec<&LatestSeriesValue> {
        let Some(MetricQueryResult::LatestValues { tips }) = self.rules.get(rule) else {
            return Vec::new();
        };
        Vec::from_iter(tips.iter().filter(|tip| self.is_own(&tip.owner, Some(instance))))
    }

    fn requests(&self) -> Option<RequestActivity> {
        let items = self.series("requests", None);
        // A restarted daemon starts new series, so each series may cover only a part of the measured intervals.
        let is_measured = |index: &usize| {
            items
                .iter()
                .any(|item| matches!(item.values.get(*index), Some(Some(_))))
        };
        let intervals = (0..self.rules.get("requests")?.times().len())
            .filter(is_measured)
            .count();
        if intervals == 0 {
            return None;
        }
        let mut total = 0.0;
        let mut errors = 0.0;
        let mut buckets = BTreeMap::<String, f64>::new();
        for item in items {
            let rate = samples(item).sum::<f64>() / intervals as f64;
            match (item.key.get("status"), item.key.get(BUCKET_LABEL)) {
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
        let items = |rule| self.latest_values(rule, &name).into_iter();
        let value_since = |rule, time| match items(rule).find(|item| item.time >= time)?.value {
            // A number without a sign or a fraction is read as a counter.
            MetricSampleValue::Counter(value) => Some(value),
            MetricSampleValue::Integer(_) | MetricSampleValue::Float(_) => None,
        };
        // The limit and the kills of an instance that waits for its restart are those of its last run.
        let last_seen = items("memory")
            .map(|item| item.time)
            .max()
            .unwrap_or(self.latest_scan);
        instance.memory_limit_bytes = value_since("limit", last_seen);
        instance.oom_kills = instance.oom_kills.max(value_since("kills", last_seen));
        instance.memory_bytes = value_since("memory", self.latest_scan);
        let mean = |series| Some(samples(series).reduce(|a, b| a + b)? / samples(series).count() as f64);
        let cpu_rate = self.series("cpu", Some(&name)).into_iter().find_map(mean);
        instance.cpu_percent = cpu_rate.map(|rate| rate / MICROS_PER_CPU_PERCENT);
        if instance.memory_bytes.is_none() && instance.cpu_percent.is_none() {
            return;
        }
        let lithos_status = format!("{}/{name}", self.application);
        let Some(MetricQueryResult::States { states }) = self.rules.get("states") else {
            return;
        };
        let states = states
            .iter()
            .filter(|item| self.is_own(&item.owner, Some(&name)))
            .filter(|item| {
                item.time >= self.latest_scan && item.key.get("state") != Some(lithos_status.as_str())
            })
            .filter_map(|item| {
                let pid = item.key.get("pid").and_then(|pid| pid.parse().ok());
                PublishedState::new(
                    item.key.get("state").unwrap_or("state"),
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
    use serde_json::json;

    use super::*;

    #[test]
    fn only_current_metrics_of_the_application_count() {
        let owner =
            |application: &str, instance: &str| json!({"application": application, "instance": instance});
        let tip = |instance, value: u64, time: u64| json!({"key": {}, "owner": owner("shop", instance), "value": value, "time": time});
        let state = |application, name: &str, since: u64, time: u64| json!({"owner": owner(application, "web.0"), "key": {"state": name, "application": "shop"}, "text": "", "since": since, "time": time});
        let responses = |status: &str, values: Value| json!({"owner": {"application": "shop"}, "key": {"status": status}, "values": values});
        let body = json!({"values": {
            "requests": {"times": [9000, 7000, 5000], "series": [
                responses("2xx", json!([4])), responses("2xx", json!([null, 2])), responses("5xx", json!([1, 1])),
            ]},
            "cpu": {"times": [9000], "series": [{"key": {}, "owner": owner("shop", "web.0"), "values": [500_000]}]},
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
