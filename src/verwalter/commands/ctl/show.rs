//! Formats the responses of verwalter daemons as human-readable tables.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use common::cli::columns::table;
use serde_json::{Map, Value, json};
use verwalter_model::application::status::{ApplicationStatus, UNMEASURED_WITH_OWN_PROXY};
use verwalter_model::application::summary::ApplicationSummary;
use verwalter_model::schedule::diff::sanitize_for_terminal;
use verwalter_model::schedule::roles;
use verwalter_model::schedule::rollout::RoleRolloutProgress;
use verwalter_node::apply::RenderState;

use super::instance_health;

/// Each node's hostname, with its `/v1/status` response or the request error.
pub type NodeStatusResponses = Vec<(String, Result<Value, String>)>;

/// Formats the output of the `status` command.
pub fn status_text(status: &Value) -> String {
    let text = |value: &Value| value.as_str().map_or("none".into(), sanitize_for_terminal);
    let mut lines = vec![["Leader".to_string(), text(&status["leader"]["hostname"])]];
    let node_summary = match &status["partition"] {
        Value::Null => format!("{} known", status["peers"].as_u64().unwrap_or_default() + 1),
        partition => format!("{} of {} up", partition["reachable"], partition["known"]),
    };
    lines.push(["Nodes".into(), node_summary]);
    let hash: String = text(&status["schedule_id"]).chars().take(8).collect();
    lines.push([
        "Schedule".into(),
        format!("{} {hash}", text(&status["schedule_status"])),
    ]);
    for role in array_items(&status["own_roles"]) {
        lines.push([format!("Role {}", text(&role["role"])), role_state_text(role)]);
    }
    // On a single server, these rows rarely matter.
    let has_peers = status["peers"].as_u64() != Some(0);
    let cluster_lines = if has_peers {
        Vec::new()
    } else {
        std::mem::take(&mut lines)
    };
    for (name, summary) in status["applications"].as_object().into_iter().flatten() {
        let Ok(ApplicationSummary {
            state,
            version,
            has_own_proxy,
            ..
        }) = serde_json::from_value(summary.clone())
        else {
            continue;
        };
        let version = version.map(|version| format!(", {version}")).unwrap_or_default();
        lines.push(
            [format!("Application {name}"), format!("{state}{version}")]
                .map(|cell| sanitize_for_terminal(&cell)),
        );
        if has_own_proxy {
            lines.push([
                format!("Note: {}", sanitize_for_terminal(name)),
                UNMEASURED_WITH_OWN_PROXY.into(),
            ]);
        }
    }
    for (title, key) in [("Error", "errors"), ("Warning", "warnings")] {
        for (subject, reason) in status[key].as_object().into_iter().flatten() {
            let reason = reason.as_str().map_or("none".into(), single_line);
            // The first column already names the subject.
            let repeated_subject = format!("the {} ", subject.replace('-', " "));
            let reason = reason
                .strip_prefix(&repeated_subject)
                .unwrap_or(&reason)
                .to_string();
            lines.push([format!("{title}: {}", sanitize_for_terminal(subject)), reason]);
        }
    }
    table(&[lines, cluster_lines].concat())
}

/// Joins a multi-line text, such as an error with a traceback, into one line.
fn single_line(text: &str) -> String {
    let lines: Vec<&str> = text
        .lines()
        .map(str::trim)
        .filter(|line| !line.is_empty())
        .collect();
    sanitize_for_terminal(&lines.join("; "))
}

/// Returns whether a role (application) is applied on its node and needs no attention. A role needs attention
/// if it has an error, has externally changed files, waits for an image transfer, or was rolled back manually
/// to an earlier state.
fn is_cleanly_applied(role: &Value) -> bool {
    RenderState::from_status(role) == Some(RenderState::Applied)
        && role["error"].is_null()
        && array_items(&role["drift"]).next().is_none()
        && role["awaits_image"].is_null()
        && role["is_held"] != true
}

