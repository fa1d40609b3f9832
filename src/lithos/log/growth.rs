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
    directories: BTreeSet<PathBuf>,
    /// `None`: the kernel has none for us, so something may have been written at any time.
    watch: Option<Watch>,
    /// `None`: when the watch tells.
    looks_at: Option<Instant>,
}

impl Growth {
    /// The directories there are now; what is in them may have grown.
    pub fn set(&mut self, directories: BTreeSet<PathBuf>) {
        let watch = self.watch.take().or_else(|| Watch::new().ok());
        *self = Growth {
            directories,
            watch: watch.map(Watch::for_next_write),
            looks_at: Some(Instant::now()),
        };
    }

    /// Marks the watch for the next program (or takes that back); its number. Closing it would hold up each
    /// reload for some 20 ms, in which the kernel waits for its readers.
    pub fn pass(&self, on: bool) -> Option<i32> {
        pass(self.watch.as_ref()?.as_fd(), on)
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
        let watch = self.watch.as_ref().filter(|_| self.looks_at.is_none());
        watch.map(AsFd::as_fd)
    }

    /// Whether logs are to be looked at now. What is written after this call leads to another look.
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
        // Nothing grows in a directory that is missing: a reload makes it.
        let blind = |dir: &&PathBuf| watch.add(dir).is_err() && dir.exists();
        let is_blind = self.directories.iter().filter(blind).count() > 0;
        self.looks_at = now.checked_add(PAUSE).filter(|_| was_written || is_blind);
        true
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
        growth.set([dir.0.clone()].into());
        let now = Instant::now();
        assert!(growth.is_possible(now) && !growth.is_possible(now));
        assert!(growth.deadline().is_none() && growth.fd().is_some());
        write();
        assert!(growth.is_possible(now));
        write();
        assert!(!growth.is_possible(now) && growth.fd().is_none());
        assert!(growth.is_possible(now + PAUSE) && growth.is_possible(now + 2 * PAUSE));
        assert!(growth.deadline().is_none() && !growth.is_possible(now + 9 * PAUSE));
    }
}
