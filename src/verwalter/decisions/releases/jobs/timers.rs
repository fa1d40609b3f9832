//! Starts the scheduled commands of the running release.

use std::time::Duration;

use common::application::job_schedule::JobSchedule;
use common::application::process::{ReleaseProcess, ReleaseProcessKind};
use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;
use verwalter_model::application::status::ApplicationProblemSeverity;

use super::JobStep;
use crate::releases::Changes;

/// If the clock goes back by up to this much, no run is repeated. After a larger jump, the earlier time counts as
/// wrong, because waiting for it could suspend a command for days.
const MAX_CLOCK_SKEW: Duration = Duration::from_secs(300);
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

impl JobStep<'_> {
    pub(super) fn run_scheduled_commands(&mut self, changes: &mut Changes) {
        let mut previous = std::mem::take(&mut self.jobs.timers);
        let commands = self
            .rollout
            .release(self.state.running())
            .iter()
            .filter(|(_, process)| process.spec.kind == ReleaseProcessKind::Command);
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

    /// Starts one run for all the times that are due. Fails if that run is overdue.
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
        } else if self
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
