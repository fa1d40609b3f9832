//! Queries cantal for the charts of a role. The daemon proxies the query, because browsers may only contact
//! the origin of the web UI.
//!
//! The daemon builds the query itself, so that a browser cannot request an expensive one. It covers the
//! schedule's `query_metrics` rules named `ROLE.…`, and the resource usage of the lithos sandbox that is
//! named after the role.

use std::net::SocketAddr;

use serde_json::{json, Map, Value};

use crate::http::{Call, Method};

const LARGEST: usize = 8 << 20;
/// Timeout of a chart query. The cantal agent itself waits up to three seconds for the other nodes.
const TIME: u64 = 5000;
/// Length of the time range that the charts show.
const SPAN: u64 = 600_000;

/// Builds a cluster-wide query for the local cantal agent. `data` is the content of the schedule.
pub fn call(agent: SocketAddr, role: &str, data: Option<&Map<String, Value>>) -> Call {
    let body = json!({ "rules": rules(role, data) }).to_string();
    let call = Call::new(Method::Post, agent, "/v2/cluster/query");
    call.body("application/json", body).limit(LARGEST).time(TIME)
}

fn rules(role: &str, data: Option<&Map<String, Value>>) -> Map<String, Value> {
    let group = format!(r"(^|\.)lithos\.{}:", regex::escape(role));
    let rule = |metric: &str, functions: Value| {
        let condition = json!(["And", ["Eq", "metric", metric], ["RegexLike", "cgroup", group]]);
        let series = json!({ "source": "Fine", "condition": condition });
        json!({ "series": series, "extract": ["HistoryByTime", SPAN], "functions": functions })
    };
    let mut rules = Map::new();
    let processors = json!([["NonNegativeDerivative"], ["Sum", "Ignore"]]);
    rules.insert("cpu".into(), rule("cgroup.cpu.usage", processors));
    let memory = json!([["Sum", "Ignore"]]);
    rules.insert("memory".into(), rule("cgroup.memory.current", memory));
    let own = data.and_then(|data| data.get("query_metrics")?.get("rules")?.as_object());
    let prefix = format!("{role}.");
    let own = own
        .into_iter()
        .flatten()
        .filter(|(name, _)| name.starts_with(&prefix));
    rules.extend(own.map(|(name, rule)| (name.clone(), rule.clone())));
    rules
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_role_is_asked_for_by_its_name() {
        let data = json!({"query_metrics": {"rules": {"shop.rps": {"a": 1}, "shopping.rps": {}, "cpu": {}}}});
        let rules = rules("shop", data.as_object());
        assert_eq!(rules.keys().collect::<Vec<_>>(), ["cpu", "memory", "shop.rps"]);
        assert_eq!(rules["shop.rps"], json!({"a": 1}));
        let condition = |role| self::rules(role, None)["cpu"]["series"]["condition"][2][2].clone();
        assert_eq!(condition("shop"), r"(^|\.)lithos\.shop:");
        assert_eq!(condition("a.*"), r"(^|\.)lithos\.a\.\*:");
    }
}
