//! Runs release jobs at most once, and follows the runs of scheduled commands.
//!
//! lithos runs a job whenever its entry appears. The entry is therefore added only after a majority of the nodes
//! has stored the run, and removed only after a majority has stored its end. No later leader can then start the
//! run on another node, or add its entry again.

use std::time::Duration;

use common::application::process::{ReleaseProcess, ReleaseProcessKind, scheduled_run_name};
use common::metrics::job::JobState;
use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;
use verwalter_model::application::input::ReportedJobRun;
use verwalter_model::application::status::ApplicationJobState;

use super::{JobChange, JobStep, RunSelection};
use crate::releases::data::DataChange;
use crate::releases::input::ObservedNode;
use crate::releases::{ApplicationView, Changes, period_start};

/// A run is lost if its node is up but has not reported it for this long.
const REPORT_TIMEOUT: Duration = Duration::from_secs(45);

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobRun {
    pub version: String,
    pub node: String,
    #[serde(rename = "machine")]
    pub machine_id: String,
    /// The name of the lithos entry. It is empty for a skipped job.
    pub entry: String,
    pub revision: String,
    pub state: ApplicationJobState,
    pub exit_code: Option<i32>,
    /// The time at which `state` last changed.
    pub since: UnixTime,
    pub missing_since: Option<UnixTime>,
    pub has_started: bool,
    pub stop_reason: Option<StopReason>,
    pub cleanup: Option<RunCleanup>,
    /// Whether a retry or a new data node has made the result irrelevant.
    pub is_outdated: bool,
    /// Whether the node has started the run by itself.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_from_timer: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StopReason {
    Cancelled,
    TimedOut,
}

/// The remaining work for a run that has a result.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RunCleanup {
    /// The entry stays until a majority has stored the result.
    Replicating,
    /// The entry is removed, but the container may not have exited.
    Stopping,
}

impl JobRun {
    pub fn is_active(&self) -> bool {
        matches!(
            self.state,
            ApplicationJobState::Waiting | ApplicationJobState::Running
        )
    }

    /// Returns whether the next run has to wait.
    pub fn is_busy(&self) -> bool {
        self.is_active() || self.cleanup.is_some()
    }

    pub fn is_stopping(&self) -> bool {
        self.stop_reason.is_some() && self.cleanup.is_some()
    }

    /// lithos stops the run of a paused timer, and starts no other one.
    pub fn pauses_timer(&self) -> bool {
        self.is_stopping() || self.is_busy() && !self.is_from_timer
    }

    pub fn is_release_job(&self, name: &str) -> bool {
        self.entry == name || self.entry.is_empty()
    }

    /// Returns `None` unless the run has ended without success.
    pub fn describe_failure(&self, application: &str, name: &str) -> Option<String> {
        let node = &self.node;
        let interruption = match self.stop_reason {
            Some(StopReason::Cancelled) => "was cancelled",
            Some(StopReason::TimedOut) => "exceeded its time limit",
            None => "was interrupted",
        };
        Some(match (self.state, self.exit_code) {
            (ApplicationJobState::Interrupted, _) => {
                format!("{name} {interruption} on {node} and may be incomplete")
            }
            (ApplicationJobState::Failed, Some(code)) => {
                format!("{name} failed on {node} with exit code {code}")
            }
            (ApplicationJobState::Failed, None) => {
                format!("{name} could not start on {node} (see `verwalter logs --node {node} {application}`)")
            }
            _ => return None,
        })
    }

    fn report<'a>(&self, node: &'a ObservedNode) -> Option<&'a ReportedJobRun> {
        node.jobs
            .get(&self.entry)
            .filter(|report| report.revision == self.revision)
    }
}

impl ApplicationView<'_, '_> {
    /// Chooses a node that has the release's images for a new run. Returns `false` if there is no such node.
    pub fn request_run(
        &self,
        name: &str,
        process: &ReleaseProcess,
        version: &str,
        changes: &mut Changes,
    ) -> bool {
        let host = if process.has_volume || self.settings.copy_of.is_some() {
            changes.data.push(DataChange::Claim(name.into()));
            self.data_node().ok().filter(|host| self.can_run(host, version))
        } else {
            self.input.usable_hosts().find(|host| self.can_run(host, version))
        };
        let Some(host) = host else {
            return false;
        };
        let run = JobRun {
            version: version.into(),
            node: host.clone(),
            machine_id: self.input.nodes[host].id.clone(),
            entry: if process.kind == ReleaseProcessKind::Job {
                name.into()
            } else {
                scheduled_run_name(name)
            },
            revision: self.input.now.as_millis().to_string(),
            since: self.input.now,
            ..JobRun::default()
        };
        changes.jobs.push(JobChange::Announce {
            name: name.into(),
            run,
        });
        true
    }
}

