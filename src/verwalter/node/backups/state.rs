//! The data node's record of an application's backups, from which it decides when the next one is due.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde_derive::{Deserialize, Serialize};
use sys::fs::{lock_waiting, replace};
use sys::time::UnixTime;
use verwalter_model::application::data::{DataOutcome, DataStatus};

use super::catalog::{BackupCatalog, VolumeBackup};
use super::lineage::SnapshotLineage;
use super::records::{CopyRecords, DestinationState};
use super::settings::OFF_SITE;
use super::wal::state::FollowerState;
use crate::host::data_directory::{DataDirectory, io_error};
use crate::host::files::create_dirs;

/// This directory is in memory, so that a full disk can be reported.
pub const RUNTIME_DIR: &str = "/run/verwalter-backup";
const STATE_FILE: &str = "backups.json";
const COPIES_FILE: &str = "copies.json";
const FIRST_RETRY_DELAY: Duration = Duration::from_secs(15);
const UPLOAD_START_TIMEOUT: Duration = Duration::from_secs(600);
/// A single failure, such as a reboot of a destination, needs no operator.
pub(super) const FAILURES_BEFORE_ALERT: u32 = 2;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupState {
    /// The backup whose files are in the snapshot directory. `None` while that directory may be incomplete.
    pub snapshot: Option<VolumeBackup>,
    /// The seconds in which a btrfs snapshot was taken. It may have the new ctime but the old content of a file that
    /// was written then, so restic must not trust that ctime in the next backup. `None` for a mirror.
    pub unsettled_ctimes: Option<RangeInclusive<u64>>,
    pub snapshot_error: Option<String>,
    pub requested_snapshot: Option<DataOutcome>,
    pub attempted_at: UnixTime,
    /// The number of consecutive snapshots that have failed.
    pub failures: u32,
    pub lineage: Option<SnapshotLineage>,
    /// The number of consecutive snapshots that were taken early, after a gap in PostgreSQL's log.
    pub early_snapshots: u32,
    /// PostgreSQL's data directories in the last snapshot.
    pub databases: BTreeSet<String>,
    #[serde(skip)]
    pub log: FollowerState,
    /// Every repository, including those that are no destination now. [`COPIES_FILE`] has this field and the next.
    #[serde(skip_serializing)]
    pub destinations: BTreeMap<String, DestinationState>,
    /// The stored backups, newest first.
    #[serde(skip)]
    pub backups: Vec<VolumeBackup>,
}

/// Returns the path of one of the application's runtime files, and creates its directory.
pub fn runtime_file(application: &str, name: &str) -> Result<PathBuf, String> {
    let dir = runtime_dir(application);
    create_dirs(&dir, 0o700).map_err(io_error("create", &dir))?;
    Ok(dir.join(name))
}

pub(super) fn runtime_dir(application: &str) -> PathBuf {
    [RUNTIME_DIR, application].iter().collect()
}

/// A start in the future comes from a clock jump, and must not suspend the backups.
pub fn has_elapsed(start: UnixTime, period: Duration, now: UnixTime) -> bool {
    now.duration_since(start).max(start.duration_since(now)) >= period
}

pub(super) fn retry_delay(failures: u32) -> Duration {
    FIRST_RETRY_DELAY * (1 << failures.saturating_sub(1).min(16))
}

fn read_file<T: DeserializeOwned>(directory: &DataDirectory, name: &str) -> Option<T> {
    [&runtime_dir(&directory.application), &directory.work_dir]
        .into_iter()
        .find_map(|dir| serde_json::from_slice(&fs::read(dir.join(name)).ok()?).ok())
}

fn write_in_memory(directory: &DataDirectory, name: &str, json: &str) -> Result<(), String> {
    let path = runtime_file(&directory.application, name)?;
    replace(&path, json.as_bytes(), 0o600).map_err(io_error("write", &path))
}

fn write_on_disk(directory: &DataDirectory, name: &str, json: &str) -> Result<(), String> {
    directory.create_work_dir()?;
    let path = directory.work_dir.join(name);
    replace(&path, json.as_bytes(), 0o600).map_err(io_error("write", &path))
}

impl BackupState {
    /// A lost record only causes an early backup, and a listing of the repositories.
    pub fn load(directory: &DataDirectory) -> BackupState {
        let mut state: BackupState = read_file(directory, STATE_FILE).unwrap_or_default();
        state.log = FollowerState::load(&directory.application);
        let is_from_this_boot = runtime_dir(&directory.application).join(COPIES_FILE).exists();
        if let Some(records) = read_file::<CopyRecords>(directory, COPIES_FILE) {
            (state.destinations, state.backups) = (records.destinations, records.backups);
        }
        // The disk may be an old image, so every boot lists the off-site storage before it writes there.
        if let Some(record) = state
            .destinations
            .get_mut(OFF_SITE)
            .filter(|_| !is_from_this_boot)
        {
            (record.listing, record.list_failures) = Default::default();
        }
        state
    }

    /// Returns the [`VolumeBackup::sequence`] of a snapshot that is taken at `time`.
    pub(super) fn next_sequence(&self, time: UnixTime) -> u64 {
        let known = self
            .backups
            .iter()
            .map(|backup| backup.recency().1.saturating_add(1));
        known.fold(time.as_millis(), u64::max)
    }

    /// Writes the fields that describe the snapshot. The caller has the exclusive use of the snapshot directory.
    pub fn save(&self, directory: &DataDirectory) -> Result<(), String> {
        let json = serde_json::json!(self).to_string();
        write_in_memory(directory, STATE_FILE, &json)?;
        write_on_disk(directory, STATE_FILE, &json)
    }

