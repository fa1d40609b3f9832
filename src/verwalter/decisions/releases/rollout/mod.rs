//! Owns the releases in use, their progress and their results.

mod catalog;
mod checkouts;
mod data_stores;
mod deadline;
mod evidence;
mod judge;
pub mod migrate;
mod outages;
mod prepare;
mod replaced_secrets;
mod request_observation;
mod requests;
mod restore;
mod rollback;
mod root_checks;
mod slow_starts;
mod stability;
mod start_order;
mod status;
pub mod stored;
mod trial;
mod updates;
mod verdict;

use std::collections::{BTreeMap, BTreeSet};

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;
use verwalter_model::application::input::ApplicationSettings;
use verwalter_model::application::status::ApplicationReleaseResult;
use verwalter_model::application::verdict::FailureCause;
use verwalter_model::distribution::rollback_secrets::SecretIdentities;

pub use self::data_stores::keep_data_store;
use self::data_stores::{ReadyImage, StableDataStore};
use self::deadline::Stall;
use self::outages::DependencyOutage;
use self::request_observation::RequestObservation;
pub use self::restore::PendingRelease;
use self::root_checks::RootRecords;
use self::stability::Stabilization;
use self::trial::Trial;
use crate::releases::data::DataRecords;
use crate::releases::health::NodeFailures;
use crate::releases::input::StepInput;
use crate::releases::jobs::JobRecords;
use crate::releases::network::NetworkRecords;
use crate::releases::output::{NodeRole, StepEffects};
use crate::releases::process::{ScheduledRelease, VariableSets};
use crate::releases::{ApplicationView, Changes, StepClock};

/// The progress of the newest release.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(tag = "name", rename_all = "snake_case")]
pub enum Phase {
    /// The application has no release.
    #[default]
    Empty,
    /// The jobs run, after the services that they need.
    Preparing {
        since: UnixTime,
        /// The time since which a service that must start first has been failing.
        unhealthy_since: Option<UnixTime>,
    },
    RollingOut,
    /// Every node has the release, whose instances must now stay ready.
    Stabilizing,
    Deployed,
    /// Only a request leaves this phase, unless the release still runs and becomes stable.
    Failed {
        reason: String,
    },
}

/// The releases in use. As in the schedule, an empty version name means that there is no such release.
#[derive(Debug, Default)]
pub struct ReleaseState {
    /// The newest release.
    candidate: String,
    phase: Phase,
    /// The last release that reached all nodes.
    running: String,
    /// The rollout of the candidate. Until the candidate's jobs have succeeded, an earlier rollout continues.
    rollout: Option<Rollout>,
    watch: Option<CrashWatch>,
    /// The last release that failed since a rollout began.
    last_failure: Option<FailedRelease>,
}

impl ReleaseState {
    pub fn candidate(&self) -> &String {
        &self.candidate
    }

    pub fn phase(&self) -> &Phase {
        &self.phase
    }

    pub fn running(&self) -> &String {
        &self.running
    }

    pub fn rollout(&self) -> Option<&Rollout> {
        self.rollout.as_ref()
    }

    /// Returns the release to which the nodes are being updated, or else the running one.
    pub fn target(&self) -> &str {
        match (&self.phase, &self.rollout) {
            (Phase::RollingOut, _) => &self.candidate,
            (_, Some(rollout)) => &rollout.to,
            (_, None) => &self.running,
        }
    }

    /// Returns the release that defines a service on a node that has `version`.
    pub fn version_of_service<'a>(&'a self, version: &'a str, service: &str) -> &'a str {
        match &self.rollout {
            Some(rollout) if !version.is_empty() && rollout.waiting_services.contains(service) => {
                &self.running
            }
            _ => version,
        }
    }

    pub fn version_for(&self, host: &str) -> &str {
        match &self.rollout {
            Some(rollout) if rollout.updated_nodes.contains_key(host) => &rollout.to,
            Some(rollout) => rollout
                .superseded_nodes
                .get(host)
                .map_or(&self.running, |node| &node.version),
            None => &self.running,
        }
    }
}

