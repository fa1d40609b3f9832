//! Schedules log size checks. Logs are checked periodically while they are being written, and not at all
//! while they are idle.

use std::collections::BTreeSet;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use common::daemon::handover::{claim, set_inheritable};
use sys::inotify::InotifyWatcher;

/// Interval between size checks while logs are being written.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// Watches the log directories for writes, to determine when logs may need rotation.
#[derive(Debug, Default)]
pub struct LogWriteWatcher {
    /// The inotify instance. If it is `None`, inotify is unavailable and writes can happen unnoticed.
    watch: Option<InotifyWatcher>,
    /// Time of the next check, or `None` while waiting for an inotify event.
    next_check_at: Option<Instant>,
}

impl LogWriteWatcher {
    /// Schedules an immediate check, because the set of logs may have changed.
    pub fn reset(&mut self) {
        let watch = self.watch.take().or_else(|| InotifyWatcher::new().ok());
        *self = LogWriteWatcher {
            watch: watch.map(InotifyWatcher::for_next_write),
            next_check_at: Some(Instant::now()),
        };
    }

    /// Sets whether the inotify descriptor stays open when `lithos_tree` re-executes itself, and returns the
    /// descriptor's number.
    ///
    /// Closing an inotify descriptor blocks for about 20 ms while the kernel waits for its readers. That
    /// would delay every reload.
    pub fn set_inheritable(&self, inheritable: bool) -> Option<i32> {
        set_inheritable(self.watch()?, inheritable)
    }

    /// Adopts the inotify descriptor `number` that was passed across a re-exec.
    pub fn inherit(&mut self, number: Option<i32>) {
        self.watch = claim(number).map(InotifyWatcher::from);
    }

    /// Returns the time at which `is_check_due` must be called next.
    pub fn deadline(&self) -> Option<Instant> {
        self.next_check_at
    }

    /// Returns the descriptor to poll if there is no deadline. Call `is_check_due` when it becomes readable.
    pub fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.watch().filter(|_| self.next_check_at.is_none())
    }

    /// Returns the inotify descriptor. A forked child process that checks the logs must keep it open, so that
    /// the child can add watches with `arm`.
    pub fn watch(&self) -> Option<BorrowedFd<'_>> {
        self.watch.as_ref().map(AsFd::as_fd)
    }

    /// Returns `true` if the logs should be checked at `now`. Performs no disk I/O.
    pub fn is_check_due(&mut self, now: Instant) -> bool {
        if self.next_check_at.is_some_and(|at| now < at) {
            return false;
        }
        let is_scheduled = self.next_check_at.is_some();
        let Some(watch) = &mut self.watch else {
            self.next_check_at = self.next_check_at.and(now.checked_add(CHECK_INTERVAL));
            return is_scheduled;
        };
        let was_written = watch.drain().unwrap_or(true);
        if !is_scheduled && !was_written {
            return false;
        }
        self.next_check_at = if was_written {
            now.checked_add(CHECK_INTERVAL)
        } else {
            None
        };
        true
    }

    /// Watches `directories`, so that the next write triggers another check. Call this before each check.
    ///
    /// Returns `false` if a directory cannot be watched. The caller must then use `schedule_check`.
    pub fn arm(&self, directories: &BTreeSet<PathBuf>) -> bool {
        // Ignore a missing log directory. It contains no logs that could grow, and it can only be created by
        // a configuration reload.
        let is_unwatched =
            |dir: &&PathBuf| self.watch.as_ref().is_none_or(|watch| watch.add(dir).is_err()) && dir.exists();
        directories.iter().filter(is_unwatched).count() == 0
    }

    /// Schedules another check, regardless of whether anything is written.
    pub fn schedule_check(&mut self, now: Instant) {
        self.next_check_at = self.next_check_at.or(now.checked_add(CHECK_INTERVAL));
    }
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn checks_continue_only_while_logs_are_written() {
        let dir = TestTempDir::new();
        let write = || std::fs::write(dir.0.join("log"), "x").unwrap();
        let mut watcher = LogWriteWatcher::default();
        watcher.reset();
        let arm = |watcher: &LogWriteWatcher| assert!(watcher.arm(&[dir.0.clone()].into()));
        let now = Instant::now();
        assert!(watcher.is_check_due(now) && !watcher.is_check_due(now));
        assert!(watcher.deadline().is_none() && watcher.fd().is_some());
        arm(&watcher);
        write();
        assert!(watcher.is_check_due(now));
        arm(&watcher);
        write();
        assert!(!watcher.is_check_due(now) && watcher.fd().is_none());
        assert!(watcher.is_check_due(now + CHECK_INTERVAL) && watcher.is_check_due(now + 2 * CHECK_INTERVAL));
        assert!(watcher.deadline().is_none() && !watcher.is_check_due(now + 9 * CHECK_INTERVAL));
    }
}
