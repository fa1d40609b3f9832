//! Decides when to run the scheduler and when to reload its files.
//!
//! An event that affects the scheduler input triggers a run immediately. Without such events, the interval
//! between runs doubles from `MIN_IDLE_INTERVAL` to `MAX_INTERVAL` as long as the schedule stays the
//! same. A scheduler may be waiting for a point in time, such as the next step of a rollout. With this
//! backoff, it runs late by at most the time that it has already waited.

use std::time::Duration;

use sys::time::MonotonicTime;

use crate::scheduler::runtime::cache::REMOVAL_DELAY;

/// The interval until the next scheduler run, after a run that changed the schedule.
pub const MIN_IDLE_INTERVAL: Duration = Duration::from_secs(5);
/// The maximum interval between two runs.
pub const MAX_INTERVAL: Duration = Duration::from_secs(60);
/// The minimum interval between two runs, unless a release is in progress.
pub const MIN_RUN_GAP: Duration = Duration::from_millis(200);
/// The minimum interval between two runs that [`SchedulerTimers::follow_closely`] requests.
const MIN_FOLLOW_UP_INTERVAL: Duration = Duration::from_millis(400);
/// The minimum interval between two runs during the release of an application.
const MIN_RELEASE_RUN_GAP: Duration = Duration::from_millis(15);
/// The minimum time between a scheduler run and the next run that a node's status report triggers. All nodes
/// send a report after each new schedule, so one run should cover many reports.
pub const REPORT_BATCH_INTERVAL: Duration = Duration::from_secs(1);
/// The delay before the scheduler is retried after a failure that was not caused by an operator action. The
/// delay doubles with each further failure.
pub const INITIAL_RETRY_DELAY: Duration = Duration::from_secs(1);
/// The time without further file changes after which the files are reloaded.
pub const RELOAD_DEBOUNCE: Duration = Duration::from_millis(200);
/// The maximum delay between the first file change and the reload.
pub const MAX_RELOAD_DELAY: Duration = Duration::from_secs(3);

/// The interval between reloads of the scheduler's files while some of them are unreadable. Polling is
/// needed, because no inotify event reports that access was restored or a disk was repaired. The interval
/// exceeds `REMOVAL_DELAY`, so files that are still missing at the next reload count as removed.
pub const RELOAD_RETRY_INTERVAL: Duration = REMOVAL_DELAY.saturating_add(Duration::from_secs(1));

/// The deadlines for the next scheduler run and the next reload of the scheduler's files.
#[derive(Debug, Default)]
pub struct SchedulerTimers {
    next_run_at: Option<MonotonicTime>,
    /// The time at which the last run finished.
    last_finished_at: Option<MonotonicTime>,
    /// The time of the last run that changed the schedule.
    schedule_changed_at: MonotonicTime,
    interval: Duration,
    /// The shorter gap between runs that applies during a release.
    release_gap: Option<Duration>,
    /// The times of the first and the last file change since the last reload.
    changed: Option<(MonotonicTime, MonotonicTime)>,
    reload_retry_at: Option<MonotonicTime>,
}

impl SchedulerTimers {
    /// Requests a run as soon as the minimum gap between runs allows.
    pub fn request_run(&mut self, now: MonotonicTime) {
        self.run_after(self.shortened(MIN_RUN_GAP), now);
    }

    /// Requests a scheduler run because a node has reported a status change. Reports that arrive close
    /// together share one run.
    pub fn request_batched_run(&mut self, now: MonotonicTime) {
        self.run_after(self.shortened(REPORT_BATCH_INTERVAL), now);
    }

    /// Shortens the gap before the next run, because a release waits for it. The gap grows with `run_time`, so that
    /// the scheduler of a large cluster does not run continuously.
    pub fn follow_release(&mut self, run_time: Duration) {
        self.release_gap = Some((run_time * 2).max(MIN_RELEASE_RUN_GAP));
    }

    fn shortened(&self, gap: Duration) -> Duration {
        self.release_gap.map_or(gap, |shorter| shorter.min(gap))
    }

    fn run_after(&mut self, min_gap: Duration, now: MonotonicTime) {
        let soonest = self
            .last_finished_at
            .map_or(now, |finished_at| now.max(finished_at + min_gap));
        self.next_run_at = Some(self.next_run_at.map_or(soonest, |run| run.min(soonest)));
    }

    /// Schedules the next run after a successful run.
    pub fn record_success(&mut self, now: MonotonicTime, changed: bool) {
        self.interval = if changed {
            self.schedule_changed_at = now;
            MIN_IDLE_INTERVAL
        } else {
            (self.interval * 2).clamp(MIN_IDLE_INTERVAL, MAX_INTERVAL)
        };
        self.schedule_next_run(now);
    }

    /// Brings the next run forward for the application scheduler, whose steps last only seconds. A step is then
    /// late by at most a quarter of the time since the schedule changed. `next_command` is the time until a
    /// scheduled command is due.
    pub fn follow_closely(&mut self, now: MonotonicTime, next_command: Option<Duration>) {
        let delay = now.duration_since(self.schedule_changed_at) / 4;
        let delay = delay
            .max(MIN_FOLLOW_UP_INTERVAL)
            .min(next_command.unwrap_or(MAX_INTERVAL));
        self.run_after(delay.max(self.shortened(MIN_FOLLOW_UP_INTERVAL)), now);
    }

    /// Schedules a retry with exponential backoff after a run or a reload has failed.
    pub fn record_failure(&mut self, now: MonotonicTime) {
        self.interval = (self.interval * 2).clamp(INITIAL_RETRY_DELAY, MAX_INTERVAL);
        self.schedule_next_run(now);
    }

