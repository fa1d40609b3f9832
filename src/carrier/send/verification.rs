//! Verifies the effects of a configuration once its files are installed: revoked keys, the scheduler and the roles.

use super::outcome::UNFINISHED;
use crate::carrier::lines::Activation;
use crate::carrier::record::Said;
use crate::carrier::told::Course;

/// Time allowed for a leader to be elected and to send its report.
const LEADER_TIMEOUT_MS: u64 = 20_000;
/// Time allowed for all roles to be applied. Rendering one role may take up to 180 seconds.
const APPLY_TIMEOUT_MS: u64 = 200_000;

/// The lines to print and the exit code of a finished verification.
type Verdict = (Vec<String>, i32);

/// Verifies that a deployed configuration has taken effect on all nodes.
#[derive(Debug)]
pub struct Verification {
    version: String,
    directories: Vec<String>,
    /// Whether this deployment removes or changes a key file on the node that receives the upload.
    changes_keys: bool,
    /// Time at which `--wait` expires. `None` for `--wait 0`.
    deadline: Option<u64>,
    installed_at: Option<u64>,
}

impl Verification {
    pub fn new(said: &Said, changes_keys: bool, deadline: Option<u64>) -> Verification {
        Verification {
            version: said.version.clone(),
            directories: said.directories.clone(),
            changes_keys,
            deadline,
            installed_at: None,
        }
    }

    /// Evaluates a status in which all reachable nodes have installed the files. The `success` lines are
    /// returned only if all checks pass.
    ///
    /// Returns `None` while the result is undecided.
    pub fn step(&mut self, course: &Course, success: Vec<String>, now: u64) -> Option<Verdict> {
        let waited = now - *self.installed_at.get_or_insert(now);
        let mut unrevoked = self.unrevoked_keys(course);
        if !unrevoked.is_empty() {
            unrevoked.push("the configuration is installed, but the revocation is incomplete".into());
            return Some((unrevoked, UNFINISHED));
        }
        match self.deadline.filter(|_| self.directories != ["keys"]) {
            Some(deadline) => self.check_nodes(course, success, waited, now >= deadline),
            None => Some((success, 0)),
        }
    }

    fn unrevoked_keys(&self, course: &Course) -> Vec<String> {
        let unreachable = |node: &String, keys: &str| {
            format!("{node} is unreachable and may still accept {keys}; it will install this configuration when it reconnects")
        };
        let Some(nodes) = &course.unrevoked_keys else {
            // Release 0.10.0 does not track the keys of other nodes.
            let nodes = course.silent.iter().filter(|_| self.changes_keys);
            return nodes
                .map(|node| unreachable(node, "the old deploy keys"))
                .collect();
        };
        let lines = nodes.iter().map(|(node, keys)| {
            let keys = format!(
                "the revoked key {}",
                Vec::from_iter(keys.iter().cloned()).join(", ")
            );
            match course.silent.contains(node) {
                true => unreachable(node, &keys),
                false => format!(
                    "{node} may still accept {keys}; list keys under `configuration` in its accept.yaml"
                ),
            }
        });
        lines.collect()
    }

