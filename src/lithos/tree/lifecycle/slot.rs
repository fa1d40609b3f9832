//! The state of one container, from waiting for its start to its end.

use serde_derive::{Deserialize, Serialize};

use super::backoff;
use super::claims::{Behind, Claims};
use super::desired::Instance;
use super::past::Past;
use crate::sys::fs::Identity;

/// One container by its number, whether it runs or not.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slot {
    /// Where it is.
    pub state: State,
    /// Time of the last start, milliseconds of the monotonic clock.
    #[serde(default)]
    pub started: Option<u64>,
    /// Ends in quick succession.
    #[serde(default)]
    pub ends: u32,
    /// When it is killed, should it still be there: it was told to stop. Milliseconds of the monotonic clock.
    #[serde(default)]
    pub kill_at: Option<u64>,
    /// It is ready, but has yet to live until then to count: milliseconds of the monotonic clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proves: Option<u64>,
    /// The image of what runs, if its knot has said so.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub image: Option<Identity>,
    /// What it has, and had if it is only to start again; `None`: unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claims: Option<Claims>,
    /// It should have been started by now, and waits for the end of another.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub behind: Option<Behind>,
    /// What has happened to it.
    #[serde(default, skip_serializing_if = "Past::is_empty")]
    pub past: Past,
}

/// Where a container is in its life.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// Nothing runs; to be started at this time.
    Waiting {
        /// Milliseconds of the monotonic clock.
        until: u64,
    },
    /// The knot sets it up.
    Starting {
        /// Configuration it starts with.
        json: String,
        /// It has been told to stop.
        stop: bool,
    },
    /// The container exists.
    Running {
        /// Its init, the knot.
        pid: i32,
        /// Configuration it runs with.
        json: String,
        /// It serves, as far as one knows.
        ready: bool,
        /// It has been told to stop.
        stop: bool,
    },
}

impl Slot {
    /// To be started at a time.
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

    /// Configuration of what is alive.
    pub fn json(&self) -> Option<&str> {
        match &self.state {
            State::Waiting { .. } => None,
            State::Starting { json, .. } | State::Running { json, .. } => Some(json),
        }
    }

    /// It is alive, with what this instance says.
    pub fn is(&self, wanted: &Instance) -> bool {
        self.json().is_some_and(|json| wanted.is(json, self.image))
    }

    /// It has been told to stop and is not gone yet.
    pub fn is_stopping(&self) -> bool {
        match self.state {
            State::Waiting { .. } => false,
            State::Starting { stop, .. } | State::Running { stop, .. } => stop,
        }
    }

    /// It serves, has shown that it lives, and will go on.
    pub fn is_available(&self) -> bool {
        self.proves.is_none() && self.serves() || self.is_healthy_worker()
    }

    /// It serves, as far as is known, and was not told to stop.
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

    /// Remembers that it was told to stop. `true`: it had to be told.
    pub fn stop(&mut self) -> bool {
        match &mut self.state {
            State::Waiting { .. } => false,
            State::Starting { stop, .. } | State::Running { stop, .. } => !std::mem::replace(stop, true),
        }
    }

    /// The container exists; it is ready unless it has to say so. What it was told before it has to be told
    /// again.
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

    /// It says whether it is ready; it counts when it has lived until `proves`.
    pub fn set_ready(&mut self, is: bool, proves: Option<u64>) {
        if let State::Running { ready, .. } = &mut self.state {
            *ready = is;
            self.proves = proves.filter(|_| is);
        }
    }

    /// Its process has ended and starts again in the same container.
    pub fn restart(&mut self) {
        self.set_ready(false, None);
        self.ends = self.ends.max(1);
    }

    /// The next start is that of something else.
    pub fn forget(&mut self) {
        (self.ends, self.past) = (0, Past::default());
        self.claims = Some(Claims::default());
    }

    /// It is gone: when to start it again, should it still be wanted, at least so long after the last start.
    /// `true`: the same is started again after an end that was not requested.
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

    /// After an end that was not requested: when to start again.
    fn throttle(&mut self, instance: &Instance, now: u64, random: &mut u64) -> u64 {
        let started = self.started.unwrap_or(now);
        if backoff::lived_well(instance, now.saturating_sub(started)) {
            self.ends = 0;
        }
        self.ends = self.ends.saturating_add(1);
        started.saturating_add(backoff::delay(instance, self.ends, random))
    }
}
