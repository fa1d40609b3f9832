//! Follows the timers of the running release's scheduled commands.
//!
//! lithos on the home starts the runs, so they need no leader. The leader records the time of the last one, which
//! lets another node continue the timer. It starts the runs itself only while the cluster has an older node.

use std::time::Duration;

use common::application::job_schedule::{JobSchedule, MAX_CLOCK_SKEW};
use common::application::process::{ReleaseProcess, scheduled_run_name};
use common::lithos_config::processes::JobTimerConfig;
use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;
use verwalter_model::application::status::{ApplicationJobState, ApplicationProblemSeverity};

use super::{JobRecords, JobRun, JobStep};
use crate::releases::Changes;

/// A run that is late by this much raises an alert.
const OVERDUE_AFTER: Duration = Duration::from_secs(60);

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct CommandTimer {
    pub schedule: String,
    pub time_zone: Option<String>,
    /// No run is due for this time or an earlier one.
    #[serde(rename = "latest")]
    pub handled_until: UnixTime,
    pub next_run_at: UnixTime,
}

impl JobRecords {
    /// Returns the settings with which a node continues the timer of `name`.
    pub fn node_timer(&self, name: &str, command: &ReleaseProcess) -> Option<JobTimerConfig> {
        let timer = self.timers.get(name)?;
        Some(JobTimerConfig {
            schedule: timer.schedule.clone(),
            time_zone: timer.time_zone.clone(),
            since: timer.handled_until.as_secs(),
            timeout: command.timeout_secs,
        })
    }
}

impl JobStep<'_> {
    /// Records the runs that the nodes have started.
    pub(super) fn observe_timers(&mut self) {
        for (name, timer) in &mut self.jobs.timers {
            let entry = scheduled_run_name(name);
            for (host, role) in &self.input.previous.roles {
                let Some(scheduled) = role.entries.get(&entry).filter(|entry| entry.timer.is_some()) else {
                    continue;
                };
                let node = self.input.node_if_up(host);
                let is_reinstalled = node.is_some_and(|node| role.machine_id.as_ref() != Some(&node.id));
                if is_reinstalled || self.network.home().is_off(host) {
                    // The node may have started any run before it was lost.
                    timer.handled_until = self.now;
                }
                let Some((node, report)) = node.and_then(|node| Some((node, node.jobs.get(&entry)?))) else {
                    continue;
                };
                let started_at = UnixTime::from_millis(report.revision.parse().unwrap_or_default());
                let is_known = self
                    .jobs
                    .runs
                    .get(name)
                    .is_some_and(|run| run.revision == report.revision);
                if is_known || started_at <= timer.handled_until {
                    continue;
                }
                timer.handled_until = started_at;
                self.effects.changes.push(format!("{name} starts on {host}"));
                let run = JobRun {
                    version: scheduled.release.clone().unwrap_or_default(),
                    node: host.clone(),
                    machine_id: node.id.clone(),
                    entry: entry.clone(),
                    revision: report.revision.clone(),
                    state: ApplicationJobState::Running,
                    since: started_at,
                    has_started: true,
                    is_from_timer: true,
                    ..JobRun::default()
                };
                self.jobs.runs.insert(name.clone(), run);
            }
        }
    }

    pub(super) fn run_scheduled_commands(&mut self, changes: &mut Changes) {
        let mut previous = std::mem::take(&mut self.jobs.timers);
        let commands = self.rollout.scheduled_commands(self.state.running());
        for (name, command) in commands.map(|(name, process)| (name, &process.spec)) {
            let Some(schedule) = command.schedule.clone() else {
                continue;
            };
            let timer = previous.remove(name).filter(|timer| {
                timer.schedule == schedule
                    && timer.time_zone == command.time_zone
                    && timer.handled_until <= self.now + MAX_CLOCK_SKEW
            });
            let mut timer = timer.unwrap_or(CommandTimer {
                schedule,
                time_zone: command.time_zone.clone(),
                handled_until: self.now,
                next_run_at: self.now,
            });
            if let Err(problem) = self.advance_timer(name, command, &mut timer, changes) {
                self.effects.warn(Some(name), problem);
            }
            self.jobs.timers.insert(name.clone(), timer);
        }
    }

    pub(super) fn report_command_failures(&mut self) {
        let (application, timers) = (&self.input.name, &self.jobs.timers);
        self.jobs
            .command_failures
            .retain(|name, _| timers.contains_key(name));
        for (name, failure) in &self.jobs.command_failures {
            self.effects.warn(
                Some(name),
                format!("the scheduled job {failure}; see `verwalter app logs {application} {name}`"),
            );
        }
        // No service depends on a scheduled command.
        for problem in &mut self.effects.problems {
            if problem
                .process
                .as_ref()
                .is_some_and(|name| timers.contains_key(name))
            {
                problem.severity = ApplicationProblemSeverity::Warning;
            }
        }
    }

    /// One run covers all the times that are due. Fails if that run is overdue.
    fn advance_timer(
        &mut self,
        name: &str,
        command: &ReleaseProcess,
        timer: &mut CommandTimer,
        changes: &mut Changes,
    ) -> Result<(), String> {
        let schedule = JobSchedule::parse(&timer.schedule, timer.time_zone.as_deref())?;
        let due_at = schedule.next_after(timer.handled_until);
        timer.next_run_at = if due_at > self.now {
            due_at
        } else {
            schedule.next_after(self.now)
        };
        self.clock.wake_at(timer.next_run_at);
        if due_at > self.now {
            return Ok(());
        }
        let obstacle = if let Some(run) = self.jobs.runs.get(name).filter(|run| run.is_busy()) {
            format!(
                "the previous run has not ended on {}; to stop it, run `vagga cancel --on {} {name}`",
                run.node, self.input.name
            )
        } else if !self.input.have_nodes_timers()
            && self
                .view()
                .request_run(name, command, self.state.running(), changes)
        {
            timer.handled_until = self.now;
            return Ok(());
        } else {
            "no node can run it; see `verwalter nodes`".into()
        };
        if self.clock.has_elapsed(due_at, OVERDUE_AFTER) {
            return Err(format!("a scheduled run is overdue, because {obstacle}"));
        }
        Ok(())
    }
}
