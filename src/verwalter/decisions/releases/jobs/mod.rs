//! Owns the runs of the release jobs and scheduled commands.

mod runs;
mod timers;

use std::collections::BTreeMap;

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;
use verwalter_model::application::input::ApplicationSettings;
use verwalter_model::application::status::{ApplicationJobState, ApplicationJobStatus};

pub use self::runs::{JobRun, RunCleanup};
use self::timers::CommandTimer;
use crate::releases::data::DataRecords;
use crate::releases::input::StepInput;
use crate::releases::network::NetworkRecords;
use crate::releases::output::StepEffects;
use crate::releases::rollout::{ReleaseState, RolloutRecords};
use crate::releases::{ApplicationView, Changes, StepClock};

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct JobRecords {
    /// The latest run of each job and scheduled command.
    runs: BTreeMap<String, JobRun>,
    /// The fingerprint with which each job last succeeded.
    succeeded: BTreeMap<String, String>,
    /// Whether the data node was replaced after the jobs last ran.
    needs_jobs: bool,
    timers: BTreeMap<String, CommandTimer>,
    command_failures: BTreeMap<String, String>,
}

pub enum JobChange {
    Announce {
        name: String,
        run: JobRun,
    },
    Skip {
        name: String,
        version: String,
    },
    Cancel(RunSelection),
    RetryFailed,
    /// The jobs of a deployment have succeeded.
    Complete,
    /// The volumes may be empty or old, so the next deployment must run the migrations again.
    ForgetResults,
    /// A deployment of the newest release's code must get a new name, because that release no longer runs.
    RequireDeployment,
}

pub enum RunSelection {
    All,
    ReleaseJobs,
    /// The release jobs of one version.
    JobsOf(String),
    Named(String),
}

impl RunSelection {
    fn contains(&self, name: &str, run: &JobRun) -> bool {
        match self {
            Self::All => true,
            Self::ReleaseJobs => run.is_release_job(name),
            Self::JobsOf(version) => run.is_release_job(name) && run.version == *version,
            Self::Named(selected) => name == selected,
        }
    }
}

impl JobRecords {
    pub fn runs(&self) -> &BTreeMap<String, JobRun> {
        &self.runs
    }

    pub fn fingerprint_of_success(&self, name: &str) -> Option<&String> {
        self.succeeded.get(name)
    }

    pub fn are_needed(&self) -> bool {
        self.needs_jobs
    }

    /// The removal of the application ends its containers.
    pub fn interrupt(&mut self, now: UnixTime) {
        for run in self.runs.values_mut() {
            if run.state == ApplicationJobState::Running {
                (run.state, run.since, run.missing_since) = (ApplicationJobState::Interrupted, now, None);
            }
        }
    }

    pub fn statuses(&self, running: &str) -> BTreeMap<String, ApplicationJobStatus> {
        let mut jobs = BTreeMap::new();
        for (name, run) in self
            .runs
            .iter()
            .filter(|(_, run)| run.is_active() || !run.is_outdated)
        {
            let job = ApplicationJobStatus {
                version: run.version.clone(),
                node: run.node.clone(),
                state: run.state,
                has_started: run.has_started,
                exit_code: run.exit_code,
                since: Some(run.since),
                next_run_at: None,
            };
            jobs.insert(name.clone(), job);
        }
        for (name, timer) in &self.timers {
            let first = ApplicationJobStatus {
                version: running.into(),
                ..ApplicationJobStatus::default()
            };
            jobs.entry(name.clone()).or_insert(first).next_run_at = Some(timer.next_run_at);
        }
        jobs
    }
}

/// Changes the runs and timers, and only reads the records of the other owners.
pub(super) struct JobStep<'a> {
    pub input: &'a StepInput,
    pub settings: &'a ApplicationSettings,
    pub now: UnixTime,
    pub clock: &'a StepClock,
    pub state: &'a ReleaseState,
    pub rollout: &'a RolloutRecords,
    pub jobs: &'a mut JobRecords,
    pub data: &'a DataRecords,
    pub network: &'a NetworkRecords,
    pub effects: &'a mut StepEffects,
}

impl<'a> JobStep<'a> {
    fn view(&self) -> ApplicationView<'a, '_> {
        ApplicationView {
            input: self.input,
            settings: self.settings,
            state: self.state,
            rollout: self.rollout,
            jobs: self.jobs,
            data: self.data,
            network: self.network,
        }
    }

    pub(super) fn step(&mut self) -> Changes {
        let mut changes = Changes::default();
        if !self.data.is_suspended() {
            self.run_scheduled_commands(&mut changes);
        }
        changes
    }

    pub(super) fn change(&mut self, change: JobChange) {
        let jobs = &mut self.jobs;
        let release_runs = jobs
            .runs
            .iter_mut()
            .filter(|(name, run)| run.is_release_job(name));
        match change {
            JobChange::Announce { name, run } => drop(jobs.runs.insert(name, run)),
            JobChange::Skip { name, version } => {
                if !jobs.runs.get(&name).is_some_and(JobRun::is_busy) {
                    let run = JobRun {
                        version,
                        state: ApplicationJobState::Skipped,
                        since: self.now,
                        ..JobRun::default()
                    };
                    jobs.runs.insert(name, run);
                }
            }
            JobChange::Cancel(selection) => self.cancel_runs(&selection),
            JobChange::RetryFailed => {
                for (_, run) in release_runs {
                    run.is_outdated |= matches!(
                        run.state,
                        ApplicationJobState::Failed | ApplicationJobState::Interrupted
                    );
                }
            }
            JobChange::Complete => jobs.needs_jobs = false,
            JobChange::ForgetResults => {
                jobs.succeeded.clear();
                for (_, run) in release_runs {
                    (run.is_outdated, jobs.needs_jobs) = (true, true);
                }
            }
            JobChange::RequireDeployment => jobs.needs_jobs = true,
        }
    }

    pub(super) fn finish(&mut self) {
        self.jobs.runs.retain(|name, _| self.rollout.has_process(name));
        self.jobs
            .succeeded
            .retain(|name, _| self.rollout.has_process(name));
        self.report_command_failures();
    }
}
