//! Lends the mirror's space to a restore on a small disk.
//!
//! Afterwards, the disk has no room for both the replaced data and a new mirror. The replaced data therefore becomes
//! the mirror. Like the snapshot before a release, it is stored as a backup before the next snapshot overwrites it.

use std::fs::{self, File};
use std::os::fd::AsFd;
use std::time::Duration;

use common::cli::output::print_line;
use sys::deadline;
use sys::fs::{btrfs, remove_tree};
use sys::time::UnixTime;
use verwalter_model::application::data::DataStatus;

use super::staging::flush;
use crate::backups::catalog::VolumeBackup;
use crate::backups::layout::BackupLayout;
use crate::backups::lock::BackupLock;
use crate::backups::reason::BackupReason;
use crate::backups::run::random_id;
use crate::backups::state::BackupState;
use crate::host::data_directory::{self, DataDirectory, PREVIOUS, io_error};
use crate::progress::begin_phase;

const ACTIVATION_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(150);

/// No backup runs while this value exists.
pub struct MirrorSpace<'a> {
    directory: &'a DataDirectory,
    _lock: BackupLock,
}

impl<'a> MirrorSpace<'a> {
    /// Deletes the mirror if that frees more than `missing_bytes` and loses no backup.
    pub fn reclaim(
        directory: &'a DataDirectory,
        missing_bytes: u64,
    ) -> Result<Option<MirrorSpace<'a>>, String> {
        let lock = BackupLock::acquire(&directory.application)?;
        let (state, mirror) = (
            BackupState::load(directory),
            directory.snapshot_dir().join("data"),
        );
        // A btrfs snapshot shares its blocks with the volumes.
        let is_mirror = File::open(&mirror)
            .and_then(|dir| btrfs::is_subvolume(dir.as_fd()))
            .is_ok_and(|is_subvolume| !is_subvolume);
        if !is_mirror {
            return Ok(None);
        } else if state.unstored_backup().is_some_and(VolumeBackup::is_requested) {
            common::report!(
                "warning: the mirror's space is not available, because its backup is not stored yet; store it with `vagga backup --on {}`",
                directory.application
            );
            return Ok(None);
        }
        let layout = BackupLayout::measure(&mirror).map_err(io_error("read", &mirror))?;
        if layout.total(|_| true).bytes <= missing_bytes {
            return Ok(None);
        }
        begin_phase("deleting the mirror of the volumes to make room");
        set_snapshot(directory, None)?;
        for path in [directory.snapshot_dir().join("complete"), mirror] {
            remove_tree(&path).map_err(io_error("remove", &path))?;
        }
        Ok(Some(MirrorSpace {
            directory,
            _lock: lock,
        }))
    }

    /// Turns the data that the restore of `generation` has replaced into the snapshot of a new backup. `replaced` is
    /// the status from before that restore. Returns `false` if the data stays where it is.
    pub fn store_replaced_data(self, replaced: &DataStatus, generation: u64) -> bool {
        let backup = self.make_snapshot(replaced, generation).unwrap_or_else(|reason| {
            common::report!("warning: the replaced data may leave no room for the next backup: {reason}");
            None
        });
        let Some(backup) = backup else { return false };
        let options = String::from_iter(backup.volumes.iter().map(|name| format!(" --volume {name}")));
        let options = if backup.volumes.is_superset(&replaced.volumes) {
            ""
        } else {
            &options
        };
        print_line(&format!(
            "the disk has no room for the replaced data, so it becomes backup {0}; to get it back, run: vagga restore --on {1} {0}{options}",
            backup.id, self.directory.application
        ));
        true
    }

    fn make_snapshot(&self, replaced: &DataStatus, generation: u64) -> Result<Option<VolumeBackup>, String> {
        let directory = self.directory;
        let time = UnixTime::now();
        let is_active = || data_directory::generation(&directory.path) == generation;
        if !deadline::wait_until(ACTIVATION_TIMEOUT, POLL_INTERVAL, is_active) {
            return Err("the node has not activated the restored data yet".into());
        }
        let suffix = format!("-{generation}");
        let Some(name) = directory
            .versions(PREVIOUS)
            .into_iter()
            .rfind(|name| name.ends_with(&suffix))
        else {
            return Ok(None);
        };
        let (previous, ids) = (directory.version(&name)?, directory.id_maps()?);
        let layout = BackupLayout::measure(&previous).map_err(io_error("read", &previous))?;
        let backup = VolumeBackup {
            id: random_id()?,
            time,
            reason: BackupReason::BeforeRestore,
            bytes: layout.total(|_| true).restore_bytes,
            generation: replaced.generation,
            release: replaced.release.clone(),
            commit: replaced.commit.clone(),
            data_stores: replaced.data_stores.clone(),
            architecture: std::env::consts::ARCH.into(),
            volumes: data_directory::volumes(&previous),
            uid_map: ids.uid_map,
            gid_map: ids.gid_map,
            layout,
            ..VolumeBackup::default()
        };
        let mirror = directory.snapshot_dir().join("data");
        fs::rename(&previous, &mirror).map_err(io_error("rename", &previous))?;
        let recorded = flush(&mirror).and_then(|()| set_snapshot(directory, Some(backup.clone())));
        if recorded.is_err() {
            // The next snapshot would overwrite the data.
            directory.rename(&mirror, &previous)?;
        }
        recorded.map(|()| Some(backup))
    }
}

fn set_snapshot(directory: &DataDirectory, backup: Option<VolumeBackup>) -> Result<(), String> {
    let mut state = BackupState::load(directory);
    state.snapshot = backup;
    state.save(directory)
}
