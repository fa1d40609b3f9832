//! Decides when to run the scheduler and when to reload its files. All times are milliseconds on a monotonic
//! clock.
//!
//! An event that affects the scheduler input triggers a run immediately. Otherwise, while the schedule stays
//! the same, the interval doubles from `MIN_IDLE_INTERVAL_MS` to `MAX_INTERVAL_MS`. A scheduler that waits
//! for a point in time, such as the next step of a rollout, is therefore late by at most the time that it has
//! already waited.

use crate::verwalter::runtime::known::REMOVED;

/// The interval after a run that changed the schedule.
pub const SOON: u64 = 5_000;
/// The maximum interval between two runs.
pub const RARELY: u64 = 60_000;
/// The minimum interval between two runs, regardless of the trigger.
pub const BREATH: u64 = 200;
/// The minimum interval before a run that node reports trigger. All nodes report after each new schedule, so
/// their reports are batched.
pub const REPORTS: u64 = 1_000;
/// The initial delay after a failure that no action caused. The delay doubles with each further failure.
pub const RETRY: u64 = 1_000;
/// The time without further file changes after which the files are reloaded.
pub const QUIET: u64 = 200;
/// The maximum delay between the first file change and the reload.
pub const PATIENCE: u64 = 3_000;

/// The interval between reloads while some files are unreadable. No inotify event reports that access was
/// restored or a disk was repaired. The interval is also long enough for missing files to count as removed.
pub const AGAIN: u64 = REMOVED + 1_000;

/// The deadlines for the next scheduler run and the next reload of the scheduler's files.
#[derive(Debug, Default)]
pub struct Timing {
    run: Option<u64>,
    /// The time at which the last run finished.
    ended: Option<u64>,
    pause: u64,
    /// The times of the first and the last file change since the last reload.
    changed: Option<(u64, u64)>,
    again: Option<u64>,
}

impl Timing {
    /// Requests a run as soon as the minimum gap between runs allows.
    pub fn hurry(&mut self, now: u64) {
        self.run_after(BREATH, now);
    }

    /// Requests a run after a node report. Reports that arrive close together share one run.
    pub fn run_soon(&mut self, now: u64) {
        self.run_after(REPORTS, now);
    }

    fn run_after(&mut self, pause: u64, now: u64) {
        let soonest = self.ended.map_or(now, |ended| now.max(ended + pause));
        self.run = Some(self.run.map_or(soonest, |run| run.min(soonest)));
    }

    /// Schedules the next run after a successful run.
    pub fn succeeded(&mut self, now: u64, changed: bool) {
        self.pause = match changed {
            true => SOON,
            false => (self.pause * 2).clamp(SOON, RARELY),
        };
        self.ended(now);
    }

    /// Schedules a retry with exponential backoff after a run or a reload has failed.
    pub fn failed(&mut self, now: u64) {
        self.pause = (self.pause * 2).clamp(RETRY, RARELY);
        self.ended(now);
    }

    fn ended(&mut self, now: u64) {
        self.ended = Some(now);
        self.run = Some(now + self.pause);
    }

    /// Resets the backoff, for example after new code was loaded.
    pub fn forget_failures(&mut self) {
        self.pause = 0;
    }

    /// Clears the pending run request, for example because a run is starting.
    pub fn begun(&mut self) {
        self.run = None;
    }

    /// Records that a watched file has changed.
    pub fn files_changed(&mut self, now: u64) {
        let first = self.changed.map_or(now, |(first, _)| first);
        self.changed = Some((first, now));
    }

    /// Records that a reload is starting, which clears any pending reload.
    pub fn reading(&mut self) {
        (self.changed, self.again) = (None, None);
    }

    /// Schedules another reload because some files could not be read.
    pub fn read_later(&mut self, now: u64) {
        self.again = Some(now + AGAIN);
    }

    /// Returns true if a file has changed since the last reload.
    pub fn has_unread_changes(&self) -> bool {
        self.changed.is_some()
    }

    /// Returns the time of the next run, if one is scheduled.
    pub fn run_at(&self) -> Option<u64> {
        self.run
    }

    /// Returns the time of the next reload, if one is scheduled.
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
