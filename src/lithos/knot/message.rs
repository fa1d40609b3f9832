//! The status messages that `lithos_knot` sends to the program that started it, and the format of a
//! container's exit record (the file that stores its state and exit status).
//!
//! The messages are sent over the start channel, a `SOCK_SEQPACKET` socket pair. The environment variable
//! named by [`START_FD`] holds the descriptor number of the end that `lithos_knot` uses. Each packet is one
//! message, encoded as a JSON object with a single key.
//!
//! `lithos_tree` never sends anything on the channel. EOF on the channel is not a message. It means that the
//! peer has exited or does not support the protocol.

use std::os::fd::BorrowedFd;
use std::time::Duration;
use std::{fmt, io};

use serde_derive::{Deserialize, Serialize};
use sys::fd_passing::FdPassingSocket;
use sys::process::ChildWaitStatus;
use sys::time::MonotonicTime;

use crate::instance::origin::ContainerConfigFingerprints;
use crate::log::reopen::ContainerLogPaths;

use crate::knot::planning::overrides::AllowedOverrides;

/// Environment variable that makes the container exit together with the process that started it.
pub const DIE_WITH_TREE: &str = "LITHOS_DIE_WITH_TREE";

pub const INIT_OOM_KILLED_MESSAGE: &str = "the OOM killer killed the whole container; files in !Tmpfs volumes and \
                                       /dev/shm count against memory-limit, so store less in them or raise the limit";

/// Environment variable that tells `lithos_knot` the descriptor number of the socket on which it reports the
/// container's status. The service in the container does not inherit this variable.
pub const START_FD: &str = "LITHOS_START_FD";
/// Environment variable that passes the complete JSON configuration of the instance to `lithos_knot`. The
/// command line has only a copy without the template variables, because all users can read command lines.
/// Without this variable, the command line has the complete configuration.
pub const INSTANCE: &str = "LITHOS_INSTANCE";
/// Environment variable that passes the entry's `start-check` as JSON. It is not part of [`INSTANCE`], because a
/// change of that value replaces the container.
pub const START_CHECK: &str = "LITHOS_START_CHECK";
/// Environment variable that passes the entry's `release`, which is not part of [`INSTANCE`] either.
pub const RELEASE: &str = "LITHOS_RELEASE";
/// Environment variable that passes the `LayerRequest` of an entry with `keep-files` as JSON.
pub const LAYER: &str = "LITHOS_LAYER";
/// Failure messages are truncated to this length before they are sent.
const MAX_FAILURE_MESSAGE_BYTES: usize = 3000;

/// Makes an init process stop its service as failed, if the service is still unhealthy.
pub const RESTART_UNHEALTHY_SIGNAL: i32 = libc::SIGPWR;
/// Notifies a draining init process that the load balancer sends it no new connections.
pub const UNROUTED_SIGNAL: i32 = libc::SIGWINCH;

/// The readiness or health check that a running service is failing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailingCheck {
    /// Whether the service was ready before.
    pub is_unhealthy: bool,
    /// Whether an unhealthy service does not respond on its port either, or has no port.
    #[serde(default)]
    pub is_unresponsive: bool,
    pub reason: String,
}

impl fmt::Display for FailingCheck {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let kind = if self.is_unhealthy { "health" } else { "readiness" };
        write!(f, "{kind} check: {}", self.reason)
    }
}

/// Exit codes of `lithos_knot`.
pub mod exit {
    /// The container's main process exited normally, or exited after a stop request.
    pub const NORMAL: u8 = 0;
    /// The container could not be set up, so the service never ran.
    pub const SETUP: u8 = 1;
    /// The container's main process failed, or the command line of `lithos_knot` is invalid.
    pub const FAILURE: u8 = 2;
    /// The container's main process did not exit within `kill-timeout` after a stop request.
    pub const TIMEOUT: u8 = 3;
}

