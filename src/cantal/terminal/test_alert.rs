//! The command `cantal test-alert`.

use std::collections::BTreeSet;
use std::time::Duration;

use common::cli::output::print_stderr;
use serde_json::{Value as Json, json};

use super::alerts::field;
use super::chart::sanitize_text;
use super::client::CantalAgentClient;
use super::{json_array, print_output};
use crate::alerts::built_in::NODE_UNREACHABLE;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const UNREACHABLE: &str = "cannot send a test alert, because the node is unreachable; start the node and its cantal, or remove it from the cluster";

/// Returns 0 if every receiver of `agent` has accepted a test alert.
pub fn test_node(agent: &CantalAgentClient) -> Result<i32, String> {
    report_results(agent, start(agent)?, "")
}

/// Tests `agent` and all its peers. A restarted agent does not list the nodes that were already down, so the caller
/// can name `required_nodes`.
pub fn test_cluster(agent: &CantalAgentClient, required_nodes: &[String]) -> Result<i32, String> {
    let mut tests = Vec::new();
    // All tests start before the first result is awaited, because each takes several seconds.
    for ClusterNode { name, agent } in list_nodes(agent, required_nodes)? {
        let test = match agent {
            Some(agent) => start(&agent).map(|test| (agent, test)),
            None => Err(UNREACHABLE.into()),
        };
        tests.push((format!("{name}: "), test));
    }
    let mut exit = 0;
    for (prefix, test) in tests {
        match test.and_then(|(agent, test)| report_results(&agent, test, &prefix)) {
            Ok(code) => exit = exit.max(code),
            Err(reason) => {
                print_stderr(&format!("cantal: {prefix}{}\n", sanitize_text(&reason)));
                exit = 1;
            }
        }
    }
    Ok(exit)
}

struct ClusterNode {
    name: String,
    /// `None` if the node is down.
    agent: Option<CantalAgentClient>,
}

fn list_nodes(agent: &CantalAgentClient, required_nodes: &[String]) -> Result<Vec<ClusterNode>, String> {
    let mut unlisted = BTreeSet::from_iter(required_nodes.iter().cloned());
    for alert in json_array(&agent.get("/v2/alerts")?, "alerts") {
        if alert["is_built_in"] == true && alert["rule"] == NODE_UNREACHABLE {
            unlisted.insert(field(&alert["key"], "machine"));
        }
    }
    let mut nodes = Vec::new();
    let mut add = |node: &Json, agent| {
        let name = field(node, "name");
        unlisted.remove(&name);
        unlisted.remove(&field(node, "hostname"));
        nodes.push(ClusterNode { name, agent });
    };
    add(&agent.get("/v2/status")?, Some(agent.clone()));
    for peer in json_array(&agent.get("/v2/peers")?, "peers") {
        match field(peer, "primary_addr").parse() {
            Ok(address) if peer["is_alive"] == true => add(peer, Some(agent.for_peer(address))),
            _ => add(peer, None),
        }
    }
    nodes.extend(unlisted.into_iter().map(|name| ClusterNode { name, agent: None }));
    nodes.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(nodes)
}

fn start(agent: &CantalAgentClient) -> Result<Json, String> {
    agent.post("/v2/alerts/test", &json!({}))
}

/// Waits for the end of `test`, prints a line for each receiver, and returns the exit code.
fn report_results(agent: &CantalAgentClient, mut test: Json, prefix: &str) -> Result<i32, String> {
    let id = test["id"].clone();
    while test["pending"] != 0 {
        std::thread::sleep(POLL_INTERVAL);
        test = agent.get("/v2/alerts")?.get("test").cloned().unwrap_or_default();
        if test["id"] != id {
            return Err(
                "the result is unknown, because the agent restarted or began another test; try again".into(),
            );
        }
    }
    let mut exit = 0;
    for (receiver, error) in test["results"].as_object().into_iter().flatten() {
        let receiver = sanitize_text(receiver);
        if let Some(reason) = error.as_str().map(sanitize_text) {
            print_stderr(&format!(
                "cantal: {prefix}cannot deliver the test alert to the {receiver}: {reason}\n"
            ));
            exit = 1;
        } else {
            print_output(&format!("{prefix}delivered the test alert to the {receiver}\n"))?;
        }
    }
    Ok(exit)
}
