//! The `roles` command, which shows each role's version, its state on each node and the health of its instances.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use common::cli::output::print_stderr;
use serde_derive::Serialize;
use serde_json::{Map, Value};
use verwalter_model::api::{DaemonResource, NodeStatus, RoleRenderPhase, RoleStatus};
use verwalter_model::application::status::ApplicationStatus;
use verwalter_model::failure::CommandResult;
use verwalter_model::instances::{InstancesByRole, ServiceInstanceStatus, instance_problems};
use verwalter_model::schedule::roles;
use verwalter_model::schedule::rollout::RoleRolloutProgress;
use verwalter_node::host::instance_log::{LOG_TAIL_BYTES, last_lines};

use super::show::sanitized_table;
use super::{NodeResponse, VerwalterClient, events, print_value};

#[derive(Serialize)]
struct ListedRole {
    role: String,
    /// A custom scheduler may use any value as a version.
    version: Value,
    nodes: BTreeMap<String, RoleOnNode>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    problems: Vec<String>,
}

#[derive(Serialize)]
struct RoleOnNode {
    #[serde(flatten)]
    state: ReportedRoleState,
    /// The instances of each service.
    #[serde(skip_serializing_if = "Option::is_none")]
    instances: Option<BTreeMap<String, Vec<ServiceInstanceStatus>>>,
    /// The end of the log, if an instance is unhealthy.
    #[serde(skip_serializing_if = "Option::is_none")]
    log: Option<Vec<String>>,
}

#[derive(Serialize)]
#[serde(tag = "state", rename_all = "lowercase")]
enum ReportedRoleState {
    /// The node has not responded.
    Unknown { error: String },
    /// The node has not received the role yet.
    Waiting,
    #[serde(untagged)]
    Reported(RoleStatus),
}

impl RoleOnNode {
    fn new(statuses: &[NodeResponse<NodeStatus>], node: &str, role: &str) -> RoleOnNode {
        let status = statuses.iter().find(|(name, _)| name == node);
        let status = status.map_or(Err("the node is not in the cluster"), |(_, status)| {
            status.as_ref().map_err(String::as_str)
        });
        let state = match status.map(|status| status.own_roles.iter().find(|own| own.role == role)) {
            Err(error) => ReportedRoleState::Unknown { error: error.into() },
            Ok(None) => ReportedRoleState::Waiting,
            Ok(Some(own)) => ReportedRoleState::Reported(own.clone()),
        };
        RoleOnNode {
            state,
            instances: status.ok().and_then(|status| status.instances.get(role).cloned()),
            log: None,
        }
    }

    /// Describes the state, unless the role is applied and needs no attention.
    fn state_problem(&self) -> Option<String> {
        match &self.state {
            ReportedRoleState::Unknown { error } => Some(format!("unknown: {}", single_line(error))),
            ReportedRoleState::Waiting => Some("waiting".into()),
            ReportedRoleState::Reported(role) => {
                let has_remark = role.error.is_some()
                    || !role.drift.is_empty()
                    || role.awaits_image.is_some()
                    || role.is_held;
                (role.state != RoleRenderPhase::Applied || has_remark).then(|| role_state_text(role))
            }
        }
    }

    fn services(&self, role: &str) -> InstancesByRole {
        InstancesByRole::from([(role.into(), self.instances.clone().unwrap_or_default())])
    }

    /// Returns one line for each problem with the instances, followed by the end of their log.
    fn instance_problems(&self, role: &str, node: &str) -> Vec<String> {
        let services = self.services(role);
        let problems =
            instance_problems(node, &services).map(|problem| format!("{} {}", problem.daemon, problem.text));
        problems
            .chain(self.log.iter().flatten().map(|line| format!("| {line}")))
            .collect()
    }
}

impl ListedRole {
    /// Formats the number of nodes on which the role is cleanly applied, such as `2 of 3`.
    fn applied_count(&self) -> String {
        let applied = self
            .nodes
            .values()
            .filter(|on_node| on_node.state_problem().is_none());
        format!("{} of {}", applied.count(), self.nodes.len())
    }

    /// Formats the number of ready instances across all nodes. Returns `None` if no node reports instances.
    fn ready_count(&self) -> Option<String> {
        let reports = self
            .nodes
            .values()
            .filter_map(|on_node| on_node.instances.as_ref());
        reports.clone().next()?;
        let all = reports.flat_map(BTreeMap::values).flatten();
        let ready = all.clone().filter(|instance| instance.is_ready());
        Some(format!("{} of {}", ready.count(), all.count()))
    }
}