    fn schedule_next_run(&mut self, now: MonotonicTime) {
        (self.last_finished_at, self.release_gap) = (Some(now), None);
        self.next_run_at = Some(now + self.interval);
    }

    /// Resets the exponential backoff between scheduler runs, for example after new scheduler code was
    /// loaded.
    pub fn reset_backoff(&mut self) {
        self.interval = Duration::ZERO;
    }

    /// Clears the pending run request, for example because a run is starting.
    pub fn clear_run_request(&mut self) {
        self.next_run_at = None;
    }

    /// Records that a watched file has changed.
    pub fn files_changed(&mut self, now: MonotonicTime) {
        let first = self.changed.map_or(now, |(first, _)| first);
        self.changed = Some((first, now));
    }

    /// Records that a reload of the scheduler's files is starting, and cancels any scheduled reload.
    pub fn reload_started(&mut self) {
        (self.changed, self.reload_retry_at) = (None, None);
    }

    /// Schedules another reload because some files could not be read.
    pub fn schedule_reload_retry(&mut self, now: MonotonicTime) {
        self.reload_retry_at = Some(now + RELOAD_RETRY_INTERVAL);
    }

    /// Returns true if a file has changed since the last reload.
    pub fn has_unread_changes(&self) -> bool {
        self.changed.is_some()
    }

    /// Returns the time of the next run, if one is scheduled.
    pub fn run_at(&self) -> Option<MonotonicTime> {
        self.next_run_at
    }

    /// Returns the time of the next reload, if one is scheduled.
    pub fn reload_at(&self) -> Option<MonotonicTime> {
        let changed = self
            .changed
            .map(|(first, last)| (last + RELOAD_DEBOUNCE).min(first + MAX_RELOAD_DELAY));
        changed.into_iter().chain(self.reload_retry_at).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> MonotonicTime {
        MonotonicTime::from_millis(millis)
    }

    #[test]
    fn interval_grows_while_schedule_is_unchanged() {
        let mut timing = SchedulerTimers::default();
        assert_eq!(timing.run_at(), None);
        timing.request_run(at(100));
        assert_eq!(timing.run_at(), Some(at(100)));
        let mut now = at(100);
        let mut intervals = Vec::new();
        for changed in [true, false, false, false, false, false, true, false] {
            timing.clear_run_request();
            timing.record_success(now, changed);
            let next = timing.run_at().unwrap();
            intervals.push(next.duration_since(now).as_secs());
            now = next;
        }
        assert_eq!(intervals, [5, 10, 20, 40, 60, 60, 5, 10]);
    }

    #[test]
    fn application_scheduler_runs_soon_after_a_change_and_when_a_command_is_due() {
        let mut timing = SchedulerTimers::default();
        for (now, changed, next_command, expected) in [
            (1000, true, None, 1400),
            (9000, false, None, 11_000),
            (21_000, false, Some(1), 22_000),
        ] {
            timing.record_success(at(now), changed);
            timing.follow_closely(at(now), next_command.map(Duration::from_secs));
            assert_eq!(timing.run_at(), Some(at(expected)));
        }
    }

    #[test]
    fn reports_are_not_batched_during_a_release() {
        let mut timing = SchedulerTimers::default();
        for (run_millis, expected) in [
            (Some(1), 1015),
            (Some(100), 1200),
            (Some(900), 2000),
            (Some(1), 1015),
            (None, 2000),
        ] {
            timing.record_success(at(1000), true);
            if let Some(millis) = run_millis {
                timing.follow_release(Duration::from_millis(millis));
            }
            timing.request_batched_run(at(1000));
            assert_eq!(timing.run_at(), Some(at(expected)));
        }
    }

    #[test]
    fn requested_run_starts_after_minimum_gap() {
        let mut timing = SchedulerTimers::default();
        timing.record_success(at(1000), true);
        timing.request_run(at(1100));
        assert_eq!(timing.run_at(), Some(at(1200)));
        timing.request_run(at(3000));
        assert_eq!(timing.run_at(), Some(at(1200)), "an earlier run is not put off");
        timing.clear_run_request();
        timing.request_run(at(3000));
        assert_eq!(timing.run_at(), Some(at(3000)));
    }

    #[test]
    fn node_reports_are_batched_into_one_run() {
        let mut timing = SchedulerTimers::default();
        timing.record_success(at(1000), true);
        for now in (1001..1500).map(at) {
            timing.request_batched_run(now);
        }
        assert_eq!(timing.run_at(), Some(at(1000) + REPORT_BATCH_INTERVAL));
        timing.request_run(at(1500));
        assert_eq!(timing.run_at(), Some(at(1500)));
    }

    #[test]
    fn failures_are_retried_with_exponential_backoff() {
        let mut timing = SchedulerTimers::default();
        let mut now = at(0);
        let mut intervals = Vec::new();
        for _ in 0..8 {
            timing.record_failure(now);
            let next = timing.run_at().unwrap();
            intervals.push(next.duration_since(now).as_secs());
            now = next;
        }
        assert_eq!(intervals, [1, 2, 4, 8, 16, 32, 60, 60]);
        timing.reset_backoff();
        timing.record_failure(now);
        assert_eq!(timing.run_at(), Some(now + INITIAL_RETRY_DELAY));
    }

    #[test]
    fn continuously_changing_files_are_still_reloaded() {
        let mut timing = SchedulerTimers::default();
        timing.files_changed(at(1000));
        assert_eq!(timing.reload_at(), Some(at(1200)));
        let mut reload_count = 0;
        for now in (1000..10_000).step_by(100).map(at) {
            timing.files_changed(now);
            if timing.reload_at() == Some(now) {
                timing.reload_started();
                reload_count += 1;
            }
        }
        assert_eq!(reload_count, 2);
    }
}