/// A status message that `lithos_knot` sends to the program that started it (`lithos_tree` or `lithos_cmd`).
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KnotStartChannelMessage {
    /// Fingerprints of the container's configuration and image. Sent before `Started`.
    Origin(ContainerConfigFingerprints),
    /// The container's init process was created. Holds its PID in the namespace of `lithos_tree`, which is
    /// its parent.
    ///
    /// The packet may carry a pidfd of the process as its only descriptor. The sender exits with code 0 soon
    /// afterwards.
    Started(i32),
    /// Container setup failed for the given reason. The sender exits with [`exit::SETUP`].
    Failed(String),
    /// The result of the readiness check: `true` if the service is ready, or `false` if it timed out.
    Ready(bool),
    /// The failing check has changed.
    Check(Option<FailingCheck>),
    /// The container's main process exited. Normally `lithos_knot` exits next. If the status has `restarts`
    /// set, `lithos_knot` keeps running and restarts the process in the same container (the
    /// `restart-process-only` setting).
    Exit(ContainerExitStatus),
}

/// The exit status of a container's main process. It is stored in the first line of the container's `.exit`
/// file.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ContainerExitStatus {
    /// The exit code, unless a signal killed the process.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub code: Option<u8>,
    /// The number of the signal that killed the process.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub signal: Option<i32>,
    /// Whether the OOM killer killed any process in the container.
    pub oom: bool,
    /// Whether the exit counts as a success, in which case `lithos_knot` exits with code 0.
    pub normal: bool,
    /// Run time of the process in seconds.
    pub uptime: f64,
    /// Whether `lithos_knot` had received a stop request.
    pub stop: bool,
    /// Whether the process was killed because it did not exit within `kill-timeout`.
    #[serde(default)]
    pub timeout: bool,
    /// Whether the process is being restarted in the same container.
    #[serde(default)]
    pub restarts: bool,
    /// Whether the process was stopped because its liveness check failed.
    #[serde(default)]
    pub unhealthy: bool,
}

impl ContainerExitStatus {
    /// The status of a container whose init process was killed by the OOM killer and therefore could not
    /// report a status. The OOM killer picks init when files in a tmpfs use up the memory, because those
    /// pages belong to no process.
    pub const INIT_OOM_KILLED: ContainerExitStatus = ContainerExitStatus {
        code: None,
        signal: Some(libc::SIGKILL),
        oom: true,
        normal: false,
        uptime: 0.0,
        stop: false,
        timeout: false,
        restarts: false,
        unhealthy: false,
    };

    /// Returns the exit code of `lithos_knot` for this status.
    pub fn knot_exit_code(&self) -> u8 {
        match (self.timeout, self.normal) {
            (true, _) => exit::TIMEOUT,
            (_, true) => exit::NORMAL,
            _ => exit::FAILURE,
        }
    }

    /// Returns a log message suffix with the cause of the exit, or an empty string if the cause is unknown.
    pub fn cause(&self) -> &'static str {
        match (self.oom, self.unhealthy) {
            (true, _) => ", out of memory",
            (_, true) => ", unhealthy",
            _ => "",
        }
    }

    /// Parses the first line of a container's `.exit` file. Returns `None` if that line is not an exit
    /// status.
    pub fn parse(text: &str) -> Option<ContainerExitStatus> {
        serde_json::from_str(text.lines().next()?).ok()
    }

    /// Serializes the exit status as a line of the container's `.exit` file, including the newline.
    pub fn to_line(&self) -> String {
        // Serializing plain data cannot fail.
        serde_json::to_string(self).unwrap_or_default() + "\n"
    }
}

