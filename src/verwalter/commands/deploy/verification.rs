//! Verifies a deployed configuration after its files are installed. Checks that revoked deploy keys are no
//! longer accepted, and that the scheduler and the roles (applications) still work.
//!
//! The command exits with code 11 if the new scheduler fails, or if a role fails twice or is not applied within 200
//! seconds. A role that was already failing causes only a warning. Without a leader within 20 seconds, or if a
//! scheduler that was not deployed is failing, the result is unverified, which also gives code 11.

use std::time::Duration;

use sys::time::MonotonicTime;
use verwalter_model::distribution::ipc::ConfigActivationReport;
use verwalter_model::distribution::manifest::ReleaseManifest;
use verwalter_model::distribution::messages::ReleaseRolloutStatus;

use super::outcome::EXIT_UNFINISHED;

/// Time allowed for a leader to be elected and to send its report.
const LEADER_TIMEOUT: Duration = Duration::from_secs(20);
/// Time allowed for all roles to be applied. Rendering one role may take up to 180 seconds.
const APPLY_TIMEOUT: Duration = Duration::from_secs(200);

/// The lines to print and the exit code of a finished verification.
type ConfigVerificationResult = (Vec<String>, i32);
/// A node's name and its report on the configuration.
type NodeActivationReport<'a> = (&'a String, &'a ConfigActivationReport);

/// Replaces the last of the `success` lines, which reports the configuration as applied, while containers still
/// use an earlier sandbox. The command itself restarts the application `restarted`.
pub fn with_pending_restarts(
    mut success: Vec<String>,
    status: &ReleaseRolloutStatus,
    restarted: Option<&String>,
) -> Vec<String> {
    if !status.pending_restarts.is_empty() {
        success.pop();
    }
    success.extend(status.pending_restarts.iter().filter(|name| Some(*name) != restarted).map(|name| {
        format!("installed, but {name} keeps its previous sandbox settings until `vagga restart --on {name}`")
    }));
    success
}

/// Verifies that a deployed configuration has taken effect on all nodes.
#[derive(Debug)]
pub struct DeployedConfigVerifier {
    version: String,
    directories: Vec<String>,
    /// Time at which `--wait` expires. `None` for `--wait 0`.
    deadline: Option<MonotonicTime>,
    installed_at: Option<MonotonicTime>,
}

impl DeployedConfigVerifier {
    pub fn new(manifest: &ReleaseManifest, deadline: Option<MonotonicTime>) -> DeployedConfigVerifier {
        DeployedConfigVerifier {
            version: manifest.version.clone(),
            directories: manifest.directories.clone(),
            deadline,
            installed_at: None,
        }
    }

    /// Checks whether the deployed configuration works. `status` must show that all reachable nodes have
    /// installed the configuration's files.
    ///
    /// Returns the lines to print and the exit code, or `None` while the result is undecided. The `success`
    /// lines are included only if all checks pass.
    pub fn step(
        &mut self,
        status: &ReleaseRolloutStatus,
        success: Vec<String>,
        now: MonotonicTime,
    ) -> Option<ConfigVerificationResult> {
        let waited = now.duration_since(*self.installed_at.get_or_insert(now));
        let mut unrevoked = Self::unrevoked_keys(status);
        if !unrevoked.is_empty() {
            unrevoked.push("the configuration is installed, but the revocation is incomplete".into());
            return Some((unrevoked, EXIT_UNFINISHED));
        }
        match self.deadline {
            _ if self.directories == ["keys"] => Some((success, 0)),
            Some(deadline) => self.check_nodes(status, success, waited, now >= deadline),
            None => Some((unverified(status, "--wait 0 skips the check").0, 0)),
        }
    }

    fn unrevoked_keys(status: &ReleaseRolloutStatus) -> Vec<String> {
        let lines = status.unrevoked_keys.iter().flatten().map(|(node, keys)| {
            let keys = format!(
                "the revoked key {}",
                Vec::from_iter(keys.iter().cloned()).join(", ")
            );
            if status.unreachable_nodes.contains(node) {
                format!("{node} is unreachable and may still accept {keys}; it will install this configuration when it reconnects")
            } else {
                format!("{node} may still accept {keys}; list keys under `configuration` in its accept.yaml")
            }
        });
        lines.collect()
    }

