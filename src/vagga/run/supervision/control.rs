//! The control protocol that `ps`, `logs`, `restart` and `stop` use to talk to a running service group.
//!
//! Clients connect to the same control socket as the commands that depend on the services, but send a JSON
//! request. The service group sends one JSON response and closes the connection. Newer vagga releases may add
//! fields and requests, so unknown fields are ignored.

use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use lifecycle::StopReason;
use serde_derive::{Deserialize, Serialize};
use sys::fd_passing::FdPassingSocket;
use sys::time::UnixTime;

pub use super::group::ServiceState;
use super::group::{ServiceGroupStateMachine, ServiceStartProgress};
use super::log::{ServiceGroupLog, ServiceLogLine, ServiceLogQuery};

/// Maximum time to wait for a client that does not read its response.
const RESPONSE_WRITE_TIMEOUT: Duration = Duration::from_secs(1);

/// A request to a running service group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum ServiceGroupControlRequest {
    /// Returns the status of all services.
    Children,
    /// Returns stored output of the services.
    Log(ServiceLogQuery),
    /// Stops the named service and leaves the others running.
    Stop(String),
    /// Restarts the named service. The response is sent once the service is ready or has exited.
    Restart(String),
    /// Starts services of a `keep-running` group, unless they already run their current image. The response is
    /// sent once each has failed or started or, with `until_ready`, is ready.
    Start {
        services: Vec<String>,
        until_ready: bool,
        no_deps: bool,
        /// Whether running services keep an outdated image.
        no_recreate: bool,
        /// The services whose exit the client waits for. A restart would hide their exit code.
        run_once: Vec<String>,
    },
    /// Sends a signal to the programs of services. SIGKILL also cancels their restart, and the response then waits
    /// for their exit.
    Kill { services: Vec<String>, signal: i32 },
    /// Replaces the stop timeout of all services until the client disconnects. There is no response.
    StopTimeout(Duration),
    /// Changes the configuration of a `keep-running` group. The message carries a file with a `GroupUpdate`.
    Update,
    /// Stops the whole service group. There is no response. The connection closes when the group exits.
    End,
}

/// The response of a running service group to a control request. Only the fields relevant to the request are
/// set.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceGroupControlResponse {
    /// The reason why the request was rejected.
    pub error: Option<String>,
    /// The status of all services.
    pub children: Vec<ServiceStatusResponse>,
    /// Output lines of the services.
    pub lines: Vec<ServiceLogLine>,
    /// The services whose failure prevented a start request from succeeding.
    pub failed: Vec<String>,
}

/// The status of one service in a control response.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceStatusResponse {
    pub name: String,
    pub state: ServiceState,
    /// PID of the container's init process, if the service is running.
    pub pid: Option<i32>,
    /// Whether the service's last process failed or was stopped.
    pub is_down: bool,
    /// Whether the service is running, or waits for a dependency or a restart.
    pub is_active: bool,
    /// Start time of the running process.
    #[serde(with = "unix_seconds")]
    pub since: Option<UnixTime>,
    /// Number of times the service has been restarted.
    pub restarts: u32,
    /// Whether the service belongs to a `keep-running` group and has never been requested.
    pub is_unselected: bool,
    /// The exit code of the service's last process, unless it is running.
    pub exit_code: Option<u8>,
    /// The result and output of the latest health check, if the service is unhealthy.
    pub check_failure: Option<String>,
    /// The published ports that were in use, each with the host port that replaces it.
    pub moved_ports: BTreeMap<u16, u16>,
}

/// Represents an optional time as whole seconds since the Unix epoch, which is the unit of the control
/// protocol.
mod unix_seconds {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};
    use sys::time::UnixTime;

    pub fn serialize<S: Serializer>(time: &Option<UnixTime>, serializer: S) -> Result<S::Ok, S::Error> {
        time.map(UnixTime::as_secs).serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<UnixTime>, D::Error> {
        Ok(Option::<u64>::deserialize(deserializer)?.map(UnixTime::from_secs))
    }
}

/// A client connection with a control request that has not been answered yet.
#[derive(Debug)]
pub struct PendingControlRequest {
    stream: UnixStream,
    request: Option<ServiceGroupControlRequest>,
    attachment: Option<OwnedFd>,
    /// Whether the stop or restart that the client requested has already been triggered.
    triggered: bool,
}

/// The next step in handling a control request.
#[derive(Debug)]
pub enum ControlRequestAction {
    /// The response is not available yet.
    Wait,
    /// Send this response.
    Respond(ServiceGroupControlResponse),
    /// Stop or restart the service with this index.
    ControlService(usize, StopReason),
    /// Start the services with these indices.
    StartServices {
        services: Vec<usize>,
        no_deps: bool,
        no_recreate: bool,
        run_once: Vec<String>,
    },
    /// Send a signal to the services with these indices.
    KillServices { services: Vec<usize>, signal: i32 },
    /// Apply the `GroupUpdate` in this file.
    Update(OwnedFd),
    /// Stop the whole service group.
    StopGroup,
}

