//! The `drain`, `balance` and `retry` commands. Each sends an operator action to the scheduler, where
//! verwalter's built-in Lua library handles it.

use std::thread::sleep;
use std::time::Duration;

use common::cli::output::print_stderr;
use common::metrics::instance::ServiceInstancePhase;
use common::metrics::job::JobState;
use serde_json::{Map, Value, json};
use verwalter_model::api::{NodeStatus, RoleRenderPhase};
use verwalter_model::application::variables::{NETWORK_ROLE, is_application};
use verwalter_model::failure::{CommandFailure, CommandResult, check_exit_code};
use verwalter_model::instances::NodeHealthReport;
use verwalter_model::instances::state::ReportedInstancePhase;
use verwalter_model::schedule::diff::{diff_schedules, sanitize_for_terminal};
use verwalter_model::schedule::rollout::RoleRolloutProgress;
use verwalter_model::schedule::{ScheduleEnvelope, roles};

use super::flags::{DrainOptions, EXIT_PROBLEMS_FOUND};
use super::{VerwalterClient, print_line, submit_action};

/// Interval between two checks of a drain's progress.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Number of consecutive failed polls that are tolerated. A leader election takes less time than this.
const MAX_FAILED_POLLS: u32 = 30;
/// Maximum number of polls for which `drain` waits while a [`DrainObstacle`] may keep it from ever finishing.
const MAX_POLLS_WITH_OBSTACLE: u32 = 30;

impl DrainOptions {
    /// Sends the drain action and waits until all movable instances have left the node. Returns the exit
    /// code.
    pub(super) fn run(&self, client: &mut VerwalterClient) -> CommandResult {
        let host = self.host.as_str();
        if !client.nodes()?.iter().any(|member| member.hostname == host) {
            return Err(CommandFailure::new(format!("unknown node {host}"))
                .with_next_step("`verwalter nodes` lists the nodes"));
        }
        let mut button = json!({ "action": "drain", "host": host });
        if self.undo {
            button["undo"] = true.into();
        }
        submit_action(client, &json!({ "button": button }), self.dry_run)?;
        if self.dry_run {
            return Ok(());
        }
        let is_drained = NodeDrainProgress::fetch(client, host)?.is_some();
        match (self.undo, is_drained) {
            (true, true) | (false, false) => Err(CommandFailure::new(
                "the cluster's scheduler script does not support draining nodes",
            )
            .with_next_step(
                "in scheduler/v1/main.lua of the cluster configuration, place services with `plan:spread` \
                from the toolbox/cluster module (for examples, see the manual's scheduler handbook)",
            )),
            (true, false) => {
                print_line(&format!(
                    "{host} is available for scheduling again; to spread the instances evenly, run `verwalter balance`"
                ))?;
                Ok(())
            }
            (false, true) if self.no_wait => Ok(()),
            (false, true) => self.wait_until_drained(client),
        }
    }

    /// Prints the progress of draining the node, until the node has no instances left or the remaining
    /// instances cannot be moved.
    fn wait_until_drained(&self, client: &mut VerwalterClient) -> CommandResult {
        let (mut last_printed, mut failures) = (String::new(), 0);
        let mut polls_with_obstacle = 0;
        loop {
            match NodeDrainProgress::fetch(client, &self.host) {
                Ok(None) => return Err(CommandFailure::new(format!(
                    "the drain of {} was cancelled",
                    self.host
                ))
                .with_next_step(
                    "the node is no longer marked as drained, so run `verwalter drain` again if you still \
                need it",
                )),
                Ok(Some(progress)) => {
                    let text = progress.text(&self.host);
                    if text != last_printed {
                        print_line(&text)?;
                        last_printed = text;
                    }
                    if let Some(code) = progress.exit_code() {
                        return check_exit_code(code);
                    }
                    failures = 0;
                    let obstacle = progress.obstacle.filter(|_| progress.remaining.is_empty());
                    polls_with_obstacle = obstacle.map_or(0, |_| polls_with_obstacle + 1);
                    if let Some(obstacle) =
                        obstacle.filter(|_| polls_with_obstacle == MAX_POLLS_WITH_OBSTACLE)
                    {
                        print_line(&obstacle.text(&self.host))?;
                        return Err(CommandFailure::reported(EXIT_PROBLEMS_FOUND));
                    }
                }
                Err(e) if failures == MAX_FAILED_POLLS => return Err(e.into()),
                Err(_) => failures += 1,
            }
            sleep(POLL_INTERVAL);
        }
    }
}

/// A reason why a node may never be verified as empty.
#[derive(Debug, Clone, Copy, PartialEq)]
enum DrainObstacle {
    FailingRole,
    InstancesNotStopping,
}

impl DrainObstacle {
    fn text(self, host: &str) -> String {
        let reason = match self {
            Self::FailingRole => format!("a role fails there; see verwalter status --node {host}"),
            Self::InstancesNotStopping => "its instances are not stopping; see `lithos ps` there".into(),
        };
        format!("cannot verify that {host} is empty, because {reason}")
    }
}

