//! Decides when to run the scheduler and when to reload its files. All times are milliseconds on a monotonic
//! clock.
//!
//! An event that affects the scheduler input triggers a run immediately. Without such events, the interval
//! between runs doubles from `MIN_IDLE_INTERVAL_MS` to `MAX_INTERVAL_MS` as long as the schedule stays the
//! same. A scheduler may be waiting for a point in time, such as the next step of a rollout. With this
//! backoff, it runs late by at most the time that it has already waited.

use crate::verwalter::runtime::cache::REMOVAL_DELAY_MS;

/// The interval until the next scheduler run, after a run that changed the schedule.
pub const MIN_IDLE_INTERVAL_MS: u64 = 5_000;
/// The maximum interval between two runs.
pub const MAX_INTERVAL_MS: u64 = 60_000;
/// The minimum interval between two runs, regardless of the trigger.
pub const MIN_RUN_GAP_MS: u64 = 200;
/// The minimum time between a scheduler run and the next run that a node's status report triggers. All nodes
/// send a report after each new schedule, so one run should cover many reports.
pub const REPORT_BATCH_INTERVAL_MS: u64 = 1_000;
/// The delay before the scheduler is retried after a failure that was not caused by an operator action. The
/// delay doubles with each further failure.
pub const INITIAL_RETRY_DELAY_MS: u64 = 1_000;
/// The time without further file changes after which the files are reloaded.
pub const RELOAD_DEBOUNCE_MS: u64 = 200;
/// The maximum delay between the first file change and the reload.
pub const MAX_RELOAD_DELAY_MS: u64 = 3_000;

/// The interval between reloads of the scheduler's files while some of them are unreadable. Polling is
/// needed, because no inotify event reports that access was restored or a disk was repaired. The interval
/// exceeds `REMOVAL_DELAY_MS`, so files that are still missing at the next reload count as removed.
pub const RELOAD_RETRY_INTERVAL_MS: u64 = REMOVAL_DELAY_MS + 1_000;

/// The deadlines for the next scheduler run and the next reload of the scheduler's files.
#[derive(Debug, Default)]
pub struct SchedulerTimers {
    next_run_at: Option<u64>,
    /// The time at which the last run finished.
    last_finished_at: Option<u64>,
    interval: u64,
    /// The times of the first and the last file change since the last reload.
    changed: Option<(u64, u64)>,
    reload_retry_at: Option<u64>,
}

impl SchedulerTimers {
    /// Requests a run as soon as the minimum gap between runs allows.
    pub fn request_run(&mut self, now: u64) {
        self.run_after(MIN_RUN_GAP_MS, now);
    }

    /// Requests a run after a node report. Reports that arrive close together share one run.
    pub fn request_batched_run(&mut self, now: u64) {
        self.run_after(REPORT_BATCH_INTERVAL_MS, now);
    }

    fn run_after(&mut self, min_gap: u64, now: u64) {
        let soonest = self
            .last_finished_at
            .map_or(now, |finished_at| now.max(finished_at + min_gap));
        self.next_run_at = Some(self.next_run_at.map_or(soonest, |run| run.min(soonest)));
    }

    /// Schedules the next run after a successful run.
    pub fn record_success(&mut self, now: u64, changed: bool) {
        self.interval = match changed {
            true => MIN_IDLE_INTERVAL_MS,
            false => (self.interval * 2).clamp(MIN_IDLE_INTERVAL_MS, MAX_INTERVAL_MS),
        };
        self.schedule_next_run(now);
    }

    /// Schedules a retry with exponential backoff after a run or a reload has failed.
    pub fn record_failure(&mut self, now: u64) {
        self.interval = (self.interval * 2).clamp(INITIAL_RETRY_DELAY_MS, MAX_INTERVAL_MS);
        self.schedule_next_run(now);
    }

    fn schedule_next_run(&mut self, now: u64) {
        self.last_finished_at = Some(now);
        self.next_run_at = Some(now + self.interval);
    }

    /// Resets the backoff, for example after new code was loaded.
    pub fn reset_backoff(&mut self) {
        self.interval = 0;
    }

