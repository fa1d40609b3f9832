//! What the daemon writes into the deployment logs. A full disk must not keep roles from being applied:
//! failures to write are only told.

use std::io;
use std::path::Path;

use super::queue::Failure;
use super::Variables;
use crate::sys::random;
use crate::verwalter::logs::marker::Marker;
use crate::verwalter::logs::{Limits, Logs, Stream};

/// After so long it is tried again whether there is room, ms.
const AGAIN: u64 = 30_000;

/// The deployment logs, from the daemon's side.
#[derive(Debug)]
pub struct Journal {
    logs: Logs,
    /// Why something could not be written.
    error: Option<String>,
    /// When it is tried again, ms.
    again: Option<u64>,
}

impl Journal {
    /// Errors: the folder is missing or cannot be entered.
    pub fn open(folder: &Path, dry_run: bool) -> io::Result<Journal> {
        let logs = if dry_run {
            Logs::stdout()
        } else {
            Logs::open(folder)?
        };
        Ok(Journal {
            logs,
            error: None,
            again: None,
        })
    }

    /// Why something is missing in the logs, as long as they cannot be written.
    pub fn error(&self) -> Option<&str> {
        self.error.as_deref()
    }

    /// When [`Journal::try_again`] has something to do, ms.
    pub fn deadline(&self) -> Option<u64> {
        self.again
    }

    /// Finds out from time to time whether there is room again.
    pub fn try_again(&mut self, now: u64) {
        let Some(error) = &self.error else { return };
        match self.again {
            Some(at) if now < at => {}
            None => self.again = Some(now + AGAIN),
            Some(_) => {
                let line = format!("Some log entries were lost here: {error}\n");
                (self.error, self.again) = (None, None);
                let written = self
                    .logs
                    .begin(&Stream::Global)
                    .and_then(|mut text| text.write(&line));
                self.warn(written);
            }
        }
    }

    fn warn(&mut self, written: io::Result<()>) {
        if let Err(e) = written {
            log::warn!(
                "cannot write the deployment log: {e}; roles are still applied, but check free space \
                 and permissions in the log directory"
            );
            self.error = Some(format!("cannot write the deployment logs: {e}"));
        }
    }

    /// A deployment begins.
    pub fn begin(&mut self, deployment: &str, schedule: &str) {
        let written = self.logs.begin(&Stream::Global).and_then(|mut text| {
            self.logs.mark(&mut text, deployment, &Marker::DeploymentStart)?;
            text.write(&format!("schedule-hash: {schedule}\n"))
        });
        self.warn(written);
    }

    /// What the scheduler says about a new schedule.
    pub fn news(&mut self, deployment: &str, schedule: &str, printed: Option<&str>, changes: &[&str]) {
        if let Some(printed) = printed {
            let name = "\"scheduler-debug\"";
            let end = if printed.ends_with('\n') { "" } else { "\n" };
            let text = format!("+++ debug start: {name} +++\n{printed}{end}+++ debug end: {name} +++\n");
            let written = self
                .logs
                .join(&Stream::Global)
                .and_then(|mut log| log.write(&text));
            self.warn(written);
        }
        if !changes.is_empty() {
            let written = self.logs.changes(deployment, schedule, changes);
            self.warn(written);
        }
    }

    /// Work on a role begins.
    pub fn role(&mut self, deployment: &str, role: &str, variables: &Variables) {
        let written = self.logs.begin(&Stream::Role(role.into())).and_then(|mut text| {
            self.logs.mark(&mut text, deployment, &Marker::RoleStart)?;
            let variables = serde_json::to_string(variables)?;
            text.write(&format!("Template variables: {variables}\n"))
        });
        self.warn(written);
    }

    /// Work on a role has ended.
    pub fn role_ended(&mut self, deployment: &str, role: &str, result: &Result<(), Failure>) {
        let line = match result {
            Ok(()) => format!("Role {role:?} is applied\n"),
            Err(failure) => format!("ERROR: role {role:?} is not applied\n{}\n", failure.message),
        };
        let written = self.logs.join(&Stream::Role(role.into())).and_then(|mut text| {
            if result.is_err() {
                self.logs.mark(&mut text, deployment, &Marker::RoleError)?;
            }
            text.write(&line)?;
            self.logs.mark(&mut text, deployment, &Marker::RoleFinish)
        });
        self.warn(written);
    }

    /// A deployment is over; old logs go.
    pub fn end(&mut self, deployment: &str, limits: &Limits) {
        let finish = |mut text| self.logs.mark(&mut text, deployment, &Marker::DeploymentFinish);
        let written = self.logs.join(&Stream::Global).and_then(finish);
        self.warn(written);
        let written = self.logs.expire(limits).map(drop);
        self.warn(written);
    }
}

/// A new name for a deployment: 24 letters and digits.
pub fn deployment_id() -> String {
    const SIGNS: &[u8; 62] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789";
    // Without random numbers deployments are told apart by their time.
    let bytes: [u8; 24] = random::bytes().unwrap_or_default();
    let sign = |byte: &u8| {
        SIGNS
            .get(usize::from(*byte) % SIGNS.len())
            .map_or('0', |s| char::from(*s))
    };
    bytes.iter().map(sign).collect()
}
