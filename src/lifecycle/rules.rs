//! The settings of one service, including every deliberate difference between development and production.

use std::time::Duration;

use common::service::{RestartRules, ServiceRestartPolicy};

use crate::Backoff;

/// The default is a command that runs once, is ready at its start, and is never killed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LifecycleRules {
    pub restart: RestartRules,
    pub backoff: Backoff,
    /// Whether a successful exit is routine, as for a batch worker. It then resets the backoff and is exempt from the limit.
    pub repeats_batches: bool,
    /// Whether the restart policy also applies to a container that could not be set up.
    pub retries_setup: bool,
    /// Whether a restart waits for the dependencies, as the first start always does.
    pub restart_awaits_dependencies: bool,
    pub readiness: ReadinessRule,
    /// Whether a service that misses its readiness timeout is stopped as failed. Otherwise it can still become ready.
    pub stops_if_unready: bool,
    pub unhealthy: UnhealthyPolicy,
    /// The grace period between the stop signal and the kill. Without one, the caller sends `Event::KillDeadline`.
    pub stop_timeout: Option<Duration>,
    /// The interval at which a kill is repeated.
    pub kill_interval: Option<Duration>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ReadinessRule {
    #[default]
    AtStart,
    /// The caller reports the readiness, and any timeout.
    Reported,
    /// The caller must report the readiness within this time.
    Within(Duration),
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum UnhealthyPolicy {
    #[default]
    KeepRunning,
    Restart,
    /// The service keeps running, and gets time to recover once the policy is `Restart` again.
    Paused,
}

/// The result of one run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Success,
    Failure,
    /// The container could not be set up, so the program has not run.
    SetupFailure,
    /// The supervisor has stopped the program because of its health check.
    Unhealthy,
}

impl LifecycleRules {
    /// Returns whether a service starts again. `restarts` counts its earlier restarts against the limit.
    pub(crate) fn allow_restart(&self, outcome: Outcome, restarts: u32) -> bool {
        let RestartRules { policy, max_restarts } = self.restart;
        match (policy, outcome) {
            (ServiceRestartPolicy::never, _) | (ServiceRestartPolicy::on_failure, Outcome::Success) => false,
            (_, Outcome::SetupFailure) => self.retries_setup,
            _ => !self.is_limited(outcome) || max_restarts.is_none_or(|max| restarts < max),
        }
    }

    /// Returns whether a restart counts against `max-restarts`. Only the program's own exits do. Otherwise a restart
    /// by the supervisor could leave a service stopped that Docker would have kept running.
    pub(crate) fn is_limited(&self, outcome: Outcome) -> bool {
        match outcome {
            Outcome::Success => !self.repeats_batches,
            Outcome::Failure => true,
            Outcome::SetupFailure | Outcome::Unhealthy => false,
        }
    }
}
