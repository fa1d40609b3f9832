//! Tracks the exits of a container since its last configuration change, for status reports.
//!
//! Some services exit normally after each batch of work and are restarted by design. Such a batch worker is
//! reported as continuously ready.
//!
//! A run is complete if the process became ready, and then exited with one of its `normal-exit-codes`, or with code
//! 0 after at least one second. With `restart-on-success: false`, the run time does not matter. An exit before the readiness check has passed is always a crash.

use std::time::Duration;

use common::metrics::instance::{
    InstanceExitCause, InstanceStateMetric, MAX_REPORTED_EXIT_INTERVAL_SECS, MAX_REPORTED_RESTARTS,
    ServiceInstancePhase,
};
use serde_derive::{Deserialize, Serialize};
use sys::time::{MonotonicTime, millis};

use super::ContainerExitDetails;
use super::desired::DesiredContainerInstance;
use super::slot::{ContainerLifecyclePhase, SupervisedContainerInstance};

/// The time that a process must run before exit code 0 counts as a successfully completed run. Applies only
/// if `normal-exit-codes` does not list 0.
///
/// A server that prints its usage or forks into the background also exits with 0, but does so immediately.
const MIN_UNDECLARED_RUN_TIME: Duration = Duration::from_secs(1);

/// A summary of a container's exits that lithos did not request. A process that exits normally after
/// finishing a batch of work is restarted by design, and that does not count as a restart here.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerExitHistory {
    restarts: u32,
    /// The number of recent restarts after a failed health check.
    pub unhealthy_restarts: u32,
    cause: Option<InstanceExitCause>,
    /// The time of the last exit.
    #[serde(rename = "ended")]
    last_exit_at: MonotonicTime,
    /// The time between the last two exits, in seconds.
    #[serde(rename = "pace")]
    exit_interval_secs: u32,
    /// Whether the container failed to become ready within its readiness timeout.
    #[serde(rename = "late")]
    pub readiness_timed_out: bool,
    /// The time since which a batch worker has counted as ready. A
    /// worker that exits normally after each batch stays ready between its runs. `None` unless the last run
    /// completed normally.
    #[serde(skip_serializing_if = "Option::is_none")]
    worker_ready_since: Option<MonotonicTime>,
}

impl ContainerExitHistory {
    /// Records an unrequested exit that is followed by a restart.
    pub fn record_restart(&mut self, cause: InstanceExitCause, now: MonotonicTime) {
        let interval_secs = millis(now.duration_since(self.last_exit_at))
            .div_ceil(1000)
            .max(1);
        if self.restarts > 0 {
            self.exit_interval_secs = u32::try_from(interval_secs)
                .unwrap_or(MAX_REPORTED_EXIT_INTERVAL_SECS)
                .min(MAX_REPORTED_EXIT_INTERVAL_SECS);
        }
        *self = ContainerExitHistory {
            restarts: (self.restarts + 1).min(MAX_REPORTED_RESTARTS),
            cause: Some(cause),
            unhealthy_restarts: self
                .unhealthy_restarts
                .saturating_add((cause == InstanceExitCause::Unhealthy).into()),
            last_exit_at: now,
            worker_ready_since: None,
            ..*self
        };
    }

    /// Forgets that the instance's process has finished its work and exited normally before, which made it
    /// count as ready between runs. Called on a configuration change, so that the next run must pass its
    /// readiness check.
    pub fn forget_completed_runs(&mut self) {
        self.worker_ready_since = None;
    }

    /// Returns whether nothing has been recorded.
    pub fn is_empty(&self) -> bool {
        *self == ContainerExitHistory::default()
    }
}

impl SupervisedContainerInstance {
    /// Returns whether the exit completes a batch of work, meaning that the process became ready and then
    /// exited normally.
    pub fn completes_run(&self, end: &ContainerExitDetails) -> bool {
        let is_normal = match end.cause {
            InstanceExitCause::Code(_) if end.normal => true,
            InstanceExitCause::Code(0) => end.uptime >= MIN_UNDECLARED_RUN_TIME,
            _ => false,
        };
        is_normal && self.is_serving()
    }