#[derive(Debug)]
pub struct FailedRelease {
    pub version: String,
    pub reason: String,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Rollout {
    #[serde(skip)]
    pub to: String,
    /// The nodes that have `to`. The schedule shares this format with `plan:upgrade`, which counts errors in the values.
    #[serde(rename = "done")]
    pub updated_nodes: BTreeMap<String, u32>,
    #[serde(rename = "at")]
    pub updated_at: BTreeMap<String, UnixTime>,
    #[serde(rename = "since")]
    pub last_update_at: UnixTime,
    #[serde(rename = "well")]
    pub ready_since: BTreeMap<String, UnixTime>,
    /// The nodes that hold the rollout, for display.
    #[serde(rename = "failing")]
    pub failing_since: BTreeMap<String, UnixTime>,
    /// The nodes that still have the release of a rollout that this one has replaced.
    #[serde(rename = "between")]
    pub superseded_nodes: BTreeMap<String, SupersededNode>,
    /// The services that those rollouts changed. They restart even if `to` has their running definition.
    pub superseded_services: BTreeSet<String>,
    /// The changed services that keep their running definition until their dependencies are ready.
    pub waiting_services: BTreeSet<String>,
    pub dependencies_ready_since: BTreeMap<String, UnixTime>,
    #[serde(rename = "waits")]
    pub wait_reason: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SupersededNode {
    pub version: String,
    pub errors: u32,
}

/// The period from the end of a rollout until three minutes after its verdict.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct CrashWatch {
    pub version: String,
    pub previous: String,
    /// The time of the verdict, once there is one.
    pub since: UnixTime,
    /// Only `migrate` reads this field.
    #[serde(skip_serializing)]
    pub errors: BTreeMap<String, u32>,
}

/// The records that are stored in every phase.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RolloutRecords {
    /// The releases in use, which a new leader may not have received.
    releases: BTreeMap<String, ScheduledRelease>,
    /// `None` in a schedule whose role has the sets.
    variable_sets: Option<VariableSets>,
    /// The services that run from the candidate before its rollout, because a job or a new service needs them.
    #[serde(rename = "early")]
    early_services: BTreeMap<String, bool>,
    /// The revision of each checkout that a job or an early service has taken from the running release, by volume.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    claimed_checkouts: BTreeMap<String, String>,
    skips_jobs: bool,
    results: BTreeMap<String, ApplicationReleaseResult>,
    /// The results of the releases whose images are gone, oldest first.
    archived_results: Vec<(String, ApplicationReleaseResult)>,
    /// The time of each recent automatic rollback, by the failed release.
    rolled_back_at: BTreeMap<String, UnixTime>,
    ready_images: BTreeMap<String, ReadyImage>,
    stable_data_stores: BTreeMap<String, StableDataStore>,
    /// The last copy of an earlier release that must not downgrade a data store.
    restored_release: Option<String>,
    outage: Option<DependencyOutage>,
    /// Set until the running release has been stable.
    stabilization: Option<Stabilization>,
    stall: Option<Stall>,
    /// The failures of the running release by node.
    running_failures: BTreeMap<String, NodeFailures>,
    /// The `running_failures` of the release that the latest rollout has replaced.
    failures_before: BTreeMap<String, NodeFailures>,
    /// The start of each failure of the release that is being judged.
    failing_since: BTreeMap<String, UnixTime>,
    trial: Trial,
    /// Whether the candidate has `rollback-on-errors: always`.
    always_rolls_back: bool,
    /// Whether failing requests count against the candidate.
    judges_requests: bool,
    request_observation: Option<RequestObservation>,
    /// Whether visitors got errors when the candidate arrived.
    had_errors: bool,
    roots: RootRecords,
    /// No start timeout counts from before this time, at which a preparation, rollout or rollback has begun, or
    /// the last starting writer of a volume has become ready.
    starts_since: UnixTime,
    has_starting_writer: bool,
    /// The failed release whose predecessor is being restored or checked.
    rolling_back: Option<String>,
    /// Each step determines these again.
    #[serde(skip)]
    unresponsive_services: BTreeSet<String>,
    /// The secrets that the running release must not use without an alert.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    replaced_secrets: SecretIdentities,
}

pub enum RolloutChange {
    /// A restore activates its data together with this release.
    Install(String, PendingRelease),
    /// A restore activates its data on this node, and the code stays.
    KeepDataStoresOn(String),
    /// A restore or a recovery has replaced the data.
    WithdrawRestoreAdvice,
    FailPreparation(String),
    /// Fails the release that has no result yet, for this reason.
    EndPendingRelease(String),
}

/// Changes the releases, and only reads the records of the other owners.
pub(super) struct RolloutStep<'a> {
    pub input: &'a StepInput,
    pub settings: &'a ApplicationSettings,
    pub now: UnixTime,
    pub clock: &'a StepClock,
    pub state: &'a mut ReleaseState,
    pub rollout: &'a mut RolloutRecords,
    pub jobs: &'a JobRecords,
    pub data: &'a DataRecords,
    pub network: &'a NetworkRecords,
    pub effects: &'a mut StepEffects,
}

impl<'a> RolloutStep<'a> {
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

    pub(super) fn observe(&mut self) {
        self.record_ready_images();
        self.record_running_failures();
        self.observe_starting_writers();
    }

    pub(super) fn step(&mut self) -> Changes {
        let mut changes = Changes::default();
        if self.data.is_suspended() {
            // The failures that follow a restore or a move are excused.
            self.record_outage("the data");
            self.excuse_failing_requests();
            self.rollout.failing_since.clear();
            self.rollout.stall = None;
            self.rollout.unresponsive_services.clear();
        } else {
            self.judge_running_release();
            self.roll_out();
            self.enforce_deadline(&mut changes);
            self.rollout.unresponsive_services = self.find_unresponsive_services();
            self.report_waiting_visitors();
            self.wake_at_start_timeouts();
        }
        changes
    }

    pub(super) fn change(&mut self, change: RolloutChange) {
        match change {
            RolloutChange::Install(version, release) => self.install_release(&version, release),
            RolloutChange::EndPendingRelease(problem) => {
                if let Some((version, outcome)) = self.pending_release() {
                    self.end_pending_release(&version, outcome, FailureCause::Preparation { problem });
                }
            }
            RolloutChange::KeepDataStoresOn(host) => self.keep_data_stores_on(&host),
            RolloutChange::WithdrawRestoreAdvice => self.withdraw_restore_advice(),
            RolloutChange::FailPreparation(problem) => {
                self.fail_preparation(FailureCause::Preparation { problem })
            }
        }
    }

    pub(super) fn finish(&mut self, roles: &BTreeMap<String, NodeRole>) {
        self.forget_unused_releases(roles);
        self.withdraw_rollback_advice();
        self.report_unstable_releases();
        self.report_slow_rollback();
        self.report_replaced_secrets();
        self.expire_rollback_alerts();
    }
}
