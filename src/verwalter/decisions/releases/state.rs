//! The state that an application keeps from one step to the next.
//!
//! The serialized names must not change, because the leader can have the previous version during an upgrade.

use std::collections::{BTreeMap, BTreeSet};

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;
use verwalter_model::application::data::{DataOutcome, RestoreRecord};
use verwalter_model::application::status::ApplicationReleaseResult;

use super::backups::BackupRecords;
use super::data_node::DataNodeRecord;
use super::data_operation::PendingDataOperation;
use super::data_stores::{ReadyImage, StableDataStore};
use super::deadline::Stall;
use super::existing_volumes::ExistingVolumes;
use super::health::{DependencyOutage, NodeFailures};
use super::jobs::JobRun;
use super::placement::VacatedNode;
use super::process::{ScheduledRelease, VariableSets};
use super::removal::RetainedState;
use super::replica_updates::ReplicaRestart;
use super::replicas::ReplicaRecord;
use super::request_observation::RequestObservation;
use super::root_checks::RootRecords;
use super::stability::Stabilization;
use super::timers::CommandTimer;
use super::transition::DataReservation;
use super::trial::Trial;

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
    pub candidate: String,
    pub phase: Phase,
    /// The last release that reached all nodes.
    pub running: String,
    /// The rollout of the candidate. Until the candidate's jobs have succeeded, an earlier rollout continues.
    pub rollout: Option<Rollout>,
    pub watch: Option<CrashWatch>,
    /// The last release that failed since a rollout began.
    pub last_failure: Option<FailedRelease>,
}

impl ReleaseState {
    /// Returns the release to which the nodes are being updated, or else the running one.
    pub fn target(&self) -> &str {
        match (&self.phase, &self.rollout) {
            (Phase::RollingOut, _) => &self.candidate,
            (_, Some(rollout)) => &rollout.to,
            (_, None) => &self.running,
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

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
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
    #[serde(rename = "waits")]
    pub wait_reason: Option<String>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct SupersededNode {
    pub version: String,
    pub errors: u32,
}

/// The period from the end of a rollout until three minutes after its verdict.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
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

/// The state that is stored in every phase.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ApplicationRecords {
    /// The releases in use, which a new leader may not have received.
    pub releases: BTreeMap<String, ScheduledRelease>,
    /// `None` in a schedule whose role has the sets.
    pub variable_sets: Option<VariableSets>,
    /// The services that run from the candidate before its rollout, because a job or a new service needs them.
    #[serde(rename = "early")]
    pub early_services: BTreeMap<String, bool>,
    pub skips_jobs: bool,
    pub results: BTreeMap<String, ApplicationReleaseResult>,
    /// The results of the releases whose images are gone, oldest first.
    pub archived_results: Vec<(String, ApplicationReleaseResult)>,
    /// The time of each recent automatic rollback, by the failed release.
    pub rolled_back_at: BTreeMap<String, UnixTime>,
    pub ready_images: BTreeMap<String, ReadyImage>,
    pub stable_data_stores: BTreeMap<String, StableDataStore>,
    /// The last copy of an earlier release that must not downgrade a data store.
    pub restored_release: Option<String>,
    pub outage: Option<DependencyOutage>,
    /// Set until the running release has been stable.
    pub stabilization: Option<Stabilization>,
    pub stall: Option<Stall>,
    /// The failures of the running release by node.
    pub running_failures: BTreeMap<String, NodeFailures>,
    /// The `running_failures` of the release that the latest rollout has replaced.
    pub failures_before: BTreeMap<String, NodeFailures>,
    /// The start of each failure of the release that is being judged.
    pub failing_since: BTreeMap<String, UnixTime>,
    pub trial: Trial,
    /// Whether the candidate has `rollback-on-errors: always`.
    pub always_rolls_back: bool,
    /// Whether failing requests count against the candidate.
    pub judges_requests: bool,
    pub request_observation: Option<RequestObservation>,
    /// Whether visitors got errors when the candidate arrived.
    pub had_errors: bool,
    pub roots: RootRecords,
    /// No start timeout counts from before this time, at which a preparation, rollout or rollback has begun, or
    /// the last starting writer of a volume has become ready.
    pub starts_since: UnixTime,
    pub has_starting_writer: bool,
    /// The failed release whose predecessor is being restored or checked.
    pub rolling_back: Option<String>,
    pub existing_volumes: ExistingVolumes,

    /// The latest run of each job and scheduled command.
    pub runs: BTreeMap<String, JobRun>,
    /// The fingerprint with which each job last succeeded.
    pub succeeded: BTreeMap<String, String>,
    /// Whether the data node was replaced after the jobs last ran.
    pub needs_jobs: bool,
    pub timers: BTreeMap<String, CommandTimer>,
    pub command_failures: BTreeMap<String, String>,

    /// The nodes whose outage has moved instances.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub vacated_nodes: BTreeMap<String, VacatedNode>,
    /// The services that ran on the data node before its outage, until it has returned.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub evacuated_services: BTreeMap<String, bool>,
    /// The current and former replicas by node.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub replicas: BTreeMap<String, ReplicaRecord>,
    /// Indexed by service.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub replica_restarts: BTreeMap<String, ReplicaRestart>,

    pub data: Option<DataNodeRecord>,
    /// The node and the time of an `action APP data` that waits for the node's next report.
    pub data_confirmation: Option<(String, UnixTime)>,
    pub data_operation: Option<PendingDataOperation>,
    pub data_reservation: Option<DataReservation>,
    pub data_outcome: Option<DataOutcome>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub restores: Vec<RestoreRecord>,
    /// The time until which a backup may need the images of each release.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub backup_releases: BTreeMap<String, UnixTime>,
    pub backups: BackupRecords,
    /// The machine ID of each node that has created the application's network.
    pub connected: BTreeMap<String, String>,
    /// The last byte of each service's address.
    #[serde(rename = "numbers")]
    pub service_numbers: BTreeMap<String, u8>,
    /// The last bytes of each process's addresses, which are the same on all nodes.
    pub slots: BTreeMap<String, Vec<u8>>,
    pub last_slot: Option<u8>,
    /// The time at which a service left a node, by `SERVICE/NODE`.
    pub draining: BTreeMap<String, UnixTime>,

    /// The machine ID of the last leader that had the sandbox.
    pub seen_by: Option<String>,
    pub missing_since: Option<UnixTime>,
    pub is_removed: bool,
    /// Whether the sandbox has `copy-of`, so that the removal erases the data.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_copy: bool,
    /// The time at which the last node removed the application's role.
    pub emptied_at: Option<UnixTime>,
    pub retained: Option<Box<RetainedState>>,
}
