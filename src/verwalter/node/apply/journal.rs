//! Writes the verwalter daemon's entries in the deployment logs. A write error is reported but does not stop
//! the deployment, because a full disk must not prevent applications from being updated.

use std::io;
use std::path::Path;
use std::time::Duration;

use sys::random;
use sys::time::MonotonicTime;

use super::RoleTemplateVariables;
use super::queue::RoleRenderFailure;
use crate::deployment_logs::marker::DeploymentLogMarker;
use crate::deployment_logs::{DeploymentLogStream, DeploymentLogWriter, LogRetentionLimits};

/// Delay before writing to the deployment logs is retried after an error.
const RETRY_INTERVAL: Duration = Duration::from_secs(30);

/// The verwalter daemon's writer for the deployment logs, which record each update of this node's
/// configuration.
#[derive(Debug)]
pub struct DeploymentJournal {
    logs: DeploymentLogWriter,
    /// The latest write error.
    error: Option<String>,
    retry_at: Option<MonotonicTime>,
}

impl DeploymentJournal {
    /// Opens the logs in `dir`. Fails if the directory is missing or inaccessible.
    pub fn open(dir: &Path, dry_run: bool) -> io::Result<DeploymentJournal> {
        let logs = if dry_run {
            DeploymentLogWriter::stdout()
        } else {
            DeploymentLogWriter::open(dir)?
        };
        Ok(DeploymentJournal {
            logs,
            error: None,
            retry_at: None,
        })
    }

    /// Returns the latest error from writing the deployment logs. The error is cleared once the logs can be
    /// written again.
    pub fn error(&self) -> Option<&str> {
        self.error.as_deref()
    }

    /// Returns the time of the next retry.
    pub fn deadline(&self) -> Option<MonotonicTime> {
        self.retry_at
    }

    /// After a write error, periodically tests whether the logs are writable again.
    pub fn retry_if_due(&mut self, now: MonotonicTime) {
        let Some(error) = &self.error else { return };
        match self.retry_at {
            Some(at) if now < at => {}
            None => self.retry_at = Some(now + RETRY_INTERVAL),
            Some(_) => {
                let line = format!("Some log entries were lost here: {error}\n");
                (self.error, self.retry_at) = (None, None);
                let written = self
                    .logs
                    .open_rotating(&DeploymentLogStream::Global)
                    .and_then(|mut text| text.write(&line));
                self.record_error(written);
            }
        }
    }

    fn record_error(&mut self, written: io::Result<()>) {
        if let Err(e) = written {
            log::warn!(
                "cannot write the deployment log: {e}; deployments continue, but check free space and \
                 permissions in the daemon's --log-dir (default /var/log/verwalter)"
            );
            self.error = Some(format!("cannot write the deployment logs: {e}"));
        }
    }

    /// Logs the start of a deployment.
    pub fn deployment_started(&mut self, deployment: &str, schedule: &str) {
        let written = self
            .logs
            .open_rotating(&DeploymentLogStream::Global)
            .and_then(|mut text| {
                self.logs
                    .write_marker(&mut text, deployment, &DeploymentLogMarker::DeploymentStart)?;
                text.write(&format!("schedule-hash: {schedule}\n"))
            });
        self.record_error(written);
    }

    /// Logs the Lua scheduler's output and its list of changes after the scheduler has produced a new
    /// schedule (the desired state of the cluster).
    pub fn new_schedule(
        &mut self,
        deployment: &str,
        schedule: &str,
        scheduler_output: Option<&str>,
        changes: &[&str],
    ) {
        if let Some(scheduler_output) = scheduler_output {
            let name = "\"scheduler-debug\"";
            let end = if scheduler_output.ends_with('\n') {
                ""
            } else {
                "\n"
            };
            let text =
                format!("+++ debug start: {name} +++\n{scheduler_output}{end}+++ debug end: {name} +++\n");
            let written = self
                .logs
                .open_latest(&DeploymentLogStream::Global)
                .and_then(|mut log| log.write(&text));
            self.record_error(written);
        }
        if !changes.is_empty() {
            let written = self.logs.write_changes(deployment, schedule, changes);
            self.record_error(written);
        }
    }

    /// Logs that the templates of a role (application) are about to be rendered, including the template
    /// variables.
    pub fn role_started(&mut self, deployment: &str, role_started: &str, variables: &RoleTemplateVariables) {
        let written = self
            .logs
            .open_rotating(&DeploymentLogStream::Role(role_started.into()))
            .and_then(|mut text| {
                self.logs
                    .write_marker(&mut text, deployment, &DeploymentLogMarker::RoleStart)?;
                let variables = serde_json::to_string(variables)?;
                text.write(&format!("Template variables: {variables}\n"))
            });
        self.record_error(written);
    }

    /// Logs the result of rendering the templates of a role (application).
    pub fn role_finished(&mut self, deployment: &str, role: &str, result: &Result<(), RoleRenderFailure>) {
        let line = match result {
            Ok(()) => format!("Role {role:?} is applied\n"),
            Err(failure) => format!("ERROR: role {role:?} is not applied\n{}\n", failure.message),
        };
        let written = self
            .logs
            .open_latest(&DeploymentLogStream::Role(role.into()))
            .and_then(|mut text| {
                if result.is_err() {
                    self.logs
                        .write_marker(&mut text, deployment, &DeploymentLogMarker::RoleError)?;
                }
                text.write(&line)?;
                self.logs
                    .write_marker(&mut text, deployment, &DeploymentLogMarker::RoleFinish)
            });
        self.record_error(written);
    }

    /// Logs the end of a deployment and deletes expired logs.
    pub fn deployment_finished(&mut self, deployment: &str, limits: &LogRetentionLimits) {
        let finish = |mut text| {
            self.logs
                .write_marker(&mut text, deployment, &DeploymentLogMarker::DeploymentFinish)
        };
        let written = self
            .logs
            .open_latest(&DeploymentLogStream::Global)
            .and_then(finish);
        self.record_error(written);
        let written = self.logs.expire(limits).map(drop);
        self.record_error(written);
    }
}

/// Generates a random deployment ID of 24 letters and digits.
pub fn deployment_id() -> String {
    const ALPHABET: &[u8; 62] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789";
    // If no random numbers are available, deployments can still be distinguished by their timestamps.
    let bytes: [u8; 24] = random::bytes().unwrap_or_default();
    let to_char = |byte: &u8| {
        ALPHABET
            .get(usize::from(*byte) % ALPHABET.len())
            .map_or('0', |s| char::from(*s))
    };
    bytes.iter().map(to_char).collect()
}
