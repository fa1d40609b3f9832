//! Instance health for `verwalter_ctl roles`: the number of ready instances, the problems of unhealthy
//! instances, and their latest log lines.

use std::collections::BTreeMap;

use serde_json::Value;

use super::Node;
use crate::verwalter::instances::log::{last_lines, TAIL};
use crate::verwalter::instances::{troubles, Instance, Services};
use crate::verwalter::schedule::difference::plain;

/// Parses the instances of `role` from the JSON that describes the role on one node.
fn services(role: &str, here: &Value) -> Option<Services> {
    let daemons: BTreeMap<String, Vec<Instance>> =
        serde_json::from_value(here.get("instances")?.clone()).ok()?;
    Some(Services::from([(role.to_string(), daemons)]))
}

/// Formats the number of ready instances across all nodes, such as `2 of 3`. Returns an empty string if no
/// node reports instances.
pub fn ready(role: &Value) -> String {
    let nodes = role["nodes"]
        .as_object()
        .into_iter()
        .flat_map(|nodes| nodes.values());
    let known: Vec<Services> = nodes.filter_map(|here| services("", here)).collect();
    let all = || {
        known
            .iter()
            .flat_map(|roles| roles.values())
            .flat_map(|daemons| daemons.values())
            .flatten()
    };
    let ready = all().filter(|one| one.is_ready()).count();
    match known.is_empty() {
        true => String::new(),
        false => format!("{ready} of {}", all().count()),
    }
}

/// Returns one line for each problem with the instances of `role` on `node`, followed by the end of their
/// log.
pub fn lines(role: &str, node: &str, here: &Value) -> Vec<String> {
    let Some(services) = services(role, here) else {
        return Vec::new();
    };
    let bad = troubles(node, &services)
        .map(|trouble| format!("{} {}", plain(&trouble.daemon), plain(&trouble.text)));
    let log = here["log"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(Value::as_str);
    let mut lines: Vec<String> = bad.collect();
    lines.extend(log.map(|line| format!("| {}", plain(line))));
    lines
}

/// Adds the latest log lines to each role that has unhealthy instances. Nodes that do not return the log are
/// skipped, because a cluster with a key only serves logs to clients that have the key.
pub fn add_logs(node: &mut Node, roles: &mut Value) {
    let mut calls = Vec::new();
    let mut places = Vec::new();
    let mut addresses = None;
    for (index, role) in roles.as_array().into_iter().flatten().enumerate() {
        let name = role["role"].as_str().unwrap_or_default();
        for (host, here) in role["nodes"].as_object().into_iter().flatten() {
            if lines(name, host, here).is_empty() {
                continue;
            }
            let known = addresses.get_or_insert_with(|| node.machines().unwrap_or_default());
            let machine = known.iter().find(|machine| machine["hostname"] == **host);
            let address = machine.and_then(remote_address);
            if let Some(address) = address {
                let call = node
                    .remote
                    .question(address, &format!("/v1/log/containers/{name}"));
                calls.push(call.header("Range", &format!("bytes=-{TAIL}")));
                places.push((index, host.clone()));
            }
        }
    }
    for ((index, host), answer) in places.into_iter().zip(node.remote.ask(calls)) {
        let Some(answer) = answer.ok().filter(|answer| matches!(answer.status, 200 | 206)) else {
            continue;
        };
        let text = String::from_utf8_lossy(&answer.body);
        let role = roles[index]["role"].as_str().unwrap_or_default().to_string();
        let here = &mut roles[index]["nodes"][host];
        let services = services(&role, here).unwrap_or_default();
        here["log"] = last_lines(&text, &role, &services).into();
    }
}

fn remote_address(machine: &Value) -> Option<std::net::SocketAddr> {
    crate::verwalter::remote::address(machine["primary_addr"].as_str()?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn instances_are_counted_and_what_is_wrong_stands_below() {
        let one = |state: &str, crashes: bool| json!({"state": state, "crashes": crashes, "restarts": 2, "cause": "exit code 1"});
        let role = json!({"role": "shop", "nodes": {
            "alpha": {"state": "applied", "instances": {"web": [one("ready", false), one("restarting", true)]}, "log": ["no \u{1b}[31mport"]},
            "beta": {"state": "applied", "instances": {"web": [one("ready", false)], "later": "x"}},
            "gamma": {"state": "unknown"},
        }});
        assert_eq!(ready(&role), "1 of 2");
        let here = |node: &str| lines("shop", node, &role["nodes"][node]);
        assert_eq!(
            here("alpha"),
            [
                "web is in a crash loop: exit code 1, 2 restarts (1 of 2 instances)",
                "| no ?[31mport"
            ]
        );
        assert!(here("gamma").is_empty());
    }
}
