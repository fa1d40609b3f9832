//! Checks whether the scheduler and the roles (applications) still work after a new configuration is
//! installed. `verwalter_ctl deploy --configuration` reports the result.

use std::collections::BTreeSet;
use std::time::Duration;

use super::active_schedule::ActiveScheduleManager;
use crate::sys::time::MonotonicTime;
use crate::verwalter::apply::{RenderState, RoleStatus};
use crate::verwalter::daemon::membership::network::ClusterProtocolDriver;
use crate::verwalter::daemon::scheduling::SchedulerDriver;
use crate::verwalter::distribution::ipc::ConfigActivationReport;

/// Delay between installing a configuration and first reporting its effects. The event loop needs this time
/// to read the inotify events that the installation caused.
const FIRST_REPORT_DELAY: Duration = Duration::from_millis(100);
/// Time for which the effects of a newly installed configuration are reported. The time is limited because
/// every change of the report is sent to all nodes.
const REPORT_PERIOD: Duration = Duration::from_secs(300);
/// Number of consecutive render failures after which a role is reported as broken by the new configuration. A
/// single failure is normal if the new schedule reaches a node before the new files do.
const FAILURES_TO_REPORT: u32 = 2;

/// Tracks whether the scheduler and the roles (applications) work with the configuration that this node
/// installed most recently.
pub struct ConfigActivationTracker {
    pub version: String,
    installed_at: MonotonicTime,
    /// Roles that were already failing for other reasons when the configuration was installed.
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
        active_schedule: &ActiveScheduleManager,
        now: MonotonicTime,
    ) -> ConfigActivationTracker {
        let was_broken = |role: &String| {
            previous
                .as_ref()
                .is_some_and(|previous| previous.broken_roles.contains(role))
        };
        let (broken_roles, already_failing) = active_schedule
            .failed()
            .into_iter()
            .map(String::from)
            .partition(was_broken);
        ConfigActivationTracker {
            version,
            installed_at: now,
            already_failing,
            broken_roles,
        }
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
        let mut report = ConfigActivationReport {
            version: self.version.clone(),
            is_leader: scheduling.is_leader(),
            schedule: applied.unwrap_or_default().into(),
            is_pending: scheduler.is_reloading() || applied.is_none(),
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
            (RenderState::Applied, None) => {}
            (RenderState::Applied, Some(image)) => report
                .warnings
                .push(format!("role {role} is waiting for the image {image}")),
            (RenderState::Failed, _) if status.failures < FAILURES_TO_REPORT => report.is_pending = true,
            (RenderState::Failed, _) if status.is_leaving => report
                .failures
                .push(format!("cannot remove role {role}: {error}")),
            (RenderState::Failed, _) if self.already_failing.contains(role) => {
                report
                    .warnings
                    .push(format!("role {role} was already failing: {error}"));
            }
            (RenderState::Failed, _) => {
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
