//! The data node's record of an application's backups, from which it decides when the next one is due.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::ops::RangeInclusive;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::time::Duration;

use serde_derive::{Deserialize, Serialize};
use sys::fs::replace;
use sys::time::UnixTime;
use verwalter_model::application::data::{DataOutcome, DataReport, DataStatus};

use super::catalog::{BackupCatalog, VolumeBackup, BEFORE_JOB};
use super::settings::BackupSettings;
use crate::host::data_directory::{io_error, DataDirectory};

/// This directory is in memory, so that a full disk can be reported.
const RUNTIME_DIR: &str = "/run/verwalter-backup";
const STATE_FILE: &str = "backups.json";
const FIRST_RETRY_DELAY: Duration = Duration::from_secs(15);
const MAX_UPLOAD_RETRY_DELAY: Duration = Duration::from_secs(300);
/// A single failure, such as a reboot of a destination, needs no operator.
const FAILURES_BEFORE_ALERT: u32 = 2;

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
    /// The number of consecutive runs that have failed.
    pub failures: u32,
    pub maintained_at: UnixTime,
    pub destinations: BTreeMap<String, DestinationState>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DestinationState {
    identity: String,
    /// The time of the newest backup that the destination has.
    pub newest: Option<UnixTime>,
    pub unsettled_ctimes: Option<RangeInclusive<u64>>,
    /// The free space for which the next attempt waits, after an upload of this snapshot has filled the disk.
    pub needed_bytes: u64,
    pub upload_error: Option<String>,
    pub checked_at: Option<UnixTime>,
    /// The number of successful checks, which selects the part of the repository that the next one reads.
    pub checks: u32,
    pub check_error: Option<String>,
    pub prune_error: Option<String>,
}

/// Returns the path of one of the application's runtime files, and creates its directory.
pub fn runtime_file(application: &str, name: &str) -> Result<PathBuf, String> {
    let dir = runtime_dir(application);
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&dir)
        .map_err(io_error("create", &dir))?;
    Ok(dir.join(name))
}

fn runtime_dir(application: &str) -> PathBuf {
    [RUNTIME_DIR, application].iter().collect()
}

/// A start in the future comes from a clock jump, and must not suspend the backups.
pub fn has_elapsed(start: UnixTime, period: Duration, now: UnixTime) -> bool {
    now.duration_since(start).max(start.duration_since(now)) >= period
}

impl BackupState {
    fn paths(directory: &DataDirectory) -> [PathBuf; 2] {
        [
            runtime_dir(&directory.application).join(STATE_FILE),
            directory.work_dir.join(STATE_FILE),
        ]
    }

    /// A lost record only causes an early backup.
    pub fn load(directory: &DataDirectory) -> BackupState {
        let read = |path| serde_json::from_slice(&fs::read(path).ok()?).ok();
        BackupState::paths(directory)
            .into_iter()
            .find_map(read)
            .unwrap_or_default()
    }

    pub fn save(&self, directory: &DataDirectory) -> Result<(), String> {
        let json = serde_json::json!(self).to_string();
        let [in_memory, on_disk] = BackupState::paths(directory);
        replace(&in_memory, json.as_bytes(), 0o600).map_err(io_error("write", &in_memory))?;
        directory.create_work_dir()?;
        replace(&on_disk, json.as_bytes(), 0o600).map_err(io_error("write", &on_disk))
    }

    /// Returns whether a destination is new.
    pub fn set_destinations(&mut self, settings: &BackupSettings, data_node: &str) -> bool {
        let (mut previous, mut has_new) = (std::mem::take(&mut self.destinations), false);
        for name in settings.destinations(data_node) {
            let identity = settings.identity(&name);
            let known = previous.remove(&name).filter(|state| state.identity == identity);
            has_new |= known.is_none();
            self.destinations.insert(
                name,
                known.unwrap_or(DestinationState {
                    identity,
                    ..DestinationState::default()
                }),
            );
        }
        has_new
    }

