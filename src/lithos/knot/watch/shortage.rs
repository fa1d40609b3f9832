//! Kills for want of memory while the main process goes on: a server whose workers are killed one after the
//! other must not look healthy.

use std::os::fd::BorrowedFd;
use std::time::{Duration, Instant};

use crate::sys::cgroup::OomCounter;
use crate::sys::poll::Sign;

/// From the sign that memory is short to the look at what the kernel has done. If that was the main process
/// its end is heard before.
const MOMENT: Duration = Duration::from_millis(100);
/// Time between two looks: a group at its limit is short of memory all the time.
const PAUSE: Duration = Duration::from_secs(10);

/// Counts and tells.
#[derive(Debug)]
pub struct Shortage {
    counter: OomCounter,
    /// Kills up to the last end of the main process.
    before: u64,
    /// Kills that were reported already.
    told: u64,
    /// When to look; `None` = once there is a sign.
    due: Option<Instant>,
    /// It has looked after the sign.
    rests: bool,
}

impl Shortage {
    /// From now on.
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

    /// Number of OOM kills in the cgroup before the current main process started.
    pub fn earlier_kills(&self) -> u64 {
        self.before
    }

    /// Descriptors to keep.
    pub fn fds(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.counter.fds()
    }

    /// What to wait for.
    pub fn sign(&self) -> Option<Sign<'_>> {
        self.due.is_none().then(|| self.counter.sign())
    }

    /// When to [`look`](Shortage::look), if there is no sign.
    pub fn deadline(&self) -> Option<Instant> {
        self.due
    }

    /// The sign is there.
    pub fn begins(&mut self, now: Instant) {
        self.due.get_or_insert(now + MOMENT);
    }

    /// A report of the kills that were not reported yet, if it is time to look.
    pub fn look(&mut self, now: Instant) -> Option<String> {
        self.due.take_if(|due| *due <= now)?;
        let kills = self.counter.read();
        let new = kills.saturating_sub(std::mem::replace(&mut self.told, kills));
        // Also after a sign that meant nothing: the next one may be there already.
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

    /// The main process has ended, which tells of all kills since the last time: were there any?
    pub fn end(&mut self) -> bool {
        self.told = self.counter.read();
        std::mem::replace(&mut self.before, self.told) < self.told
    }
}