    /// Checks the scheduler and the roles. Returns `None` while the result is undecided.
    fn check_nodes(
        &self,
        status: &ReleaseRolloutStatus,
        success: Vec<String>,
        waited: Duration,
        is_timed_out: bool,
    ) -> Option<ConfigVerificationResult> {
        if let Some(result) = self.check_scheduler(status) {
            return Some(result);
        }
        let Some((_, leader)) = self.current_reports(status).find(|(_, report)| report.is_leader) else {
            if waited < LEADER_TIMEOUT && !is_timed_out {
                return None;
            }
            let likely_reason = "the leader has not reported its result; check `verwalter status`";
            return Some(unverified(
                status,
                status.no_leader_reason.as_deref().unwrap_or(likely_reason),
            ));
        };
        let may_wait = waited < APPLY_TIMEOUT && !is_timed_out;
        if may_wait && !reports(status).all(|(_, report)| self.has_finished(status, report, leader)) {
            return None;
        }
        Some(self.summarize_roles(status, leader, success))
    }

    /// Returns whether `report` is about the deployed configuration or a newer one.
    fn is_current(&self, status: &ReleaseRolloutStatus, report: &ConfigActivationReport) -> bool {
        report.version == self.version || status.newer_versions.contains(&report.version)
    }

    fn current_reports<'a>(
        &'a self,
        status: &'a ReleaseRolloutStatus,
    ) -> impl Iterator<Item = NodeActivationReport<'a>> {
        reports(status).filter(|(_, report)| self.is_current(status, report))
    }

    /// Returns the result if the scheduler fails on any node. The failure counts against this deployment only
    /// if it has replaced the scheduler.
    fn check_scheduler(&self, status: &ReleaseRolloutStatus) -> Option<ConfigVerificationResult> {
        let (node, error) = self
            .current_reports(status)
            .find_map(|(node, report)| Some((node, report.scheduler_error.as_ref()?)))?;
        let error = format!("the scheduler fails on {node}: {error}");
        if self.directories.iter().any(|name| name == "scheduler") {
            Some((
                vec![format!("the configuration is installed, but {error}")],
                EXIT_UNFINISHED,
            ))
        } else {
            Some(unverified(status, &error))
        }
    }

    /// Returns whether the node that sent `report` has finished applying the schedule of `leader`.
    fn has_finished(
        &self,
        status: &ReleaseRolloutStatus,
        report: &ConfigActivationReport,
        leader: &ConfigActivationReport,
    ) -> bool {
        self.is_current(status, report) && !report.is_pending && report.schedule == leader.schedule
    }

    /// Lists the warnings and failures of every node, followed by `success` if all roles are applied.
    fn summarize_roles(
        &self,
        status: &ReleaseRolloutStatus,
        leader: &ConfigActivationReport,
        success: Vec<String>,
    ) -> ConfigVerificationResult {
        let mut lines = Vec::new();
        let mut all_applied = true;
        for (node, report) in reports(status) {
            if self.has_finished(status, report, leader) {
                lines.extend(
                    report
                        .warnings
                        .iter()
                        .map(|warning| format!("warning: {node}: {warning}")),
                );
                lines.extend(report.failures.iter().map(|failure| format!("{node}: {failure}")));
                all_applied &= report.failures.is_empty();
            } else {
                lines.push(format!("{node} has not finished applying its roles"));
                all_applied = false;
            }
        }
        if !all_applied {
            lines.push(
                "the configuration is installed, but not all roles are applied; see `verwalter roles`".into(),
            );
            return (lines, EXIT_UNFINISHED);
        }
        lines.extend(success);
        (lines, 0)
    }
}

fn reports(status: &ReleaseRolloutStatus) -> impl Iterator<Item = NodeActivationReport<'_>> {
    status
        .nodes
        .iter()
        .filter_map(|(node, node_status)| Some((node, node_status.activation.as_ref()?)))
}

/// Returns the result for a configuration that is installed, but whose effect cannot be checked.
fn unverified(status: &ReleaseRolloutStatus, reason: &str) -> ConfigVerificationResult {
    let installed = status.nodes.len();
    let all = installed + status.unreachable_nodes.len();
    let line = format!("installed on {installed} of {all} nodes, but not verified: {reason}");
    (vec![line], EXIT_UNFINISHED)
}

