//! The status of each application, which the built-in scheduler publishes in the schedule.
//!
//! The schedule omits the fields that are null, false or empty.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use serde::Deserialize as _;
use serde_derive::{Deserialize, Serialize};
use serde_json::{Map, Value};
use sys::time::UnixTime;

use super::data::{DataOperation, DataOutcome, DataStatus};
use super::health::{ApplicationState, ServiceHealth};
use super::requests::{RequestWatch, RootCheckRequest};
use super::verdict::ReleaseVerdict;
use crate::events::ClusterEvent;

/// The schedule key that maps application names to [`ApplicationStatus`].
pub const KEY: &str = "application_status";

/// The schedule key under which the built-in scheduler keeps its own state from one run to the next.
pub const STATE_KEY: &str = "application_state";
/// The field `written_by` of that state.
pub const STATE_WRITER: &str = "toolbox/applications";

/// The time for which the instances of a release must stay ready before it counts as deployed.
pub const STABILITY_PERIOD: Duration = Duration::from_secs(5);

/// The consequence of `own-proxy` for monitoring.
pub const UNMEASURED_WITH_OWN_PROXY: &str = "its own proxy gets the requests, so their rate, errors and latency are not measured, and its certificates are not checked";

/// Returns whether the built-in scheduler contributed to `schedule`. A custom scheduler may use the same keys for
/// other data.
pub fn has_application_state(schedule: &Map<String, Value>) -> bool {
    schedule
        .get(STATE_KEY)
        .is_some_and(|state| state["written_by"] == STATE_WRITER)
}

/// Returns the `changes` of `schedule` and of the schedules shortly before it.
pub fn recent_changes(schedule: &Map<String, Value>) -> Vec<ClusterEvent> {
    let state = schedule
        .get(STATE_KEY)
        .filter(|_| has_application_state(schedule));
    state
        .and_then(|state| Vec::deserialize(&state["recent_changes"]).ok())
        .unwrap_or_default()
}

/// Returns the node on which each removed application has left its volumes.
pub fn former_data_nodes(schedule: &Map<String, Value>) -> BTreeMap<String, String> {
    let state = schedule
        .get(STATE_KEY)
        .filter(|_| has_application_state(schedule));
    let applications = state.and_then(|state| state["applications"].as_object());
    let removed = applications
        .into_iter()
        .flatten()
        .filter(|(_, records)| records["is_removed"] == true);
    removed
        .filter_map(|(name, records)| Some((name.clone(), records["data"]["host"].as_str()?.into())))
        .collect()
}

/// Returns the names of the applications that are copies.
pub fn copies(schedule: &Map<String, Value>) -> impl Iterator<Item = &str> {
    let statuses = schedule.get(KEY).and_then(Value::as_object).into_iter().flatten();
    let copies = statuses.filter(|(_, status)| status["copy"].is_object());
    copies.map(|(name, _)| name.as_str())
}

/// Returns the time at which the next scheduled command or timeout of any application is due.
pub fn next_command_time(schedule: &Map<String, Value>) -> Option<UnixTime> {
    schedule.get(STATE_KEY)?["next_run_at"]
        .as_u64()
        .map(UnixTime::from_millis)
}