    pub fn has_open_request(&self, status: &DataStatus) -> bool {
        let answered = self.requested_snapshot.as_ref().map(|outcome| &outcome.id);
        status
            .snapshot_request
            .as_ref()
            .is_some_and(|request| Some(&request.id) != answered)
    }

    pub fn needs_snapshot(&self, status: &DataStatus, now: UnixTime) -> bool {
        self.snapshot.as_ref().is_none_or(|backup| {
            backup.generation != status.generation || has_elapsed(backup.time, status.backup.interval(), now)
        })
    }

    /// Returns the destinations that lack the backup in the snapshot directory.
    pub fn outdated_destinations(&self) -> Vec<String> {
        let time = self.snapshot.as_ref().map(|backup| backup.time);
        let outdated = self
            .destinations
            .iter()
            .filter(|(_, state)| time.is_some() && state.newest != time);
        outdated.map(|(name, _)| name.clone()).collect()
    }

    /// Returns the last backup and the destinations that have it, if any has.
    pub fn stored_backup(&self) -> Option<(&VolumeBackup, Vec<&str>)> {
        let backup = self.snapshot.as_ref()?;
        let copies = self
            .destinations
            .iter()
            .filter(|(_, state)| state.newest == Some(backup.time));
        Some((backup, Vec::from_iter(copies.map(|(name, _)| &**name))))
            .filter(|(_, copies)| !copies.is_empty())
    }

    /// The snapshot from before a job may be the only copy of the data that the job has destroyed.
    pub fn has_irreplaceable_snapshot(&self, directory: &DataDirectory) -> bool {
        self.snapshot
            .as_ref()
            .is_some_and(|backup| backup.reason.starts_with(BEFORE_JOB))
            && self.stored_backup().is_none()
            && directory.snapshot_dir().exists()
    }

    pub fn is_due(&self, status: &DataStatus, now: UnixTime) -> bool {
        // A snapshot that exceeds `max-pause` freezes the services in vain, so it backs off further than an upload.
        let delay = FIRST_RETRY_DELAY * (1 << self.failures.saturating_sub(1).min(16));
        let has_waited = |limit| self.failures == 0 || has_elapsed(self.attempted_at, delay.min(limit), now);
        if self.needs_snapshot(status, now) {
            let limit = self
                .snapshot_error
                .as_ref()
                .map_or(FIRST_RETRY_DELAY * 4, |_| status.backup.interval());
            return has_waited(limit);
        }
        !self.outdated_destinations().is_empty() && has_waited(MAX_UPLOAD_RETRY_DELAY)
    }

    /// Returns the errors of the snapshot and the uploads.
    pub fn run_errors(&self) -> Vec<String> {
        let uploads = self
            .destinations
            .values()
            .filter_map(|state| state.upload_error.clone());
        self.snapshot_error.clone().into_iter().chain(uploads).collect()
    }

    pub fn repository_errors(&self) -> Vec<String> {
        self.destinations
            .values()
            .flat_map(|state| [&state.check_error, &state.prune_error])
            .flatten()
            .cloned()
            .collect()
    }

    pub fn add_to(&self, report: &mut DataReport) {
        report.requested_snapshot.clone_from(&self.requested_snapshot);
        report.copies.extend(
            self.destinations
                .iter()
                .filter_map(|(name, state)| Some((name.clone(), state.newest?))),
        );
        if self.failures >= FAILURES_BEFORE_ALERT {
            report.backup_errors = self.run_errors();
        }
        report.backup_errors.extend(self.repository_errors());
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
            [1, 10_029, 10_030, 13_600].map(|secs| state.is_due(&status, UnixTime::from_secs(secs)))
        };
        assert_eq!(due(&state), [true, false, false, true]);
        assert!(state.is_due(
            &DataStatus {
                generation: 1,
                ..DataStatus::default()
            },
            time
        ));
        state
            .destinations
            .insert("beta".into(), DestinationState::default());
        state.failures = 2;
        assert_eq!(due(&state), [true, false, true, true]);
    }
}
