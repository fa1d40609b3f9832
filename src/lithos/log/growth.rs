//! Schedules log size checks. Logs are checked periodically while they are being written, and not at all
//! while they are idle.

use std::collections::BTreeSet;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use crate::daemon::handover::{claim, pass};
use crate::sys::inotify::Watch;

/// Interval between size checks while logs are being written.
const PAUSE: Duration = Duration::from_secs(2);

/// Watches the log directories for writes, to determine when logs may need rotation.
#[derive(Debug, Default)]
pub struct Growth {
    /// The inotify instance. If it is `None`, inotify is unavailable and writes can happen unnoticed.
    watch: Option<Watch>,
    /// Time of the next check, or `None` while waiting for an inotify event.
    looks_at: Option<Instant>,
}

impl Growth {
    /// Schedules an immediate check, because the set of logs may have changed.
    pub fn renew(&mut self) {
        let watch = self.watch.take().or_else(|| Watch::new().ok());
        *self = Growth {
            watch: watch.map(Watch::for_next_write),
            looks_at: Some(Instant::now()),
        };
    }

    /// Sets whether the inotify descriptor survives a re-exec, and returns its number.
    ///
    /// Closing the descriptor would delay each reload by about 20 ms, during which the kernel waits for its
    /// readers.
    pub fn pass(&self, on: bool) -> Option<i32> {
        pass(self.watch()?, on)
    }

    /// Adopts the inotify descriptor `number` that was passed across a re-exec.
    pub fn inherit(&mut self, number: Option<i32>) {
        self.watch = claim(number).map(Watch::from);
    }

    /// Returns the time at which `is_check_due` must be called next.
    pub fn deadline(&self) -> Option<Instant> {
        self.looks_at
    }

    /// Returns the descriptor to poll if there is no deadline. Call `is_check_due` when it becomes readable.
    pub fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.watch().filter(|_| self.looks_at.is_none())
    }

    /// Returns the inotify descriptor, which a forked child must keep open to call `arm`.
    pub fn watch(&self) -> Option<BorrowedFd<'_>> {
        self.watch.as_ref().map(AsFd::as_fd)
    }

    /// Returns `true` if the logs should be checked at `now`. Performs no disk I/O.
    pub fn is_possible(&mut self, now: Instant) -> bool {
        if self.looks_at.is_some_and(|at| now < at) {
            return false;
        }
        let is_time = self.looks_at.is_some();
        let Some(watch) = &mut self.watch else {
            self.looks_at = self.looks_at.and(now.checked_add(PAUSE));
            return is_time;
        };
        let was_written = watch.drain().unwrap_or(true);
        if !is_time && !was_written {
            return false;
        }
        self.looks_at = if was_written { now.checked_add(PAUSE) } else { None };
        true
    }

    /// Watches `directories`, so that the next write triggers another check. Call this before each check.
    ///
    /// Returns `false` if a directory cannot be watched. The caller must then use `schedule_check`.
    pub fn arm(&self, directories: &BTreeSet<PathBuf>) -> bool {
        // A missing directory has no logs to grow, and only a reload creates it.
        let is_blind =
            |dir: &&PathBuf| self.watch.as_ref().is_none_or(|watch| watch.add(dir).is_err()) && dir.exists();
        directories.iter().filter(is_blind).count() == 0
    }

    /// Schedules another check, regardless of whether anything is written.
    pub fn look_again(&mut self, now: Instant) {
        self.looks_at = self.looks_at.or(now.checked_add(PAUSE));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fs::tests::Temp;

    #[test]
    fn looks_go_on_while_something_writes_and_end_with_it() {
        let dir = Temp::new();
        let write = || std::fs::write(dir.0.join("log"), "x").unwrap();
        let mut growth = Growth::default();
        growth.renew();
        let arm = |growth: &Growth| assert!(growth.arm(&[dir.0.clone()].into()));
        let now = Instant::now();
        assert!(growth.is_possible(now) && !growth.is_possible(now));
        assert!(growth.deadline().is_none() && growth.fd().is_some());
        arm(&growth);
        write();
        assert!(growth.is_possible(now));
        arm(&growth);
        write();
        assert!(!growth.is_possible(now) && growth.fd().is_none());
        assert!(growth.is_possible(now + PAUSE) && growth.is_possible(now + 2 * PAUSE));
        assert!(growth.deadline().is_none() && !growth.is_possible(now + 9 * PAUSE));
    }
}