impl JobStep<'_> {
    pub fn observe(&mut self) {
        self.observe_timers();
        let mut runs = std::mem::take(&mut self.jobs.runs);
        for (name, run) in runs.iter_mut().filter(|(_, run)| run.is_busy()) {
            self.observe_run(name, run);
        }
        self.jobs.runs = runs;
    }

    pub(super) fn cancel_runs(&mut self, selection: &RunSelection) {
        let mut runs = std::mem::take(&mut self.jobs.runs);
        for (name, run) in runs
            .iter_mut()
            .filter(|(name, run)| run.is_active() && selection.contains(name, run))
        {
            self.stop_run(name, run, StopReason::Cancelled);
        }
        self.jobs.runs = runs;
    }

    fn observe_run(&mut self, name: &str, run: &mut JobRun) {
        let input = self.input;
        let node = input.node_if_up(&run.node);
        if node.map_or(self.network.home().is_off(&run.node), |node| {
            node.id != run.machine_id
        }) {
            run.cleanup = None;
            if run.is_active() {
                self.finish_run(name, run, ApplicationJobState::Interrupted);
            }
            return;
        }
        match (run.cleanup, node) {
            (Some(RunCleanup::Replicating), _) if input.is_replicated => {
                run.cleanup = run.stop_reason.map(|_| RunCleanup::Stopping)
            }
            (Some(RunCleanup::Replicating), _) => {}
            (Some(RunCleanup::Stopping), Some(node)) => {
                let is_running = run
                    .report(node)
                    .is_some_and(|report| report.state == JobState::Running);
                if node.is_applied && node.has_reported && !is_running {
                    run.cleanup = None;
                }
            }
            (None, Some(node)) => self.advance_run(name, run, node),
            (None | Some(RunCleanup::Stopping), None) => {
                if run.is_active() {
                    // A previous leader may have started a run that was only announced.
                    (run.state, run.missing_since) = (ApplicationJobState::Running, None);
                }
                self.effects
                    .error(Some(name), input.unconfirmed_node_error(&run.node));
            }
        }
    }

    fn advance_run(&mut self, name: &str, run: &mut JobRun, node: &ObservedNode) {
        if let Some(report) = run.report(node) {
            let state = match report.state {
                JobState::Running => return self.enforce_time_limit(name, run),
                JobState::Done => ApplicationJobState::Done,
                JobState::Failed => ApplicationJobState::Failed,
                JobState::Interrupted if run.is_from_timer && self.has_timed_out(name, run) => {
                    return self.stop_run(name, run, StopReason::TimedOut);
                }
                JobState::Interrupted => ApplicationJobState::Interrupted,
            };
            (run.exit_code, run.cleanup) = (report.exit_code, Some(RunCleanup::Replicating));
            self.finish_run(name, run, state);
            run.since = report.since;
        } else if run.state == ApplicationJobState::Waiting {
            if self.input.is_replicated && node.is_network_applied {
                (run.state, run.since, run.missing_since) =
                    (ApplicationJobState::Running, self.now, Some(self.now));
                self.effects
                    .changes
                    .push(format!("{name} starts on {}", run.node));
            }
        } else if node.has_reported {
            let since = *run
                .missing_since
                .insert(period_start(run.missing_since, self.now));
            if self.clock.has_elapsed(since, REPORT_TIMEOUT) {
                let state = if run.has_started {
                    ApplicationJobState::Interrupted
                } else {
                    ApplicationJobState::Failed
                };
                self.finish_run(name, run, state);
            }
        }
    }

    fn enforce_time_limit(&mut self, name: &str, run: &mut JobRun) {
        // The node may have started the run long after the leader did.
        run.since = period_start(run.has_started.then_some(run.since), self.now);
        (run.state, run.missing_since, run.has_started) = (ApplicationJobState::Running, None, true);
        if self.has_timed_out(name, run) {
            self.stop_run(name, run, StopReason::TimedOut);
        }
    }

    fn has_timed_out(&self, name: &str, run: &JobRun) -> bool {
        let job = self.rollout.release(&run.version).get(name);
        let limit = job.and_then(|job| job.spec.timeout_secs);
        limit.is_some_and(|secs| {
            self.clock
                .has_elapsed(run.since, Duration::from_secs(secs.into()))
        })
    }

    fn stop_run(&mut self, name: &str, run: &mut JobRun, reason: StopReason) {
        (run.stop_reason, run.cleanup) = (Some(reason), Some(RunCleanup::Replicating));
        self.finish_run(name, run, ApplicationJobState::Interrupted);
    }

    fn finish_run(&mut self, name: &str, run: &mut JobRun, state: ApplicationJobState) {
        (run.state, run.since, run.missing_since) = (state, self.now, None);
        let (failure, records) = (run.describe_failure(&self.input.name, name), &mut self.jobs);
        if !run.is_release_job(name) {
            match &failure {
                Some(failure) => records.command_failures.insert(name.into(), failure.clone()),
                None => records.command_failures.remove(name),
            };
        } else if let Some(job) = self
            .rollout
            .release(&run.version)
            .get(name)
            .filter(|_| failure.is_none() && !run.is_outdated)
        {
            let fingerprint = self.rollout.job_fingerprint(&run.version, job);
            records.succeeded.insert(name.into(), fingerprint);
        }
        self.effects
            .changes
            .push(failure.unwrap_or_else(|| format!("{name} succeeded on {}", run.node)));
    }
}
