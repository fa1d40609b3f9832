//! Serves a workstation's requests about an application's volumes, in an SSH session on a node.
//!
//! | Module | Purpose |
//! |---|---|
//! | `session` | the application's status, requests to the leader, and progress messages |
//! | `staging` | the directory into which a restore or move writes |
//! | `reservation` | holds back releases while a backup is unpacked |
//! | `switch` | stops the services and makes a staged directory the data directory |
//! | `restore`, `download` | list, restore and download backups |
//! | `unpack`, `sparse`, `mirror_space` | fill the staging directory from a backup, in little space |
//! | `log_replay` | continues a backup with PostgreSQL's log |
//! | `kept_volumes` | the volumes that a restore does not replace |
//! | `transfer`, `receiver` | the two ends of a move |

mod download;
mod kept_volumes;
mod log_replay;
mod mirror_space;
pub(crate) mod receiver;
mod reservation;
pub(crate) mod restore;
pub(crate) mod session;
mod sparse;
pub(crate) mod staging;
pub(crate) mod switch;
mod transfer;
pub(crate) mod unpack;

use std::time::Duration;
use sys::deadline;

use self::session::DataSession;
pub use self::switch::EXIT_NOT_READY;
use verwalter_model::application::data::DataStatus;
use verwalter_model::failure::{CommandFailure, CommandResult};
use verwalter_model::ssh::progress::ProgressEvent;
use verwalter_model::ssh::requests::DataCommand;

use crate::backups::lineage::require_current_disk;
use crate::backups::lock::BackupLock;
use crate::backups::run::BackupRun;
use crate::backups::state::BackupState;
use crate::progress::{self, begin_phase};

/// A node reports its data directories about every two seconds.
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(5);
const CHECKPOINT_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// `unreachable` lists the nodes whose backups are not worth waiting for.
pub fn serve(session: &DataSession, command: &DataCommand, unreachable: &[String]) -> CommandResult {
    let changes_node = command
        .restore_request()
        .is_some_and(|request| request.is_recovery);
    if (changes_node || matches!(command, DataCommand::Backup { .. } | DataCommand::Move { .. }))
        && let Some(copy) = session.status()?.copy
    {
        let (name, parent) = (&session.directory.application, copy.parent);
        return Err(CommandFailure::new(format!("{name} is a copy, whose data is neither backed up nor moved"))
                .with_next_step(format!(
                    "to use another node, run `verwalter apps remove {name}` and `verwalter new {name} --copy-of {parent} --data NODE`"
                )));
    }
    match command {
        DataCommand::Backup {
            only_if_outdated: true,
            ..
        } => back_up_running_release(session),
        DataCommand::Backup { with_check, .. } => back_up(session, *with_check),
        DataCommand::List => restore::list(session, unreachable),
        DataCommand::ListLog { time } => restore::list_log(session, *time, unreachable),
        DataCommand::DumpLog { id, time } => download::dump_log(session, id, *time, unreachable),
        DataCommand::Dump { id } => download::dump(session, Some(id), "", unreachable),
        DataCommand::Download { id, path } => download::dump(session, id.as_deref(), path, unreachable),
        DataCommand::Restore(request) => restore::restore(session, request, None, unreachable),
        DataCommand::RestoreToTime { request, time } => {
            restore::restore(session, request, Some(*time), unreachable)
        }
        DataCommand::Undo {
            generation,
            allows_empty_volumes,
            release,
        } => restore::undo(session, *generation, *allows_empty_volumes, release),
        DataCommand::Move { target } => transfer::move_to(session, target),
    }
}

fn open_backup_run(session: &DataSession) -> Result<BackupRun, CommandFailure> {
    let application = &session.directory.application;
    let lock = BackupLock::acquire(application)?;
    let status = session.own_data()?;
    if status.node.is_empty() {
        return Err(CommandFailure::new(format!("{application} has no volumes"))
            .with_next_step("deploy a release that has one"));
    }
    require_current_disk(&session.directory, &status)?;
    let mut run = BackupRun::open(session.directory.clone(), status, session.reserve, lock)?;
    run.advances_checkpoint = session.has_leader;
    Ok(run)
}

/// The latest backup is usually the one from before the last release, with which a copy would start outdated code.
fn back_up_running_release(session: &DataSession) -> CommandResult {
    let (application, status) = (&session.directory.application, session.own_data()?);
    if BackupState::load(&session.directory).has_stored_release(&status) {
        return Ok(());
    }
    if status.backup.is_off() {
        return Err(CommandFailure::new(format!(
            "{application} has `backup: off`, and no backup of its running release"
        ))
        .with_next_step(format!("take one with `vagga backup --on {application}`")));
    }
    begin_phase(format!("backing up {application} with its running release"));
    Ok(open_backup_run(session)?.store_running_release(&mut session::progress(|| "still working".into()))?)
}

fn back_up(session: &DataSession, with_check: bool) -> CommandResult {
    let (mut run, status) = (open_backup_run(session)?, session.own_data()?);
    begin_phase(format!("taking a snapshot on {}", session.node));
    let result = run.run_manually(with_check, &mut session::progress(|| "still working".into()));
    if let Some((backup, copies)) = run.state.stored_backup() {
        let pause = Duration::from_millis(backup.pause_ms).as_secs_f64();
        progress::send(ProgressEvent::Outcome(format!(
            "backup {} is on {} (pause: {pause:.1}s)",
            backup.id,
            copies.join(", ")
        )));
    }
    if result.is_err() {
        // The upload may have been the first comparison with the off-site storage since the boot.
        require_current_disk(&session.directory, &status)?;
    }
    if session.has_leader {
        wait_for_checkpoint(session);
    }
    Ok(result?)
}

/// The owner may restore a disk image right after a backup, which the cluster notices only once it has the checkpoint.
fn wait_for_checkpoint(session: &DataSession) {
    let own = session.directory.checkpoint();
    let is_pending = |data: DataStatus| data.is_backed_up && data.checkpoint < own;
    deadline::wait_until(CHECKPOINT_TIMEOUT, CHECKPOINT_POLL_INTERVAL, || {
        !session.own_data().is_ok_and(is_pending)
    });
}
