//! Queries the monitoring agent cantal for the charts of a role (application). The daemon proxies the query,
//! because browsers may only contact the origin of the web UI.
//!
//! The daemon builds the query itself, so that a browser cannot request an expensive one. The query covers
//! the schedule's `query_metrics` rules named `ROLE.…`, and the resource usage of the role's containers (the
//! lithos sandbox with the role's name).

use std::net::SocketAddr;
use std::time::Duration;

use cluster::http::{HttpMethod, OutgoingHttpRequest};
use serde_json::{Map, Value, json};
use sys::time;

const MAX_RESPONSE_BYTES: usize = 8 << 20;
/// Timeout of a chart query. The cantal agent itself waits up to three seconds for the other nodes.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// Length of the time range that the charts show.
const CHART_SPAN: Duration = Duration::from_secs(600);

/// Builds a cluster-wide query for the local cantal agent. `data` is the content of the schedule.
pub fn chart_request(
    agent: SocketAddr,
    role: &str,
    data: Option<&Map<String, Value>>,
) -> OutgoingHttpRequest {
    let body = json!({ "rules": rules(role, data) }).to_string();
    let call = OutgoingHttpRequest::new(HttpMethod::Post, agent, "/v2/cluster/query");
    call.body("application/json", body)
        .max_response_bytes(MAX_RESPONSE_BYTES)
        .timeout(QUERY_TIMEOUT)
}

fn rules(role: &str, data: Option<&Map<String, Value>>) -> Map<String, Value> {
    // Any container can publish the label `application`, whereas its cgroup is reliable.
    let cgroup_pattern = format!(r"(^|\.)lithos\.{}:", regex::escape(role));
    let rule = |metric: &str, functions: Value| {
        let condition = json!([
            "And",
            ["Eq", "metric", metric],
            ["RegexLike", "cgroup", cgroup_pattern]
        ]);
        let series = json!({ "source": "Fine", "condition": condition });
        json!({ "series": series, "extract": ["HistoryByTime", time::millis(CHART_SPAN)], "functions": functions })
    };
    let mut rules = Map::new();
    let cpu_functions = json!([["NonNegativeDerivative"], ["Sum", "Ignore"]]);
    rules.insert("cpu".into(), rule("cgroup.cpu.usage", cpu_functions));
    let memory = json!([["Sum", "Ignore"]]);
    rules.insert("memory".into(), rule("cgroup.memory.current", memory));
    let custom_rules = data.and_then(|data| data.get("query_metrics")?.get("rules")?.as_object());
    let prefix = format!("{role}.");
    let custom_rules = custom_rules
        .into_iter()
        .flatten()
        .filter(|(name, _)| name.starts_with(&prefix));
    rules.extend(custom_rules.map(|(name, rule)| (name.clone(), rule.clone())));
    rules
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_are_selected_by_role_name() {
        let data = json!({"query_metrics": {"rules": {"shop.rps": {"a": 1}, "shopping.rps": {}, "cpu": {}}}});
        let rules = rules("shop", data.as_object());
        assert_eq!(rules.keys().collect::<Vec<_>>(), ["cpu", "memory", "shop.rps"]);
        assert_eq!(rules["shop.rps"], json!({"a": 1}));
        let condition = |role| self::rules(role, None)["cpu"]["series"]["condition"][2][2].clone();
        assert_eq!(condition("shop"), r"(^|\.)lithos\.shop:");
        assert_eq!(condition("a.*"), r"(^|\.)lithos\.a\.\*:");
    }
}
