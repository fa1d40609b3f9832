//! Holds back the releases of an application while a restore or a recovery unpacks its backup.

use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};

use common::cli::output::print_stderr;
use serde_json::json;
use verwalter_model::application::data::{DataOperationKind, DataRequest, OPERATION_LEASE, RestoreDetails};
use verwalter_model::application::status::ApplicationStatus;
use verwalter_model::distribution::rollback_secrets::{EXIT_OUTDATED_IMAGE, SecretDifferences};
use verwalter_model::failure::{CommandFailure, CommandResult};

use super::session::{DataSession, progress};
use super::switch::DataSwitch;

/// Dropping this value ends the reservation, unless the operation has already taken it over.
pub struct ReservationGuard(Option<(Sender<()>, JoinHandle<()>)>);

fn is_reserved_by(status: &ApplicationStatus, id: &str) -> bool {
    let reservation = status.data_reservation.as_ref();
    reservation.is_some_and(|operation| operation.id == id)
}

impl DataSwitch<'_> {
    /// Fails before anything has changed if the leader refuses `details`.
    pub fn reserve(&mut self, details: RestoreDetails) -> Result<ReservationGuard, CommandFailure> {
        self.operation.restore = details;
        // After the timeout, the leader's refusal names the obstacle.
        self.wait(
            2 * OPERATION_LEASE,
            &mut progress(|| "waiting for an earlier operation".into()),
            |status| status.data.as_ref().is_none_or(|data| data.operation.is_none()),
        )?;
        self.choose_secrets()?;
        self.session
            .send_request(&DataRequest::Reserve(self.operation.clone()))?;
        let id = self.operation.id.clone();
        if !self.wait(OPERATION_LEASE, &mut || Ok(()), |status| {
            is_reserved_by(status, &id)
        })? {
            return Err(
                "the leader has not confirmed the start, so nothing was changed; see `verwalter status`"
                    .into(),
            );
        }
        Ok(ReservationGuard(Some(renew(self.session.clone(), id)?)))
    }

    /// Names the secrets that differ. If the chosen code needs other ones, a stored copy of its release starts instead.
    fn choose_secrets(&mut self) -> CommandResult {
        let restore = &self.operation.restore;
        if restore.release.version.is_empty() || self.session.status()?.copy.is_some() {
            return Ok(());
        }
        let is_recovery = self.operation.kind == DataOperationKind::Recovery;
        let response = self
            .session
            .call_distribution("restore_secrets", &json!(self.operation));
        let (differences, substitute): (SecretDifferences, Option<String>) = match response {
            // The site is down.
            Err(reason) if is_recovery && !restore.choice.restores_secrets => {
                common::report!(
                    "warning: the release starts with its own secrets, so deploy again: {reason}"
                );
                return Ok(());
            }
            response => response?,
        };
        if !is_recovery && !differences.built.is_empty() {
            let refusal = differences.refusal(&restore.release.version, restore.release.commit.as_deref());
            let hint = "after that deployment, or to keep the running code, restore with --data-only";
            return Err(CommandFailure::outcome(EXIT_OUTDATED_IMAGE, refusal).with_next_step(hint));
        }
        print_stderr(&differences.describe(restore.choice.restores_secrets));
        if let Some(version) = &substitute {
            self.session
                .wait_for_upload(version, |status| status.awaiting_data)?;
        }
        self.operation.restore.choice.substitute = substitute;
        self.has_outdated_login = !is_recovery && !differences.built_passwords.is_empty();
        Ok(())
    }
}

/// A thread renews the lease, because flushing or changing many files can block for longer than the lease lasts.
fn renew(session: DataSession, id: String) -> Result<(Sender<()>, JoinHandle<()>), String> {
    let (stop, stopped) = mpsc::channel();
    let renewer = thread::Builder::new().spawn(move || {
        loop {
            let has_ended = stopped.recv_timeout(OPERATION_LEASE / 4) != Err(RecvTimeoutError::Timeout);
            if session.status().is_ok_and(|status| is_reserved_by(&status, &id)) {
                // If the requests fail, the lease expires, and the leader checks that no release has arrived since.
                let _ = session.send_request(&match has_ended {
                    true => DataRequest::Abort(id.clone()),
                    false => DataRequest::Renew(id.clone()),
                });
            }
            if has_ended {
                return;
            }
        }
    });
    Ok((stop, renewer.map_err(|e| format!("cannot start a thread: {e}"))?))
}

impl Drop for ReservationGuard {
    fn drop(&mut self) {
        if let Some((stop, renewer)) = self.0.take() {
            drop(stop);
            let _ = renewer.join();
        }
    }
}