/// Describes the state of a role on one node.
fn role_state_text(role: &Value) -> String {
    let mut text = role["state"]
        .as_str()
        .map_or("unknown".into(), sanitize_for_terminal);
    if let Some(error) = role["error"].as_str() {
        let _ = write!(text, ": {}", single_line(error));
    }
    let drift: Vec<String> = array_items(&role["drift"])
        .filter_map(Value::as_str)
        .map(sanitize_for_terminal)
        .collect();
    if !drift.is_empty() {
        let _ = write!(text, "; modified outside verwalter: {}", drift.join(", "));
    }
    if let Some(image) = role["awaits_image"].as_str() {
        let _ = write!(text, "; waiting for image {}", sanitize_for_terminal(image));
    }
    if role["is_held"] == true {
        text.push_str("; restored to an earlier state");
    }
    text
}

/// Builds the JSON of the `roles` command: each role's version, its nodes, and its state on each node.
pub fn roles(schedule: &Map<String, Value>, statuses: &NodeStatusResponses, only: Option<&str>) -> Value {
    let names = roles::names(schedule).into_iter();
    let role = |name: String| {
        let placed = schedule
            .get("nodes")
            .and_then(Value::as_object)
            .into_iter()
            .flatten();
        let placed: Vec<_> = placed
            .filter_map(|(node, assignment)| Some((node, assignment["roles"].get(&name)?)))
            .collect();
        let nodes: BTreeMap<&String, Value> = placed
            .iter()
            .map(|(node, _)| (*node, role_on_node(statuses, node, &name)))
            .collect();
        let version = schedule
            .get("roles")
            .and_then(|roles| roles.get(&name)?.get("version"));
        // During a rolling update, the nodes run different versions.
        let node_versions = placed.iter().filter_map(|(_, role)| role["version"].as_str());
        let node_versions = node_versions
            .collect::<BTreeSet<_>>()
            .into_iter()
            .collect::<Vec<_>>()
            .join(", ");
        let version = version
            .cloned()
            .or((!node_versions.is_empty()).then(|| node_versions.into()));
        let mut role = json!({ "role": name, "version": version, "nodes": nodes });
        let mut problems = problems(statuses, &name);
        match RoleRolloutProgress::for_role(schedule, &name) {
            Ok(Some(rollout)) => {
                problems.extend(rollback_message(&rollout, &name, schedule));
                problems.extend(waiting_message(&rollout));
            }
            Ok(None) => {}
            Err(error) => problems.push(error),
        }
        if !problems.is_empty() {
            role["problems"] = problems.into();
        }
        role
    };
    names
        .filter(|name| only.is_none_or(|only| only == name))
        .map(role)
        .collect()
}

/// Returns the problems that the scheduler reports for `role` across the cluster, such as instances that
/// cannot be placed. Every node reports the same problems, so they are read from the first successful
/// response in `statuses`.
fn problems(statuses: &NodeStatusResponses, role: &str) -> Vec<String> {
    let status = statuses.iter().find_map(|(_, status)| status.as_ref().ok());
    let problems = status
        .and_then(|status| status["problems"].as_object())
        .into_iter()
        .flatten();
    let role_problems = problems.filter_map(|(subject, reason)| {
        let rest = subject.strip_prefix(role)?;
        let daemon = rest.strip_prefix('/').or(rest.is_empty().then_some(""))?;
        let reason = reason.as_str()?;
        Some(if daemon.is_empty() {
            reason.into()
        } else {
            format!("{daemon}: {reason}")
        })
    });
    role_problems.collect()
}

/// Describes a version that has failed, with the reason. After a rollback, it names the command to retry it.
fn rollback_message(
    rollout: &RoleRolloutProgress,
    role: &str,
    schedule: &Map<String, Value>,
) -> Option<String> {
    let version = rollout.failed.as_ref()?;
    let reason = rollout
        .failure_reason
        .as_ref()
        .map(|reason| format!(": {reason}"));
    let reason = reason.unwrap_or_default();
    if rollout.to == *version {
        return Some(format!("{version} is unstable and keeps running{reason}"));
    }
    if ApplicationStatus::all(schedule)
        .get(role)
        .is_some_and(|status| status.rolling_back.is_some())
    {
        return Some(format!("{version} has failed, and is being replaced{reason}"));
    }
    Some(format!(
        "{version} was rolled back{reason}; to try it again, run `verwalter retry {role}`"
    ))
}

