//! Instance health for `verwalter_ctl roles`: the number of ready instances, the problems of unhealthy
//! instances, and their latest log lines.

use std::collections::BTreeMap;

use serde_json::Value;
use verwalter_model::instances::{InstancesByRole, ServiceInstanceStatus, instance_problems};
use verwalter_model::schedule::diff::sanitize_for_terminal;
use verwalter_node::host::instance_log::{LOG_TAIL_BYTES, last_lines};

use super::VerwalterClient;

/// Parses the instances of `role` from the JSON that describes the role on one node.
fn parse_services(role: &str, on_node: &Value) -> Option<InstancesByRole> {
    let daemons: BTreeMap<String, Vec<ServiceInstanceStatus>> =
        serde_json::from_value(on_node.get("instances")?.clone()).ok()?;
    Some(InstancesByRole::from([(role.to_string(), daemons)]))
}

/// Formats the number of ready instances across all nodes, such as `2 of 3`. Returns an empty string if no
/// node reports instances.
pub fn ready_count_text(role: &Value) -> String {
    let nodes = role["nodes"]
        .as_object()
        .into_iter()
        .flat_map(|nodes| nodes.values());
    let reported: Vec<InstancesByRole> = nodes.filter_map(|on_node| parse_services("", on_node)).collect();
    let all = || {
        reported
            .iter()
            .flat_map(|roles| roles.values())
            .flat_map(|daemons| daemons.values())
            .flatten()
    };
    let ready = all().filter(|instance| instance.is_ready()).count();
    if reported.is_empty() {
        String::new()
    } else {
        format!("{ready} of {}", all().count())
    }
}

/// Returns one line for each problem with the instances of `role` on `node`, followed by the end of their
/// log.
pub fn problem_lines(role: &str, node: &str, on_node: &Value) -> Vec<String> {
    let Some(services) = parse_services(role, on_node) else {
        return Vec::new();
    };
    let problems = instance_problems(node, &services).map(|problem| {
        format!(
            "{} {}",
            sanitize_for_terminal(&problem.daemon),
            sanitize_for_terminal(&problem.text)
        )
    });
    let log = on_node["log"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str);
    let mut lines: Vec<String> = problems.collect();
    lines.extend(log.map(|line| format!("| {}", sanitize_for_terminal(line))));
    lines
}

/// Adds the latest log lines to each role (application) in `roles` that has unhealthy instances. A node that
/// does not return its log is skipped without an error, because a node refuses the request if the client
/// lacks the cluster key.
pub fn add_logs(client: &mut VerwalterClient, roles: &mut Value) {
    let mut calls = Vec::new();
    let mut targets = Vec::new();
    let mut addresses = None;
    for (index, role) in roles.as_array().into_iter().flatten().enumerate() {
        let name = role["role"].as_str().unwrap_or_default();
        for (host, on_node) in role["nodes"].as_object().into_iter().flatten() {
            if problem_lines(name, host, on_node).is_empty() {
                continue;
            }
            let members = addresses.get_or_insert_with(|| client.nodes().unwrap_or_default());
            let member = members.iter().find(|member| member["hostname"] == **host);
            let address = member.and_then(remote_address);
            if let Some(address) = address {
                let call = client
                    .remote
                    .signed_get_request(address, &format!("/v1/log/containers/{name}"));
                calls.push(call.header("Range", &format!("bytes=-{LOG_TAIL_BYTES}")));
                targets.push((index, host.clone()));
            }
        }
    }
    for ((index, host), response) in targets.into_iter().zip(client.remote.send_all(calls)) {
        let Some(response) = response
            .ok()
            .filter(|response| matches!(response.status, 200 | 206))
        else {
            continue;
        };
        let text = String::from_utf8_lossy(&response.body);
        let role = roles[index]["role"].as_str().unwrap_or_default().to_string();
        let on_node = &mut roles[index]["nodes"][host];
        let services = parse_services(&role, on_node).unwrap_or_default();
        on_node["log"] = last_lines(&text, &role, &services).into();
    }
}

fn remote_address(member: &Value) -> Option<std::net::SocketAddr> {
    verwalter_model::remote::parse_address(member["primary_addr"].as_str()?)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn counts_ready_instances_and_lists_problems() {
        let instance = |state: &str, crashes: bool| json!({"state": state, "crashes": crashes, "restarts": 2, "cause": "exit code 1"});
        let role = json!({"role": "shop", "nodes": {
            "alpha": {"state": "applied", "instances": {"web": [instance("ready", false), instance("restarting", true)]}, "log": ["no \u{1b}[31mport"]},
            "beta": {"state": "applied", "instances": {"web": [instance("ready", false)], "later": "x"}},
            "gamma": {"state": "unknown"},
        }});
        assert_eq!(ready_count_text(&role), "1 of 2");
        let lines_on = |node: &str| problem_lines("shop", node, &role["nodes"][node]);
        assert_eq!(
            lines_on("alpha"),
            [
                "web is in a crash loop: exit code 1, 2 restarts (1 of 2 instances)",
                "| no ?[31mport"
            ]
        );
        assert!(lines_on("gamma").is_empty());
    }
}
