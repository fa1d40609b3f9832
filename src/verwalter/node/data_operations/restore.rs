//! Lists backups, restores one, and undoes a restore.

use common::cli::output::print_line;
use sys::time::UnixTime;
use verwalter_model::application::data::{DataOperationKind, DataStatus, ReleaseChoice, RestoreDetails};
use verwalter_model::failure::{CommandFailure, CommandResult};
use verwalter_model::ssh::rehearsal::CopiedBackup;
use verwalter_model::ssh::requests::RestoreRequest;

use super::kept_volumes::VolumeSelection;
use super::log_replay::{StoredLog, wait_for_replay};
use super::session::{DataSession, progress};
use super::staging::{StagingDirectory, new_token, require_no_mounts, sealed_name};
use super::switch::DataSwitch;
use super::unpack::unpack;
use crate::backups::catalog::{BackupCatalog, VolumeBackup};
use crate::backups::repository::ResticRepository;
use crate::backups::restic_error::ResticError;
use crate::backups::settings::BackupSettings;
use crate::backups::state::BackupState;
use crate::backups::wal;
use crate::backups::worker::lock_versions;
use crate::host::data_directory::PREVIOUS;

/// Returns the catalog of `application` and its repositories, with this node's own first.
pub fn read_catalog(
    session: &DataSession,
    application: &str,
    unreachable: &[String],
) -> Result<(BackupCatalog, Vec<ResticRepository>), String> {
    let mut repositories = ResticRepository::all(&BackupSettings::load()?, application);
    repositories.retain(|repository| !unreachable.iter().any(|node| node == repository.place()));
    repositories.sort_by_key(|repository| repository.place() != session.node);
    let status = session.status()?.data;
    let generation = status.as_ref().map(|data| data.generation);
    let mut catalog = BackupCatalog::read(
        &repositories,
        generation,
        &mut progress(|| "reading the repositories".into()),
    );
    if let Some(status) = status.filter(|_| application == session.directory.application) {
        // An old disk image has an outdated generation, and may have taken later backups of its old data.
        let state = BackupState::load(&session.directory);
        if let Some(newer) = state.newer_backup(&status, &catalog.backups) {
            catalog.latest = Some(newer.id.clone());
        }
    }
    Ok((catalog, repositories))
}

/// Returns each repository that has `backup`, with the ID of its snapshot.
pub(super) fn copies<'a>(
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

/// On the data node, the listing covers the log up to `time`.
pub fn list_log(session: &DataSession, time: Option<UnixTime>, unreachable: &[String]) -> CommandResult {
    let application = &session.directory.application;
    if let Some(time) = time {
        wal::state::flush(
            application,
            time,
            &mut progress(|| "storing the latest log".into()),
        )?;
    }
    print_line(&serde_json::json!(StoredLog::read(session, application, unreachable)?.catalog).to_string());
    Ok(())
}

