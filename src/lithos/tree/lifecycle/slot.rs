//! The state of one container instance, from waiting for its start until its exit.

use std::time::Duration;

use serde_derive::{Deserialize, Serialize};
use sys::fs::InodeAndBirthTime;
use sys::time::MonotonicTime;

use super::backoff;
use super::claims::{ClaimedDirsAndAddress, StartBlockingContainer};
use super::desired::DesiredContainerInstance;
use super::exit_history::ContainerExitHistory;
use super::failing_checks::CheckFailure;

/// The supervisor's state for one numbered instance of a processes file entry, whether or not its container
/// is running.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SupervisedContainerInstance {
    /// The instance's lifecycle state.
    pub state: ContainerLifecyclePhase,
    /// The time of the last start.
    #[serde(default)]
    pub started: Option<MonotonicTime>,
    /// The number of consecutive times that the container exited soon after starting. It determines the
    /// restart backoff.
    #[serde(default)]
    #[serde(rename = "ends")]
    pub rapid_exits: u32,
    /// The deadline for killing the container after a stop request.
    #[serde(default)]
    pub kill_at: Option<MonotonicTime>,
    /// The time until which a ready container must keep running to count as available.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "proves")]
    pub probation_end: Option<MonotonicTime>,
    /// The identity of the running container's image, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<InodeAndBirthTime>,
    /// The persistent directories and IP address that the container uses. While the container waits for a
    /// restart, these are the ones from its last run. `None` if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claims: Option<ClaimedDirsAndAddress>,
    /// Set if this instance is due to start but must wait for another container to exit. Identifies that
    /// container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "behind")]
    pub blocked_by: Option<StartBlockingContainer>,
    /// The exits since the last configuration change.
    #[serde(default, skip_serializing_if = "ContainerExitHistory::is_empty")]
    #[serde(rename = "past")]
    pub history: ContainerExitHistory,
    /// Whether the starting or running container is a job. Its entry may have changed since the start.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_job: bool,
    /// Whether `lithos restart` has selected the container, which makes it outdated.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_restart_requested: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failure: Option<Box<CheckFailure>>,
    /// The last release whose configuration the container matched. It applies once the container is outdated.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<String>,
}

/// The lifecycle state of one container instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ContainerLifecyclePhase {
    /// No container is running, and a start is scheduled.
    Waiting {
        /// The scheduled start time.
        until: MonotonicTime,
    },
    /// `lithos_knot` is setting up the container.
    Starting {
        /// The JSON configuration of the instance that is being started.
        json: String,
        /// Whether a stop has been requested.
        stop: bool,
    },
    /// The container is running.
    Running {
        /// The PID of the container's init process, `lithos_knot`.
        pid: i32,
        /// The JSON configuration of the running instance.
        json: String,
        /// Whether the container is ready to serve.
        ready: bool,
        /// Whether a stop has been requested.
        stop: bool,
    },
}

impl ContainerLifecyclePhase {
    /// The container has completed its run, and starts again only after a change or a requested restart.
    pub const FINISHED: ContainerLifecyclePhase = ContainerLifecyclePhase::Waiting {
        until: MonotonicTime::MAX,
    };
}

impl SupervisedContainerInstance {
    /// Creates the state of an instance whose container is scheduled to start at `until`.
    pub fn waiting(until: MonotonicTime) -> SupervisedContainerInstance {
        SupervisedContainerInstance {
            state: ContainerLifecyclePhase::Waiting { until },
            started: None,
            rapid_exits: 0,
            kill_at: None,
            probation_end: None,
            image: None,
            claims: None,
            blocked_by: None,
            history: ContainerExitHistory::default(),
            is_job: false,
            is_restart_requested: false,
            failure: None,
            release: None,
        }
    }

    /// Returns the JSON configuration of the instance's container, or `None` if the container is neither
    /// starting nor running.
    pub fn json(&self) -> Option<&str> {
        match &self.state {
            ContainerLifecyclePhase::Waiting { .. } => None,
            ContainerLifecyclePhase::Starting { json, .. }
            | ContainerLifecyclePhase::Running { json, .. } => Some(json),
        }
    }

    /// Returns whether the container is alive with the configuration and image of `desired`, and is not due
    /// for a requested restart.
    pub fn matches(&self, desired: &DesiredContainerInstance) -> bool {
        !self.is_restart_requested && self.json().is_some_and(|json| desired.matches(json, self.image))
    }

    /// Marks a live container for replacement, or ends the restart delay of an exited one. Earlier failures
    /// are forgotten, so that `lithos restart` can attribute each reported failure to the new container.
    pub fn request_restart(&mut self, now: MonotonicTime) {
        self.history = ContainerExitHistory::default();
        match &mut self.state {
            ContainerLifecyclePhase::Waiting { until } => (*until, self.rapid_exits) = (now, 0),
            _ => self.is_restart_requested = true,
        }
    }

    /// Returns whether the container has been asked to stop and has not exited yet.
    pub fn is_stopping(&self) -> bool {
        match self.state {
            ContainerLifecyclePhase::Waiting { .. } => false,
            ContainerLifecyclePhase::Starting { stop, .. }
            | ContainerLifecyclePhase::Running { stop, .. } => stop,
        }
    }