/// Prints all roles, or `only` with its recent events.
pub fn print(client: &mut VerwalterClient, only: Option<&str>, is_json: bool) -> CommandResult {
    let mut roles = describe(&client.schedule()?, &client.get_from_all(NodeStatus::PATH)?, only);
    if let Some(role) = only.filter(|_| roles.is_empty()) {
        print_stderr(&format!(
            "the schedule has no role {role:?}; `verwalter roles` lists the roles\n"
        ));
    }
    add_logs(client, &mut roles);
    let mut text = roles_text(&roles);
    if let Some(role) = only.filter(|_| !is_json) {
        text += &events::recent_for_role(client, role);
    }
    print_value(is_json, &roles, &text)
}

fn describe(
    schedule: &Map<String, Value>,
    statuses: &[NodeResponse<NodeStatus>],
    only: Option<&str>,
) -> Vec<ListedRole> {
    let describe_role = |role: String| {
        // During a rolling update, the nodes run different versions.
        let versions = roles::placements(schedule, &role).filter_map(|(_, role)| role["version"].as_str());
        let versions = Vec::from_iter(BTreeSet::from_iter(versions)).join(", ");
        let version = match roles::shared_variables(schedule, &role).and_then(|role| role.get("version")) {
            Some(version) => version.clone(),
            None if versions.is_empty() => Value::Null,
            None => versions.into(),
        };
        let mut problems = problems(statuses, &role);
        match RoleRolloutProgress::for_role(schedule, &role) {
            Ok(Some(rollout)) => {
                problems.extend(rollback_message(&rollout, &role, schedule));
                problems.extend(waiting_message(&rollout));
            }
            Ok(None) => {}
            Err(error) => problems.push(error),
        }
        let nodes = roles::placements(schedule, &role)
            .map(|(node, _)| (node.clone(), RoleOnNode::new(statuses, node, &role)));
        ListedRole {
            nodes: nodes.collect(),
            role,
            version,
            problems,
        }
    };
    let names = roles::names(schedule).into_iter();
    names
        .filter(|name| only.is_none_or(|only| only == name))
        .map(describe_role)
        .collect()
}