    /// Changes `destinations` and `backups`, which several processes write.
    pub(super) fn update_copies(
        directory: &DataDirectory,
        change: impl FnOnce(&mut BackupState),
    ) -> Result<(), String> {
        let path = runtime_file(&directory.application, "copies.lock")?;
        let _lock = lock_waiting(&path, || ()).map_err(io_error("lock", &path))?;
        let mut state = BackupState::load(directory);
        change(&mut state);
        let mut catalog = BackupCatalog {
            backups: std::mem::take(&mut state.backups),
            ..BackupCatalog::default()
        };
        state.mark_verified(&mut catalog);
        let records = CopyRecords {
            destinations: state.destinations,
            backups: catalog.backups,
        };
        let json = serde_json::json!(records).to_string();
        write_in_memory(directory, COPIES_FILE, &json)?;
        // A full disk must not stop the uploads.
        if let Err(reason) = write_on_disk(directory, COPIES_FILE, &json) {
            common::report!("warning: {reason}");
        }
        Ok(())
    }

    pub fn has_open_request(&self, status: &DataStatus) -> bool {
        let answered = self.requested_snapshot.as_ref().map(|outcome| &outcome.id);
        status
            .snapshot_request
            .as_ref()
            .is_some_and(|request| Some(&request.id) != answered)
    }

    pub fn needs_snapshot(&self, status: &DataStatus, now: UnixTime) -> bool {
        // Repeated gaps must not freeze the services all the time.
        let needs_base = |backup: &VolumeBackup| {
            self.log.needs_base_after(backup)
                && has_elapsed(backup.time, retry_delay(self.early_snapshots), now)
        };
        self.is_snapshot_outdated(status, now) || self.snapshot.as_ref().is_some_and(needs_base)
    }

    pub fn is_snapshot_outdated(&self, status: &DataStatus, now: UnixTime) -> bool {
        self.snapshot.as_ref().is_none_or(|backup| {
            backup.generation != status.generation || has_elapsed(backup.time, status.backup.interval(), now)
        })
    }

    /// Returns the last backup and the destinations that have it, if any has.
    pub fn stored_backup(&self) -> Option<(&VolumeBackup, Vec<&str>)> {
        let backup = self.snapshot.as_ref()?;
        let stored = self.backups.iter().find(|stored| stored.id == backup.id)?;
        Some((backup, stored.places()))
    }

    /// Returns whether the newest stored backup belongs to the `current` release.
    pub fn has_stored_release(&self, current: &DataStatus) -> bool {
        self.backups
            .first()
            .is_some_and(|backup| backup.belongs_to(current))
    }

    /// Returns the backup that exists only in the snapshot directory.
    pub fn unstored_backup(&self) -> Option<&VolumeBackup> {
        self.snapshot.as_ref().filter(|_| self.stored_backup().is_none())
    }

    /// The snapshot from before a release may be the only copy of the data that the release has destroyed.
    pub fn has_irreplaceable_snapshot(&self, directory: &DataDirectory) -> bool {
        self.unstored_backup()
            .is_some_and(|backup| backup.reason.precedes_change())
            && directory.snapshot_dir().exists()
    }

    /// With `backup: off`, the snapshot of a manual backup must still outlast the start of its upload.
    pub fn needs_snapshot_dir(&self, directory: &DataDirectory, now: UnixTime) -> bool {
        let is_new = |backup: &VolumeBackup| !has_elapsed(backup.time, UPLOAD_START_TIMEOUT, now);
        self.has_irreplaceable_snapshot(directory) || self.unstored_backup().is_some_and(is_new)
    }

    /// A snapshot that exceeds `max-pause` freezes the services in vain, so it backs off up to the whole interval.
    pub fn is_snapshot_due(&self, status: &DataStatus, now: UnixTime) -> bool {
        let delay = retry_delay(self.failures).min(status.backup.interval());
        self.needs_snapshot(status, now)
            && (self.snapshot_error.is_none() || has_elapsed(self.attempted_at, delay, now))
    }

    pub fn mark_verified(&self, catalog: &mut BackupCatalog) {
        for backup in &mut catalog.backups {
            let states = backup
                .copies
                .keys()
                .filter_map(|name| self.destinations.get(name));
            let checks = states
                .filter(|state| state.check_error.is_none())
                .filter_map(|state| state.checked_at);
            backup.verified_at = checks.max().filter(|time| *time >= backup.time);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_backup_is_due_after_its_interval_a_clock_jump_a_new_generation_or_a_retry_delay() {
        let (time, status) = (UnixTime::from_secs(10_000), DataStatus::default());
        let mut state = BackupState {
            snapshot: Some(VolumeBackup {
                time,
                ..VolumeBackup::default()
            }),
            attempted_at: time,
            ..BackupState::default()
        };
        let due = |state: &BackupState| {
            [1, 10_029, 10_030, 13_600].map(|secs| state.is_snapshot_due(&status, UnixTime::from_secs(secs)))
        };
        assert_eq!(due(&state), [true, false, false, true]);
        assert!(state.is_snapshot_due(
            &DataStatus {
                generation: 1,
                ..DataStatus::default()
            },
            time
        ));
        (state.snapshot, state.snapshot_error) = (None, Some(String::new()));
        state.failures = 2;
        assert_eq!(due(&state), [true, false, true, true]);
    }
}
