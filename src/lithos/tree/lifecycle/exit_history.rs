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
use lifecycle::{FinalState, Outcome, Phase, Readiness};
use serde_derive::{Deserialize, Serialize};
use sys::time::{MonotonicTime, millis};

use super::ContainerExitDetails;
use super::desired::DesiredContainerInstance;
use super::slot::SupervisedContainerInstance;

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
    cause: Option<InstanceExitCause>,
    /// The time of the last exit.
    #[serde(rename = "ended")]
    last_exit_at: MonotonicTime,
    /// The time between the last two exits, in seconds.
    #[serde(rename = "pace")]
    exit_interval_secs: u32,
    /// The time since which a batch worker has counted as ready. A
    /// worker that exits normally after each batch stays ready between its runs. `None` unless the last run
    /// completed normally.
    #[serde(skip_serializing_if = "Option::is_none")]
    worker_ready_since: Option<MonotonicTime>,
}

impl ContainerExitHistory {
    /// Records an unrequested exit that does not complete a run.
    fn record_failure(&mut self, cause: InstanceExitCause, will_restart: bool, now: MonotonicTime) {
        let interval_secs = millis(now.duration_since(self.last_exit_at))
            .div_ceil(1000)
            .max(1);
        if self.restarts > 0 {
            self.exit_interval_secs = u32::try_from(interval_secs)
                .unwrap_or(MAX_REPORTED_EXIT_INTERVAL_SECS)
                .min(MAX_REPORTED_EXIT_INTERVAL_SECS);
        }
        *self = ContainerExitHistory {
            restarts: (self.restarts + u32::from(will_restart)).min(MAX_REPORTED_RESTARTS),
            cause: Some(cause),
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
    /// Classifies the exit of the running process. `desired` is `None` if the process restarts in place.
    pub fn outcome(&self, desired: Option<&DesiredContainerInstance>, end: &ContainerExitDetails) -> Outcome {
        let is_complete = match (end.cause, desired.filter(|desired| desired.stays_exited)) {
            (InstanceExitCause::Unhealthy, _) => return Outcome::Unhealthy,
            (InstanceExitCause::Code(code), Some(desired)) => {
                // A program that handles the stop signal often exits with code 0 without finishing its work.
                let is_normal = (code == 0 || end.normal) && !end.stop_requested;
                is_normal && (desired.lacks_readiness_check || self.life.is_serving())
            }
            (InstanceExitCause::Code(code), None) => {
                let is_normal = end.normal || code == 0 && end.uptime >= MIN_UNDECLARED_RUN_TIME;
                is_normal && self.life.is_serving()
            }
            _ => false,
        };
        if is_complete {
            Outcome::Success
        } else {
            Outcome::Failure
        }
    }

    /// Records an unrequested exit, after the lifecycle has handled it.
    pub fn record_exit(&mut self, cause: InstanceExitCause, outcome: Outcome, now: MonotonicTime) {
        if outcome != Outcome::Success {
            return self.history.record_failure(cause, !self.life.has_exited(), now);
        }
        let started = self.life.started().unwrap_or(now);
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
            && self.life.phase() != Phase::Running(Readiness::TimedOut)
            && !self.life.is_stopping()
            && !self.life.is_unhealthy()
    }

    /// Returns the instance's status and the time of its last start or exit.
    pub fn status(&self) -> (InstanceStateMetric, MonotonicTime) {
        let ContainerExitHistory {
            restarts,
            cause,
            last_exit_at: ended,
            exit_interval_secs: pace,
            worker_ready_since,
        } = self.history;
        let phase = match self.life.phase() {
            Phase::Stopping(..) => ServiceInstancePhase::Stopping,
            _ if self.life.is_unhealthy() => ServiceInstancePhase::Unhealthy,
            _ if self.is_healthy_worker() => ServiceInstancePhase::Ready,
            Phase::Exited(FinalState::Failed) => ServiceInstancePhase::Failed,
            Phase::Waiting | Phase::Backoff(_) if restarts > 0 => ServiceInstancePhase::Restarting,
            Phase::Waiting | Phase::Backoff(_) | Phase::Exited(_) => ServiceInstancePhase::Waiting,
            Phase::Running(Readiness::Ready) => ServiceInstancePhase::Ready,
            Phase::Running(Readiness::TimedOut) => ServiceInstancePhase::Unready,
            Phase::Starting | Phase::Running(Readiness::Pending(_)) => ServiceInstancePhase::Starting,
        };
        let instance = InstanceStateMetric {
            phase,
            restarts,
            cause,
            exit_interval_secs: pace,
        };
        let started = worker_ready_since.or(self.life.started()).unwrap_or_default();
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