/// Returns the problems that the scheduler reports for `role`, such as instances that cannot be placed. Every node
/// reports the same problems, so they are read from the first successful response.
fn problems(statuses: &[NodeResponse<NodeStatus>], role: &str) -> Vec<String> {
    let status = statuses.iter().find_map(|(_, status)| status.as_ref().ok());
    let problems = status.into_iter().flat_map(|status| &status.problems);
    let own = problems.filter_map(|(subject, reason)| match subject.strip_prefix(role)? {
        "" | "/" => Some(reason.clone()),
        rest => Some(format!("{}: {reason}", rest.strip_prefix('/')?)),
    });
    own.collect()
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

/// Adds the latest log lines wherever a role has unhealthy instances. A node that does not return its log is skipped
/// without an error, because a node refuses the request if the client lacks the cluster key.
fn add_logs(client: &mut VerwalterClient, roles: &mut [ListedRole]) {
    let (mut calls, mut targets, mut members) = (Vec::new(), Vec::new(), None);
    for ListedRole { role, nodes, .. } in roles {
        for (host, on_node) in nodes {
            if on_node.instance_problems(role, host).is_empty() {
                continue;
            }
            let members = members.get_or_insert_with(|| client.nodes().unwrap_or_default());
            let member = members.iter().find(|member| member.hostname == *host);
            if let Some(address) = member.and_then(|member| member.primary_addr) {
                let call = client
                    .remote
                    .signed_get_request(address, &format!("/v1/log/containers/{role}"));
                calls.push(call.header("Range", &format!("bytes=-{LOG_TAIL_BYTES}")));
                targets.push((role.clone(), on_node));
            }
        }
    }
    for ((role, on_node), response) in targets.into_iter().zip(client.remote.send_all(calls)) {
        if let Ok(response) = response
            && matches!(response.status, 200 | 206)
        {
            let text = String::from_utf8_lossy(&response.body);
            on_node.log = Some(last_lines(&text, &role, &on_node.services(&role)));
        }
    }
}

/// Formats one row per role, followed by one row for each of the role's problems.
fn roles_text(roles: &[ListedRole]) -> String {
    let width = roles
        .iter()
        .map(|role| role.applied_count().len())
        .fold(7, usize::max);
    // The APPLIED and READY values are formatted together as the table's last column. That column also holds
    // the problem texts, which can be wider than all other columns.
    let both = |applied: &str, ready: &str| format!("{applied:width$}  {ready}").trim_end().to_string();
    let has_ready_counts = roles.iter().any(|role| role.ready_count().is_some());
    let heading = both("APPLIED", if has_ready_counts { "READY" } else { "" });
    let mut lines = vec![["ROLE".into(), "VERSION".into(), heading]];
    let below = |node: &str, text: String| [format!("  {node}"), String::new(), text];
    for role in roles {
        let counts = both(&role.applied_count(), &role.ready_count().unwrap_or_default());
        lines.push([
            role.role.clone(),
            role.version.as_str().unwrap_or("-").into(),
            counts,
        ]);
        lines.extend(role.problems.iter().map(|text| below("", single_line(text))));
        for (node, on_node) in &role.nodes {
            let problems = on_node
                .state_problem()
                .into_iter()
                .chain(on_node.instance_problems(&role.role, node));
            lines.extend(problems.map(|text| below(node, text)));
        }
    }
    sanitized_table(lines)
}

/// Joins a multi-line text, such as an error with a traceback, into one line.
pub fn single_line(text: &str) -> String {
    let lines = text.lines().map(str::trim).filter(|line| !line.is_empty());
    Vec::from_iter(lines).join("; ")
}

/// Describes the state of a role on one node.
pub fn role_state_text(role: &RoleStatus) -> String {
    let mut text = String::from(role.state.name());
    if let Some(error) = &role.error {
        let _ = write!(text, ": {}", single_line(error));
    }
    if !role.drift.is_empty() {
        let _ = write!(text, "; modified outside verwalter: {}", role.drift.join(", "));
    }
    if let Some(image) = &role.awaits_image {
        let _ = write!(text, "; waiting for image {image}");
    }
    if role.is_held {
        text.push_str("; restored to an earlier state");
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::{from_value, json};

    use super::*;

    #[test]
    fn roles_table_includes_problems() {
        let schedule = json!({
            "roles": {"shop": {"version": "v2"}},
            "nodes": {"alpha": {"roles": {"shop": {}}}, "beta": {"roles": {"shop": {}}}, "gamma": {"roles": {"shop": {}}}},
        });
        let status = |role: Value| Ok(from_value(json!({ "own_roles": [role] })).unwrap());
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
        let found = describe(schedule.as_object().unwrap(), &statuses, None);
        let expected = "ROLE     VERSION  APPLIED
shop     v2       1 of 3
  beta            failed: bad?; in a.lua; modified outside verwalter: /etc/x
  gamma           unknown: no answer
";
        assert_eq!(roles_text(&found), expected);
        assert!(describe(schedule.as_object().unwrap(), &statuses, Some("x")).is_empty());
        let status_with_instances = json!({
            "own_roles": [{"role": "shop", "state": "applied", "drift": []}],
            "instances": {"shop": {"web": [{"state": "ready"}, {"state": "restarting", "crashes": true, "restarts": 5, "cause": "signal 9"}]}},
            "problems": {"shop/web": "cannot place 1 of 3 instances", "shopping": "x"},
        });
        let found = describe(
            schedule.as_object().unwrap(),
            &[("alpha".into(), Ok(from_value(status_with_instances).unwrap()))],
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
        let found = describe(upgrade.as_object().unwrap(), &statuses, None);
        assert_eq!(found[0].version, "v1, v2");
    }

    #[test]
    fn the_json_has_only_what_a_node_has_reported() {
        let schedule = json!({"nodes": {"alpha": {"roles": {"shop": {}}}, "beta": {"roles": {"shop": {}}}, "gamma": {"roles": {"shop": {}}}}});
        let newer = json!({"own_roles": [{"role": "shop", "state": "paused", "later": 1}], "later": true});
        let statuses = [
            ("alpha".into(), Ok(from_value(newer).unwrap())),
            ("beta".into(), Ok(NodeStatus::default())),
        ];
        let nodes = &json!(describe(schedule.as_object().unwrap(), &statuses, None))[0]["nodes"];
        assert_eq!(
            [&nodes["alpha"]["role"], &nodes["alpha"]["state"]],
            ["shop", "unknown"]
        );
        assert_eq!(nodes["beta"], json!({"state": "waiting"}));
        assert_eq!(
            nodes["gamma"],
            json!({"state": "unknown", "error": "the node is not in the cluster"})
        );
    }

    #[test]
    fn the_log_follows_the_problems_of_the_instances() {
        let schedule = json!({"nodes": {"alpha": {"roles": {"shop": {}}}}});
        let instance = json!({"state": "restarting", "crashes": true, "restarts": 2, "cause": "exit code 1"});
        let status =
            from_value(json!({"instances": {"shop": {"web": [{"state": "ready"}, instance]}}})).unwrap();
        let mut found = describe(
            schedule.as_object().unwrap(),
            &[("alpha".into(), Ok(status))],
            None,
        );
        found[0].nodes.get_mut("alpha").unwrap().log = Some(vec!["no \u{1b}[31mport".into()]);
        let expected = "web is in a crash loop: exit code 1, 2 restarts (1 of 2 instances)\n  alpha           | no ?[31mport\n";
        assert!(roles_text(&found).ends_with(expected), "{}", roles_text(&found));
    }
}