/// The service processes (daemons) and applications (roles) that remain on a node while it is being drained.
#[derive(Debug, PartialEq)]
struct NodeDrainProgress {
    /// The service processes (daemons) that still have to move to another node, as `ROLE/DAEMON`. Each value
    /// is the reason why the daemon has not moved yet.
    remaining: Map<String, Value>,
    /// Whether daemons remain and none of them can be placed on another node.
    is_stuck: bool,
    /// The roles (applications) that the scheduler still assigns to the node although the node is being
    /// drained.
    roles: Vec<String>,
    /// Whether the node has applied the current schedule, and the instances that were moved away have exited.
    is_settled: bool,
    obstacle: Option<DrainObstacle>,
    is_unreachable: bool,
}

impl NodeDrainProgress {
    /// Fetches the progress of draining `host`. Returns `None` if the node is not marked as drained.
    fn fetch(client: &mut VerwalterClient, host: &str) -> Result<Option<NodeDrainProgress>, String> {
        let leader = client.leader()?;
        let schedule: ScheduleEnvelope = client.fetch_from(leader)?;
        let member = client.nodes()?.into_iter().find(|member| member.hostname == host);
        let member = member.unwrap_or_default();
        let mut has_errors = member.errors > 0;
        let is_settled = if member.is_leader {
            let roles = client.fetch_from::<NodeStatus>(leader)?.own_roles;
            has_errors = roles.iter().any(|role| role.error.is_some());
            roles
                .iter()
                .all(|role| role.state == RoleRenderPhase::Applied && !role.is_leaving)
        } else {
            let peer = member.details.unwrap_or_default();
            peer.applied && peer.schedule.is_some_and(|stamp| stamp.hash == schedule.hash)
        };
        let Some(mut progress) = NodeDrainProgress::from_schedule(&schedule.data, host, is_settled) else {
            return Ok(None);
        };
        progress.obstacle = has_errors.then_some(DrainObstacle::FailingRole);
        // A dead node is drained before it is removed, so the command cannot wait for its report.
        let Some(address) = member.primary_addr.filter(|_| member.alive != Some(false)) else {
            (progress.is_settled, progress.is_unreachable) = (true, true);
            return Ok(Some(progress));
        };
        if is_settled && progress.remaining.is_empty() {
            progress.check_instances(&schedule.data, &client.fetch_from(address)?);
        }
        Ok(Some(progress))
    }

    /// Keeps the drain unfinished while the node reports instances or jobs of a role that has left it. A role
    /// counts as applied as soon as lithos has been asked to stop its instances.
    fn check_instances(&mut self, schedule: &Map<String, Value>, report: &NodeHealthReport) {
        let has_left =
            |role: &String| roles::shared_variables(schedule, role).is_some() && !self.roles.contains(role);
        let (mut has_instances, mut is_stopping) = (false, false);
        for (role, services) in &report.instances {
            for instance in services.values().flatten() {
                has_instances |= has_left(role);
                is_stopping |=
                    instance.state == ReportedInstancePhase::Reported(ServiceInstancePhase::Stopping);
            }
        }
        let jobs = report.applications.jobs.iter().filter(|(role, _)| has_left(role));
        let has_jobs = jobs
            .flat_map(|(_, runs)| runs.values())
            .any(|run| run.state == JobState::Running);
        self.is_settled = !(has_instances || is_stopping || has_jobs);
        self.obstacle = (has_instances && !is_stopping).then_some(DrainObstacle::InstancesNotStopping);
    }

    fn from_schedule(
        schedule: &Map<String, Value>,
        host: &str,
        is_settled: bool,
    ) -> Option<NodeDrainProgress> {
        let remaining = roles::drain_record(schedule, host)?["left"]
            .as_object()
            .cloned()
            .unwrap_or_default();
        let has_problem = |name: &String| roles::problems(schedule).any(|(subject, _)| subject == *name);
        let is_pinned = |role: &String| {
            let is_moving = remaining.keys().any(|name| name.split('/').next() == Some(role));
            !is_moving && role != NETWORK_ROLE && !is_application(schedule, role)
        };
        let assigned = roles::on_node(schedule, host).map(|(role, _)| role.clone());
        Some(NodeDrainProgress {
            is_stuck: !remaining.is_empty() && remaining.keys().all(has_problem),
            roles: assigned.filter(is_pinned).collect(),
            remaining,
            is_settled,
            obstacle: None,
            is_unreachable: false,
        })
    }

    /// Returns the exit code of the `drain` command if the node is drained or the remaining instances cannot
    /// be moved. Returns `None` while the drain is in progress.
    fn exit_code(&self) -> Option<i32> {
        if self.remaining.is_empty() {
            self.is_settled.then_some(0)
        } else {
            self.is_stuck.then_some(EXIT_PROBLEMS_FOUND)
        }
    }

