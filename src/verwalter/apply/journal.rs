//! Writes the daemon's entries in the deployment logs. Write errors are only reported, because a full disk
//! must not prevent roles from being applied.

use std::io;
use std::path::Path;

use super::queue::Failure;
use super::Variables;
use crate::sys::random;
use crate::verwalter::logs::marker::Marker;
use crate::verwalter::logs::{Limits, Logs, Stream};

/// Delay before writing to the logs is retried after an error.
const AGAIN: u64 = 30_000;

/// The daemon's writer for the deployment logs.
#[derive(Debug)]
pub struct Journal {
    logs: Logs,
    /// The latest write error.
    error: Option<String>,
    /// Monotonic time of the next retry, in milliseconds.
    again: Option<u64>,
}

impl Journal {
    /// Opens the logs in `dir`. Fails if the directory is missing or inaccessible.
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

    /// Returns the latest write error, until the logs can be written again.
    pub fn error(&self) -> Option<&str> {
        self.error.as_deref()
    }

    /// Returns the monotonic time of the next retry, in milliseconds.
    pub fn deadline(&self) -> Option<u64> {
        self.again
    }

    /// After a write error, periodically tests whether the logs are writable again.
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

    /// Logs the start of a deployment.
    pub fn begin(&mut self, deployment: &str, schedule: &str) {
        let written = self.logs.begin(&Stream::Global).and_then(|mut text| {
            self.logs.mark(&mut text, deployment, &Marker::DeploymentStart)?;
            text.write(&format!("schedule-hash: {schedule}\n"))
        });
        self.warn(written);
    }

    /// Logs the scheduler's output and its list of changes for a new schedule.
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

    /// Logs the start of a role's render, including its variables.
    pub fn role(&mut self, deployment: &str, role: &str, variables: &Variables) {
        let written = self.logs.begin(&Stream::Role(role.into())).and_then(|mut text| {
            self.logs.mark(&mut text, deployment, &Marker::RoleStart)?;
            let variables = serde_json::to_string(variables)?;
            text.write(&format!("Template variables: {variables}\n"))
        });
        self.warn(written);
    }

    /// Logs the result of a role's render.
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

    /// Logs the end of a deployment and deletes expired logs.
    pub fn end(&mut self, deployment: &str, limits: &Limits) {
        let finish = |mut text| self.logs.mark(&mut text, deployment, &Marker::DeploymentFinish);
        let written = self.logs.join(&Stream::Global).and_then(finish);
        self.warn(written);
        let written = self.logs.expire(limits).map(drop);
        self.warn(written);
    }
}

/// Generates a random deployment ID of 24 letters and digits.
pub fn deployment_id() -> String {
    const SIGNS: &[u8; 62] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789";
    // If no random numbers are available, deployments can still be distinguished by their timestamps.
    let bytes: [u8; 24] = random::bytes().unwrap_or_default();
    let sign = |byte: &u8| {
        SIGNS
            .get(usize::from(*byte) % SIGNS.len())
            .map_or('0', |s| char::from(*s))
    };
    bytes.iter().map(sign).collect()
}
