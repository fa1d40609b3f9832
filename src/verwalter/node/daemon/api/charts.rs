//! Queries the monitoring agent cantal for the charts of a role (application). The daemon proxies the query,
//! because browsers may only contact the origin of the web UI.
//!
//! The daemon builds the query itself, so that a browser cannot request an expensive one. The query covers
//! the schedule's `query_metrics` rules named `ROLE.…`, and the resource usage of the role's containers (the
//! lithos sandbox with the role's name).

use std::net::SocketAddr;
use std::time::Duration;

use cluster::cantal::rule::SeriesTransformFunction::{Derivative, Sum};
use cluster::cantal::rule::{
    CLUSTER_QUERY_PATH, ParsedMetricQuery, QueriedMetricDataset, QueryRequest, QuerySampleSelector,
    SeriesLabelFilter,
};
use cluster::http::OutgoingHttpRequest;
use serde_json::{Map, Value};
use verwalter_model::schedule::roles;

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
) -> Result<OutgoingHttpRequest, String> {
    let call = query(role, data)?.to_http(agent, CLUSTER_QUERY_PATH);
    Ok(call.max_response_bytes(MAX_RESPONSE_BYTES).timeout(QUERY_TIMEOUT))
}

fn query(role: &str, data: Option<&Map<String, Value>>) -> Result<QueryRequest, String> {
    // Any container can publish the label `application`, whereas its cgroup is reliable.
    let cgroup_pattern = format!(r"(^|\.)lithos\.{}:", regex::escape(role));
    let cgroup = SeriesLabelFilter::regex("cgroup".into(), &cgroup_pattern)?;
    let rule = |metric, functions| ParsedMetricQuery {
        source: QueriedMetricDataset::Fine,
        condition: SeriesLabelFilter::equals("metric", metric).and(cgroup.clone()),
        extract: QuerySampleSelector::Time(CHART_SPAN),
        functions,
    };
    let mut request = QueryRequest::new(&[
        ("cpu", &rule("cgroup.cpu.usage", vec![Derivative, Sum])),
        ("memory", &rule("cgroup.memory.current", vec![Sum])),
    ]);
    let prefix = format!("{role}.");
    for (name, rule) in data.into_iter().flat_map(roles::metric_rules) {
        if name.starts_with(&prefix) {
            request.rules.insert(name.clone(), rule.clone());
        }
    }
    Ok(request)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn rules_are_selected_by_role_name() {
        let data = json!({"query_metrics": {"rules": {"shop.rps": {"a": 1}, "shopping.rps": {}, "cpu": {}}}});
        let rules = query("shop", data.as_object()).unwrap().rules;
        assert_eq!(rules.keys().collect::<Vec<_>>(), ["cpu", "memory", "shop.rps"]);
        assert_eq!(rules["shop.rps"], json!({"a": 1}));
        let condition = |role| query(role, None).unwrap().rules["cpu"]["series"]["condition"][2][2].clone();
        assert_eq!(condition("shop"), r"(^|\.)lithos\.shop:");
        assert_eq!(condition("a.*"), r"(^|\.)lithos\.a\.\*:");
    }
}