#[cfg(test)]
mod tests {
    use verwalter_model::distribution::messages::NodeRolloutStatus;
    use verwalter_model::testing::sample_manifest;

    use super::*;

    /// Returns a status in which the leader alpha and the follower beta have applied the configuration.
    /// `change` modifies beta's report.
    fn status_with(change: impl Fn(&mut ConfigActivationReport)) -> ReleaseRolloutStatus {
        let mut beta = ConfigActivationReport {
            version: "v2".into(),
            schedule: "new".into(),
            ..ConfigActivationReport::default()
        };
        let alpha = ConfigActivationReport {
            is_leader: true,
            ..beta.clone()
        };
        change(&mut beta);
        let node_status = |(name, report): (&str, _)| {
            (
                name.into(),
                NodeRolloutStatus {
                    activation: Some(report),
                    ..NodeRolloutStatus::default()
                },
            )
        };
        ReleaseRolloutStatus {
            nodes: [("alpha", alpha), ("beta", beta)].map(node_status).into(),
            ..ReleaseRolloutStatus::default()
        }
    }

    /// Returns the verifier's output and exit code after it has received the same `status` for `waited`.
    fn verdict(status: &ReleaseRolloutStatus, waited: Duration) -> Option<(String, i32)> {
        let mut manifest = sample_manifest("v2");
        manifest.directories = vec!["keys".into(), "scheduler".into()];
        let mut verification =
            DeployedConfigVerifier::new(&manifest, Some(MonotonicTime::from_millis(900_000)));
        verification.installed_at = Some(MonotonicTime::ZERO);
        let (lines, code) =
            verification.step(status, vec!["in force".into()], MonotonicTime::ZERO + waited)?;
        Some((lines.join("\n"), code))
    }

    #[track_caller]
    fn assert_verdict(status: &ReleaseRolloutStatus, waited: Duration, expected: &str, code: i32) {
        let (output, found) = verdict(status, waited).unwrap();
        assert!(output.contains(expected) && found == code, "{found}: {output}");
    }

    #[test]
    fn success_needs_every_node_on_the_schedule_of_the_leader() {
        assert_eq!(
            verdict(&status_with(|_| {}), Duration::ZERO),
            Some(("in force".into(), 0))
        );
        for behind in [
            status_with(|beta| beta.version = "v1".into()),
            status_with(|beta| beta.schedule = "old".into()),
            status_with(|beta| beta.is_pending = true),
        ] {
            assert_eq!(verdict(&behind, Duration::ZERO), None);
            assert_verdict(&behind, APPLY_TIMEOUT, "beta has not finished", EXIT_UNFINISHED);
        }
    }

    #[test]
    fn new_failures_fail_the_deployment_and_warnings_do_not() {
        assert_verdict(
            &status_with(|beta| beta.failures.push("x".into())),
            Duration::ZERO,
            "beta: x",
            EXIT_UNFINISHED,
        );
        assert_verdict(
            &status_with(|beta| beta.scheduler_error = Some("x".into())),
            Duration::ZERO,
            "fails on beta: x",
            EXIT_UNFINISHED,
        );
        assert_verdict(
            &status_with(|beta| beta.warnings.push("x".into())),
            Duration::ZERO,
            "warning: beta: x\nin force",
            0,
        );
    }

    #[test]
    fn the_result_is_unverified_without_a_report_of_the_leader() {
        let mut status = status_with(|_| {});
        status.nodes.remove("alpha");
        assert_eq!(verdict(&status, Duration::ZERO), None);
        assert_verdict(
            &status,
            LEADER_TIMEOUT,
            "not verified: the leader has not reported",
            EXIT_UNFINISHED,
        );
        status.no_leader_reason = Some("no quorum".into());
        assert_verdict(
            &status,
            LEADER_TIMEOUT,
            "not verified: no quorum",
            EXIT_UNFINISHED,
        );
    }

    #[test]
    fn an_unreachable_node_leaves_a_revocation_incomplete() {
        let mut status = status_with(|_| {});
        status.unreachable_nodes.insert("delta".into());
        status.unrevoked_keys = Some([("delta".into(), ["ci".into()].into())].into());
        assert_verdict(
            &status,
            Duration::ZERO,
            "delta is unreachable and may still accept",
            EXIT_UNFINISHED,
        );
    }
}