/// The state of a running container, stored as the last line of its `.exit` file. If the main process was
/// restarted in the same container, the preceding line holds the exit status of the previous process.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunningContainerStatusRecord {
    /// Grace period between a stop request and SIGKILL.
    #[serde(with = "sys::time::duration_as_millis")]
    pub kill_timeout: Duration,
    /// The result of the readiness check, or `None` while it is pending.
    pub ready: Option<bool>,
    /// The extended stop deadline that the process requested.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stops_until: Option<MonotonicTime>,
    /// The log files that the container writes to. `None` if the container cannot reopen its logs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub logs: Option<ContainerLogPaths>,
    /// The value of the cgroup's OOM kill counter before this container started. It may be above zero,
    /// because a cgroup is reused when its container restarts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub earlier_oom_kills: Option<u64>,
    /// The host UID of the service, which owns the terminals of `lithos exec`. `None` if the container's init
    /// is too old to accept a [`ContainerExecRequest`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exec_uid: Option<u32>,
    /// Whether init applies the overrides of a [`ContainerExecRequest`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub applies_overrides: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<FailingCheck>,
    /// Whether `check` can change after the service has become ready.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub reports_health: bool,
    /// Whether [`UNROUTED_SIGNAL`] shortens a stop.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub drains_requests: bool,
}

/// The request of `lithos exec`, which init receives on the same socket as reopened log files.
///
/// The packet carries four descriptors: a socket to the client, and the program's stdin, stdout and stderr. On
/// that socket, the client sends signal numbers as single bytes, and init sends one [`ContainerExecResult`].
#[derive(Debug, Serialize, Deserialize)]
pub struct ContainerExecRequest {
    pub program: String,
    pub arguments: Vec<String>,
    /// The value of `TERM` if the standard streams are a terminal.
    pub terminal: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub overrides: Option<AllowedOverrides>,
}

/// The exit code of a program of `lithos exec`, or the reason why it could not start. An exit code may follow
/// the reason.
pub type ContainerExecResult = Result<u8, String>;

impl RunningContainerStatusRecord {
    /// Parses the last line of a container's `.exit` file. Returns `None` if the container has exited, or if
    /// its `lithos_knot` is too old to record this state.
    pub fn parse(text: &str) -> Option<RunningContainerStatusRecord> {
        serde_json::from_str(text.lines().last()?).ok()
    }

    /// Serializes the state as a line of the container's `.exit` file, including the newline.
    pub fn to_line(&self) -> String {
        // Serializing plain data cannot fail.
        serde_json::to_string(self).unwrap_or_default() + "\n"
    }
}

/// Formats the status for logs, such as `exited with code 5` or `killed by signal SIGKILL[9]`.
impl fmt::Display for ContainerExitStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.signal, self.code) {
            (Some(signal), _) => write!(f, "killed by signal {}[{signal}]", signal_name(signal)),
            (None, code) => write!(f, "exited with code {}", code.unwrap_or_default()),
        }
    }
}

/// Formats a raw wait status for logs, such as `exited with code 5` or `killed by signal SIGKILL[9]`.
pub fn describe_status(status: ChildWaitStatus) -> String {
    match status {
        ChildWaitStatus::Exited(code) => format!("exited with code {code}"),
        ChildWaitStatus::Signaled(signal) => format!("killed by signal {}[{signal}]", signal_name(signal)),
        other => format!("{other:?}"),
    }
}

/// Returns the name of a signal, such as `SIGTERM` for 15. Returns `SIGNAL` for real-time and unknown
/// signals.
pub fn signal_name(number: i32) -> &'static str {
    nix::sys::signal::Signal::try_from(number).map_or("SIGNAL", |signal| signal.as_str())
}

/// Sends `message` with an optional descriptor. Fails with `EPIPE` if the peer has closed the channel, or
/// `EAGAIN` if the channel is full.
pub fn send(
    channel: &FdPassingSocket,
    message: &KnotStartChannelMessage,
    fd: Option<BorrowedFd<'_>>,
) -> io::Result<()> {
    let text = match message {
        KnotStartChannelMessage::Failed(reason) => {
            let reason = &reason[..reason.floor_char_boundary(MAX_FAILURE_MESSAGE_BYTES)];
            serde_json::to_string(&KnotStartChannelMessage::Failed(reason.into()))
        }
        other => serde_json::to_string(other),
    };
    let fds: Vec<_> = fd.into_iter().collect();
    channel.send(text?.as_bytes(), &fds)
}

