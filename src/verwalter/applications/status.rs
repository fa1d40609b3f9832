//! The status of each application, which the built-in scheduler publishes in the schedule.
//!
//! Lua encodes an empty table as an array, so the scheduler omits empty maps.

use std::collections::BTreeMap;

use serde::Deserialize as _;
use serde_derive::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::sys::time::UnixTime;

/// The schedule key that maps application names to [`ApplicationStatus`].
pub const KEY: &str = "application_status";

/// The schedule key under which `toolbox/applications` keeps its own state from one run to the next.
pub const STATE_KEY: &str = "application_state";

/// Phrases of the problems that leave every service running: a drained node that keeps its instances, a node
/// that gets none, and memory that is not reserved. The scheduler reports problems only as text.
const WARNING_PHRASES: [&str; 3] = [
    ", which is drained",
    " is not used, because ",
    ", so none is reserved",
];

/// Returns whether `toolbox/applications` contributed to `schedule`. A custom scheduler may use the same keys for
/// other data.
pub fn has_application_state(schedule: &Map<String, Value>) -> bool {
    schedule
        .get(STATE_KEY)
        .is_some_and(|state| state["written_by"] == "toolbox/applications")
}

/// Returns the time at which the next scheduled command of any application is due.
pub fn next_command_time(schedule: &Map<String, Value>) -> Option<UnixTime> {
    schedule.get(STATE_KEY)?["next_run_at"]
        .as_u64()
        .map(UnixTime::from_millis)
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ApplicationStatus {
    /// The release whose jobs are running or waiting, before its rollout.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub preparing: Option<String>,
    /// The latest run of each release job and scheduled command.
    pub jobs: BTreeMap<String, ApplicationJobStatus>,
    /// The outcome of each known release whose rollout has ended.
    pub results: BTreeMap<String, ApplicationReleaseResult>,
    /// The problems that need the operator, each with its next step.
    pub problems: Vec<String>,
}

/// Times are milliseconds since the epoch.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ApplicationJobStatus {
    /// The release to which the run belongs.
    pub version: String,
    /// Empty before the first run.
    pub node: String,
    /// `waiting`, `running`, `done`, `failed`, `interrupted`, or `skipped` for a job that had no reason to run.
    pub state: String,
    pub exit_code: Option<i32>,
    pub since: Option<u64>,
    /// Set only for a scheduled command.
    pub next_run_at: Option<u64>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ApplicationReleaseResult {
    /// `deployed`, `rolled back`, `job failed` or `superseded`.
    pub result: String,
    pub reason: Option<String>,
}

impl ApplicationStatus {
    /// Returns the problems that may keep a service or domain from working, which includes every unknown one.
    pub fn blocking_problems(&self) -> impl Iterator<Item = &String> {
        self.problems.iter().filter(|problem| !self.is_warning(problem))
    }

    fn is_warning(&self, problem: &str) -> bool {
        let job = problem.split_once(": ").and_then(|(name, _)| self.jobs.get(name));
        // The scheduler joins several problems into one string, so "cannot serve" may follow a warning.
        job.is_some_and(|job| job.next_run_at.is_some())
            || (WARNING_PHRASES.iter().any(|phrase| problem.contains(phrase)) && !problem.contains("cannot "))
    }

    /// Reads the status of `application` from the data of a schedule.
    pub fn for_application(schedule: &Map<String, Value>, application: &str) -> Option<ApplicationStatus> {
        let value = schedule.get(KEY)?.get(application)?;
        if value.as_array().is_some_and(Vec::is_empty) {
            return Some(ApplicationStatus::default());
        }
        ApplicationStatus::deserialize(value).ok()
    }
}
