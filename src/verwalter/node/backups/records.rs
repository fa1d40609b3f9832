//! The data node's record of each repository, and of the backups that the repositories have.
//!
//! The repositories are the authority. The record saves most listings, each of which costs half a second of CPU time.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;

use super::catalog::VolumeBackup;
use super::repository::ResticRepository;
use super::settings::{BackupSettings, OFF_SITE};
use super::state::{BackupState, FAILURES_BEFORE_ALERT, has_elapsed, retry_delay};

const MAX_RETRY_DELAY: Duration = Duration::from_secs(300);

/// The fields of [`BackupState`] that the workers of all destinations write.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct CopyRecords {
    pub destinations: BTreeMap<String, DestinationState>,
    pub backups: Vec<VolumeBackup>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DestinationState {
    identity: String,
    /// `None` if the repository may differ from the record.
    pub listing: Option<RepositoryListing>,
    pub unsettled_ctimes: Option<RangeInclusive<u64>>,
    /// The free space for which the next attempt waits, after an upload has filled the disk.
    pub needed_bytes: u64,
    /// The size of the volumes in the upload that has set `needed_bytes`.
    pub rejected_bytes: u64,
    /// The last time at which a backup did not fit.
    pub full_at: Option<UnixTime>,
    /// Whether the next snapshot has interrupted the last upload.
    pub is_slow: bool,
    /// The last time at which space was short. `keep.recent` does not apply to earlier scheduled backups.
    pub thinned_at: UnixTime,
    pub checked_at: Option<UnixTime>,
    /// The number of successful checks, which selects the part of the repository that the next one reads.
    pub checks: u32,
    pub check_error: Option<String>,
    /// Damage in the repository of PostgreSQL's log, which leaves the backups usable.
    pub log_check_error: Option<String>,
    pub pruned_at: UnixTime,
    pub prune_error: Option<String>,
    pub list_failures: StepFailures,
    pub upload_failures: StepFailures,
    pub copy_failures: StepFailures,
    /// The checks and prunes that could not run.
    pub maintenance_failures: StepFailures,
}

impl DestinationState {
    pub fn has_failed_write(&self) -> bool {
        self.upload_failures.error.is_some() || self.copy_failures.error.is_some()
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct RepositoryListing {
    pub time: UnixTime,
    /// Another node may have written to the repository during another generation.
    pub generation: u64,
    pub exists: bool,
}

/// The consecutive failures of one kind of step.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StepFailures {
    pub error: Option<String>,
    pub count: u32,
    time: UnixTime,
}

impl StepFailures {
    pub fn record(&mut self, error: Option<String>, now: UnixTime) {
        self.count = error.as_ref().map_or(0, |_| self.count.saturating_add(1));
        (self.error, self.time) = (error, now);
    }

    pub fn has_failed_since(&self, time: UnixTime) -> bool {
        self.error.is_some() && self.time >= time
    }

    /// A failure before `since`, the time of a new snapshot or of a command, causes no delay.
    pub fn allows_attempt(&self, since: UnixTime, now: UnixTime) -> bool {
        self.error.is_none()
            || self.time < since && since <= now
            || has_elapsed(self.time, retry_delay(self.count).min(MAX_RETRY_DELAY), now)
    }

    pub fn is_lasting(&self) -> bool {
        self.count >= FAILURES_BEFORE_ALERT
    }
}

impl BackupState {
    /// Adds a record for each repository that this cluster may change, and forgets those that are gone or reinstalled.
    pub fn set_repositories(&mut self, settings: &BackupSettings) {
        let mut previous = std::mem::take(&mut self.destinations);
        let mut repositories = ResticRepository::all(settings, "");
        repositories.retain(|repository| repository.place() != OFF_SITE || settings.writes_off_site());
        for name in repositories.iter().map(|repository| &*repository.destination) {
            let identity = settings.identity(name);
            let state = match previous.remove(name) {
                Some(state) if state.identity == identity => state,
                _ => {
                    self.set_copies(name, Vec::new());
                    DestinationState {
                        identity,
                        ..DestinationState::default()
                    }
                }
            };
            self.destinations.insert(name.into(), state);
        }
        for name in previous.keys() {
            self.set_copies(name, Vec::new());
        }
    }

    pub fn destination_mut(&mut self, name: &str) -> &mut DestinationState {
        self.destinations.entry(name.into()).or_default()
    }

    /// Replaces the record of the backups at `destination`.
    pub fn set_copies(&mut self, destination: &str, listed: Vec<VolumeBackup>) {
        self.remove_copies(destination, |_| true);
        listed.into_iter().for_each(|backup| self.add_copies(backup));
    }

    pub fn add_copies(&mut self, mut backup: VolumeBackup) {
        if let Some(index) = self.backups.iter().position(|known| known.id == backup.id) {
            let known = self.backups.remove(index).copies;
            backup.copies = known.into_iter().chain(backup.copies).collect();
        }
        let index = self.backups.partition_point(|known| known.time > backup.time);
        self.backups.insert(index, backup);
    }

    pub fn remove_copies(&mut self, destination: &str, is_removed: impl Fn(&str) -> bool) {
        self.backups.retain_mut(|backup| {
            backup
                .copies
                .retain(|name, snapshot| name != destination || !is_removed(snapshot));
            !backup.copies.is_empty()
        });
    }

    pub fn has_copy(&self, id: &str, destination: &str) -> bool {
        let mut backups = self.backups.iter();
        backups.any(|backup| backup.id == id && backup.copies.contains_key(destination))
    }
}