    fn check_nodes(
        &self,
        course: &Course,
        success: Vec<String>,
        waited: u64,
        is_late: bool,
    ) -> Option<Verdict> {
        let machines = course.machines.iter();
        let reports: Vec<(&String, &Activation)> = machines
            .filter_map(|(node, machine)| Some((node, machine.activation.as_ref()?)))
            .collect();
        let is_current =
            |report: &Activation| report.version == self.version || course.newer.contains(&report.version);
        let current = || reports.iter().filter(|(_, report)| is_current(report));
        let unverified = |why: &str| {
            let installed = course.machines.len();
            let all = installed + course.silent.len();
            Some((
                vec![format!(
                    "installed on {installed} of {all} nodes, but not verified: {why}"
                )],
                0,
            ))
        };
        if let Some((node, error)) =
            current().find_map(|(node, report)| Some((node, report.scheduler_error.as_ref()?)))
        {
            let error = format!("the scheduler fails on {node}: {error}");
            return match self.directories.iter().any(|name| name == "scheduler") {
                true => Some((
                    vec![format!("the configuration is installed, but {error}")],
                    UNFINISHED,
                )),
                false => unverified(&error),
            };
        }
        let Some((_, leader)) = current().find(|(_, report)| report.is_leader) else {
            let has_old_node = reports.len() < course.machines.len();
            let is_leader_old =
                has_old_node && course.lacks_leader.is_none() && current().count() == reports.len();
            if !is_leader_old && waited < LEADER_TIMEOUT_MS && !is_late {
                return None;
            }
            let old_leader =
                "this needs release 0.11.0 on the leader and on the node that receives the upload";
            return unverified(course.lacks_leader.as_deref().unwrap_or(old_leader));
        };
        let is_done = |report: &Activation| {
            is_current(report) && !report.is_pending && report.schedule == leader.schedule
        };
        let (mut lines, mut code) = (Vec::new(), 0);
        for (node, report) in &reports {
            if is_done(report) {
                lines.extend(
                    report
                        .warnings
                        .iter()
                        .map(|warning| format!("warning: {node}: {warning}")),
                );
                lines.extend(report.failures.iter().map(|failure| format!("{node}: {failure}")));
            } else if waited < APPLY_TIMEOUT_MS && !is_late {
                return None;
            } else {
                lines.push(format!("{node} has not finished applying its roles"));
            }
            if !is_done(report) || !report.failures.is_empty() {
                code = UNFINISHED;
            }
        }
        let old_nodes = course
            .machines
            .iter()
            .filter(|(_, machine)| machine.activation.is_none());
        lines.extend(
            old_nodes.map(|(node, _)| {
                format!("warning: {node} runs release 0.10.0, so its roles are not verified")
            }),
        );
        match code {
            0 => lines.extend(success),
            _ => lines.push(
                "the configuration is installed, but not all roles are applied; see `verwalter roles`".into(),
            ),
        }
        Some((lines, code))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::carrier::record::tests::said;
    use crate::carrier::told::Machine;

    /// Returns a status in which the leader alpha and the follower beta have applied the configuration.
    /// `change` modifies beta's report.
    fn course(change: impl Fn(&mut Activation)) -> Course {
        let mut beta = Activation {
            version: "v2".into(),
            schedule: "new".into(),
            ..Activation::default()
        };
        let alpha = Activation {
            is_leader: true,
            ..beta.clone()
        };
        change(&mut beta);
        let machine = |(name, report): (&str, _)| {
            (
                name.into(),
                Machine {
                    activation: Some(report),
                    ..Machine::default()
                },
            )
        };
        Course {
            machines: [("alpha", alpha), ("beta", beta)].map(machine).into(),
            ..Course::default()
        }
    }

    /// Returns the output and the exit code after `status` has lasted for `waited` milliseconds.
    fn verdict(course: &Course, waited: u64) -> Option<(String, i32)> {
        let mut said = said("v2");
        said.directories = vec!["keys".into(), "scheduler".into()];
        let mut verification = Verification::new(&said, true, Some(900_000));
        verification.installed_at = Some(0);
        let (lines, code) = verification.step(course, vec!["in force".into()], waited)?;
        Some((lines.join("\n"), code))
    }

    #[track_caller]
    fn assert_verdict(course: &Course, waited: u64, words: &str, code: i32) {
        let (output, found) = verdict(course, waited).unwrap();
        assert!(output.contains(words) && found == code, "{found}: {output}");
    }

    #[test]
    fn success_needs_every_node_on_the_schedule_of_the_leader() {
        assert_eq!(verdict(&course(|_| {}), 0), Some(("in force".into(), 0)));
        for behind in [
            course(|beta| beta.version = "v1".into()),
            course(|beta| beta.schedule = "old".into()),
            course(|beta| beta.is_pending = true),
        ] {
            assert_eq!(verdict(&behind, 0), None);
            assert_verdict(&behind, APPLY_TIMEOUT_MS, "beta has not finished", UNFINISHED);
        }
    }

    #[test]
    fn new_failures_fail_the_deployment_and_warnings_do_not() {
        assert_verdict(
            &course(|beta| beta.failures.push("x".into())),
            0,
            "beta: x",
            UNFINISHED,
        );
        assert_verdict(
            &course(|beta| beta.scheduler_error = Some("x".into())),
            0,
            "fails on beta: x",
            UNFINISHED,
        );
        assert_verdict(
            &course(|beta| beta.warnings.push("x".into())),
            0,
            "warning: beta: x\nin force",
            0,
        );
    }

    #[test]
    fn old_nodes_are_not_reported_as_verified() {
        let mut mixed = course(|_| {});
        mixed.machines.insert("gamma".into(), Machine::default());
        assert_verdict(&mixed, 0, "gamma runs release 0.10.0", 0);
        mixed.machines.insert("alpha".into(), Machine::default());
        assert_verdict(&mixed, 0, "not verified: this needs release 0.11.0", 0);
        mixed.lacks_leader = Some("no quorum".into());
        assert_eq!(verdict(&mixed, 0), None);
        assert_verdict(&mixed, LEADER_TIMEOUT_MS, "not verified: no quorum", 0);
        mixed.silent.insert("delta".into());
        assert_verdict(&mixed, 0, "delta is unreachable and may still accept", UNFINISHED);
    }
}
