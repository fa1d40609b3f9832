//! Lists backups, and unpacks one for a restore, a recovery or a workstation.

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use common::cli::output::print_line;
use common::cli::units;
use common::lithos_config::ids::IdMappingConfig;
use common::lithos_config::images::SandboxImageConfig;
use sys::at;
use sys::fs::{walk, DirWalkEvent, FileKind};
use sys::path::ConfinedRootDir;
use sys::time::UnixTime;
use verwalter_model::application::data::{DataOperationKind, DataStatus};
use verwalter_model::failure::{CommandFailure, CommandResult};
use verwalter_model::ssh::requests::RestoreRequest;

use super::session::{progress, DataSession};
use super::staging::{new_token, require_no_mounts, sealed_name, StagingDirectory};
use super::switch::DataSwitch;
use crate::backups::catalog::{BackupCatalog, VolumeBackup};
use crate::backups::child::WatchedChild;
use crate::backups::repository::ResticRepository;
use crate::backups::settings::BackupSettings;
use crate::backups::state::BackupState;
use crate::backups::worker::lock_versions;
use crate::host::data_directory::{self, io_error, PREVIOUS};

/// Returns the catalog of `application` and its repositories, with this node's own first.
fn read_catalog(
    session: &DataSession,
    application: &str,
    unreachable: &[String],
) -> Result<(BackupCatalog, Vec<ResticRepository>), String> {
    let mut repositories = ResticRepository::all(&BackupSettings::load()?, application);
    repositories.retain(|repository| !unreachable.contains(&repository.destination));
    repositories.sort_by_key(|repository| repository.destination != session.node);
    let generation = session.status()?.data.map(|data| data.generation);
    let catalog = BackupCatalog::read(
        &repositories,
        generation,
        &mut progress(|| "reading the repositories".into()),
    );
    Ok((catalog, repositories))
}

/// Returns each repository that has `backup`, with the ID of its snapshot.
fn copies<'a>(
    backup: &'a VolumeBackup,
    repositories: &'a [ResticRepository],
) -> impl Iterator<Item = (&'a ResticRepository, &'a String)> {
    repositories
        .iter()
        .filter_map(|repository| Some((repository, backup.copies.get(&repository.destination)?)))
}

pub fn list(session: &DataSession, unreachable: &[String]) -> CommandResult {
    let (mut catalog, _) = read_catalog(session, &session.directory.application, unreachable)?;
    BackupState::load(&session.directory).mark_verified(&mut catalog);
    print_line(&serde_json::json!(catalog).to_string());
    Ok(())
}

/// Writes a tar archive to standard output.
pub fn dump(session: &DataSession, id: &str, unreachable: &[String]) -> CommandResult {
    let application = &session.directory.application;
    let (catalog, repositories) = read_catalog(session, application, unreachable)?;
    let state = BackupState::load(&session.directory);
    let is_damaged = |name| {
        state
            .destinations
            .get(name)
            .is_some_and(|state| state.check_error.is_some())
    };
    let copy = copies(catalog.find(application, Some(id))?, &repositories)
        .min_by_key(|(repository, _)| is_damaged(&repository.destination));
    let (repository, snapshot) = copy.ok_or("the backup has no copy")?;
    match repository
        .command(&["--no-lock", "--quiet", "dump", snapshot, "/"])
        .status()
    {
        Ok(status) if status.success() => Ok(()),
        _ => Err(
            CommandFailure::new(format!("cannot read backup {id} from {}", repository.destination))
                .with_next_step(format!("run `vagga --on {application} _backup --check`")),
        ),
    }
}

pub fn restore(session: &DataSession, request: &RestoreRequest, unreachable: &[String]) -> CommandResult {
    let application = &session.directory.application;
    let _versions = lock_versions(application)?;
    let (kind, current) = if request.is_recovery {
        (
            DataOperationKind::Recovery,
            session.status()?.data.unwrap_or_default(),
        )
    } else {
        (DataOperationKind::Restore, session.own_data()?)
    };
    let (catalog, repositories) = read_catalog(session, &request.source, unreachable)?;
    let backup = catalog.find(&request.source, Some(&request.id))?;
    if backup.architecture != std::env::consts::ARCH {
        return Err(CommandFailure::new(format!(
            "backup {} was taken on {}, and database files depend on the architecture",
            backup.id, backup.architecture
        ))
        .with_next_step("restore it on such a server"));
    }
    require_volumes(&current, &backup.volumes, request.allows_empty_volumes)?;
    if request.is_recovery && unreachable.contains(&current.node) {
        // The owner has confirmed that the node is off, so its jobs and singleton services may run elsewhere.
        session.send_action("off", "host", &current.node)?;
    }
    let token = new_token()?;
    let staging = StagingDirectory::new(&session.directory, &token)?;
    let mut switch = DataSwitch::new(session, kind, &session.node, sealed_name(&token), &current)?;
    // A rebuilt cluster has forgotten the generation, which must exceed that of every backup.
    let generations = catalog
        .backups
        .iter()
        .filter(|_| request.source == *application)
        .map(|backup| backup.generation + 1);
    switch.operation.generation = generations.fold(switch.operation.generation, u64::max);
    let result = unpack(session, backup, &repositories, &staging).and_then(|()| switch.run(|_| Ok(())));
    if !switch.may_be_committed {
        staging.discard();
    }
    result?;
    if request.is_recovery {
        remove_locks(&current.node, &catalog, &repositories)?;
    }
    switch.wait_until_serving()
}

