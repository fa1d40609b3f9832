//! When to run the scheduler and when to read its files again. All times are ms of any steady clock.
//!
//! A run follows at once when something has happened that schedulers look at. Otherwise the pauses grow from
//! [`SOON`] to [`RARELY`] as long as the schedule stays the same: a script that waits for a moment to come (a
//! step of an update) sees it late by no more than the time that it has waited already.

use crate::verwalter::runtime::known::REMOVED;

/// Pause after a run that has changed something.
pub const SOON: u64 = 5_000;
/// Longest pause.
pub const RARELY: u64 = 60_000;
/// Shortest pause between two runs, whatever happens.
pub const BREATH: u64 = 200;
/// Shortest pause before a run for what machines report: after each schedule all of them do.
pub const REPORTS: u64 = 1_000;
/// First pause after a failure that no action has caused; doubled from one to the next.
pub const RETRY: u64 = 1_000;
/// Files are read when nothing has changed for this long.
pub const QUIET: u64 = 200;
/// And at the latest this long after the first change.
pub const PATIENCE: u64 = 3_000;

/// While some files cannot be read, all are read again after this long: no event tells that a right was given back
/// or a disk was mended, and missing files count as removed by then.
pub const AGAIN: u64 = REMOVED + 1_000;

/// A clock that rings for two things.
#[derive(Debug, Default)]
pub struct Timing {
    run: Option<u64>,
    /// End of the last run.
    ended: Option<u64>,
    pause: u64,
    /// First and last change of the files since they were read.
    changed: Option<(u64, u64)>,
    again: Option<u64>,
}

impl Timing {
    /// Something has happened: run as soon as possible.
    pub fn hurry(&mut self, now: u64) {
        self.run_after(BREATH, now);
    }

    /// Machines have reported something.
    pub fn run_soon(&mut self, now: u64) {
        self.run_after(REPORTS, now);
    }

    fn run_after(&mut self, pause: u64, now: u64) {
        let soonest = self.ended.map_or(now, |ended| now.max(ended + pause));
        self.run = Some(self.run.map_or(soonest, |run| run.min(soonest)));
    }

    /// A run has ended well.
    pub fn succeeded(&mut self, now: u64, changed: bool) {
        self.pause = match changed {
            true => SOON,
            false => (self.pause * 2).clamp(SOON, RARELY),
        };
        self.ended(now);
    }

    /// A run, or the reading of the files, has failed for no reason that would go away by itself.
    pub fn failed(&mut self, now: u64) {
        self.pause = (self.pause * 2).clamp(RETRY, RARELY);
        self.ended(now);
    }

    fn ended(&mut self, now: u64) {
        self.ended = Some(now);
        self.run = Some(now + self.pause);
    }

    /// A failure is over, or something new has come: its pauses begin anew.
    pub fn forget_failures(&mut self) {
        self.pause = 0;
    }

    /// A run begins now.
    pub fn begun(&mut self) {
        self.run = None;
    }

    /// A file has changed.
    pub fn files_changed(&mut self, now: u64) {
        let first = self.changed.map_or(now, |(first, _)| first);
        self.changed = Some((first, now));
    }

    /// The files are read now.
    pub fn reading(&mut self) {
        (self.changed, self.again) = (None, None);
    }

    /// Some of them could not be read.
    pub fn read_later(&mut self, now: u64) {
        self.again = Some(now + AGAIN);
    }

    /// Whether a file has changed since the files were last read.
    pub fn has_unread_changes(&self) -> bool {
        self.changed.is_some()
    }

    /// When to run.
    pub fn run_at(&self) -> Option<u64> {
        self.run
    }

    /// When to read the files.
    pub fn read_at(&self) -> Option<u64> {
        let changed = self
            .changed
            .map(|(first, last)| (last + QUIET).min(first + PATIENCE));
        changed.into_iter().chain(self.again).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_grow_while_nothing_changes() {
        let mut timing = Timing::default();
        assert_eq!(timing.run_at(), None);
        timing.hurry(100);
        assert_eq!(timing.run_at(), Some(100));
        let mut now = 100;
        let mut pauses = Vec::new();
        for changed in [true, false, false, false, false, false, true, false] {
            timing.begun();
            timing.succeeded(now, changed);
            let next = timing.run_at().unwrap();
            pauses.push((next - now) / 1000);
            now = next;
        }
        assert_eq!(pauses, [5, 10, 20, 40, 60, 60, 5, 10]);
    }

    #[test]
    fn what_happens_is_looked_at_at_once_but_not_without_a_breath() {
        let mut timing = Timing::default();
        timing.succeeded(1000, true);
        timing.hurry(1100);
        assert_eq!(timing.run_at(), Some(1200));
        timing.hurry(3000);
        assert_eq!(timing.run_at(), Some(1200), "an earlier run is not put off");
        timing.begun();
        timing.hurry(3000);
        assert_eq!(timing.run_at(), Some(3000));
    }

    #[test]
    fn reports_of_many_machines_are_looked_at_together() {
        let mut timing = Timing::default();
        timing.succeeded(1000, true);
        for now in 1001..1500 {
            timing.run_soon(now);
        }
        assert_eq!(timing.run_at(), Some(1000 + REPORTS));
        timing.hurry(1500);
        assert_eq!(timing.run_at(), Some(1500));
    }

    #[test]
    fn failures_are_repeated_less_and_less() {
        let mut timing = Timing::default();
        let mut now = 0;
        let mut pauses = Vec::new();
        for _ in 0..8 {
            timing.failed(now);
            let next = timing.run_at().unwrap();
            pauses.push((next - now) / 1000);
            now = next;
        }
        assert_eq!(pauses, [1, 2, 4, 8, 16, 32, 60, 60]);
        timing.forget_failures();
        timing.failed(now);
        assert_eq!(timing.run_at(), Some(now + RETRY));
    }

    #[test]
    fn files_that_change_all_the_time_are_read_all_the_same() {
        let mut timing = Timing::default();
        timing.files_changed(1000);
        assert_eq!(timing.read_at(), Some(1200));
        let mut read = 0;
        for now in (1000..10_000).step_by(100) {
            timing.files_changed(now);
            if timing.read_at() == Some(now) {
                timing.reading();
                read += 1;
            }
        }
        assert_eq!(read, 2);
    }
}