/// Parses a status packet from `lithos_knot`. Returns `None` if it is not a valid message.
pub fn parse(packet: &[u8]) -> Option<KnotStartChannelMessage> {
    serde_json::from_slice(packet).ok()
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd;

    use super::*;

    fn outcome() -> ContainerExitStatus {
        ContainerExitStatus {
            code: Some(5),
            signal: None,
            oom: false,
            normal: false,
            uptime: 1.5,
            stop: false,
            timeout: false,
            restarts: false,
            unhealthy: false,
        }
    }

    #[test]
    fn messages_are_json_objects_with_one_key() {
        for (message, text) in [
            (KnotStartChannelMessage::Started(7), r#"{"started":7}"#),
            (KnotStartChannelMessage::Ready(true), r#"{"ready":true}"#),
            (
                KnotStartChannelMessage::Failed("why".into()),
                r#"{"failed":"why"}"#,
            ),
        ] {
            assert_eq!(serde_json::to_string(&message).unwrap(), text);
            assert_eq!(parse(text.as_bytes()), Some(message));
        }
        let end = KnotStartChannelMessage::Exit(outcome());
        let text = serde_json::to_string(&end).unwrap();
        assert!(
            text.starts_with(r#"{"exit":{"code":5,"oom":false,"normal":false,"uptime":1.5,"stop":false"#)
        );
        assert_eq!(parse(text.as_bytes()), Some(end));
        for bad in ["", "{}", "{\"exit\":{}}", "[1]", "{\"other\":1}"] {
            assert_eq!(parse(bad.as_bytes()), None, "{bad}");
        }
    }

    #[test]
    fn exit_record_round_trips() {
        let line = outcome().to_line();
        assert_eq!(line.matches('\n').count(), 1);
        assert_eq!(ContainerExitStatus::parse(&line), Some(outcome()));
        let without_field = line.replace(",\"unhealthy\":false", "");
        assert_ne!(without_field, line);
        assert_eq!(
            ContainerExitStatus::parse(&without_field),
            Some(outcome()),
            "of another version"
        );
        assert_eq!(ContainerExitStatus::parse(""), None);
        assert_eq!(ContainerExitStatus::parse("{\"code\":300}"), None);
        let state = RunningContainerStatusRecord {
            kill_timeout: Duration::from_millis(250),
            ready: Some(true),
            ..RunningContainerStatusRecord::default()
        };
        assert_eq!(
            state.to_line(),
            "{\"kill_timeout\":250,\"ready\":true}\n",
            "fields with default values are omitted"
        );
        assert_eq!(ContainerExitStatus::parse(&state.to_line()), None);
        for (text, expected) in [
            (String::new(), None),
            (line.clone(), None),
            (state.to_line(), Some(state.clone())),
            (line + &state.to_line(), Some(state)),
        ] {
            assert_eq!(RunningContainerStatusRecord::parse(&text), expected, "{text}");
        }
    }

    #[test]
    fn exit_status_maps_to_code_and_message() {
        let mut status = outcome();
        assert_eq!(
            (status.knot_exit_code(), status.to_string().as_str()),
            (2, "exited with code 5")
        );
        status.normal = true;
        assert_eq!(status.knot_exit_code(), 0);
        (status.timeout, status.signal) = (true, Some(9));
        assert_eq!(
            (status.knot_exit_code(), status.to_string().as_str()),
            (3, "killed by signal SIGKILL[9]")
        );
    }

    #[test]
    fn truncates_long_failure_and_passes_descriptor() {
        let (knot, tree) = FdPassingSocket::pair().unwrap();
        let null = std::fs::File::open("/dev/null").unwrap();
        send(
            &knot,
            &KnotStartChannelMessage::Failed("é".repeat(4000)),
            Some(null.as_fd()),
        )
        .unwrap();
        let (text, fds) = tree.receive().unwrap().unwrap();
        let Some(KnotStartChannelMessage::Failed(reason)) = parse(&text) else {
            panic!("{text:?}")
        };
        assert!(reason.len() <= MAX_FAILURE_MESSAGE_BYTES && reason.starts_with('é') && fds.len() == 1);
    }
}
