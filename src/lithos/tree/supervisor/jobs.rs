//! Connects the supervisor's event loop to the stored and published runs of jobs, and to their timers.

use std::collections::BTreeSet;
use std::time::Duration;

use common::application::job_schedule::{JobSchedule, MAX_CLOCK_SKEW};
use common::metrics::job::JobState;
use sys::time::{MonotonicTime, UnixTime};

use super::NodeContainerSupervisor;
use crate::instance::ContainerInstanceConfig;
use crate::tree::lifecycle::{ContainerLifecycleEvent, DesiredContainerInstance, split_name};

/// The wall clock can jump, so a timer is checked at least this often.
const MAX_TIMER_INTERVAL: Duration = Duration::from_secs(60);

impl NodeContainerSupervisor {
    /// Starts the runs that are due, and stops those that have exceeded their timeout.
    pub(super) fn run_job_timers(&mut self, now: MonotonicTime) {
        let time = UnixTime::now();
        let mut due = BTreeSet::new();
        let mut timed_out = Vec::new();
        let mut waits = Vec::new();
        for (key, timer) in self.lifecycle.job_timers() {
            let Ok(schedule) = JobSchedule::parse(&timer.schedule, timer.time_zone.as_deref()) else {
                continue;
            };
            let last_run = self
                .jobs
                .last_timer_run(key)
                .filter(|(start, _)| *start <= time + MAX_CLOCK_SKEW);
            let since = UnixTime::from_secs(timer.since);
            if schedule.next_after(last_run.map_or(since, |(start, _)| start.max(since))) <= time {
                due.insert(key.clone());
            }
            waits.push(schedule.next_after(time).duration_since(time));
            let timeout = timer.timeout.map(|secs| Duration::from_secs(secs.into()));
            match (last_run, timeout) {
                (Some((start, JobState::Running)), Some(timeout)) if start + timeout <= time => {
                    timed_out.push(key.clone())
                }
                (Some((start, JobState::Running)), Some(timeout)) => {
                    waits.push((start + timeout).duration_since(time))
                }
                // A run may start now.
                (_, timeout) => waits.extend(timeout.filter(|_| due.contains(key))),
            }
        }
        self.next_timer_at = waits
            .into_iter()
            .min()
            .map(|wait| now + wait.min(MAX_TIMER_INTERVAL));
        for key in timed_out {
            self.lifecycle.stop_job(&key, now);
        }
        let actions = self.lifecycle.set_due_jobs(due, now);
        self.execute_actions(actions);
    }

    /// Records the start of `instance` if it is a job. Returns a failure event if the job must not start.
    pub(super) fn record_job_start(
        &mut self,
        instance: &DesiredContainerInstance,
    ) -> Option<ContainerLifecycleEvent> {
        let (key, _) =
            split_name(&instance.name).filter(|_| ContainerInstanceConfig::is_job(&instance.json))?;
        let has_timer = self.lifecycle.job_timers().any(|(other, _)| other == key);
        let reason = self
            .jobs
            .record_start(key, &instance.json, has_timer.then(UnixTime::now))
            .err()?;
        Some(
            self.containers
                .report_start_failure(&instance.name, &reason, &self.journal),
        )
    }

    /// Records the result if `event` ends a job. Call this before the state machine handles the event, because it
    /// may start the next run.
    pub(super) fn record_job_event(&mut self, name: &str, event: &ContainerLifecycleEvent) {
        if let Some((key, 0)) = split_name(name) {
            self.jobs
                .record_event(key, event, self.lifecycle.is_stop_requested(name));
            self.save_jobs();
        }
    }

    /// Drops the runs of removed jobs, and publishes the others.
    pub(super) fn publish_jobs(&mut self) {
        self.jobs.retain(|key| self.lifecycle.has_started_job(key));
        self.save_jobs();
        if let Err(e) = self.publisher.publish_jobs(self.jobs.statuses()) {
            self.journal.error(&e);
        }
    }

    fn save_jobs(&mut self) {
        if let Err(e) = self.jobs.save() {
            self.journal.error(&e);
        }
    }
}