    /// Clears the pending run request, for example because a run is starting.
    pub fn clear_run_request(&mut self) {
        self.next_run_at = None;
    }

    /// Records that a watched file has changed.
    pub fn files_changed(&mut self, now: u64) {
        let first = self.changed.map_or(now, |(first, _)| first);
        self.changed = Some((first, now));
    }

    /// Records that a reload is starting, which clears any pending reload.
    pub fn reload_started(&mut self) {
        (self.changed, self.reload_retry_at) = (None, None);
    }

    /// Schedules another reload because some files could not be read.
    pub fn schedule_reload_retry(&mut self, now: u64) {
        self.reload_retry_at = Some(now + RELOAD_RETRY_INTERVAL_MS);
    }

    /// Returns true if a file has changed since the last reload.
    pub fn has_unread_changes(&self) -> bool {
        self.changed.is_some()
    }

    /// Returns the time of the next run, if one is scheduled.
    pub fn run_at(&self) -> Option<u64> {
        self.next_run_at
    }

    /// Returns the time of the next reload, if one is scheduled.
    pub fn reload_at(&self) -> Option<u64> {
        let changed = self
            .changed
            .map(|(first, last)| (last + RELOAD_DEBOUNCE_MS).min(first + MAX_RELOAD_DELAY_MS));
        changed.into_iter().chain(self.reload_retry_at).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn interval_grows_while_schedule_is_unchanged() {
        let mut timing = SchedulerTimers::default();
        assert_eq!(timing.run_at(), None);
        timing.request_run(100);
        assert_eq!(timing.run_at(), Some(100));
        let mut now = 100;
        let mut intervals = Vec::new();
        for changed in [true, false, false, false, false, false, true, false] {
            timing.clear_run_request();
            timing.record_success(now, changed);
            let next = timing.run_at().unwrap();
            intervals.push((next - now) / 1000);
            now = next;
        }
        assert_eq!(intervals, [5, 10, 20, 40, 60, 60, 5, 10]);
    }

    #[test]
    fn requested_run_starts_after_minimum_gap() {
        let mut timing = SchedulerTimers::default();
        timing.record_success(1000, true);
        timing.request_run(1100);
        assert_eq!(timing.run_at(), Some(1200));
        timing.request_run(3000);
        assert_eq!(timing.run_at(), Some(1200), "an earlier run is not put off");
        timing.clear_run_request();
        timing.request_run(3000);
        assert_eq!(timing.run_at(), Some(3000));
    }

    #[test]
    fn node_reports_are_batched_into_one_run() {
        let mut timing = SchedulerTimers::default();
        timing.record_success(1000, true);
        for now in 1001..1500 {
            timing.request_batched_run(now);
        }
        assert_eq!(timing.run_at(), Some(1000 + REPORT_BATCH_INTERVAL_MS));
        timing.request_run(1500);
        assert_eq!(timing.run_at(), Some(1500));
    }

    #[test]
    fn failures_are_retried_with_exponential_backoff() {
        let mut timing = SchedulerTimers::default();
        let mut now = 0;
        let mut intervals = Vec::new();
        for _ in 0..8 {
            timing.record_failure(now);
            let next = timing.run_at().unwrap();
            intervals.push((next - now) / 1000);
            now = next;
        }
        assert_eq!(intervals, [1, 2, 4, 8, 16, 32, 60, 60]);
        timing.reset_backoff();
        timing.record_failure(now);
        assert_eq!(timing.run_at(), Some(now + INITIAL_RETRY_DELAY_MS));
    }

    #[test]
    fn continuously_changing_files_are_still_reloaded() {
        let mut timing = SchedulerTimers::default();
        timing.files_changed(1000);
        assert_eq!(timing.reload_at(), Some(1200));
        let mut reload_count = 0;
        for now in (1000..10_000).step_by(100) {
            timing.files_changed(now);
            if timing.reload_at() == Some(now) {
                timing.reload_started();
                reload_count += 1;
            }
        }
        assert_eq!(reload_count, 2);
    }
}
