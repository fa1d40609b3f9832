//! Formats the output of the `status` and `nodes` commands.

use common::cli::columns::table;
use serde_derive::Serialize;
use serde_json::{Map, Value};
use verwalter_model::api::{ClusterNode, NodeStatus};
use verwalter_model::application::status::UNMEASURED_WITH_OWN_PROXY;
use verwalter_model::schedule::diff::sanitize_for_terminal;
use verwalter_model::schedule::roles;

use super::roles::{role_state_text, single_line};

/// Formats the output of the `status` command.
pub fn status_text(status: &NodeStatus) -> String {
    let mut lines = Vec::new();
    for (name, summary) in &status.applications {
        let version = summary.version.as_ref().map(|version| format!(", {version}"));
        lines.push([
            format!("Application {name}"),
            format!("{}{}", summary.state, version.unwrap_or_default()),
        ]);
        if summary.has_own_proxy {
            lines.push([format!("Note: {name}"), UNMEASURED_WITH_OWN_PROXY.into()]);
        }
    }
    for (title, reasons) in [("Error", &status.errors), ("Warning", &status.warnings)] {
        for (subject, reason) in reasons {
            let reason = single_line(reason);
            // The first column already names the subject.
            let repeated_subject = format!("the {} ", subject.replace('-', " "));
            let reason = reason.strip_prefix(&repeated_subject).unwrap_or(&reason);
            lines.push([format!("{title}: {subject}"), reason.into()]);
        }
    }
    let node_summary = match status.partition {
        None => format!("{} known", status.peers + 1),
        Some(partition) => format!("{} of {} up", partition.reachable, partition.known),
    };
    let hash = status.schedule_id.as_deref().unwrap_or("none");
    let mut cluster_lines = vec![
        ["Leader".into(), status.leader_hostname().unwrap_or("none").into()],
        ["Nodes".into(), node_summary],
        ["Schedule".into(), format!("{} {hash:.8}", status.schedule_status)],
    ];
    for role in &status.own_roles {
        cluster_lines.push([format!("Role {}", role.role), role_state_text(role)]);
    }
    // On a single server, the rows about the cluster rarely matter.
    let position = if status.peers == 0 { lines.len() } else { 0 };
    lines.splice(position..position, cluster_lines);
    sanitized_table(lines)
}

/// Formats `rows`, whose cells may come from any node or scheduler.
pub fn sanitized_table<const N: usize>(rows: Vec<[String; N]>) -> String {
    table(&Vec::from_iter(
        rows.into_iter()
            .map(|row| row.map(|cell| sanitize_for_terminal(&cell))),
    ))
}

/// An entry in the output of the `nodes` command.
#[derive(Serialize)]
pub struct ListedNode {
    #[serde(flatten)]
    node: ClusterNode,
    drained: bool,
    roles: Vec<String>,
}

/// Adds the assignments of `schedule` to the leader's list of nodes.
pub fn nodes(schedule: &Map<String, Value>, mut members: Vec<ClusterNode>) -> Vec<ListedNode> {
    members.sort_by_key(|node| node.hostname.clone());
    let describe = |node: ClusterNode| ListedNode {
        drained: roles::drain_record(schedule, &node.hostname).is_some(),
        roles: roles::on_node(schedule, &node.hostname)
            .map(|(role, _)| role.clone())
            .collect(),
        node,
    };
    members.into_iter().map(describe).collect()
}

/// Formats one row per node.
pub fn nodes_text(nodes: &[ListedNode]) -> String {
    let mut lines = vec![["NODE", "STATE", "ERRORS", "ROLES"].map(String::from)];
    for ListedNode { node, drained, roles } in nodes {
        let state = if node.alive == Some(true) {
            "up"
        } else {
            "unreachable"
        };
        let leader = if node.is_leader { ", leader" } else { "" };
        let drained = if *drained { ", drained" } else { "" };
        let state = format!("{state}{leader}{drained}");
        lines.push([
            node.hostname.clone(),
            state,
            node.errors.to_string(),
            roles.join(" "),
        ]);
    }
    sanitized_table(lines)
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn status_row_does_not_repeat_its_subject() {
        let text = status_text(
            &from_value(json!({"peers": 2, "errors": {"scheduler": "the scheduler timed out after 4 s"}}))
                .unwrap(),
        );
        assert!(
            text.ends_with("Error: scheduler  timed out after 4 s\n"),
            "{text}"
        );
    }

    #[test]
    fn status_shows_the_state_of_each_application() {
        let applications =
            json!({"blog": {"state": "not_deployed"}, "shop": {"state": "stopped", "version": "v2"}});
        let text = status_text(&from_value(json!({ "peers": 2, "applications": applications })).unwrap());
        assert!(
            text.ends_with("Application blog  not deployed\nApplication shop  stopped, v2\n"),
            "{text}"
        );
    }

    #[test]
    fn nodes_table_includes_drained_nodes() {
        let schedule =
            json!({"drained": {"beta": {"since": 5}}, "nodes": {"alpha": {"roles": {"shop": {}}}}});
        let members = [
            json!({"hostname": "beta", "alive": true, "errors": 0}),
            json!({"hostname": "alpha", "alive": true, "errors": 0, "leads": true}),
        ];
        let expected = "NODE   STATE        ERRORS  ROLES
alpha  up, leader   0       shop
beta   up, drained  0
";
        assert_eq!(
            nodes_text(&nodes(
                schedule.as_object().unwrap(),
                from_value(json!(members)).unwrap()
            )),
            expected
        );
    }
}