/// Describes what a paused rolling update is waiting for.
fn waiting_message(rollout: &RoleRolloutProgress) -> Option<String> {
    let (version, reason) = (&rollout.to, rollout.wait_reason.as_ref()?);
    Some(format!("the rolling update to {version} is waiting: {reason}"))
}

fn role_on_node(statuses: &NodeStatusResponses, node: &str, role: &str) -> Value {
    let status = statuses.iter().find(|(name, _)| name == node);
    match status.map(|(_, status)| status) {
        None => json!({ "state": "unknown", "error": "the node is not in the cluster" }),
        Some(Err(e)) => json!({ "state": "unknown", "error": e }),
        Some(Ok(status)) => {
            let entry = array_items(&status["own_roles"]).find(|entry| entry["role"] == role);
            let mut on_node = entry.cloned().unwrap_or_else(|| json!({ "state": "waiting" }));
            if let Some(instances) = status["instances"].get(role) {
                on_node["instances"] = instances.clone();
            }
            on_node
        }
    }
}

/// Formats one row per role, followed by one row for each of the role's problems.
pub fn roles_text(roles: &Value) -> String {
    let counts: Vec<[String; 2]> = array_items(roles)
        .map(|role| [applied_count_text(role), instance_health::ready_count_text(role)])
        .collect();
    let width = counts
        .iter()
        .map(|[applied, _]| applied.len())
        .max()
        .unwrap_or_default()
        .max(7);
    // The APPLIED and READY values are formatted together as the table's last column. That column also holds
    // the problem texts, which can be wider than all other columns.
    let both = |[applied, ready]: [&str; 2]| format!("{applied:width$}  {ready}").trim_end().to_string();
    let has_ready_counts = counts.iter().any(|[_, ready]| !ready.is_empty());
    let mut lines = vec![[
        "ROLE".into(),
        "VERSION".into(),
        both(["APPLIED", if has_ready_counts { "READY" } else { "" }]),
    ]];
    for (role, [applied, ready]) in array_items(roles).zip(&counts) {
        let name = role["role"].as_str().map_or(String::new(), sanitize_for_terminal);
        let version = role["version"].as_str().map_or("-".into(), sanitize_for_terminal);
        let below =
            |node: &str, text: String| [format!("  {}", sanitize_for_terminal(node)), String::new(), text];
        let problems = role["problems"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str);
        let problems: Vec<_> = problems.map(|text| below("", single_line(text))).collect();
        let nodes = role["nodes"].as_object().into_iter().flatten();
        let node_problems = nodes.flat_map(|(node, on_node)| {
            let state_text = (!is_cleanly_applied(on_node)).then(|| role_state_text(on_node));
            let all = state_text
                .into_iter()
                .chain(instance_health::problem_lines(&name, node, on_node));
            all.map(|text| below(node, text)).collect::<Vec<_>>()
        });
        let node_problems: Vec<_> = node_problems.collect();
        lines.push([name.clone(), version, both([applied, ready])]);
        lines.extend(problems.into_iter().chain(node_problems));
    }
    table(&lines)
}

/// Formats the number of nodes on which the role is cleanly applied, such as `2 of 3`.
fn applied_count_text(role: &Value) -> String {
    let nodes = role["nodes"].as_object().into_iter().flat_map(Map::values);
    let applied_count = nodes
        .clone()
        .filter(|on_node| is_cleanly_applied(on_node))
        .count();
    format!("{applied_count} of {}", nodes.count())
}

/// Builds the JSON output of the `nodes` command: the leader's list of nodes, with the roles (applications)
/// that the schedule assigns to each node.
pub fn nodes(schedule: &Map<String, Value>, members: &[Value]) -> Value {
    let node = |member: &Value| {
        let name = member["hostname"].as_str().unwrap_or_default();
        let node = schedule.get("nodes").and_then(|nodes| nodes.get(name));
        let roles = node.and_then(|node| node.get("roles")?.as_object());
        let mut member = member.clone();
        let drained = schedule.get("drained").and_then(|all| all.get(name));
        member["drained"] = drained.is_some().into();
        member["roles"] = roles.into_iter().flat_map(Map::keys).cloned().collect();
        member
    };
    let mut nodes: Vec<Value> = members.iter().map(node).collect();
    nodes.sort_by_key(|node| node["hostname"].as_str().map(String::from));
    nodes.into()
}

