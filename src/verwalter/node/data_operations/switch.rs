//! Drives one operation of `releases::data::data_operation`: stops the services, commits, and waits until they serve.

use std::fs;
use std::time::{Duration, Instant};

use common::cli::output::print_line;
use sys::deadline;
use verwalter_model::application::data::{
    DataOperation, DataOperationKind, DataOperationPhase, DataRequest, DataStatus, OPERATION_LEASE,
    RestoreDetails,
};
use verwalter_model::application::status::ApplicationStatus;
use verwalter_model::distribution::rollback_secrets::PASSWORD_HINT;
use verwalter_model::failure::{CommandFailure, CommandResult};
use verwalter_model::ssh::progress::ProgressEvent;

use super::kept_volumes::VolumeSelection;
use super::session::{DataSession, progress};
use crate::backups::child::ProgressCheck;
use crate::backups::run::random_id;
use crate::backups::wal::database;
use crate::host::data_directory::{self, DataDirectory};
use crate::progress::{self, begin_phase};

const POLL_INTERVAL: Duration = Duration::from_millis(150);
const JOB_TIMEOUT: Duration = Duration::from_secs(60);
const STOP_TIMEOUT: Duration = Duration::from_secs(600);
const START_TIMEOUT: Duration = Duration::from_secs(180);
/// lithos may report a service as stopped shortly before its last process has exited.
const EXIT_TIMEOUT: Duration = Duration::from_secs(3);
/// The data was replaced, but the services have not become ready.
pub const EXIT_NOT_READY: i32 = 11;

pub struct DataSwitch<'a> {
    pub(super) session: &'a DataSession,
    pub operation: DataOperation,
    /// Whether the leader may have committed, so that the new directory must not be deleted.
    pub may_be_committed: bool,
    /// Whether the data that a restore replaces stays on this node's disk.
    pub can_be_undone: bool,
    /// Whether an image has a password that the restored database may refuse, which a health check need not notice.
    pub(super) has_outdated_login: bool,
}

