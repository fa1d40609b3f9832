//! Detects that the data node was reset to an old disk image, together with the cluster's records.
//!
//! Only one node takes the backups of a generation, and it records each ID before the snapshot. A later backup that is
//! not in this record therefore has writes that the disk has lost. Comparing times would not be enough, because the old
//! disk keeps taking snapshots while the off-site storage is unreachable.
//!
//! An image from before the generation's first snapshot is not detected in this way.

use std::collections::BTreeSet;

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;
use verwalter_model::application::data::{DataStatus, old_disk_error};
use verwalter_model::distribution::accept::DiskSpaceReserve;

use super::catalog::VolumeBackup;
use super::destination::ApplicationCopies;
use super::reason::BackupReason;
use super::records::DestinationState;
use super::settings::{BackupSettings, OFF_SITE};
use super::state::BackupState;
use crate::host::data_directory::DataDirectory;

/// With hourly backups, a reset is still detected after the storage was unreachable for 20 days.
const MAX_SNAPSHOTS: usize = 500;

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SnapshotLineage {
    generation: u64,
    /// `snapshots` has every backup that this disk has taken after this time.
    since: UnixTime,
    /// The start and the ID of each attempt.
    snapshots: BTreeSet<(UnixTime, String)>,
}

impl BackupState {
    /// The state must be saved before the snapshot `id` can reach a repository.
    pub(super) fn add_to_lineage(&mut self, id: &str, generation: u64, now: UnixTime) {
        self.lineage.take_if(|lineage| lineage.generation != generation);
        let known = self.snapshot.iter().chain(&self.backups);
        let misdated = known.filter(|backup| backup.time > now);
        let lineage = self.lineage.get_or_insert_with(|| SnapshotLineage {
            generation,
            since: now,
            snapshots: misdated.map(|backup| (backup.time, backup.id.clone())).collect(),
        });
        lineage.snapshots.insert((now, id.into()));
        if lineage.snapshots.len() > MAX_SNAPSHOTS {
            // The dropped snapshot was complete before the next one started.
            lineage.snapshots.pop_first();
            let oldest = lineage.snapshots.first().map_or(now, |(time, _)| *time);
            lineage.since = lineage.since.max(oldest);
        }
    }

    /// Replicated services have no checkpoint, because they catch up by themselves.
    fn current_lineage(&self, status: &DataStatus) -> Option<&SnapshotLineage> {
        let lineage = self.lineage.as_ref();
        lineage.filter(|lineage| lineage.generation == status.generation && status.checkpoint.is_some())
    }

    /// Returns the latest backup that has newer data than this disk, among the recorded ones and `listed`.
    pub fn newer_backup<'a>(
        &'a self,
        status: &DataStatus,
        listed: &'a [VolumeBackup],
    ) -> Option<&'a VolumeBackup> {
        let lineage = self.current_lineage(status)?;
        let is_newer = |backup: &&VolumeBackup| {
            backup.generation >= lineage.generation
                && backup.time > lineage.since
                && backup.reason != BackupReason::BeforeRestore
                && !lineage.snapshots.iter().any(|(_, id)| *id == backup.id)
        };
        let newer = self.backups.iter().chain(listed).filter(is_newer);
        newer.max_by_key(|backup| backup.recency())
    }

    /// Returns the record of the off-site storage, if that storage may have a newer backup that is not recorded.
    fn unlisted_storage(&self, status: &DataStatus) -> Option<&DestinationState> {
        let record = self.current_lineage(status).and(self.destinations.get(OFF_SITE));
        record.filter(|record| record.listing.is_none())
    }

    /// After a boot, scheduled snapshots wait for one attempt to read the off-site storage, which may show an old disk.
    pub(super) fn awaits_comparison(&self, status: &DataStatus) -> bool {
        self.unlisted_storage(status)
            .is_some_and(|record| record.list_failures.error.is_none())
    }
}

/// Fails if the leader's checkpoint or a recorded backup is newer than the data.
pub fn require_current_disk(directory: &DataDirectory, status: &DataStatus) -> Result<(), String> {
    directory.require_checkpoint(status.checkpoint, &status.node)?;
    match BackupState::load(directory).newer_backup(status, &[]) {
        Some(_) => Err(old_disk_error(&directory.application, &status.node)),
        None => Ok(()),
    }
}

/// Returns whether this node has an old image of the application's data. Reads the off-site storage if necessary.
pub fn is_old_image(directory: &DataDirectory, status: &DataStatus) -> Result<bool, String> {
    // The records beside an outdated copy of the volumes must not replace those of the unmounted disk.
    let has_checkpoint = directory.checkpoint() >= status.checkpoint;
    let settings = BackupSettings::load()?;
    let copies = ApplicationCopies::new(directory, status, &settings, DiskSpaceReserve::Size(0));
    if has_checkpoint && copies.load().unlisted_storage(status).is_some() {
        copies.require_listing(OFF_SITE)?;
    }
    Ok(copies.load().newer_backup(status, &[]).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn backup(secs: u64, generation: u64) -> VolumeBackup {
        VolumeBackup {
            id: secs.to_string(),
            time: UnixTime::from_millis(secs * 1000 + 1),
            generation,
            ..VolumeBackup::default()
        }
    }

    fn take_snapshots(state: &mut BackupState, times: impl IntoIterator<Item = u64>) {
        for secs in times {
            state.add_to_lineage(&secs.to_string(), 1, UnixTime::from_secs(secs));
            state.backups.push(backup(secs, 1));
        }
    }

    fn newer(state: &BackupState, generation: u64, listed: &[VolumeBackup]) -> Option<String> {
        let status = DataStatus {
            generation,
            checkpoint: Some(UnixTime::default()),
            ..DataStatus::default()
        };
        state
            .newer_backup(&status, listed)
            .map(|backup| backup.id.clone())
    }

    #[test]
    fn later_snapshots_of_an_old_disk_do_not_hide_a_newer_backup() {
        let mut state = BackupState::default();
        take_snapshots(&mut state, [10, 40, 50]);
        let listed = [backup(20, 1), backup(30, 2)];
        assert_eq!(newer(&state, 1, &listed[..1]).as_deref(), Some("20"));
        assert_eq!(newer(&state, 1, &listed).as_deref(), Some("30"));
        assert_eq!(newer(&state, 3, &listed), None);
    }

    #[test]
    fn clock_jumps_superseded_nodes_and_earlier_applications_raise_no_alarm() {
        let mut state = BackupState::default();
        state.backups.extend([backup(5, 1), backup(9000, 1)]);
        take_snapshots(&mut state, [10, 8000, 2]);
        assert_eq!(newer(&state, 1, &[backup(15, 0), backup(7, 4)]), None);
        take_snapshots(&mut state, 20..2000);
        assert_eq!(newer(&state, 1, &[]), None);
        assert!(newer(&state, 1, &[backup(2001, 1)]).is_some());
    }
}
