//! The messages between the scheduler and the nodes about an application's volumes.
//!
//! The *generation* counts the replacements of the data directory: each restore, move and recovery increments it.
//! Within a generation, each snapshot advances the directory's *checkpoint*, and the leader records the newest one. A
//! directory with an earlier checkpoint is an outdated copy, as on an old disk image or below a mount point.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use common::lithos_config::backup::BackupConfig;
use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;

/// The scheduler action whose argument `request` is a [`DataRequest`] as JSON text.
pub const OPERATION_ACTION: &str = "data-operation";
/// An operation is aborted unless the process that drives it renews it within this time.
pub const OPERATION_LEASE: Duration = Duration::from_secs(30);
/// Problems of backups appear under this name, which no process can have.
pub const BACKUP_SUBJECT: &str = "volume backups";
/// The name of the off-site storage in lists of destinations.
pub const OFF_SITE: &str = "off-site";
const DIRTY_SUFFIX: &str = "-dirty";
const SHORT_COMMIT_CHARS: usize = 10;

/// The field `data` of an application's status.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct DataStatus {
    pub node: String,
    pub machine_id: String,
    pub generation: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<UnixTime>,
    /// The volumes in use that are known to have existed.
    pub volumes: BTreeSet<String>,
    /// Whether the installation that has the data is unreachable or gone.
    pub is_lost: bool,
    /// The release that the data fits, which new backups record. It is the running one, unless a restore has kept that
    /// release and no deployment has migrated the data yet.
    pub release: String,
    /// See [`DataRelease::commit`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// See [`DataRelease::is_migrating`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_migrating: bool,
    pub is_backed_up: bool,
    pub backup: BackupConfig,
    pub last_backup_at: Option<UnixTime>,
    pub backup_copies: BTreeSet<String>,
    /// The data node's [`DataReport::log`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log: Option<LogStatus>,
    pub snapshot_request: Option<SnapshotRequest>,
    pub operation: Option<DataOperation>,
    /// The data node's [`DataReport::forecasts`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub forecasts: Vec<String>,
    /// See [`DataRelease::data_stores`].
    pub data_stores: BTreeMap<String, String>,
    /// The releases to which the backups of the last week may belong.
    pub backup_releases: BTreeSet<String>,
    /// The data node's [`DataReport::off_site_release`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub off_site_release: Option<DataRelease>,
    /// The latest restores and recoveries, oldest first.
    pub restores: Vec<RestoreRecord>,
    /// Whether the data was restored after the newest release had failed, which outdates the advice in its reason.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_restored_after_failure: bool,
}

impl DataStatus {
    /// Returns the record of the restore that has created `generation`, by default the current one. A restore
    /// may have no record.
    pub fn restore_to_undo(&self, generation: Option<u64>) -> Result<Option<&RestoreRecord>, String> {
        let number = generation.unwrap_or(self.generation);
        match self.restores.iter().find(|record| record.generation == number) {
            None if self.generation == 0 => {
                Err("the data has never been restored, so there is nothing to undo".into())
            }
            None if !(1..=self.generation).contains(&number) => Err(format!(
                "there is no restore {number}; pass the number that a restore has printed"
            )),
            Some(record) if record.details.is_undo && generation.is_none() => Err(format!(
                "the last restore was already undone; to return to the restored data, pass --undo {number}"
            )),
            record => Ok(record),
        }
    }
}

/// The state of PostgreSQL's log. Each change causes a new schedule, so a current copy has no time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogStatus {
    /// The volumes whose log is followed.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub volumes: BTreeSet<String>,
    /// The destinations that can restore those volumes to less than a minute ago.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub current: BTreeSet<String>,
    /// The time to which each other destination can restore them, if it has a base.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub delayed: BTreeMap<String, UnixTime>,
    /// The reason for each volume with a database that is not followed.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub excluded: BTreeMap<String, String>,
}

/// Describes an outdated data directory, and the ways to continue.
pub fn old_disk_error(application: &str, node: &str) -> String {
    format!(
        "{node} has older data than the cluster has seen, so the services with volumes wait. If its data disk is not \
         mounted, mount it. If it was reset to an old disk image, restore the newest backup with \
         `vagga restore --on {application}`, or accept this disk with `verwalter action {application} data host={node}`"
    )
}

/// The code that has written a backup or a data directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DataRelease {
    /// Empty if the release is unknown.
    pub version: String,
    /// The commit of `version`, followed by `-dirty` if the checkout had uncommitted changes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
    /// The release from which each data store has its image. It differs from `version` after a rollback and during
    /// a rollout. Empty if the backup does not record it.
    pub data_stores: BTreeMap<String, String>,
    /// Whether a newer release may have been changing the data, so that it fits neither that release nor `version`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_migrating: bool,
}

impl DataRelease {
    /// Fails unless `version` may start on the data.
    pub fn require_known_schema(&self, next_step: &str) -> Result<(), String> {
        if self.is_migrating {
            return Err(format!(
                "cannot choose a release for the backup's data, because a deployment may have been migrating it; {next_step}"
            ));
        }
        Ok(())
    }

    /// Returns the version, with its commit if that is known.
    pub fn describe(&self) -> String {
        match &self.commit {
            Some(commit) => format!("{} (commit {})", self.version, short_commit(commit)),
            None => self.version.clone(),
        }
    }