    /// Returns whether a rolling update counts the instance as available. This is true if its container is
    /// ready, is not stopping, and has stayed up for a minimum period. It is also true for a process that
    /// exits and is restarted by design, if its last run succeeded.
    pub fn is_available(&self) -> bool {
        self.probation_end.is_none() && self.is_serving() || self.is_healthy_worker()
    }

    /// Returns whether the container is ready and healthy, and has not been asked to stop.
    pub fn is_serving(&self) -> bool {
        !self.is_unhealthy()
            && matches!(
                self.state,
                ContainerLifecyclePhase::Running {
                    ready: true,
                    stop: false,
                    ..
                }
            )
    }

    /// Returns whether the instance keeps running although its readiness check has timed out.
    pub fn has_missed_readiness_timeout(&self) -> bool {
        self.history.readiness_timed_out
            && matches!(self.state, ContainerLifecyclePhase::Running { stop: false, .. })
    }

    /// Marks the container as stopping. Returns `true` if the caller must send the stop request, because the
    /// container is alive and was not already stopping.
    pub fn mark_stopping(&mut self) -> bool {
        match &mut self.state {
            ContainerLifecyclePhase::Waiting { .. } => false,
            ContainerLifecyclePhase::Starting { stop, .. }
            | ContainerLifecyclePhase::Running { stop, .. } => !std::mem::replace(stop, true),
        }
    }

    /// Marks the instance's container as running. The container is ready immediately unless
    /// `reports_readiness` is set.
    ///
    /// Also clears the kill deadline. If a stop was requested during setup, the request must be sent again
    /// and gets a new deadline.
    pub fn mark_running(&mut self, pid: i32, reports_readiness: bool) {
        self.kill_at = None;
        if let ContainerLifecyclePhase::Starting { json, stop } = &mut self.state {
            self.state = ContainerLifecyclePhase::Running {
                pid,
                json: std::mem::take(json),
                ready: !reports_readiness,
                stop: *stop,
            };
        }
    }

    /// Records the result of the readiness check. A rolling update counts a ready container as available only
    /// once it has kept running until the time `probation_end`.
    pub fn set_ready(&mut self, is_ready: bool, probation_end: Option<MonotonicTime>) {
        if let ContainerLifecyclePhase::Running { ready, .. } = &mut self.state {
            *ready = is_ready;
            self.probation_end = if is_ready { probation_end } else { None };
        }
    }

    /// Records that the main process exited and is restarting inside the same container.
    pub fn record_in_place_restart(&mut self) {
        self.set_ready(false, None);
        self.failure = None;
        self.rapid_exits = self.rapid_exits.max(1);
    }

    /// Resets the instance's restart backoff and exit history, and forgets the directories and IP address
    /// that it used. Its next start is then treated as that of a new container.
    pub fn reset_history(&mut self) {
        (self.rapid_exits, self.history) = (0, ContainerExitHistory::default());
        self.claims = Some(ClaimedDirsAndAddress::default());
    }

    /// Schedules the next start after the container has exited.
    ///
    /// Returns `true` if the exit was unrequested and the same configuration will restart. The restart then
    /// happens no earlier than `min_delay` after the last start.
    pub fn schedule_restart(
        &mut self,
        desired: Option<&DesiredContainerInstance>,
        now: MonotonicTime,
        random: &mut u64,
        min_delay: Duration,
    ) -> bool {
        let to_restart = desired.filter(|desired| self.matches(desired) && !self.is_stopping());
        let until = match to_restart {
            Some(instance) => {
                let started = self.started.unwrap_or(now);
                self.advance_backoff(instance, now, random)
                    .max(started + min_delay)
            }
            None => {
                self.reset_history();
                now
            }
        };
        self.state = ContainerLifecyclePhase::Waiting { until };
        (self.kill_at, self.probation_end, self.failure) = (None, None, None);
        self.is_restart_requested = false;
        to_restart.is_some()
    }

    /// Shortens the pending restart delay to `restart-timeout`. Called on a reload, because the operator may
    /// have fixed the cause of the failures. The backoff continues if the next start fails too.
    pub fn skip_backoff(&mut self, instance: &DesiredContainerInstance) {
        if instance.stays_exited && self.state == ContainerLifecyclePhase::FINISHED {
            return;
        }
        if let (ContainerLifecyclePhase::Waiting { until }, Some(started)) = (&mut self.state, self.started) {
            let delay = instance.restart_timeout.max(super::MIN_START_RETRY_DELAY);
            *until = (started + delay).min(*until);
        }
    }

    /// Updates the backoff after an unrequested exit and returns the time of the next start.
    fn advance_backoff(
        &mut self,
        instance: &DesiredContainerInstance,
        now: MonotonicTime,
        random: &mut u64,
    ) -> MonotonicTime {
        let started = self.started.unwrap_or(now);
        if backoff::resets_backoff(instance, now.duration_since(started)) {
            self.rapid_exits = 0;
        }
        self.rapid_exits = self.rapid_exits.saturating_add(1);
        started + backoff::delay(instance, self.rapid_exits, random)
    }
}