impl PendingControlRequest {
    /// Parses the request `text` that a client sent on `connection`.
    pub fn new(
        connection: FdPassingSocket,
        text: &[u8],
        attachment: Option<OwnedFd>,
    ) -> PendingControlRequest {
        PendingControlRequest {
            attachment,
            stream: OwnedFd::from(connection).into(),
            request: serde_json::from_slice(text).ok(),
            triggered: false,
        }
    }

    /// Returns the connection, which becomes readable when the client disconnects.
    pub fn fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }

    pub fn stop_timeout(&self) -> Option<Duration> {
        match self.request {
            Some(ServiceGroupControlRequest::StopTimeout(timeout)) => Some(timeout),
            _ => None,
        }
    }

    /// Returns whether the client has disconnected.
    pub fn is_disconnected(&self) -> bool {
        !matches!((&self.stream).read(&mut [0]), Err(e) if e.kind() == io::ErrorKind::WouldBlock)
    }

    /// Returns the next step in handling this request, given the current state of the service group `group`.
    /// A stop or restart action is returned only once. `log` is the stored service output, or `None` for a
    /// single command.
    pub fn next_action(
        &mut self,
        group: &ServiceGroupStateMachine,
        log: Option<&ServiceGroupLog>,
    ) -> ControlRequestAction {
        let triggered = std::mem::replace(&mut self.triggered, true);
        let find_service = |name: &str| {
            group.find_by_name(name).ok_or_else(|| {
                error_response(format!(
                    "this service group has no service named {name:?}; `vagga ps` lists its services"
                ))
            })
        };
        let control_service = |name: &str, control_service| match find_service(name) {
            Err(response) => ControlRequestAction::Respond(response),
            Ok(child) if !triggered => ControlRequestAction::ControlService(child, control_service),
            Ok(child) if group.is_settled(child) => ControlRequestAction::Respond(status_response(group)),
            Ok(_) => ControlRequestAction::Wait,
        };
        let have_exited = |names: &[String]| {
            names
                .iter()
                .filter_map(|name| group.find_by_name(name))
                .all(|child| group.has_exited(child))
        };
        match &self.request {
            None => ControlRequestAction::Respond(error_response(
                "the group was started by a different version of vagga; stop it in its terminal and \
                 start it again"
                    .into(),
            )),
            Some(ServiceGroupControlRequest::Children) => {
                ControlRequestAction::Respond(status_response(group))
            }
            Some(ServiceGroupControlRequest::Log(query)) => match log.map(|log| log.lines(query)) {
                Some(Err(e)) => {
                    ControlRequestAction::Respond(error_response(format!("cannot read the logs: {e}")))
                }
                None => ControlRequestAction::Respond(error_response(
                    "logs are kept only for service groups; this command prints to its own terminal".into(),
                )),
                Some(Ok(lines))
                    if lines.is_empty()
                        && query.wait
                        && !query.until_any_exit.chunks(1).any(have_exited)
                        && !(query.until_exit && have_exited(&query.children)) =>
                {
                    ControlRequestAction::Wait
                }
                Some(Ok(lines)) => ControlRequestAction::Respond(ServiceGroupControlResponse {
                    lines,
                    ..ServiceGroupControlResponse::default()
                }),
            },
            Some(ServiceGroupControlRequest::Restart(_)) if log.is_none() => {
                let text =
                    "only services can be restarted; stop this command with `vagga stop` and run it again";
                ControlRequestAction::Respond(error_response(text.into()))
            }
            Some(ServiceGroupControlRequest::Stop(name)) => control_service(name, StopReason::Stop),
            Some(ServiceGroupControlRequest::Restart(name)) => control_service(name, StopReason::Restart),
            Some(ServiceGroupControlRequest::Start {
                services,
                until_ready,
                no_deps,
                no_recreate,
                run_once,
            }) => match services.iter().map(|name| find_service(name)).collect() {
                Err(response) => ControlRequestAction::Respond(response),
                Ok(services) if !triggered => ControlRequestAction::StartServices {
                    services,
                    no_deps: *no_deps,
                    no_recreate: *no_recreate,
                    run_once: run_once.clone(),
                },
                Ok(services) => start_outcome(group, &services, *until_ready),
            },
            Some(ServiceGroupControlRequest::Kill { services, signal }) => match services
                .iter()
                .map(|name| find_service(name))
                .collect::<Result<Vec<_>, _>>()
            {
                Err(response) => ControlRequestAction::Respond(response),
                Ok(services) if !triggered => ControlRequestAction::KillServices {
                    services,
                    signal: *signal,
                },
                Ok(services)
                    if *signal == libc::SIGKILL && services.iter().any(|child| group.is_running(*child)) =>
                {
                    ControlRequestAction::Wait
                }
                Ok(_) => ControlRequestAction::Respond(status_response(group)),
            },
            Some(ServiceGroupControlRequest::Update) => match self.attachment.take() {
                Some(file) => ControlRequestAction::Update(file),
                None => ControlRequestAction::Respond(status_response(group)),
            },
            Some(ServiceGroupControlRequest::StopTimeout(_)) => ControlRequestAction::Wait,
            Some(ServiceGroupControlRequest::End) if triggered => ControlRequestAction::Wait,
            Some(ServiceGroupControlRequest::End) => ControlRequestAction::StopGroup,
        }
    }

    /// Sends the response. Errors are ignored, because the client may have disconnected.
    pub fn response(self, response: &ServiceGroupControlResponse) {
        let send = || -> io::Result<()> {
            self.stream.set_nonblocking(false)?;
            self.stream.set_write_timeout(Some(RESPONSE_WRITE_TIMEOUT))?;
            (&self.stream).write_all(&serde_json::to_vec(response)?)
        };
        let _ = send();
    }
}

