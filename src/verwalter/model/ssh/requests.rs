//! The messages between `verwalter app logs`, `run` or `exec` on a workstation and `verwalter app enter` on a node.
//!
//! The ssh command is a request as base64-encoded JSON, so it means nothing to a shell. The response to a logs
//! request is one JSON message per line. A command uses the ssh session's own streams and exit code.

use std::collections::BTreeSet;

use common::application::process::is_process_name;
use common::container::overrides::ServiceSettingOverrides;
use common::secrets::base64;
use serde_derive::{Deserialize, Serialize};
use sys::calendar::UtcDateTime;
use sys::time::UnixTime;

use super::rehearsal::RehearsalExceptions;
use crate::application::data::ReleaseChoice;
use crate::application::output_log::ApplicationLogLine;
use crate::distribution::manifest::is_application_name;

const REQUEST_PREFIX: &str = "verwalter-app-v1 ";

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ApplicationSshRequest {
    pub application: String,
    pub action: ApplicationSshAction,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ApplicationSshAction {
    Logs(ApplicationLogQuery),
    #[serde(rename = "run-with-options")]
    Run {
        command: String,
        arguments: Vec<String>,
        overrides: ServiceSettingOverrides,
    },
    /// Connects the session's streams to a TCP port of a service.
    Forward {
        service: String,
        port: u16,
        /// Whether to close the connection at once.
        is_check: bool,
    },
    #[serde(rename = "exec-with-options")]
    Exec {
        service: String,
        instance: Option<u32>,
        arguments: Vec<String>,
        overrides: ServiceSettingOverrides,
    },
    Data {
        command: DataCommand,
        /// The nodes that the workstation could not reach.
        unreachable: Vec<String>,
        /// Whether the node sends its progress as [`super::progress::ProgressEvent`], instead of plain lines.
        wants_events: bool,
    },
    /// Sends the files of a replaced instance as a tar archive, or deletes them.
    #[serde(rename = "set-aside")]
    SetAside {
        id: String,
        deletes: bool,
    },
    /// Decrypts secrets of the application. The session's input and output are JSON objects with the values by name.
    Decrypt,
    /// Lists the pages that the parent of a copy has recently served on this node.
    #[serde(rename = "recent-pages")]
    RecentPages,
    /// Accompanies a deployment to a copy, as [`super::rehearsal`] describes.
    Rehearse {
        keeps_data: bool,
        exceptions: RehearsalExceptions,
        unreachable: Vec<String>,
        wants_events: bool,
    },
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum DataCommand {
    Backup {
        with_check: bool,
        /// Requests a backup only if none belongs to the running release.
        only_if_outdated: bool,
    },
    List,
    /// Lists the stored batches of PostgreSQL's log. The data node first stores its log up to `time`.
    ListLog {
        time: Option<UnixTime>,
    },
    Dump {
        id: String,
    },
    /// Requests an archive of the files that bring the databases of backup `id` to `time`.
    DumpLog {
        id: String,
        time: UnixTime,
    },
    Download {
        /// The default is the latest backup.
        id: Option<String>,
        /// Starts with the name of a volume.
        path: String,
    },
    #[serde(rename = "restore-volumes")]
    Restore(RestoreRequest),
    /// Also replays PostgreSQL's log. A node would ignore an unknown field, and restore older data, but it refuses an
    /// unknown command.
    RestoreToTime {
        request: RestoreRequest,
        time: UnixTime,
    },
    Undo {
        generation: Option<u64>,
        allows_empty_volumes: bool,
        release: ReleaseChoice,
    },
    Move {
        target: String,
    },
}

impl DataCommand {
    pub fn restore(request: RestoreRequest, time: Option<UnixTime>) -> DataCommand {
        match time {
            Some(time) => DataCommand::RestoreToTime { request, time },
            None => DataCommand::Restore(request),
        }
    }

    pub fn restore_request(&self) -> Option<&RestoreRequest> {
        match self {
            DataCommand::Restore(request) | DataCommand::RestoreToTime { request, .. } => Some(request),
            _ => None,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RestoreRequest {
    /// The application whose backup is restored.
    pub source: String,
    pub id: String,
    /// Whether the node that gets the request replaces a lost data node.
    pub is_recovery: bool,
    /// The volumes to replace. Empty for all of them.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub volumes: BTreeSet<String>,
    pub allows_empty_volumes: bool,
    pub release: ReleaseChoice,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ApplicationLogQuery {
    pub process: Option<String>,
    /// The number of recent lines to send. Ignored if `after` is set.
    pub tail: usize,
    pub follow: bool,
    pub after: Option<ApplicationLogCursor>,
    /// Older lines are left out.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<UnixTime>,
    /// Newer lines are left out, except for deletion markers, which also stand for all earlier lines.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<UnixTime>,
}

impl ApplicationLogQuery {
    /// The `tail` that selects all lines. It fits the `usize` of a 32-bit node.
    pub const ALL_LINES: usize = u32::MAX as usize;

    pub fn matches(&self, line: &ApplicationLogLine) -> bool {
        self.since.is_none_or(|since| line.time >= since)
            && (self.until.is_none_or(|until| line.time <= until) || line.reports_missing_lines())
            && self.process.as_ref().is_none_or(|name| line.belongs_to(name))
    }
}

/// A position in a log: `count` lines after the start of the first line that has the timestamp `time`.
///
/// Unlike a byte offset, the position stays valid when the log is rotated.
#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
pub struct ApplicationLogCursor {
    pub time: UnixTime,
    pub count: usize,
}

impl ApplicationLogCursor {
    /// Moves past a line with the timestamp `time`. Concurrent writers can leave timestamps out of order.
    pub fn advance(&mut self, time: UnixTime) {
        if time > self.time {
            *self = ApplicationLogCursor { time, count: 0 };
        }
        self.count += 1;
    }
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ApplicationLogMessage {
    /// The position after `line`.
    pub cursor: ApplicationLogCursor,
    /// `None` means that all lines so far have been sent.
    pub line: Option<ApplicationLogLine>,
    /// The number of old lines in the response, which the client needs to apply `tail` without storing them. Only
    /// the first line's message has it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub backlog_lines: Option<usize>,
}

impl ApplicationSshRequest {
    /// Describes the request for the audit history. Arguments are left out, because they may contain passwords.
    pub fn summary(&self) -> String {
        let application = &self.application;
        match &self.action {
            ApplicationSshAction::Logs(_) => format!("logs {application}"),
            ApplicationSshAction::Run { command, .. } => format!("run {application} {command}"),
            ApplicationSshAction::Forward { service, port, .. } => {
                format!("port-forward {application} {service} {port}")
            }
            ApplicationSshAction::Exec { service, .. } => {
                format!("exec {application} {service}")
            }
            ApplicationSshAction::SetAside { id, deletes } => {
                let verb = if *deletes { "delete" } else { "download" };
                format!("{verb} the set-aside files {id:?} of {application}")
            }
            ApplicationSshAction::Decrypt => format!("decrypt secrets of {application}"),
            ApplicationSshAction::RecentPages => format!("list the recent pages for {application}"),
            ApplicationSshAction::Rehearse { .. } => format!("prepare the copy {application}"),
            ApplicationSshAction::Data { command, .. } => match command {
                DataCommand::Backup {
                    only_if_outdated: true,
                    ..
                } => format!("back up {application} if its release has no backup"),
                DataCommand::Backup { .. } => format!("back up {application}"),
                DataCommand::List => format!("list the backups of {application}"),
                DataCommand::ListLog { .. } => format!("list the database log of {application}"),
                DataCommand::Dump { id } => format!("download backup {id:?} of {application}"),
                DataCommand::DumpLog { id, .. } => {
                    format!("download the database log after backup {id:?} of {application}")
                }
                DataCommand::Download { id, path } => {
                    format!(
                        "download {path:?} from backup {:?} of {application}",
                        id.as_deref().unwrap_or("latest")
                    )
                }
                DataCommand::Restore(RestoreRequest { source, id, .. }) => {
                    format!("restore backup {id:?} of {source} into {application}")
                }
                DataCommand::RestoreToTime { request, time } => format!(
                    "restore {} as of {} into {application}",
                    request.source,
                    UtcDateTime::from_seconds(time.as_secs() as i64)
                ),
                DataCommand::Undo { .. } => format!("undo the restore of {application}"),
                DataCommand::Move { target } => format!("move {application} to {target:?}"),
            },
        }
    }

    pub fn encode(&self) -> String {
        format!(
            "{REQUEST_PREFIX}{}",
            base64::encode(serde_json::json!(self).to_string().as_bytes())
        )
    }

    /// Decodes an ssh command, and checks that the names in it are safe in paths and command lines.
    pub fn decode(text: &str) -> Result<ApplicationSshRequest, String> {
        let json = text.strip_prefix(REQUEST_PREFIX).and_then(base64::decode);
        let json =
            json.ok_or("this account has no shell; use `vagga logs --on APP` or `vagga run --on APP`")?;
        let request: ApplicationSshRequest = serde_json::from_slice(&json)
            .map_err(|e| format!("invalid request: {e}; use the same verwalter version as the nodes"))?;
        if !is_application_name(&request.application) {
            return Err(format!("invalid application name {:?}", request.application));
        }
        match &request.action {
            ApplicationSshAction::Run { command, .. } if !is_process_name(command) => {
                Err(format!("invalid command name {command:?}"))
            }
            ApplicationSshAction::Exec { service, .. } | ApplicationSshAction::Forward { service, .. }
                if !is_process_name(service) =>
            {
                Err(format!("invalid service name {service:?}"))
            }
            ApplicationSshAction::Data {
                command: DataCommand::Restore(restore) | DataCommand::RestoreToTime { request: restore, .. },
                ..
            } if !is_application_name(&restore.source) => {
                Err(format!("invalid application name {:?}", restore.source))
            }
            _ => Ok(request),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run_request(application: &str, command: &str) -> ApplicationSshRequest {
        let arguments = ["", "a b", "'\"\\", "$(id);`id`", "--", "line\nbreak", "é"];
        ApplicationSshRequest {
            application: application.into(),
            action: ApplicationSshAction::Run {
                command: command.into(),
                arguments: arguments.map(String::from).into(),
                overrides: ServiceSettingOverrides::default(),
            },
        }
    }

    #[test]
    fn arguments_arrive_unchanged_and_contain_no_shell_syntax() {
        let request = run_request("shop", "manage");
        let text = request.encode();
        assert!(
            text.chars()
                .all(|c| c.is_ascii_alphanumeric() || " -+/=".contains(c)),
            "{text}"
        );
        assert_eq!(ApplicationSshRequest::decode(&text), Ok(request));
    }

    #[test]
    fn other_commands_and_unsafe_names_are_refused() {
        for (text, expected) in [
            (String::new(), "no shell"),
            ("bash -i".into(), "no shell"),
            (format!("{REQUEST_PREFIX}e30="), "invalid request"),
            (
                run_request("../shop", "manage").encode(),
                "invalid application name",
            ),
            (
                run_request("--master", "manage").encode(),
                "invalid application name",
            ),
            (run_request("shop", "--image").encode(), "invalid command name"),
        ] {
            assert!(
                ApplicationSshRequest::decode(&text)
                    .unwrap_err()
                    .contains(expected),
                "{text}"
            );
        }
    }
}
