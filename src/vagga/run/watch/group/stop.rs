//! Signal escalation during the shutdown of a group. Services that ignore a terminal signal receive SIGTERM,
//! and services that ignore SIGTERM receive SIGKILL.

use std::time::{Duration, Instant};

use super::{Action, Group, Policy, GRACE};

/// Time added to the grace period before a whole container is killed. It lets the container's init process
/// kill the command and then give the remaining processes their own grace period.
pub(super) const MARGIN: Duration = Duration::from_secs(1);

/// The next escalation step of a shutdown, and the time at which it is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stop {
    next: Next,
    at: Instant,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Next {
    /// Send SIGTERM. The previous signal was one that many programs treat as a key press rather than a
    /// request to exit.
    Ask,
    Kill,
    /// Also kill all remaining processes in the containers.
    KillAll,
}

impl Stop {
    /// Returns the timer to start after sending `signal` to the services.
    fn after(signal: i32, now: Instant, grace: Duration) -> Stop {
        let next = match signal {
            libc::SIGINT | libc::SIGQUIT | libc::SIGHUP => Next::Ask,
            _ => Next::Kill,
        };
        Stop {
            next,
            at: now + grace,
        }
    }

    /// Returns the time at which the next step is due.
    pub fn at(self) -> Instant {
        self.at
    }

    /// Returns this timer delayed by `duration`, the time during which vagga was suspended.
    pub fn later(self, time: Duration) -> Stop {
        Stop {
            at: self.at + time,
            ..self
        }
    }
}

impl Group {
    /// Starts the shutdown after `signal` was sent to the services. The first call determines the group's
    /// exit code. Services that are not running will no longer be started.
    pub(super) fn begin_stop(&mut self, result: u8, signal: i32, now: Instant) {
        let stop = Stop::after(signal, now, self.grace());
        match self.stop {
            // SIGTERM arrived before the timer would have sent it, so the next step is SIGKILL.
            Some(Stop { next: Next::Ask, .. }) if stop.next == Next::Kill => self.stop = Some(stop),
            None if self.result.is_none() => self.stop = Some(stop),
            _ => {}
        }
        if self.result.is_none() {
            self.result = Some(result);
            for member in &mut self.members {
                member.due = None;
                if !member.is_running() {
                    member.end(false);
                }
            }
        }
    }

    pub(super) fn grace(&self) -> Duration {
        match self.policy {
            Policy::Supervise { grace, .. } => grace,
            Policy::Single => GRACE,
        }
    }

    /// Sends the next signal to the remaining services if the shutdown timer has expired.
    pub(super) fn urge(&mut self, now: Instant) -> Vec<Action> {
        let Some(stop) = self.stop.filter(|stop| stop.at <= now) else {
            return Vec::new();
        };
        let (next, time) = match stop.next {
            Next::Ask => (Next::Kill, self.grace()),
            Next::Kill | Next::KillAll => (Next::KillAll, self.grace() + MARGIN),
        };
        let running = self.members.iter().filter(|m| m.is_running());
        let names: Vec<&str> = running.map(|m| m.name.as_str()).collect();
        if names.is_empty() {
            self.stop = None;
            return Vec::new();
        }
        self.stop = Some(Stop { next, at: now + time });
        let line = format!(
            "---------- Processes {} did not stop in time (see kill-unresponsive-after). Killing them -----------",
            names.join(", ")
        );
        let told = stop.next == Next::Kill && self.policy != Policy::Single;
        let signal = match stop.next {
            Next::Ask => libc::SIGTERM,
            Next::Kill | Next::KillAll => libc::SIGKILL,
        };
        let mut actions: Vec<Action> = Vec::new();
        if told {
            actions.push(Action::Out(line));
        }
        actions.extend(self.to_all(signal));
        actions
    }
}
