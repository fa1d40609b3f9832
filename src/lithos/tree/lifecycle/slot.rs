//! One instance of a processes file entry: its lifecycle, and the container that runs it.

use lifecycle::{Event, LifecycleRules, Outcome, Phase, ServiceLifecycle, StopReason};
use serde_derive::{Deserialize, Serialize};
use sys::fs::InodeAndBirthTime;
use sys::time::MonotonicTime;

use super::claims::{ClaimedDirsAndAddress, StartBlockingContainer};
use super::desired::DesiredContainerInstance;
use super::exit_history::ContainerExitHistory;
use crate::knot::message::FailingCheck;
use common::metrics::instance::InstanceExitCause;

/// The supervisor's state for one numbered instance of a processes file entry, whether or not its container
/// is running. The default waits for its first start.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SupervisedContainerInstance {
    pub life: ServiceLifecycle,
    /// The JSON configuration of the container, from its start until its exit.
    pub json: Option<String>,
    /// The PID of the container's init process, once the setup is complete.
    pub pid: Option<i32>,
    /// The time until which a ready container must keep running to count as available.
    #[serde(rename = "proves")]
    pub probation_end: Option<MonotonicTime>,
    /// The identity of the running container's image, if known.
    pub image: Option<InodeAndBirthTime>,
    /// The persistent directories and IP address that the container uses. While the container waits for a
    /// restart, these are the ones from its last run. `None` if unknown.
    pub claims: Option<ClaimedDirsAndAddress>,
    /// Set if this instance is due to start but must wait for another container. Identifies that container.
    #[serde(rename = "behind")]
    pub blocked_by: Option<StartBlockingContainer>,
    /// The exits since the last configuration change.
    #[serde(rename = "past", skip_serializing_if = "ContainerExitHistory::is_empty")]
    pub history: ContainerExitHistory,
    /// Whether the starting or running container is a job. Its entry may have changed since the start.
    pub is_job: bool,
    /// Whether `lithos restart` has selected the container, which makes it outdated.
    pub is_restart_requested: bool,
    pub failing_check: Option<Box<FailingCheck>>,
    /// The last release whose configuration the container matched. It applies once the container is outdated.
    pub release: Option<String>,
}

impl SupervisedContainerInstance {
    /// Returns the JSON configuration of the instance's container, or `None` if the container is neither
    /// starting nor running.
    pub fn json(&self) -> Option<&str> {
        self.json.as_deref()
    }

    /// Passes an event to the lifecycle for which the instance's rules do not matter.
    pub fn apply(&mut self, event: Event, now: MonotonicTime) {
        self.life.handle(event, &LifecycleRules::default(), now);
    }

    /// Returns whether the container is alive with the configuration and image of `desired`, and is not due
    /// for a requested restart.
    pub fn matches(&self, desired: &DesiredContainerInstance) -> bool {
        !self.is_restart_requested && self.json().is_some_and(|json| desired.matches(json, self.image))
    }

    /// Returns whether a rolling update counts the instance as available. This is true if its container is
    /// ready, is not stopping, and has stayed up for a minimum period. It is also true for a process that
    /// exits and is restarted by design, if its last run succeeded.
    pub fn is_available(&self) -> bool {
        self.probation_end.is_none() && self.life.is_serving() || self.is_healthy_worker()
    }

    /// Returns whether only another container can keep the instance from starting now.
    pub fn is_start_due(&self, now: MonotonicTime) -> bool {
        match self.life.phase() {
            Phase::Backoff(until) => until <= now,
            phase => phase == Phase::Waiting,
        }
    }

    /// Stops the container, unless it is already stopping. The instance starts again if it is still configured.
    pub fn stop(&mut self, now: MonotonicTime) {
        if !self.life.is_stopping() {
            self.apply(Event::Stop(StopReason::Recreate, now), now);
        }
    }

    /// Marks a live container for replacement, or starts an exited one. Earlier failures are forgotten, so that
    /// `lithos restart` can attribute each reported failure to the new container.
    pub fn request_restart(&mut self, now: MonotonicTime) {
        self.history = ContainerExitHistory::default();
        if self.life.is_alive() {
            self.is_restart_requested = true;
        } else {
            self.stop(now);
        }
    }

    /// Treats the next start of an instance without a container as its first.
    pub fn start_over(&mut self, now: MonotonicTime) {
        self.stop(now);
        self.history = ContainerExitHistory::default();
        self.claims = Some(ClaimedDirsAndAddress::default());
    }

    /// Handles the exit of the container. The restart policy applies unless it was stopping or outdated.
    pub fn on_exit(
        &mut self,
        desired: Option<&DesiredContainerInstance>,
        outcome: Outcome,
        cause: InstanceExitCause,
        now: MonotonicTime,
    ) {
        match desired.filter(|desired| self.matches(desired) && !self.life.is_stopping()) {
            Some(desired) => {
                self.life.handle(Event::Exited(outcome), &desired.rules(), now);
                self.record_exit(cause, outcome, now);
            }
            None => {
                self.apply(Event::Exited(outcome), now);
                self.start_over(now);
            }
        }
        self.json = None;
        self.pid = None;
        self.probation_end = None;
        self.failing_check = None;
        self.is_restart_requested = false;
    }
}