fn start_outcome(
    group: &ServiceGroupStateMachine,
    services: &[usize],
    until_ready: bool,
) -> ControlRequestAction {
    let mut failed = Vec::new();
    for child in services {
        match group.start_progress(*child, until_ready) {
            ServiceStartProgress::Pending => return ControlRequestAction::Wait,
            ServiceStartProgress::Failed(cause) => failed.push(group.name(cause).to_string()),
            ServiceStartProgress::Done => {}
        }
    }
    ControlRequestAction::Respond(ServiceGroupControlResponse {
        failed,
        ..status_response(group)
    })
}

pub(super) fn error_response(error: String) -> ServiceGroupControlResponse {
    ServiceGroupControlResponse {
        error: Some(error),
        ..ServiceGroupControlResponse::default()
    }
}

fn status_response(group: &ServiceGroupStateMachine) -> ServiceGroupControlResponse {
    let (instant, wall) = (Instant::now(), UnixTime::now());
    let to_wall_clock = |at: Instant| wall - instant.saturating_duration_since(at);
    let children = group
        .statuses()
        .into_iter()
        .enumerate()
        .filter(|(index, _)| !group.is_removed(*index))
        .map(|(index, status)| ServiceStatusResponse {
            name: status.name.to_string(),
            state: status.state,
            pid: status.pid,
            is_down: status.is_down,
            is_active: !group.has_exited(index),
            since: status.since.map(to_wall_clock),
            restarts: status.restarts,
            is_unselected: status.is_unselected,
            exit_code: status.exit_code,
            check_failure: status.check_failure.map(String::from),
            moved_ports: BTreeMap::new(),
        });
    ServiceGroupControlResponse {
        children: children.collect(),
        ..ServiceGroupControlResponse::default()
    }
}

/// Sends `request` to a running service group.
pub fn send(mut stream: &UnixStream, request: &ServiceGroupControlRequest) -> io::Result<()> {
    stream.write_all(&serde_json::to_vec(request)?)
}

/// Consumes the readiness message that can precede a response. Returns whether there was one.
pub fn skip_ready_message(mut stream: &UnixStream) -> bool {
    use nix::sys::socket::{MsgFlags, recv};
    let mut byte = [0];
    recv(
        stream.as_raw_fd(),
        &mut byte,
        MsgFlags::MSG_PEEK | MsgFlags::MSG_DONTWAIT,
    )
    .is_ok()
        && byte == [super::control_socket::READY_MESSAGE]
        && stream.read_exact(&mut byte).is_ok()
}

/// Waits for the response to a control request. Returns `None` if the service group exited without
/// responding.
pub fn receive(mut stream: UnixStream) -> io::Result<Option<ServiceGroupControlResponse>> {
    let mut text = Vec::new();
    match stream.read_to_end(&mut text) {
        Err(e) if e.kind() != io::ErrorKind::ConnectionReset => return Err(e),
        _ => {}
    }
    // Skip any data before the JSON. Until the service group reads a client's request, it treats the client
    // as a command that waits for the services. It may therefore have sent the byte that signals readiness.
    let json_start = text.iter().position(|b| *b == b'{').unwrap_or(text.len());
    match text.get(json_start..) {
        None | Some([]) => Ok(None),
        Some(json) => Ok(Some(serde_json::from_slice(json)?)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn start_time_is_sent_in_seconds() {
        let status: ServiceStatusResponse = serde_json::from_str(r#"{"since": 1700000000}"#).unwrap();
        assert_eq!(status.since, Some(UnixTime::from_secs(1_700_000_000)));
        assert_eq!(serde_json::to_value(&status).unwrap()["since"], 1_700_000_000);
    }
}
