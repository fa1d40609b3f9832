//! Owns the location of the volumes, their backups, and the restores and moves that replace them.

mod backups;
mod copies;
mod data_node;
mod data_operation;
mod existing_volumes;
mod replicas;
mod snapshot;
mod transition;

use std::collections::{BTreeMap, BTreeSet};

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;
use verwalter_model::application::data::{DataOperation, DataOutcome, RestoreRecord};
use verwalter_model::application::input::ApplicationSettings;

use self::backups::BackupRecords;
use self::data_node::DataNodeRecord;
use self::data_operation::PendingDataOperation;
use self::existing_volumes::ExistingVolumes;
use self::replicas::ReplicaRecord;
use self::transition::DataReservation;
use crate::releases::input::StepInput;
use crate::releases::jobs::{JobChange, JobRecords};
use crate::releases::network::NetworkRecords;
use crate::releases::output::StepEffects;
use crate::releases::rollout::{ReleaseState, RolloutRecords};
use crate::releases::{ApplicationView, Changes, StepClock};

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct DataRecords {
    #[serde(rename = "data")]
    node: Option<DataNodeRecord>,
    /// The node and the time of an `action APP data` that waits for the node's next report.
    #[serde(rename = "data_confirmation")]
    confirmation: Option<(String, UnixTime)>,
    #[serde(rename = "data_operation")]
    operation: Option<PendingDataOperation>,
    #[serde(rename = "data_reservation")]
    reservation: Option<DataReservation>,
    #[serde(rename = "data_outcome")]
    outcome: Option<DataOutcome>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    restores: Vec<RestoreRecord>,
    /// The time until which a backup may need the images of each release.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    backup_releases: BTreeMap<String, UnixTime>,
    backups: BackupRecords,
    existing_volumes: ExistingVolumes,
    /// The current and former replicas by node.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    replicas: BTreeMap<String, ReplicaRecord>,
}

pub enum DataChange {
    /// This process needs the data node.
    Claim(String),
    /// Whether the new candidate was deployed with `--no-backup`.
    SkipSnapshot(bool),
    /// The new candidate names the backup from before this release.
    InheritBackup(String),
    /// A preparation begins, and needs its own snapshot.
    ForgetSnapshot,
}

impl DataRecords {
    pub fn node(&self) -> Option<&DataNodeRecord> {
        self.node.as_ref()
    }

    /// Releases and jobs wait while the services are stopped for a restore or a move.
    pub fn is_suspended(&self) -> bool {
        self.operation.is_some()
    }

    pub fn reservation(&self) -> Option<&DataOperation> {
        Some(&self.reservation.as_ref()?.operation)
    }

    pub fn outcome(&self) -> Option<&DataOutcome> {
        self.outcome.as_ref()
    }

    pub fn backup_before(&self, version: &str) -> Option<String> {
        self.backups.before_releases.get(version).cloned()
    }

    /// Returns the volumes with which the first release has found its data store already set up.
    pub fn adopted_volumes(&self) -> Option<&BTreeSet<String>> {
        self.existing_volumes
            .are_set_up
            .then_some(&self.existing_volumes.names)
    }

    /// Returns whether the data comes from an earlier application or from a backup.
    pub fn is_set_up(&self) -> bool {
        self.existing_volumes.are_set_up || self.node().is_some_and(|node| node.active.generation > 0)
    }

    pub fn after_removal(self) -> DataRecords {
        DataRecords {
            node: self.node.map(DataNodeRecord::after_removal),
            ..DataRecords::default()
        }
    }

    /// Takes the data node from `other`, if that has one.
    pub fn with_node_of(self, other: &DataRecords) -> DataRecords {
        let node = other.node.clone().or(self.node);
        DataRecords { node, ..self }
    }
}

/// Changes the records of the data, and only reads the records of the other owners.
pub(super) struct DataStep<'a> {
    pub input: &'a StepInput,
    pub settings: &'a ApplicationSettings,
    pub now: UnixTime,
    pub clock: &'a StepClock,
    pub state: &'a ReleaseState,
    pub rollout: &'a RolloutRecords,
    pub jobs: &'a JobRecords,
    pub data: &'a mut DataRecords,
    pub network: &'a NetworkRecords,
    pub effects: &'a mut StepEffects,
}

impl<'a> DataStep<'a> {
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

    pub(super) fn observe(&mut self) -> Changes {
        let mut changes = Changes::default();
        self.confirm_data_node(&mut changes);
        self.observe_volumes();
        self.advance_data_operation(&mut changes);
        changes
    }

    /// Follows `observe_data`, because the reports and `is_replicated` refer to the previous schedule.
    pub(super) fn step(&mut self) -> Changes {
        let mut changes = Changes::default();
        self.handle_data_requests(&mut changes);
        self.stop_empty_copy(&mut changes);
        self.observe_backups();
        self.explain_wait_for_data();
        self.assign_replicas();
        changes
    }

    pub(super) fn change(&mut self, change: DataChange) {
        match change {
            DataChange::Claim(process) => _ = self.claim_data_node(&process),
            DataChange::SkipSnapshot(skips) => self.data.backups.skips_snapshot = skips,
            DataChange::InheritBackup(version) => {
                let backup = self
                    .data
                    .backup_before(&version)
                    .map(|id| (self.state.candidate().clone(), id));
                self.data.backups.before_releases.extend(backup);
            }
            DataChange::ForgetSnapshot => self.data.backups.request = None,
        }
    }

    pub(super) fn finish(&mut self) {
        let backups = &mut self.data.backups.before_releases;
        backups.retain(|version, _| self.rollout.releases().contains_key(version));
        self.record_backup_releases();
        self.report_skipped_snapshot();
    }

    fn require_jobs(&mut self, changes: &mut Changes) {
        self.data.backups.request = None;
        changes.jobs.push(JobChange::ForgetResults);
    }
}