    /// Like [`Self::completes_run`], for an instance that does not run again afterwards.
    pub fn completes_only_run(&self, desired: &DesiredContainerInstance, end: &ContainerExitDetails) -> bool {
        let is_normal = matches!(end.cause, InstanceExitCause::Code(code) if code == 0 || end.normal);
        // A program that handles the stop signal often exits with code 0 without finishing its work.
        is_normal && !end.stop_requested && (desired.lacks_readiness_check || self.is_serving())
    }

    /// Records an exit after which the container restarts with the same configuration. `completed` is `true`
    /// if the process finished its work normally. The caller must get that value from `completes_run` before
    /// it changes the instance's state.
    pub fn record_exit(&mut self, cause: InstanceExitCause, completed: bool, now: MonotonicTime) {
        if !completed {
            return self.history.record_restart(cause, now);
        }
        let started = self.started.unwrap_or(now);
        self.history.worker_ready_since.get_or_insert(started);
        // The process exited normally. Record that as the cause only if no failure has been counted, so that
        // a nonzero restart count is always shown with the cause of a failure.
        if self.history.restarts == 0 {
            self.history.cause = Some(cause);
        }
    }

    /// Returns whether the instance is a process that exits and is restarted by design, its last run
    /// succeeded, and its current run has not failed.
    pub fn is_healthy_worker(&self) -> bool {
        self.history.worker_ready_since.is_some()
            && !self.history.readiness_timed_out
            && !self.is_stopping()
            && !self.is_unhealthy()
    }

