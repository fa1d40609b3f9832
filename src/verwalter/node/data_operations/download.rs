//! Sends a backup, or one of its files or directories, to a workstation.

use sys::host_program;
use sys::time::UnixTime;
use verwalter_model::failure::{CommandFailure, CommandResult};

use super::log_replay::StoredLog;
use super::restore::{copies, read_catalog};
use super::session::{DataSession, progress};
use super::staging::{StagingDirectory, new_token};
use super::unpack::escape_pattern;
use crate::backups::child;
use crate::backups::state::BackupState;
use crate::backups::worker::lock_versions;

/// Writes the file at `path` to standard output, or a tar archive if that is a directory. The empty path selects
/// all volumes.
pub fn dump(session: &DataSession, id: Option<&str>, path: &str, unreachable: &[String]) -> CommandResult {
    let application = &session.directory.application;
    let (catalog, repositories) = read_catalog(session, application, unreachable)?;
    let backup = catalog.find(application, id)?;
    let (id, path) = (&backup.id, path.trim_matches('/'));
    let volume = path.split('/').next().unwrap_or_default();
    if !path.is_empty() && !backup.volumes.contains(volume) {
        let names = Vec::from_iter(backup.volumes.iter().cloned()).join(", ");
        return Err(
            CommandFailure::new(format!("backup {id} has no volume {volume:?}"))
                .with_next_step(format!("start the path with one of: {names}")),
        );
    }
    let state = BackupState::load(&session.directory);
    let is_damaged = |name| {
        state
            .destinations
            .get(name)
            .is_some_and(|state| state.check_error.is_some())
    };
    let copy =
        copies(backup, &repositories).min_by_key(|(repository, _)| is_damaged(&repository.destination));
    let (repository, snapshot) = copy.ok_or("the backup has no copy")?;
    let mut restic = repository.command(&["--no-lock", "--quiet", "dump", snapshot, &format!("/{path}")]);
    if restic.status().is_ok_and(|status| status.success()) {
        return Ok(());
    }
    let (name, check) = (
        &repository.destination,
        format!("run `vagga backup --on {application} --check`"),
    );
    Err(match path {
        "" => CommandFailure::new(format!("cannot read backup {id} from {name}")).with_next_step(check),
        _ => CommandFailure::new(format!("cannot read {path:?} from backup {id} on {name}")).with_next_step(
            format!("check the path, or choose another backup; if the repository is damaged, {check}"),
        ),
    })
}

/// Writes a tar archive of the files that differ between backup `id` and its databases with the log up to `time`.
pub fn dump_log(session: &DataSession, id: &str, time: UnixTime, unreachable: &[String]) -> CommandResult {
    let application = &session.directory.application;
    let _versions = lock_versions(application)?;
    let (catalog, repositories) = read_catalog(session, application, unreachable)?;
    let (backup, log) = (
        catalog.find(application, Some(id))?,
        StoredLog::read(session, application, unreachable)?,
    );
    let (point, staging) = (
        log.point(backup, time)?,
        StagingDirectory::new(&session.directory, &new_token()?)?,
    );
    let mut progress = progress(|| "preparing the log".into());
    let mut check = || staging.require_space(0, session.reserve).and_then(|_| progress());
    let mut send = || -> Result<(), String> {
        let mut unpacked = Err("the backup has no copy".to_string());
        for (repository, snapshot) in copies(backup, &repositories) {
            staging.create(0, session.reserve)?;
            let mut restic = repository.command(&["--no-lock", "restore", snapshot, "--target"]);
            restic.arg(&staging.partial);
            for path in point.base.databases.iter().map(|path| escape_pattern(path)) {
                restic.args([
                    format!("--include=/{path}/pg_wal"),
                    format!("--include=/{path}/global/pg_control"),
                ]);
            }
            unpacked = child::run(&mut restic, &mut check);
            if unpacked.is_ok() {
                break;
            }
        }
        unpacked.map_err(|reason| format!("cannot read backup {id}: {reason}"))?;
        let targets = log.apply(session, &point, &backup.volumes, &staging.partial, &mut check)?;
        let mut tar = host_program::command("tar");
        tar.args(["--create", "--numeric-owner", "--file=-", "--directory"])
            .arg(&staging.partial)
            .arg("--");
        tar.args(
            point
                .base
                .databases
                .iter()
                .map(|path| format!("{path}/global/pg_control")),
        );
        match tar
            .args(targets.iter().flat_map(|target| &target.segments))
            .status()
        {
            Ok(status) if status.success() => Ok(()),
            _ => Err("cannot send the log; see the error of tar above".into()),
        }
    };
    let result = send();
    staging.discard();
    Ok(result?)
}