/// Returns whether a release, a rollback or a data operation waits for the next scheduler run.
pub fn has_change_in_progress(schedule: &Map<String, Value>) -> bool {
    ApplicationStatus::all(schedule)
        .values()
        .any(ApplicationStatus::is_changing)
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ApplicationStatus {
    /// `None` until a leader has computed the state.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub state: Option<ApplicationState>,
    /// The services of the release that runs or is being rolled out.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub services: BTreeMap<String, ServiceHealth>,
    /// The node that runs the application without a leader, or the one that stands in for it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub home: Option<String>,
    /// The single workers and scheduled commands that wait for an unreachable node.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub awaiting_node: BTreeSet<String>,
    /// Set while failing requests count against the release.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub request_watch: Option<RequestWatch>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub root_check: Option<RootCheckRequest>,
    /// The time at which the roots have last worked after a rollout, a rollback or a restore.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub roots_worked_at: Option<UnixTime>,
    /// The findings of the running release's root check that are no reason to reject it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub root_warnings: Vec<String>,
    /// The scheme with which the application's own proxy serves the domains, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub own_proxy_scheme: Option<String>,
    /// Whether visitors' requests keep failing, and did not before the newest release.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_new_errors: bool,
    /// Whether a failure of the running release can still cause an automatic rollback.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub may_roll_back: bool,
    /// The failed release whose predecessor is being restored or checked. It has no entry in `results` until then.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rolling_back: Option<String>,
    /// The volumes that existed before the first release, such as those of a removed application.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub existing_volumes: BTreeSet<String>,
    /// The release whose jobs are running or waiting, before its rollout.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub preparing: Option<String>,
    /// The latest run of each release job and scheduled command.
    pub jobs: BTreeMap<String, ApplicationJobStatus>,
    /// The outcome of each known release whose rollout has ended.
    pub results: BTreeMap<String, ApplicationReleaseResult>,
    /// The problems that need the operator, each with its next step.
    pub problems: Vec<ApplicationProblem>,
    /// The leader's newest release, if only a restore starts it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub awaiting_data: Option<String>,
    /// The releases whose automatic rollback raises an alert.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub recent_rollbacks: Vec<String>,
    /// Whether the data node was replaced after the release jobs last ran.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub needs_jobs: bool,
    /// `None` before the first release.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub newest: Option<NewestRelease>,
    /// The data stores that a rollback has left unchanged, each with the release of its image.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub kept_services: BTreeMap<String, String>,
    /// `None` until the application has used a volume.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data: Option<DataStatus>,
    /// Whether the application is deployed without volumes. It then has no data node, whatever its sandbox says.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_stateless: bool,
    /// The result of the last restore, move or recovery.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data_outcome: Option<DataOutcome>,
    /// The restore or recovery that is unpacking its backup, while the services keep running.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data_reservation: Option<DataOperation>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copy: Option<CopyStatus>,
}

/// The part of the status that only a copy has.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct CopyStatus {
    pub parent: String,
    /// The newest release that the leader has received, even if that release waits for a refill.
    pub newest_upload: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NewestRelease {
    pub version: String,
    pub phase: ReleasePhase,
    /// Completes the sentence "The release is waiting for". For display only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting_for: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReleasePhase {
    Preparing,
    RollingOut,
    Stabilizing,
    Deployed,
    Failed,
    /// A phase from a newer scheduler.
    #[serde(other)]
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ApplicationProblem {
    pub severity: ApplicationProblemSeverity,
    /// For display only.
    pub message: String,
    /// A domain that does not work on some node. The release itself is not at fault, so the severity is a warning.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub broken_domain: Option<String>,
    /// Whether visitors get server errors. The severity is a warning, so that the release with the fix succeeds.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_server_errors: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ApplicationProblemSeverity {
    /// Every service keeps working.
    Warning,
    /// A service or domain may be unavailable. A severity from a newer scheduler also counts as an error.
    #[serde(other)]
    Error,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ApplicationJobStatus {
    /// The release to which the run belongs.
    pub version: String,
    /// Empty before the first run.
    pub node: String,
    pub state: ApplicationJobState,
    /// Whether the node has reported that the run is in progress. `state` is `Running` as soon as the node may start it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_started: bool,
    pub exit_code: Option<i32>,
    pub since: Option<UnixTime>,
    /// Set only for a scheduled command.
    pub next_run_at: Option<UnixTime>,
}

impl ApplicationJobStatus {
    /// Returns whether a run has been assigned to a node and has not ended.
    pub fn is_active(&self) -> bool {
        !self.node.is_empty()
            && matches!(
                self.state,
                ApplicationJobState::Waiting | ApplicationJobState::Running
            )
    }
}

/// The state of a run in the cluster, which includes the stages before a node reports the run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ApplicationJobState {
    #[default]
    Waiting,
    Running,
    Done,
    Failed,
    Interrupted,
    /// The job had no reason to run.
    Skipped,
    /// A state from a newer scheduler.
    #[serde(other)]
    Unknown,
}

impl fmt::Display for ApplicationJobState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        serde::Serialize::serialize(self, f)
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ApplicationReleaseResult {
    pub result: ApplicationReleaseOutcome,
    /// The sentences of `verdict`, for display only. A stored result may have only this text.
    pub reason: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verdict: Option<ReleaseVerdict>,
    /// The reason why the release was unstable before it counted as deployed. For display only.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unstable_reason: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ApplicationReleaseOutcome {
    /// The release has reached all nodes and has been stable.
    Deployed,
    /// The release is not stable. It keeps running, because it has worked or a rollback would endanger the data,
    /// and counts as deployed if it recovers.
    Unstable,
    #[serde(rename = "rolled back")]
    RolledBack,
    /// A release job, or a service that must start before it, failed. The rollout did not begin.
    #[serde(rename = "job failed")]
    JobFailed,
    Superseded,
    Cancelled,
    /// An outcome from a newer scheduler.
    #[serde(other)]
    Unknown,
}

impl fmt::Display for ApplicationReleaseOutcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        serde::Serialize::serialize(self, f)
    }
}

