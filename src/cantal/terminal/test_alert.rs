//! The command `cantal test-alert`.

use std::collections::BTreeSet;
use std::time::Duration;

use cluster::cantal::peers::{GossipPeerJson, PEERS_PATH, PeerListResponse};
use cluster::cantal::status::{AgentStatusResponse, STATUS_PATH};
use common::cli::output::print_stderr;
use serde_json::json;

use super::chart::sanitize_text;
use super::client::{CantalAgentClient, decode};
use super::print_output;
use crate::alert_requests::AlertsResponse;
use crate::alerts::TestAlertStatus;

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
    for entry in decode::<AlertsResponse>(&agent.get("/v2/alerts")?)?.alerts {
        if entry.alert.is_about_unreachable_node() {
            unlisted.extend(entry.alert.key.get("machine").map(sanitize_text));
        }
    }
    let mut nodes = Vec::new();
    let mut add = |name: &str, hostname: &str, agent| {
        let name = sanitize_text(name);
        unlisted.remove(&name);
        unlisted.remove(&sanitize_text(hostname));
        nodes.push(ClusterNode { name, agent });
    };
    let status = agent.get(STATUS_PATH)?;
    let status: AgentStatusResponse<'_> = decode(&status)?;
    add(status.name, status.hostname, Some(agent.clone()));
    for peer in decode::<PeerListResponse<GossipPeerJson<'_>>>(&agent.get(PEERS_PATH)?)?.peers {
        let address = peer.primary_addr.filter(|_| peer.is_alive);
        add(
            peer.name,
            peer.hostname,
            address.map(|address| agent.for_peer(address)),
        );
    }
    nodes.extend(unlisted.into_iter().map(|name| ClusterNode { name, agent: None }));
    nodes.sort_by(|a, b| a.name.cmp(&b.name));
    Ok(nodes)
}

fn start(agent: &CantalAgentClient) -> Result<TestAlertStatus, String> {
    decode(&agent.post("/v2/alerts/test", &json!({}))?)
}

/// Waits for the end of `test`, prints a line for each receiver, and returns the exit code.
fn report_results(agent: &CantalAgentClient, mut test: TestAlertStatus, prefix: &str) -> Result<i32, String> {
    let id = test.id;
    while test.pending != 0 {
        std::thread::sleep(POLL_INTERVAL);
        test = decode::<AlertsResponse>(&agent.get("/v2/alerts")?)?.test;
        if test.id != id {
            return Err(
                "the result is unknown, because the agent restarted or began another test; try again".into(),
            );
        }
    }
    let mut exit = 0;
    for (receiver, error) in &test.results {
        let receiver = sanitize_text(receiver);
        if let Some(reason) = error.as_deref().map(sanitize_text) {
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
