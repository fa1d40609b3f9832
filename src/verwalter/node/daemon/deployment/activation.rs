//! Checks whether the scheduler and the roles (applications) still work after a new configuration is
//! installed. `verwalter_ctl deploy --configuration` reports the result.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use sys::time::{MonotonicTime, UnixTime};
use verwalter_model::api::{RoleRenderPhase, RoleStatus};
use verwalter_model::distribution::ipc::ConfigActivationReport;

use super::active_schedule::ActiveScheduleManager;
use crate::daemon::membership::network::ClusterProtocolDriver;
use crate::daemon::scheduling::SchedulerDriver;

/// Delay between installing a configuration and first reporting its effects. The event loop needs this time
/// to read the inotify events that the installation caused.
const FIRST_REPORT_DELAY: Duration = Duration::from_millis(100);
/// Time for which the effects of a newly installed configuration are reported. The time is limited because
/// every change of the report is sent to all nodes.
const REPORT_PERIOD: Duration = Duration::from_secs(300);
/// Number of consecutive render failures after which a role is reported as broken by the new configuration. A
/// single failure is normal if the new schedule reaches a node before the new files do.
const FAILURES_TO_REPORT: u32 = 2;

/// The time at which each failing role began to fail.
///
/// A configuration can break a role before this node reports its installation: the templates are installed
/// before the scheduler, and the leader's new schedule may arrive before any file.
#[derive(Default)]
pub struct RoleFailureTimes(BTreeMap<String, UnixTime>);

impl RoleFailureTimes {
    pub fn update(&mut self, failed: &[&str], now: UnixTime) {
        self.0.retain(|role, _| failed.contains(&&**role));
        for role in failed {
            self.0.entry(role.to_string()).or_insert(now);
        }
    }

    pub fn failing_before(&self, time: UnixTime) -> impl Iterator<Item = String> + '_ {
        let earlier = self.0.iter().filter(move |(_, since)| **since < time);
        earlier.map(|(role, _)| role.clone())
    }
}

/// The progress toward a scheduler run that started after the installation. The number is the count of
/// successful runs at the start of the phase.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SchedulerRunAfterInstall {
    /// A run that started before the installation may still be in progress.
    AwaitingOldRun(u64),
    Requested(u64),
    Done,
}

/// Tracks whether the scheduler and the roles (applications) work with the configuration that this node
/// installed most recently.
pub struct ConfigActivationTracker {
    pub version: String,
    installed_at: MonotonicTime,
    scheduler_run: SchedulerRunAfterInstall,
    /// Roles that were already failing for other reasons when the configuration was deployed.
    already_failing: BTreeSet<String>,
    /// The roles (applications) that started to fail because of this or an earlier configuration. If the
    /// operator deploys a configuration again, these roles must still be reported as failures. They must not
    /// be downgraded to warnings about pre-existing problems.
    broken_roles: BTreeSet<String>,
}

impl ConfigActivationTracker {
    pub fn new(
        version: String,
        previous: Option<ConfigActivationTracker>,
        failing_before: impl Iterator<Item = String>,
        successful_runs: u64,
        now: MonotonicTime,
    ) -> ConfigActivationTracker {
        let was_broken = |role: &String| {
            previous
                .as_ref()
                .is_some_and(|previous| previous.broken_roles.contains(role))
        };
        let (broken_roles, already_failing) = failing_before.partition(was_broken);
        ConfigActivationTracker {
            version,
            installed_at: now,
            scheduler_run: SchedulerRunAfterInstall::AwaitingOldRun(successful_runs),
            already_failing,
            broken_roles,
        }
    }

    /// Follows the scheduler's runs. Returns `true` if the caller must request a run.
    ///
    /// Only such a run proves that the scheduler has seen the new files. A busy daemon may not have read their
    /// inotify events yet, and sandbox files cause no reload at all.
    pub fn observe_scheduler(&mut self, successful_runs: u64, is_running: bool) -> bool {
        match self.scheduler_run {
            SchedulerRunAfterInstall::AwaitingOldRun(before) if !is_running || successful_runs > before => {
                self.scheduler_run = SchedulerRunAfterInstall::Requested(successful_runs);
                return true;
            }
            SchedulerRunAfterInstall::Requested(before) if successful_runs > before => {
                self.scheduler_run = SchedulerRunAfterInstall::Done;
            }
            _ => {}
        }
        false
    }

    /// Returns whether the configuration was installed too recently to report its effects.
    pub fn is_new(&self, now: MonotonicTime) -> bool {
        now < self.installed_at + FIRST_REPORT_DELAY
    }

