//! Detects OOM kills that the main process survives. A server whose workers keep getting killed must not
//! appear healthy.

use std::os::fd::BorrowedFd;
use std::time::{Duration, Instant};

use crate::sys::cgroup::OomCounter;
use crate::sys::poll::Sign;

/// Delay between an OOM notification and reading the kill counter. If the main process was killed, its exit
/// is handled first.
const MOMENT: Duration = Duration::from_millis(100);
/// Minimum interval between checks, because a cgroup at its memory limit generates notifications
/// continuously.
const PAUSE: Duration = Duration::from_secs(10);

/// Counts and reports the OOM kills in a container's cgroup.
#[derive(Debug)]
pub struct Shortage {
    counter: OomCounter,
    /// The kill count when the current main process started.
    before: u64,
    /// The kill count up to which kills have been reported.
    told: u64,
    /// Time of the next check, or `None` while waiting for a notification.
    due: Option<Instant>,
    /// Whether notifications are being ignored until the next periodic check.
    rests: bool,
}

impl Shortage {
    /// Creates a monitor that ignores all earlier kills.
    pub fn new(counter: OomCounter) -> Shortage {
        let now = counter.read();
        Shortage {
            counter,
            before: now,
            told: now,
            due: None,
            rests: false,
        }
    }

    /// Returns the number of OOM kills in the cgroup before the current main process started.
    pub fn earlier_kills(&self) -> u64 {
        self.before
    }

    /// Returns the descriptors that must stay open.
    pub fn fds(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.counter.fds()
    }

    /// Returns the OOM notification to poll for, or `None` if a check is already scheduled.
    pub fn sign(&self) -> Option<Sign<'_>> {
        self.due.is_none().then(|| self.counter.sign())
    }

    /// Returns the time of the next scheduled check.
    pub fn deadline(&self) -> Option<Instant> {
        self.due
    }

    /// Schedules a check in response to an OOM notification.
    pub fn begins(&mut self, now: Instant) {
        self.due.get_or_insert(now + MOMENT);
    }

    /// Returns a log message about unreported kills, if a check is due and finds any.
    pub fn look(&mut self, now: Instant) -> Option<String> {
        self.due.take_if(|due| *due <= now)?;
        let kills = self.counter.read();
        let new = kills.saturating_sub(std::mem::replace(&mut self.told, kills));
        // Throttle even after a notification without kills, because the next notification may already be
        // pending.
        self.rests = new > 0 || !self.rests;
        self.due = self.rests.then(|| now + PAUSE);
        let processes = match new {
            0 => return None,
            1 => "a process".into(),
            _ => format!("{new} processes"),
        };
        Some(format!(
            "out of memory: the OOM killer killed {processes} in the container"
        ))
    }

    /// Returns `true` if there were any OOM kills during the run of the main process that just exited. Those
    /// kills then count as reported.
    pub fn end(&mut self) -> bool {
        self.told = self.counter.read();
        std::mem::replace(&mut self.before, self.told) < self.told
    }
}
