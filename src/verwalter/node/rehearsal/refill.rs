//! Gives a copy its parent's latest backup, and the release of that backup.
//!
//! A refill is a restore that erases the old data first, so that the disk never holds both. After an interruption, the
//! copy has either no data, and stays stopped, or all of the new data.

use std::time::Duration;

use common::cli::units;
use sys::fs::{btrfs, supports_reflink};
use sys::host_program;
use verwalter_model::application::data::{DataOperationKind, DataRelease, ReleaseChoice, RestoreDetails};
use verwalter_model::application::health::ServiceState;
use verwalter_model::application::status::ApplicationStatus;

use super::capacity;
use crate::backups::catalog::VolumeBackup;
use crate::backups::child::{self, ProgressCheck};
use crate::backups::lock::BackupLock;
use crate::backups::repository::ResticRepository;
use crate::backups::state::BackupState;
use crate::backups::worker::lock_versions;
use crate::data_operations::restore::read_catalog;
use crate::data_operations::session::{DataSession, progress};
use crate::data_operations::staging::{StagingDirectory, new_token, require_no_mounts, sealed_name};
use crate::data_operations::switch::DataSwitch;
use crate::data_operations::unpack::{shift_ids, unpack};
use crate::host::data_directory::{DataDirectory, PARTIAL, PREVIOUS, STAGED, io_error};
use crate::progress::begin_phase;

const START_TIMEOUT: Duration = Duration::from_secs(600);

enum RefillSource {
    /// The parent has no volumes.
    Nothing,
    /// The snapshot directory of the parent, whose data node is this one.
    Mirror(DataDirectory, Box<VolumeBackup>),
    Repositories(Vec<ResticRepository>, Box<VolumeBackup>),
}

/// Returns the name that the parent's release has in the copy.
pub fn run(session: &DataSession, parent: &str, unreachable: &[String]) -> Result<String, String> {
    let (directory, current) = (&session.directory, session.own_data()?);
    let _versions = lock_versions(&directory.application)?;
    let parent_session = session.for_application(parent)?;
    let source = RefillSource::find(&parent_session, unreachable)?;
    require_no_mounts(directory)?;
    directory.record_copied_backup(directory.copied_backup().as_ref())?;
    capacity::require_memory(session, parent)?;
    capacity::require_disk_space(session, source.needed_bytes(directory))?;
    let original = match source.backup().filter(|backup| !backup.release.is_empty()) {
        Some(backup) => backup.data_release(),
        None => running_release(&parent_session)?,
    };

    let token = new_token()?;
    let staging = StagingDirectory::new(directory, &token)?;
    let mut switch = DataSwitch::new(
        session,
        DataOperationKind::Restore,
        &session.node,
        sealed_name(&token),
        &current,
    )?;
    switch.operation.restore = RestoreDetails {
        release: session.inherit_release(&original)?,
        choice: ReleaseChoice {
            with_release: true,
            ..ReleaseChoice::default()
        },
        has_all_volumes: true,
        ..RestoreDetails::default()
    };
    sys::inheritance::lower_priority();
    let result = switch.run(|check| {
        directory.discard_copied_volumes()?;
        delete_old_versions(directory, check)?;
        source.write_to(session, &staging, check)?;
        directory.end_eviction()?;
        directory.record_copied_backup(source.backup().map(VolumeBackup::summary).as_ref())
    });
    if !switch.may_be_committed {
        staging.discard();
    }
    result.map_err(|reason| format!("cannot fill {}: {reason}", directory.application))?;
    begin_phase(format!("starting {parent} {} on that data", original.version));
    wait_for_services(&switch)?;
    Ok(switch.operation.restore.release.version.clone())
}

fn running_release(parent: &DataSession) -> Result<DataRelease, String> {
    let name = &parent.directory.application;
    let version = parent.running_version()?;
    Ok(DataRelease {
        version: version
            .ok_or_else(|| format!("{name} has no release to copy; run `vagga deploy --on {name}` first"))?,
        ..DataRelease::default()
    })
}

/// A child process deletes the files, so that this one can renew the operation's lease.
fn delete_old_versions(directory: &DataDirectory, check: ProgressCheck) -> Result<(), String> {
    let names = [PARTIAL, STAGED, PREVIOUS]
        .map(|kind| directory.versions(kind))
        .concat();
    let paths = names.iter().map(|name| directory.work_dir.join(name));
    child::run(host_program::command("rm").args(["-rf", "--"]).args(paths), check).map(drop)
}

