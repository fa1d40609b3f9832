//! When logs may have grown: they are looked at again and again while something writes to them, and never
//! while nothing does.

use std::collections::BTreeSet;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::PathBuf;
use std::time::{Duration, Instant};

use crate::daemon::handover::{claim, pass};
use crate::sys::inotify::Watch;

/// Time between two looks.
const PAUSE: Duration = Duration::from_secs(2);

/// The directories of logs.
#[derive(Debug, Default)]
pub struct Growth {
    /// `None`: the kernel has none for us, so something may have been written at any time.
    watch: Option<Watch>,
    /// `None`: when the watch tells.
    looks_at: Option<Instant>,
}

impl Growth {
    /// There may be other logs now, and they may have grown.
    pub fn renew(&mut self) {
        let watch = self.watch.take().or_else(|| Watch::new().ok());
        *self = Growth {
            watch: watch.map(Watch::for_next_write),
            looks_at: Some(Instant::now()),
        };
    }

    /// Marks the watch for the next program (or takes that back); its number. Closing it would hold up each
    /// reload for some 20 ms, in which the kernel waits for its readers.
    pub fn pass(&self, on: bool) -> Option<i32> {
        pass(self.watch()?, on)
    }

    /// Takes over that of the former program.
    pub fn inherit(&mut self, number: Option<i32>) {
        self.watch = claim(number).map(Watch::from);
    }

    /// When to ask again.
    pub fn deadline(&self) -> Option<Instant> {
        self.looks_at
    }

    /// Without a deadline: readable when to ask again.
    pub fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.watch().filter(|_| self.looks_at.is_none())
    }

    /// What a copy of this process needs to [`arm`](Growth::arm) it.
    pub fn watch(&self) -> Option<BorrowedFd<'_>> {
        self.watch.as_ref().map(AsFd::as_fd)
    }

    /// Whether logs are to be looked at now. No disk is asked for this.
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
        self.looks_at = now.checked_add(PAUSE).filter(|_| was_written);
        true
    }

    /// Before each look: what is written in these from now on leads to another one. `false`: not in all, so
    /// [`look_again`](Growth::look_again).
    pub fn arm(&self, directories: &BTreeSet<PathBuf>) -> bool {
        // Nothing grows in a directory that is missing: a reload makes it.
        let is_blind =
            |dir: &&PathBuf| self.watch.as_ref().is_none_or(|watch| watch.add(dir).is_err()) && dir.exists();
        directories.iter().filter(is_blind).count() == 0
    }

    /// Whether something is written or not.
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