/// The lost node may have died with a lock, which would block the next backups for 30 minutes.
fn remove_locks(
    lost_node: &str,
    catalog: &BackupCatalog,
    repositories: &[ResticRepository],
) -> Result<(), String> {
    let destinations = BackupSettings::load()?.destinations(lost_node);
    let was_used = |name: &String| {
        destinations.contains(name)
            && catalog
                .backups
                .iter()
                .any(|backup| backup.copies.contains_key(name))
    };
    for repository in repositories
        .iter()
        .filter(|repository| was_used(&repository.destination))
    {
        if let Err(reason) = repository.query(&["unlock", "--remove-all"]) {
            common::report!(
                "warning: cannot unlock the repository on {}: {reason}",
                repository.destination
            );
        }
    }
    Ok(())
}

/// Exchanges the data directory with the one that the last restore, or that of `generation`, has replaced.
pub fn undo(session: &DataSession, generation: Option<u64>, allows_empty_volumes: bool) -> CommandResult {
    let (directory, current) = (&session.directory, session.own_data()?);
    let _versions = lock_versions(&directory.application)?;
    // An expired directory may be partly deleted.
    let expired = directory.expired_versions(UnixTime::now());
    let is_usable = |name: &String| {
        name.ends_with(&format!("-{}", generation.unwrap_or(current.generation)))
            && !expired.contains(&directory.work_dir.join(name))
    };
    let name = directory
        .versions(PREVIOUS)
        .into_iter()
        .rfind(is_usable)
        .ok_or_else(|| {
            format!(
                "there is no such restore in the last 7 days; `vagga --on {} _backups` lists the backups",
                directory.application
            )
        })?;
    require_no_mounts(directory)?;
    require_volumes(
        &current,
        &data_directory::volumes(&directory.version(&name)?),
        allows_empty_volumes,
    )?;
    let mut switch = DataSwitch::new(session, DataOperationKind::Restore, &session.node, name, &current)?;
    switch.run(|_| Ok(()))?;
    switch.wait_until_serving()
}

fn require_volumes(
    current: &DataStatus,
    restored: &BTreeSet<String>,
    allows_empty: bool,
) -> Result<(), String> {
    match current.volumes.difference(restored).next().filter(|_| !allows_empty) {
        Some(volume) => Err(format!("the restored data would lack the volume {volume}; choose another backup, or pass --allow-empty-volumes")),
        None => Ok(()),
    }
}

/// Fills and seals `staging` from the first copy that is intact.
fn unpack(
    session: &DataSession,
    backup: &VolumeBackup,
    repositories: &[ResticRepository],
    staging: &StagingDirectory,
) -> Result<(), String> {
    for (repository, snapshot) in copies(backup, repositories) {
        staging.create(backup.bytes, session.reserve)?;
        let (name, total) = (&repository.destination, units::size(backup.bytes));
        common::report!("unpacking {total} from {name}");
        let usable = || staging.require_space(0, session.reserve);
        let before = usable()?;
        let mut progress = progress(|| {
            format!(
                "unpacked about {} of {total}",
                units::size(
                    before
                        .saturating_sub(usable().unwrap_or(before))
                        .min(backup.bytes)
                )
            )
        });
        let mut restic = repository.command(&["--no-lock", "restore", snapshot, "--target"]);
        let output = WatchedChild::spawn(restic.arg(&staging.partial))?
            .finish(&mut || usable().and_then(|_| progress()))?;
        match output.into_result() {
            Ok(_) => {
                shift_ids(&staging.partial, backup, &session.directory.id_maps()?)
                    .map_err(io_error("change the owners in", &staging.partial))?;
                return staging.seal();
            }
            Err(reason) => common::report!("warning: cannot unpack the copy on {name}: {reason}"),
        }
    }
    Err(format!(
        "no copy of backup {} is readable, so nothing was changed; choose another backup",
        backup.id
    ))
}

/// Gives each file the host IDs that mean the same container IDs in the `target` sandbox.
fn shift_ids(dir: &Path, backup: &VolumeBackup, target: &SandboxImageConfig) -> io::Result<()> {
    if (&backup.uid_map, &backup.gid_map) == (&target.uid_map, &target.gid_map) {
        return Ok(());
    }
    let mut linked = BTreeSet::new();
    walk(&ConfinedRootDir::open(dir)?, &mut |entry| {
        let stat = &entry.stat;
        let is_repeated = entry.event == DirWalkEvent::LeaveDir || stat.nlink > 1 && !linked.insert(stat.ino);
        if is_repeated || entry.path.as_os_str().is_empty() {
            return Ok(());
        }
        let (uid, gid) = (
            shift(stat.uid, &backup.uid_map, &target.uid_map)?,
            shift(stat.gid, &backup.gid_map, &target.gid_map)?,
        );
        at::chown(entry.dir, entry.name, Some(uid), Some(gid))?;
        // chown clears the set-user-ID and set-group-ID bits.
        if stat.kind() == FileKind::File && stat.permissions() & 0o6000 != 0 {
            at::chmod(entry.dir, entry.name, stat.permissions())?;
        }
        Ok(())
    })
}

/// An ID that did not belong to the containers stays. An empty map means that the sandbox has no user namespace.
fn shift(id: u32, from: &[IdMappingConfig], to: &[IdMappingConfig]) -> io::Result<u32> {
    let inside = match from.iter().find(|range| range.contains_outside(id)) {
        Some(range) => range.inside.saturating_add(id - range.outside),
        None if from.is_empty() => id,
        None => return Ok(id),
    };
    let shifted = to
        .iter()
        .find_map(|range| range.to_outside(inside))
        .or(to.is_empty().then_some(inside));
    shifted.ok_or_else(|| io::Error::other(format!("the sandbox does not map the ID {inside}")))
}