    /// Returns the instance's status and the time of its last start or exit.
    pub fn status(&self) -> (InstanceStateMetric, MonotonicTime) {
        let ContainerExitHistory {
            restarts,
            cause,
            last_exit_at: ended,
            exit_interval_secs: pace,
            readiness_timed_out: late,
            worker_ready_since,
            unhealthy_restarts: _,
        } = self.history;
        let phase = match self.state {
            _ if self.is_stopping() => ServiceInstancePhase::Stopping,
            _ if self.is_unhealthy() => ServiceInstancePhase::Unhealthy,
            _ if self.is_healthy_worker() => ServiceInstancePhase::Ready,
            ContainerLifecyclePhase::Waiting { .. } if restarts > 0 => ServiceInstancePhase::Restarting,
            ContainerLifecyclePhase::Waiting { .. } => ServiceInstancePhase::Waiting,
            ContainerLifecyclePhase::Running { ready: true, .. } => ServiceInstancePhase::Ready,
            _ if late => ServiceInstancePhase::Unready,
            _ => ServiceInstancePhase::Starting,
        };
        let instance = InstanceStateMetric {
            phase,
            restarts,
            cause,
            exit_interval_secs: pace,
        };
        let started = worker_ready_since.or(self.started).unwrap_or_default();
        (instance, started.max(ended))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use common::metrics::instance::InstanceExitCause;

    use super::super::tests::{at, config_with, entry, running_lifecycle};
    use super::super::{
        ConfigReadResult, ContainerExitDetails, ContainerLifecycleEvent, ContainerSupervisionStateMachine,
        RestartBackoffPolicy,
    };

    fn status_text(lifecycle: &ContainerSupervisionStateMachine) -> (String, u64) {
        let (_, _, (instance, since)) = lifecycle.instance_statuses().next().unwrap();
        (instance.to_string(), since.as_millis())
    }

    #[test]
    fn counts_exits_until_the_configuration_changes() {
        let mut lifecycle = running_lifecycle(entry("a", 1));
        let end = |cause| {
            ContainerLifecycleEvent::Exited(ContainerExitDetails {
                cause,
                ..ContainerExitDetails::FAILURE
            })
        };
        assert_eq!(status_text(&lifecycle), ("ready".into(), 0));
        lifecycle.handle("app/web.0", end(InstanceExitCause::Code(1)), at(500));
        assert_eq!(
            status_text(&lifecycle),
            ("restarting, exit code 1, 1 restart".into(), 500)
        );
        lifecycle.tick(at(2000));
        assert!(status_text(&lifecycle).0.starts_with("starting, "));
        lifecycle.handle("app/web.0", ContainerLifecycleEvent::Started(7), at(2100));
        lifecycle.handle("app/web.0", end(InstanceExitCause::Memory), at(3500));
        assert_eq!(
            status_text(&lifecycle).0,
            "restarting, out of memory, 2 restarts, every 3 s"
        );
        lifecycle.configure(
            &config_with(Some(ConfigReadResult::Good(entry("b", 1)))),
            at(3600),
        );
        assert_eq!(status_text(&lifecycle).0, "starting");
        lifecycle.handle("app/web.0", ContainerLifecycleEvent::Started(8), at(3700));
        lifecycle.handle("app/web.0", ContainerLifecycleEvent::Ready(false), at(9000));
        assert_eq!(status_text(&lifecycle).0, "not ready");
    }

    /// Builds a state machine with one ready instance that has a readiness check and a restart backoff.
    fn worker() -> ContainerSupervisionStateMachine {
        let mut entry = entry("a", 1);
        for instance in &mut entry.instances {
            instance.reports_readiness = true;
            instance.restart_timeout = Duration::from_secs(1);
            instance.backoff = Some(RestartBackoffPolicy {
                max: Duration::from_secs(60),
                jitter: 0,
            });
        }
        let mut lifecycle = running_lifecycle(entry);
        lifecycle.handle("app/web.0", ContainerLifecycleEvent::Ready(true), at(0));
        lifecycle
    }

    fn exit(code: u8, normal: bool, uptime_millis: u64) -> ContainerExitDetails {
        ContainerExitDetails {
            cause: InstanceExitCause::Code(code),
            normal,
            uptime: Duration::from_millis(uptime_millis),
            ..ContainerExitDetails::FAILURE
        }
    }

    fn restart_at(lifecycle: &mut ContainerSupervisionStateMachine, millis: u64) {
        assert_eq!(lifecycle.tick(at(millis)).len(), 1, "no start is due at {millis}");
        lifecycle.handle("app/web.0", ContainerLifecycleEvent::Started(7), at(millis));
    }

    #[test]
    fn worker_that_exits_normally_stays_ready_and_gets_no_backoff() {
        for (end, code) in [(exit(0, false, 1500), 0), (exit(3, true, 10), 3)] {
            let mut lifecycle = worker();
            let ready = (format!("ready, exit code {code}"), 0);
            for now in (2000..20_000).step_by(2000) {
                lifecycle.handle("app/web.0", ContainerLifecycleEvent::Exited(end), at(now - 1500));
                assert_eq!(status_text(&lifecycle), ready);
                restart_at(&mut lifecycle, now);
                assert_eq!(status_text(&lifecycle), ready);
                lifecycle.handle("app/web.0", ContainerLifecycleEvent::Ready(true), at(now));
            }
            lifecycle.handle("app/web.0", ContainerLifecycleEvent::Restarted(end), at(20_000));
            assert_eq!(status_text(&lifecycle), ready);
            lifecycle.handle("app/web.0", ContainerLifecycleEvent::Ready(false), at(21_000));
            assert!(status_text(&lifecycle).0.starts_with("not ready"));
            lifecycle.handle(
                "app/web.0",
                ContainerLifecycleEvent::Exited(exit(1, false, 1500)),
                at(22_000),
            );
            assert_eq!(status_text(&lifecycle).0, "starting, exit code 1, 1 restart");
        }
    }

    #[test]
    fn exit_code_0_is_a_failure_before_readiness_or_immediately_after_the_start() {
        let mut lifecycle = worker();
        lifecycle.handle(
            "app/web.0",
            ContainerLifecycleEvent::Exited(exit(0, false, 10)),
            at(10),
        );
        assert_eq!(status_text(&lifecycle).0, "restarting, exit code 0, 1 restart");
        restart_at(&mut lifecycle, 1000);
        lifecycle.handle(
            "app/web.0",
            ContainerLifecycleEvent::Exited(exit(0, true, 500)),
            at(1500),
        );
        assert_eq!(
            status_text(&lifecycle).0,
            "restarting, exit code 0, 2 restarts, every 2 s"
        );
    }
}