/// Formats one row per node.
pub fn nodes_text(nodes: &Value) -> String {
    let mut lines = vec![["NODE", "STATE", "ERRORS", "ROLES"].map(String::from)];
    for node in array_items(nodes) {
        let leader_suffix = if node["leads"] == true { ", leader" } else { "" };
        let state = if node["alive"] == true {
            "up"
        } else {
            "unreachable"
        };
        let drained = if node["drained"] == true { ", drained" } else { "" };
        let roles: Vec<String> = array_items(&node["roles"])
            .filter_map(Value::as_str)
            .map(sanitize_for_terminal)
            .collect();
        lines.push([
            node["hostname"]
                .as_str()
                .map_or(String::new(), sanitize_for_terminal),
            format!("{state}{leader_suffix}{drained}"),
            node["errors"].to_string(),
            roles.join(" "),
        ]);
    }
    table(&lines)
}

fn array_items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn status_row_does_not_repeat_its_subject() {
        let text = status_text(&json!({"errors": {"scheduler": "the scheduler timed out after 4 s"}}));
        assert!(
            text.ends_with("Error: scheduler  timed out after 4 s\n"),
            "{text}"
        );
    }

    #[test]
    fn status_shows_the_state_of_each_application() {
        let applications =
            json!({"blog": {"state": "not_deployed"}, "shop": {"state": "stopped", "version": "v2"}});
        let text = status_text(&json!({ "applications": applications }));
        assert!(
            text.ends_with("Application blog  not deployed\nApplication shop  stopped, v2\n"),
            "{text}"
        );
    }

    #[test]
    fn roles_table_includes_problems() {
        let schedule = json!({
            "roles": {"shop": {"version": "v2"}},
            "nodes": {"alpha": {"roles": {"shop": {}}}, "beta": {"roles": {"shop": {}}}, "gamma": {"roles": {"shop": {}}}},
        });
        let status = |role: Value| Ok(json!({ "own_roles": [role] }));
        let statuses = vec![
            (
                "alpha".into(),
                status(json!({"role": "shop", "state": "applied", "drift": []})),
            ),
            (
                "beta".into(),
                status(
                    json!({"role": "shop", "state": "failed", "error": "bad\u{1b}\n\tin a.lua", "drift": ["/etc/x"]}),
                ),
            ),
            ("gamma".into(), Err("no answer".into())),
        ];
        let found = roles(schedule.as_object().unwrap(), &statuses, None);
        let expected = "ROLE     VERSION  APPLIED
shop     v2       1 of 3
  beta            failed: bad?; in a.lua; modified outside verwalter: /etc/x
  gamma           unknown: no answer
";
        assert_eq!(roles_text(&found), expected);
        assert_eq!(
            roles(schedule.as_object().unwrap(), &statuses, Some("x")),
            json!([])
        );
        let status_with_instances = json!({
            "own_roles": [{"role": "shop", "state": "applied", "drift": []}],
            "instances": {"shop": {"web": [{"state": "ready"}, {"state": "restarting", "crashes": true, "restarts": 5, "cause": "signal 9"}]}},
            "problems": {"shop/web": "cannot place 1 of 3 instances", "shopping": "x"},
        });
        let found = roles(
            schedule.as_object().unwrap(),
            &vec![("alpha".into(), Ok(status_with_instances))],
            None,
        );
        let text = roles_text(&found);
        let lines: Vec<&str> = text.lines().take(4).collect();
        let expected = [
            "ROLE     VERSION  APPLIED  READY",
            "shop     v2       1 of 3   1 of 2",
            "                  web: cannot place 1 of 3 instances",
            "  alpha           web is in a crash loop: signal 9, 5 restarts (1 of 2 instances)",
        ];
        assert_eq!(lines, expected);
        let upgrade = json!({"nodes": {
            "alpha": {"roles": {"shop": {"version": "v2"}}}, "beta": {"roles": {"shop": {"version": "v1"}}},
        }});
        let found = roles(upgrade.as_object().unwrap(), &statuses, None);
        assert_eq!(found[0]["version"], "v1, v2");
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
            nodes_text(&nodes(schedule.as_object().unwrap(), &members)),
            expected
        );
    }
}