/// A service may fail because of the seal, which the checkout's own settings can still avoid.
fn wait_for_services(switch: &DataSwitch) -> Result<(), String> {
    let has_settled = |status: &ApplicationStatus| {
        let mut services = status.services.values();
        status
            .data_outcome
            .as_ref()
            .is_some_and(|outcome| outcome.is_serving)
            || services.clone().any(|service| service.failing > 0)
                && services.all(|service| service.failing > 0 || service.state == ServiceState::Healthy)
    };
    let mut check = progress(|| "waiting for the services to become ready".into());
    switch.wait(START_TIMEOUT, &mut check, has_settled).map(drop)
}

impl RefillSource {
    fn find(parent: &DataSession, unreachable: &[String]) -> Result<RefillSource, String> {
        let name = &parent.directory.application;
        let Some(data) = parent.status()?.data else {
            return Ok(RefillSource::Nothing);
        };
        if parent.own_data().is_ok() {
            // The record is empty while a snapshot is being taken.
            let _lock = BackupLock::acquire_shared(name, &mut progress(|| "waiting for a backup".into()))?;
            let snapshot = BackupState::load(&parent.directory).snapshot;
            if let Some(backup) = snapshot.filter(|backup| backup.generation == data.generation) {
                return Ok(RefillSource::Mirror(parent.directory.clone(), backup.into()));
            }
        }
        let (catalog, repositories) = read_catalog(parent, name, unreachable)?;
        let backup = catalog.find(name, None).map_err(|_| {
            format!("a copy gets the latest backup of {name}, which has none; take one with `vagga backup --on {name}`")
        })?;
        Ok(RefillSource::Repositories(repositories, backup.clone().into()))
    }

    fn backup(&self) -> Option<&VolumeBackup> {
        match self {
            RefillSource::Nothing => None,
            RefillSource::Mirror(_, backup) | RefillSource::Repositories(_, backup) => Some(backup),
        }
    }

    fn needed_bytes(&self, target: &DataDirectory) -> u64 {
        match self {
            RefillSource::Mirror(parent, _) if shares_blocks(parent, target) => 0,
            _ => self.backup().map_or(0, |backup| backup.bytes),
        }
    }

    fn write_to(
        &self,
        session: &DataSession,
        staging: &StagingDirectory,
        check: ProgressCheck,
    ) -> Result<(), String> {
        let directory = &session.directory;
        let mut check = || match directory.space_for_copies(session.reserve)? {
            ..0 => Err("production needs the remaining disk space; free some, or enlarge the disk".into()),
            _ => check(),
        };
        if let RefillSource::Repositories(repositories, backup) = self {
            return unpack(
                session,
                backup,
                &backup.volumes,
                repositories,
                staging,
                &mut check,
                |_| Ok(()),
            )
            .map(drop);
        }
        btrfs::create_directory(&staging.partial).map_err(io_error("create", &staging.partial))?;
        if let RefillSource::Mirror(parent, backup) = self {
            let (name, size) = (&parent.application, units::size(backup.bytes));
            begin_phase(format!("copying {size} from backup {} of {name}", backup.id));
            copy_mirror(parent, backup, staging, &mut check)?;
            shift_ids(&staging.partial, backup, &directory.id_maps()?)
                .map_err(io_error("change the owners in", &staging.partial))?;
        }
        // A flush would compete with production's writes, and the next refill repairs the damage of a power cut.
        staging.seal_without_flush()
    }
}

fn shares_blocks(parent: &DataDirectory, target: &DataDirectory) -> bool {
    let dir = sys::path::ConfinedRootDir::open(&target.work_dir);
    parent.work_dir.parent() == target.work_dir.parent() && dir.is_ok_and(|dir| supports_reflink(&dir))
}

/// Production's next snapshot takes precedence, because a release may be waiting for it.
fn copy_mirror(
    parent: &DataDirectory,
    backup: &VolumeBackup,
    staging: &StagingDirectory,
    check: ProgressCheck,
) -> Result<(), String> {
    let lock = BackupLock::acquire_shared(&parent.application, check)?;
    let superseded = || format!("{} has begun a new backup; deploy again", parent.application);
    if BackupState::load(parent)
        .snapshot
        .is_none_or(|snapshot| snapshot.id != backup.id)
    {
        return Err(superseded());
    }
    let mut check = || {
        if lock.has_waiters() {
            Err(superseded())
        } else {
            check()
        }
    };
    for volume in &backup.volumes {
        let mut copy = host_program::command("cp");
        copy.args(["--archive", "--reflink=auto", "--target-directory"])
            .args([&staging.partial, &parent.snapshot_dir().join("data").join(volume)]);
        child::run(&mut copy, &mut check)?;
    }
    Ok(())
}