    pub fn has_same_code(&self, other: &DataRelease) -> bool {
        let is_clean = self
            .commit
            .as_ref()
            .is_some_and(|commit| !commit.ends_with(DIRTY_SUFFIX));
        is_clean && self.commit == other.commit
    }

    pub fn versions(&self) -> impl Iterator<Item = &String> {
        std::iter::once(&self.version).chain(self.data_stores.values())
    }
}

/// Abbreviates a [`DataRelease::commit`].
pub fn short_commit(commit: &str) -> String {
    let id = commit.trim_end_matches(DIRTY_SUFFIX);
    String::from_iter(id.chars().take(SHORT_COMMIT_CHARS)) + &commit[id.len()..]
}

/// The effect that the owner wants a restore or a recovery to have on the code.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReleaseChoice {
    /// Whether the release of the data replaces the running one.
    pub with_release: bool,
    /// The release that was running or being rolled out when the owner decided.
    pub seen_release: Option<String>,
    /// The stored release that starts instead, because it has the chosen code with other secrets.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub substitute: Option<String>,
    /// Whether the owner has asked for secrets that have been replaced.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub restores_secrets: bool,
}

/// The part of a [`DataOperation`] that a move does not have.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoreDetails {
    /// The release of the new data.
    pub release: DataRelease,
    pub choice: ReleaseChoice,
    pub is_undo: bool,
    /// Whether the new data replaces every volume in use.
    pub has_all_volumes: bool,
    /// The volumes to replace. Empty for all of them.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub volumes: BTreeSet<String>,
    /// The time of the backup, if it was taken for the next release.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub before_release_at: Option<UnixTime>,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct RestoreRecord {
    /// The generation that the restore has created.
    pub generation: u64,
    pub details: RestoreDetails,
    /// The release of the replaced data.
    pub replaced: DataRelease,
}

/// The [`SnapshotRequest::job`] of a release that runs no job.
pub const WHOLE_RELEASE: &str = "release";

/// The snapshot for which a release waits.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SnapshotRequest {
    pub id: String,
    /// The first job of the release, or [`WHOLE_RELEASE`].
    pub job: String,
}

/// Makes a directory on `target` the application's data directory.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct DataOperation {
    pub id: String,
    pub kind: DataOperationKind,
    pub target: String,
    /// The name of the directory, which is complete before the operation is committed.
    pub directory: String,
    pub replaced_generation: u64,
    pub generation: u64,
    #[serde(default)]
    pub phase: DataOperationPhase,
    #[serde(default)]
    pub restore: RestoreDetails,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DataOperationKind {
    Restore,
    Move,
    Recovery,
}

impl std::fmt::Display for DataOperationKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        serde::Serialize::serialize(self, f)
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DataOperationPhase {
    #[default]
    Stopping,
    Stopped,
    Committed,
    Aborted,
}

/// A string is the ID of an operation.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DataRequest {
    /// Holds back releases while the services keep running.
    Reserve(DataOperation),
    /// Stops the services.
    Begin(DataOperation),
    Renew(String),
    Commit(String),
    Abort(String),
}

/// The result of an operation or of a [`SnapshotRequest`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DataOutcome {
    pub id: String,
    pub error: Option<String>,
    /// Whether all services have become ready after the operation.
    pub is_serving: bool,
    /// The ID of the backup that a snapshot has become.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<String>,
}

/// The role variable `data`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DataAssignment {
    Active(ActiveData),
    /// This node's directory is outdated, and must be set aside.
    Retired(RetirementReason),
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ActiveData {
    pub generation: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<UnixTime>,
    /// The directory from which an operation has created this generation.
    pub source: Option<String>,
    /// Whether the generation has replaced an earlier one on the same node.
    pub is_restored: bool,
    /// The volumes that must not be created again, because they would be empty.
    pub volumes: BTreeSet<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RetirementReason {
    /// The new data node has everything.
    Moved,
    /// The directory may have writes that exist nowhere else.
    Superseded,
}

/// One node's report on its data directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DataReport {
    pub generation: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub checkpoint: Option<UnixTime>,
    pub volumes: BTreeSet<String>,
    /// The generation of the latest backup that has newer data than the directory, if there is one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub newer_backup_generation: Option<u64>,
    /// The paths of the directories that were set aside as [`RetirementReason::Superseded`].
    pub superseded: Vec<String>,
    /// Whether `verwalter setup` has enabled backups on the node.
    pub has_backups: bool,
    /// Whether the node has stopped and erased the copy, because production needs the disk space.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_evicted: bool,
    /// The warnings about a restore or snapshot that is likely to fail, each with its remedy.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub forecasts: Vec<String>,
    /// The size of each volume in the last snapshot.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub volume_bytes: BTreeMap<String, u64>,
    pub requested_snapshot: Option<DataOutcome>,
    pub backup_errors: Vec<String>,
    /// The time of the newest backup that each destination has.
    pub copies: BTreeMap<String, UnixTime>,
    /// `None` if the volumes have no PostgreSQL database.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log: Option<LogStatus>,
    /// The release of the newest off-site backup.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub off_site_release: Option<DataRelease>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_generation_that_has_replaced_data_can_be_undone() {
        let can_undo = |generation, number| {
            let data = DataStatus {
                generation,
                ..DataStatus::default()
            };
            data.restore_to_undo(number).is_ok()
        };
        assert!(!can_undo(0, None) && !can_undo(1, Some(0)) && !can_undo(1, Some(2)));
        assert!(can_undo(1, None) && can_undo(2, Some(1)));
    }
}