    /// Reports whether the scheduler and the roles (applications) work with the newly installed
    /// configuration. Returns `None` if the installation is too recent to judge, or older than
    /// `REPORT_PERIOD_MS`.
    pub fn report(
        &mut self,
        network: &ClusterProtocolDriver,
        scheduling: &SchedulerDriver,
        active_schedule: &ActiveScheduleManager,
        now: MonotonicTime,
    ) -> Option<ConfigActivationReport> {
        if self.is_new(now) || now > self.installed_at + REPORT_PERIOD {
            return None;
        }
        let scheduler = scheduling.scheduler();
        let newest = network
            .exchange()
            .last()
            .map(|schedule| schedule.stamp().hash.as_str());
        let applied = active_schedule
            .current_schedule()
            .filter(|hash| Some(*hash) == newest);
        let error = scheduler
            .errors()
            .find(|(subject, _)| subject.is_scheduler_failure());
        let awaits_run = scheduling.is_leader() && self.scheduler_run != SchedulerRunAfterInstall::Done;
        let mut report = ConfigActivationReport {
            version: self.version.clone(),
            is_leader: scheduling.is_leader(),
            schedule: applied.unwrap_or_default().into(),
            is_pending: scheduler.is_reloading() || applied.is_none() || awaits_run,
            scheduler_error: error
                .filter(|_| !scheduler.is_reloading())
                .map(|(_, error)| first_line(error).into()),
            ..ConfigActivationReport::default()
        };
        for status in active_schedule.status(now) {
            self.add_role(&status, &mut report);
        }
        Some(report)
    }

    fn add_role(&mut self, status: &RoleStatus, report: &mut ConfigActivationReport) {
        let role = &status.role;
        let error = first_line(status.error.as_deref().unwrap_or_default());
        match (status.state, &status.awaits_image) {
            (RoleRenderPhase::Applied, None) => {}
            (RoleRenderPhase::Applied, Some(image)) => report
                .warnings
                .push(format!("role {role} is waiting for the image {image}")),
            (RoleRenderPhase::Failed, _) if status.failures < FAILURES_TO_REPORT => report.is_pending = true,
            (RoleRenderPhase::Failed, _) if status.is_leaving => report
                .failures
                .push(format!("cannot remove role {role}: {error}")),
            (RoleRenderPhase::Failed, _) if self.already_failing.contains(role) => {
                report
                    .warnings
                    .push(format!("role {role} was already failing: {error}"));
            }
            (RoleRenderPhase::Failed, _) => {
                self.broken_roles.insert(role.clone());
                report.failures.push(format!("role {role} fails: {error}"));
            }
            _ => report.is_pending = true,
        }
    }
}

fn first_line(text: &str) -> &str {
    text.lines().next().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_role_that_fails_during_the_installation_is_not_an_old_failure() {
        let mut times = RoleFailureTimes::default();
        times.update(&["old"], UnixTime::from_secs(1));
        times.update(&["new", "old"], UnixTime::from_secs(3));
        let failing = times.failing_before(UnixTime::from_secs(2));
        let mut tracker = ConfigActivationTracker::new("v2".into(), None, failing, 0, MonotonicTime::ZERO);
        let mut report = ConfigActivationReport::default();
        for role in ["new", "old"] {
            let status = RoleStatus {
                role: role.into(),
                state: RoleRenderPhase::Failed,
                is_leaving: false,
                error: Some("x".into()),
                since: UnixTime::ZERO,
                failures: FAILURES_TO_REPORT,
                retry_at: None,
                deployment: None,
                drift: Vec::new(),
                is_held: false,
                awaits_image: None,
            };
            tracker.add_role(&status, &mut report);
        }
        assert_eq!(report.failures, ["role new fails: x"]);
        assert_eq!(report.warnings, ["role old was already failing: x"]);
    }

    #[test]
    fn a_run_from_before_the_installation_proves_nothing() {
        let mut tracker =
            ConfigActivationTracker::new("v2".into(), None, std::iter::empty(), 7, MonotonicTime::ZERO);
        assert!(!tracker.observe_scheduler(7, true));
        assert!(tracker.observe_scheduler(8, false));
        assert!(!tracker.observe_scheduler(8, true));
        assert_ne!(tracker.scheduler_run, SchedulerRunAfterInstall::Done);
        tracker.observe_scheduler(9, false);
        assert_eq!(tracker.scheduler_run, SchedulerRunAfterInstall::Done);
    }
}