impl ApplicationStatus {
    /// Returns whether a release, a rollback or a data operation is in progress.
    pub fn is_changing(&self) -> bool {
        let phase = self.newest.as_ref().map(|release| &release.phase);
        let (data, outcome) = (self.data.as_ref(), self.data_outcome.as_ref());
        self.rolling_back.is_some()
            || data.is_some_and(|data| data.operation.is_some())
            || outcome.is_some_and(|outcome| outcome.error.is_none() && !outcome.is_serving)
            || !matches!(phase, None | Some(ReleasePhase::Deployed | ReleasePhase::Failed))
    }

    pub fn url(&self, domain: &str) -> String {
        format!(
            "{}://{domain}",
            self.own_proxy_scheme.as_deref().unwrap_or("https")
        )
    }

    /// Returns the problems that may keep a service or domain from working.
    pub fn errors(&self) -> impl Iterator<Item = &ApplicationProblem> {
        let problems = self.problems.iter();
        problems.filter(|problem| problem.severity == ApplicationProblemSeverity::Error)
    }

    /// Returns a line for each of the `kept_services`.
    pub fn kept_service_notes(&self, application: &str, running: &str) -> Vec<String> {
        let notes = self.kept_services.iter().map(|(service, version)| {
            format!(
                "{service} stays on the image of {version}, which may have upgraded its data; to restore the older \
                 image, run `vagga rollback --on {application} --downgrade-data-stores {running}`"
            )
        });
        notes.collect()
    }

    /// Returns the node that has the volumes. After a move, the sandbox's `data` may name another one.
    pub fn data_node(&self) -> Option<String> {
        self.data.as_ref().map(|data| data.node.clone())
    }

    pub fn add_error(&mut self, message: String) {
        self.problems.push(ApplicationProblem {
            broken_domain: None,
            has_server_errors: false,
            severity: ApplicationProblemSeverity::Error,
            message,
        });
    }

    /// Reads the status of each application from the data of a schedule. A status that cannot be decoded is
    /// replaced by one with that error as its only problem, so that `deploy` and `app ps` report it.
    pub fn all(schedule: &Map<String, Value>) -> BTreeMap<String, ApplicationStatus> {
        let statuses = schedule.get(KEY).and_then(Value::as_object).into_iter().flatten();
        let decoded = statuses.map(|(name, value)| {
            let status = ApplicationStatus::deserialize(value).unwrap_or_else(|error| {
                let mut status = ApplicationStatus::default();
                status.add_error(format!(
                    "cannot read `{KEY}.{name}` in the schedule: {error}; run the same version of verwalter on \
                     all nodes, and do not change that key in a custom scheduler"
                ));
                status
            });
            (name.clone(), status)
        });
        decoded.collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(status: Value) -> ApplicationStatus {
        let schedule = json!({KEY: {"shop": status}});
        ApplicationStatus::all(schedule.as_object().unwrap())["shop"].clone()
    }

    #[test]
    fn an_invalid_status_is_reported_as_an_error() {
        let status = read(json!({"jobs": {"migrate": {"since": "today"}}}));
        let message = &status.errors().next().unwrap().message;
        assert!(
            message.starts_with("cannot read `application_status.shop`"),
            "{message}"
        );
        assert_eq!(read(json!([])), ApplicationStatus::default());
    }

    #[test]
    fn values_from_a_newer_scheduler_are_accepted() {
        let status = read(json!({
            "jobs": {"migrate": {"state": "paused"}}, "results": {"v1": {"result": "paused"}},
            "problems": [{"severity": "fatal", "message": "x"}],
        }));
        assert_eq!(status.jobs["migrate"].state, ApplicationJobState::Unknown);
        assert_eq!(status.results["v1"].result, ApplicationReleaseOutcome::Unknown);
        assert_eq!(status.errors().count(), 1);
    }
}