impl<'a> DataSwitch<'a> {
    pub fn new(
        session: &'a DataSession,
        kind: DataOperationKind,
        target: &str,
        directory: String,
        current: &DataStatus,
    ) -> Result<DataSwitch<'a>, String> {
        let operation = DataOperation {
            id: random_id()?,
            kind,
            target: target.into(),
            directory,
            replaced_generation: current.generation,
            generation: current.generation + 1,
            phase: DataOperationPhase::Stopping,
            restore: RestoreDetails::default(),
        };
        Ok(DataSwitch {
            session,
            operation,
            may_be_committed: false,
            has_outdated_login: false,
            can_be_undone: kind == DataOperationKind::Restore && !session.directory.has_copied_data(),
        })
    }

    /// Calls `while_stopped` when nothing uses the volumes, and commits if it succeeds.
    pub fn run(
        &mut self,
        while_stopped: impl FnOnce(ProgressCheck) -> Result<(), String>,
    ) -> Result<(), String> {
        let id = self.operation.id.clone();
        // After the timeout, the leader's refusal names the obstacle.
        self.wait(
            JOB_TIMEOUT,
            &mut progress(|| "waiting for a job or an earlier operation".into()),
            |status| {
                !status.jobs.values().any(|job| job.is_active())
                    && status.data.as_ref().is_none_or(|data| data.operation.is_none())
                    && status.data_reservation.as_ref().is_none_or(|held| held.id == id)
            },
        )?;
        if let Err(reason) = self.stop_services(while_stopped) {
            // Without this request, the lease expires.
            let _ = self.session.send_request(&DataRequest::Abort(id));
            return Err(match self.session.directory.has_copied_data() {
                true => reason,
                false => format!("{reason}\nThe application keeps its current data."),
            });
        }
        self.may_be_committed = true;
        let deadline = Instant::now() + 2 * OPERATION_LEASE;
        while Instant::now() < deadline {
            // The request is repeated, because a change of the leader can lose it.
            let _ = self.session.send_request(&DataRequest::Commit(id.clone()));
            let is_decided = |status: &ApplicationStatus| {
                status
                    .data_outcome
                    .as_ref()
                    .is_some_and(|outcome| outcome.id == id)
            };
            let result = self.wait(OPERATION_LEASE / 10, &mut || Ok(()), is_decided);
            let outcome = self.session.status()?.data_outcome;
            self.may_be_committed =
                !outcome.is_some_and(|outcome| outcome.id == id && outcome.error.is_some());
            if result? {
                return Ok(());
            }
        }
        Err(format!(
            "the leader has not confirmed the {}, which may still take effect; see `verwalter status` and `verwalter events`",
            self.operation.kind
        ))
    }

    /// Runs a restore, an undo or a recovery.
    pub fn replace_volumes(&mut self, volumes: &VolumeSelection) -> Result<(), String> {
        let (session, operation) = (self.session, self.operation.clone());
        self.run(|check| volumes.keep_others(&session.directory, &operation, check))
    }

    fn stop_services(
        &self,
        while_stopped: impl FnOnce(ProgressCheck) -> Result<(), String>,
    ) -> Result<(), String> {
        let id = &self.operation.id;
        begin_phase("stopping the services");
        self.session
            .send_request(&DataRequest::Begin(self.operation.clone()))?;
        let (mut renewed_at, mut progress) =
            (Instant::now(), progress(|| "the services are interrupted".into()));
        let mut check = || {
            if renewed_at.elapsed() > OPERATION_LEASE / 4 {
                match self.session.send_request(&DataRequest::Renew(id.clone())) {
                    Ok(()) => renewed_at = Instant::now(),
                    Err(reason) if renewed_at.elapsed() > OPERATION_LEASE => return Err(reason),
                    Err(_) => {}
                }
            }
            progress()
        };
        let have_stopped = self.wait(STOP_TIMEOUT, &mut check, |status| {
            let operation = status.data.as_ref().and_then(|data| data.operation.as_ref());
            operation.is_some_and(|operation| {
                operation.id == *id && operation.phase == DataOperationPhase::Stopped
            })
        })?;
        if !have_stopped {
            return Err("the services do not stop; see `verwalter status`".into());
        }
        let directory = &self.session.directory;
        if !self.wait(EXIT_TIMEOUT, &mut check, |_| !is_mounted_by_container(directory))? {
            return Err(format!(
                "a command of {} still uses a volume; end it and try again",
                directory.application
            ));
        }
        while_stopped(&mut check).and_then(|()| check())
    }

    /// `verify` waits for any check of the data that needs the services.
    pub fn wait_until_serving(&self, verify: impl FnOnce() -> CommandResult) -> CommandResult {
        let (application, target) = (&self.session.directory.application, &self.operation.target);
        if self.can_be_undone {
            let generation = self.operation.generation;
            print_line(&format!(
                "the replaced data stays for 7 days; to get it back, run: vagga restore --on {application} --undo {generation}"
            ));
        }
        begin_phase("starting the services");
        verify()?;
        let is_serving = self.wait(
            START_TIMEOUT,
            &mut progress(|| "waiting for the services to become ready".into()),
            |status| {
                status
                    .data_outcome
                    .as_ref()
                    .is_some_and(|outcome| outcome.id == self.operation.id && outcome.is_serving)
                    && !database::is_any_starting(&self.session.directory.path)
            },
        )?;
        if !is_serving {
            let hint = match self.operation.kind {
                DataOperationKind::Move => "",
                _ => {
                    ". A restored database has its earlier passwords, which may differ from the current secrets"
                }
            };
            return Err(CommandFailure::outcome(
                EXIT_NOT_READY,
                format!("the data is on {target}, but the services are not ready"),
            )
            .with_next_step(format!("see `vagga ps --on {application}`{hint}")));
        }
        if self.has_outdated_login {
            let problem = format!(
                "the data is on {target}, but an image has another password than the restored database"
            );
            return Err(CommandFailure::outcome(EXIT_NOT_READY, problem).with_next_step(PASSWORD_HINT));
        }
        let outcome = match self.session.status()?.data {
            Some(data) if !data.release.is_empty() => {
                format!("{application} is running with its data on {target}")
            }
            _ => format!("the data of {application} is on {target}"),
        };
        progress::send(ProgressEvent::Outcome(outcome));
        Ok(())
    }

    /// Returns `false` after the timeout. Fails if the leader has refused or aborted the operation.
    pub fn wait(
        &self,
        timeout: Duration,
        check: ProgressCheck,
        is_done: impl Fn(&ApplicationStatus) -> bool,
    ) -> Result<bool, String> {
        deadline::try_wait_until(timeout, POLL_INTERVAL, || {
            check()?;
            let status = self.session.status()?;
            let outcome = status
                .data_outcome
                .as_ref()
                .filter(|outcome| outcome.id == self.operation.id);
            match outcome.and_then(|outcome| outcome.error.clone()) {
                Some(error) => Err(error),
                None => Ok(is_done(&status)),
            }
        })
    }
}

/// The scheduler does not know about one-off commands, whose writes would go to the old directory.
fn is_mounted_by_container(directory: &DataDirectory) -> bool {
    let name = directory.path.file_name().unwrap_or_default().to_string_lossy();
    // The table has the source of a mount relative to its file system, so only the end of the path is known.
    let sources = Vec::from_iter(
        data_directory::volumes(&directory.path)
            .iter()
            .map(|volume| directory.path.join(volume)),
    );
    let is_volume = |root: &str| {
        let ancestors = std::path::Path::new(root).ancestors();
        let mut volumes =
            ancestors.filter(|path| path.parent().is_some_and(|parent| parent.ends_with(&*name)));
        volumes.any(|path| {
            sources
                .iter()
                .any(|source| source.file_name() == path.file_name())
        })
    };
    fs::read_dir("/proc")
        .into_iter()
        .flatten()
        .flatten()
        .any(|process| {
            let table = fs::read(process.path().join("mountinfo")).unwrap_or_default();
            String::from_utf8_lossy(&table)
                .lines()
                .filter_map(|line| line.split(' ').nth(3))
                .any(is_volume)
        })
}