    fn text(&self, host: &str) -> String {
        if !self.remaining.is_empty() {
            let all = self.remaining.iter();
            let lines = all.map(|(name, reason)| {
                format!(
                    "{host} still runs {}: {}",
                    sanitize_for_terminal(name),
                    sanitize_for_terminal(reason.as_str().unwrap_or_default())
                )
            });
            return lines.collect::<Vec<_>>().join("\n");
        }
        match (self.is_settled, self.roles.is_empty()) {
            _ if self.is_unreachable => format!(
                "{host} is drained but unreachable; its containers may still run unless it is switched off"
            ),
            (false, _) => format!("{host}: waiting for its instances to exit"),
            (true, true) => format!("{host} is empty"),
            (true, false) => format!(
                "{host} is drained, except for roles that the scheduler assigns to it explicitly: {}",
                sanitize_for_terminal(&self.roles.join(", "))
            ),
        }
    }
}

/// Asks the scheduler to spread the instances of `role`, or of all roles, evenly across the nodes.
pub fn balance(client: &mut VerwalterClient, role: Option<&str>, dry_run: bool) -> CommandResult {
    let mut button = json!({ "action": "balance" });
    if let Some(role) = role {
        if !roles::names(&client.leader_schedule()?.data)
            .iter()
            .any(|name| name == role)
        {
            return Err(CommandFailure::new(format!("unknown role {role}"))
                .with_next_step("`verwalter roles` lists the roles"));
        }
        button["role"] = role.into();
    }
    let action = json!({ "button": button });
    if dry_run {
        return submit_action(client, &action, true);
    }
    // A cluster without applications has no schedule.
    let before = client.leader_schedule();
    submit_action(client, &action, false)?;
    let result = match (before, client.leader_schedule()) {
        (Ok(before), Ok(after)) if diff_schedules(&before.data, &after.data).is_empty() => {
            "the scheduler found no instance to move"
        }
        (Ok(_), Ok(_)) => "the scheduler is moving instances; `verwalter roles` shows how many are ready",
        _ => "the scheduler has received the request",
    };
    // Standard output is reserved for the JSON response of a custom scheduler.
    print_stderr(&format!("{result}\n"));
    Ok(())
}

/// Asks the scheduler to retry the version of `role` that was rolled back.
pub fn retry(client: &mut VerwalterClient, role: &str) -> CommandResult {
    let rollout = RoleRolloutProgress::for_role(&client.leader_schedule()?.data, role)?;
    let Some(failed) = rollout.and_then(|rollout| rollout.failed) else {
        return Err(CommandFailure::new(format!(
            "nothing to retry: {role} has no version that was rolled back"
        )));
    };
    let button = json!({ "role": role, "action": "retry", "version": failed });
    submit_action(client, &json!({ "button": button }), false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drain_finishes_when_all_instances_have_exited() {
        let schedule = |remaining: Value, problems: Value| {
            json!({
                "drained": {"beta": {"since": 5, "left": remaining}},
                "problems": problems,
                "nodes": {"beta": {"roles": {"shop": {}, "proxy": {}}}},
            })
        };
        let summary = |schedule: &Value, is_settled| {
            let progress =
                NodeDrainProgress::from_schedule(schedule.as_object().unwrap(), "beta", is_settled).unwrap();
            (progress.text("beta"), progress.exit_code())
        };
        let moving = schedule(json!({"shop/web": "moving to another node"}), Value::Null);
        assert_eq!(
            summary(&moving, true),
            ("beta still runs shop/web: moving to another node".into(), None)
        );
        let stuck = schedule(json!({"shop/web": "no place"}), json!({"shop/web": "no place"}));
        assert_eq!(summary(&stuck, true).1, Some(EXIT_PROBLEMS_FOUND));
        let mut empty = schedule(json!({}), json!({}));
        assert_eq!(summary(&empty, false).1, None);
        let (text, end) = summary(&empty, true);
        assert!(text.ends_with("explicitly: proxy, shop") && end == Some(0));
        empty["nodes"] = json!({});
        assert_eq!(summary(&empty, true), ("beta is empty".into(), Some(0)));
        assert_eq!(
            NodeDrainProgress::from_schedule(empty.as_object().unwrap(), "gamma", true),
            None
        );
    }

    #[test]
    fn drain_waits_for_the_instances_and_jobs_that_the_node_reports() {
        let schedule = json!({"drained": {"beta": {}}, "roles": {"shop": {}}});
        let schedule = schedule.as_object().unwrap();
        let check = |report: Value| {
            let mut progress = NodeDrainProgress::from_schedule(schedule, "beta", true).unwrap();
            progress.check_instances(schedule, &serde_json::from_value(report).unwrap());
            (progress.exit_code(), progress.obstacle)
        };
        let instance = |role: &str, state: &str| json!({"instances": {role: {"web": [{"state": state}]}}});
        let job = |state: &str| json!({"jobs": {"shop": {"report": {"revision": "1", "state": state, "since": 1}}}});
        assert_eq!(check(instance("shop", "stopping")), (None, None));
        assert_eq!(
            check(instance("shop", "ready")),
            (None, Some(DrainObstacle::InstancesNotStopping))
        );
        assert_eq!(check(instance("unmanaged", "ready")), (Some(0), None));
        assert_eq!(check(job("running")), (None, None));
        assert_eq!(check(job("done")), (Some(0), None));
    }
}
