//! Sends a backup, or one of its files or directories, to a workstation.

use verwalter_model::failure::{CommandFailure, CommandResult};

use super::restore::{copies, read_catalog};
use super::session::DataSession;
use crate::backups::state::BackupState;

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
