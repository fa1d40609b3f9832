//! The state of one container instance, from waiting for its start until its exit.

use serde_derive::{Deserialize, Serialize};

use super::backoff;
use super::claims::{Behind, Claims};
use super::desired::Instance;
use super::past::Past;
use crate::sys::fs::Identity;

/// The supervisor's state for one instance index of an entry, whether or not its container is running.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slot {
    /// The instance's lifecycle state.
    pub state: State,
    /// The time of the last start, in milliseconds of the monotonic clock.
    #[serde(default)]
    pub started: Option<u64>,
    /// The number of consecutive rapid exits, which determines the restart backoff.
    #[serde(default)]
    pub ends: u32,
    /// The deadline for killing the container after a stop request, in milliseconds of the monotonic clock.
    #[serde(default)]
    pub kill_at: Option<u64>,
    /// The time until which a ready container must keep running to count as available, in milliseconds of the
    /// monotonic clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proves: Option<u64>,
    /// The identity of the running container's image, if known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<Identity>,
    /// The directories and IP address that the container uses, or used before a pending restart. `None` if
    /// unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claims: Option<Claims>,
    /// The container that must exit before this instance, whose start is due, can start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub behind: Option<Behind>,
    /// The exits since the last configuration change.
    #[serde(default, skip_serializing_if = "Past::is_empty")]
    pub past: Past,
}

/// The lifecycle state of one container instance.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// No container is running, and a start is scheduled.
    Waiting {
        /// The scheduled start time, in milliseconds of the monotonic clock.
        until: u64,
    },
    /// `lithos_knot` is setting up the container.
    Starting {
        /// The JSON description of the instance being started.
        json: String,
        /// Whether a stop has been requested.
        stop: bool,
    },
    /// The container is running.
    Running {
        /// The PID of the container's init process, `lithos_knot`.
        pid: i32,
        /// The JSON description of the running instance.
        json: String,
        /// Whether the container is ready to serve.
        ready: bool,
        /// Whether a stop has been requested.
        stop: bool,
    },
}

impl Slot {
    /// Creates a slot whose container is scheduled to start at `until`.
    pub fn waiting(until: u64) -> Slot {
        Slot {
            state: State::Waiting { until },
            started: None,
            ends: 0,
            kill_at: None,
            proves: None,
            image: None,
            claims: None,
            behind: None,
            past: Past::default(),
        }
    }

    /// Returns the JSON description of the container, or `None` if it is neither starting nor running.
    pub fn json(&self) -> Option<&str> {
        match &self.state {
            State::Waiting { .. } => None,
            State::Starting { json, .. } | State::Running { json, .. } => Some(json),
        }
    }

    /// Returns whether the container is alive with the configuration and image of `desired`.
    pub fn is(&self, wanted: &Instance) -> bool {
        self.json().is_some_and(|json| wanted.is(json, self.image))
    }

    /// Returns whether the container has been asked to stop and has not exited yet.
    pub fn is_stopping(&self) -> bool {
        match self.state {
            State::Waiting { .. } => false,
            State::Starting { stop, .. } | State::Running { stop, .. } => stop,
        }
    }

    /// Returns whether the instance counts as available in a rolling update: it is serving and past its
    /// probation, or it is a healthy worker.
    pub fn is_available(&self) -> bool {
        self.proves.is_none() && self.serves() || self.is_healthy_worker()
    }

    /// Returns whether the container is ready and has not been asked to stop.
    pub fn serves(&self) -> bool {
        matches!(
            self.state,
            State::Running {
                ready: true,
                stop: false,
                ..
            }
        )
    }

    /// Marks the container as stopping. Returns `true` if the caller must send the stop request, because the
    /// container is alive and was not already stopping.
    pub fn stop(&mut self) -> bool {
        match &mut self.state {
            State::Waiting { .. } => false,
            State::Starting { stop, .. } | State::Running { stop, .. } => !std::mem::replace(stop, true),
        }
    }

    /// Moves the slot to the running state. The container is ready immediately unless `reports_readiness` is
    /// set.
    ///
    /// Clears the kill deadline, because a stop request sent during setup must be repeated.
    pub fn run(&mut self, pid: i32, waits: bool) {
        self.kill_at = None;
        if let State::Starting { json, stop } = &mut self.state {
            self.state = State::Running {
                pid,
                json: std::mem::take(json),
                ready: !waits,
                stop: *stop,
            };
        }
    }

    /// Records the result of the readiness check. A ready container counts as available after
    /// `probation_end`.
    pub fn set_ready(&mut self, is: bool, proves: Option<u64>) {
        if let State::Running { ready, .. } = &mut self.state {
            *ready = is;
            self.proves = if is { proves } else { None };
        }
    }

    /// Records that the main process exited and is restarting inside the same container.
    pub fn restart(&mut self) {
        self.set_ready(false, None);
        self.ends = self.ends.max(1);
    }

    /// Resets the backoff, exit history and claims, so that the next start is treated as a new container.
    pub fn forget(&mut self) {
        (self.ends, self.past) = (0, Past::default());
        self.claims = Some(Claims::default());
    }

    /// Schedules the next start after the container has exited.
    ///
    /// Returns `true` if the exit was unrequested and the same configuration will restart. The restart then
    /// happens no earlier than `min_delay` milliseconds after the last start.
    pub fn wait(&mut self, wanted: Option<&Instance>, now: u64, random: &mut u64, least: u64) -> bool {
        let again = wanted.filter(|wanted| self.is(wanted) && !self.is_stopping());
        let until = match again {
            Some(instance) => {
                let started = self.started.unwrap_or(now);
                self.throttle(instance, now, random)
                    .max(started.saturating_add(least))
            }
            None => {
                self.forget();
                now
            }
        };
        self.state = State::Waiting { until };
        (self.kill_at, self.proves) = (None, None);
        again.is_some()
    }

    /// Shortens a pending backoff to `restart-timeout`, because the operator may have fixed the cause before a reload. The backoff
    /// continues if the next start fails too.
    pub fn skip_backoff(&mut self, instance: &Instance) {
        if let (State::Waiting { until }, Some(started)) = (&mut self.state, self.started) {
            let delay = instance.restart_timeout.max(super::LEAST_AFTER_FAILURE);
            *until = started.saturating_add(delay).min(*until);
        }
    }

    /// Updates the backoff after an unrequested exit and returns the time of the next start.
    fn throttle(&mut self, instance: &Instance, now: u64, random: &mut u64) -> u64 {
        let started = self.started.unwrap_or(now);
        if backoff::lived_well(instance, now.saturating_sub(started)) {
            self.ends = 0;
        }
        self.ends = self.ends.saturating_add(1);
        started.saturating_add(backoff::delay(instance, self.ends, random))
    }
}