/// With a `time`, PostgreSQL's log continues the backup.
pub fn restore(
    session: &DataSession,
    request: &RestoreRequest,
    time: Option<UnixTime>,
    unreachable: &[String],
) -> CommandResult {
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
    let log = time
        .map(|_| StoredLog::read(session, &request.source, unreachable))
        .transpose()?;
    let point = log
        .as_ref()
        .zip(time)
        .map(|(log, time)| log.point(backup, time))
        .transpose()?;
    let volumes = VolumeSelection::for_backup(
        &required_by(&current, &request.release),
        &backup.volumes,
        &request.volumes,
        request.allows_empty_volumes,
    )?;
    if request.is_recovery && unreachable.contains(&current.node) {
        // The owner has confirmed that the node is off, so its jobs and singleton services may run elsewhere.
        session.send_action("off", "host", &current.node)?;
    }
    let parent = session.status()?.copy.map(|copy| copy.parent);
    if parent.is_some() {
        session
            .directory
            .record_copied_backup(session.directory.copied_backup().as_ref())?;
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
    let release = point
        .as_ref()
        .map_or_else(|| backup.data_release(), |point| point.release.clone());
    let _reservation = switch.reserve(RestoreDetails {
        release: if request.source == *application {
            release
        } else if request.release.with_release && parent.as_ref() == Some(&request.source) {
            session.inherit_release(&release)?
        } else {
            Default::default()
        },
        choice: request.release.clone(),
        is_undo: false,
        has_all_volumes: backup.selects_all_volumes(&request.volumes, &current),
        volumes: request.volumes.clone(),
        before_release_at: (time.is_none() && backup.reason.precedes_release()).then_some(backup.time),
    })?;
    let mut targets = Vec::new();
    let result = unpack(
        session,
        backup,
        &volumes.restored,
        &repositories,
        &staging,
        &mut || Ok(()),
        |check| {
            if let Some((log, point)) = log.as_ref().zip(point.as_ref()) {
                targets = log.apply(session, point, &volumes.restored, &staging.partial, check)?;
            }
            Ok(())
        },
    )
    .and_then(|mirror| {
        if parent.is_some() {
            session.directory.end_eviction()?;
        }
        switch.replace_volumes(&volumes).map(|()| mirror)
    });
    if !switch.may_be_committed {
        staging.discard();
    }
    if let Some(mirror) = result?.filter(|_| !request.is_recovery) {
        switch.can_be_undone = !mirror.store_replaced_data(&current, switch.operation.generation);
    }
    if session.directory.has_copied_data() {
        session.directory.record_copied_backup(Some(&CopiedBackup {
            time: time.unwrap_or(backup.time),
            ..backup.summary()
        }))?;
    }
    // The services start meanwhile.
    if request.is_recovery {
        let log_repositories = log.iter().flat_map(|log| &log.repositories);
        remove_locks(
            &current.node,
            &catalog,
            repositories.iter().chain(log_repositories),
        )?;
        // A rebuild starts the first release only after the recovery.
        if session.status()?.services.is_empty() {
            targets.clear();
        }
    }
    switch.wait_until_serving(|| wait_for_replay(session, switch.operation.generation, &targets))
}

/// Returns the status with the volumes that the restored data must have. Its own release needs no others, so they
/// stay like detached ones.
fn required_by(current: &DataStatus, choice: &ReleaseChoice) -> DataStatus {
    let mut status = current.clone();
    status.volumes.retain(|_| !choice.with_release);
    status
}

/// The lost node may have died with a lock, which would block the next backups for 30 minutes.
fn remove_locks<'a>(
    lost_node: &str,
    catalog: &BackupCatalog,
    repositories: impl Iterator<Item = &'a ResticRepository>,
) -> Result<(), String> {
    let destinations = BackupSettings::load()?.destinations(lost_node);
    let was_used = |name: &String| {
        destinations.contains(name)
            && catalog
                .backups
                .iter()
                .any(|backup| backup.copies.contains_key(name))
    };
    let unlock = |repository: &ResticRepository| match repository.query(&["unlock", "--remove-all"]) {
        Ok(_) | Err(ResticError::MissingRepository(_)) => {}
        Err(reason) => common::report!(
            "warning: cannot unlock the repository on {}: {reason}",
            repository.destination
        ),
    };
    // Each restic needs half a second to derive its key.
    std::thread::scope(|scope| {
        for repository in repositories.filter(|repository| was_used(&repository.destination)) {
            scope.spawn(move || unlock(repository));
        }
    });
    Ok(())
}

/// Exchanges the data directory with the one that the last restore, or that of `generation`, has replaced.
pub fn undo(
    session: &DataSession,
    generation: Option<u64>,
    allows_empty_volumes: bool,
    choice: &ReleaseChoice,
) -> CommandResult {
    let (directory, current) = (&session.directory, session.own_data()?);
    let _versions = lock_versions(&directory.application)?;
    let record = current.restore_to_undo(generation)?;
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
                "there is no such restore in the last 7 days; `vagga backups --on {}` lists the backups",
                directory.application
            )
        })?;
    require_no_mounts(directory)?;
    let volumes = VolumeSelection::for_undo(
        directory,
        &required_by(&current, choice),
        &name,
        allows_empty_volumes,
    )?;
    let mut switch = DataSwitch::new(session, DataOperationKind::Restore, &session.node, name, &current)?;
    let undone = record.cloned().unwrap_or_default();
    let mut choice = choice.clone();
    // A restore that has returned to earlier secrets is undone with them, unless another release has followed it.
    let installed = undone
        .details
        .choice
        .substitute
        .unwrap_or(undone.details.release.version);
    choice.restores_secrets |=
        undone.details.choice.restores_secrets && choice.seen_release == Some(installed);
    let _reservation = switch.reserve(RestoreDetails {
        release: undone.replaced,
        choice,
        is_undo: true,
        has_all_volumes: undone.details.has_all_volumes,
        volumes: undone.details.volumes,
        before_release_at: None,
    })?;
    switch.replace_volumes(&volumes)?;
    switch.wait_until_serving(|| Ok(()))
}
