//! The control protocol that `_ps`, `_logs`, `_restart` and `_stop` use to talk to a running service group.
//!
//! Clients connect to the same control socket as dependent commands, but send a JSON request. The group sends
//! one JSON response and closes the connection. Newer releases may add fields and requests, so unknown fields
//! are ignored.

use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use serde_derive::{Deserialize, Serialize};

use crate::sys::passing::Passage;

use super::group::{Group, Wish};
use super::log::{Line, Log, Wanted};

/// Maximum time to wait for a client that does not read its response.
const PATIENCE: Duration = Duration::from_secs(1);

/// A request to a running service group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Request {
    /// Returns the status of all services.
    Children,
    /// Returns buffered output of the services.
    Log(Wanted),
    /// Stops the named service and leaves the others running.
    Stop(String),
    /// Restarts the named service. The response is sent once the service is ready or has exited.
    Restart(String),
    /// Stops the whole group. There is no response: the connection closes when the group exits.
    End,
}

/// The response of a running service group to a control request. Only the fields relevant to the request are
/// set.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Answer {
    /// The reason why the request was rejected.
    pub error: Option<String>,
    /// The status of all services.
    pub children: Vec<Child>,
    /// Output lines of the services.
    pub lines: Vec<Line>,
}

/// The status of one service in a control response.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Child {
    pub name: String,
    /// Human-readable description of the service's state.
    pub state: String,
    /// PID of the container's init process, if the service is running.
    pub pid: Option<i32>,
    /// Whether the service's last process failed or was stopped.
    pub is_down: bool,
    /// Start time of the running process, in seconds since the Unix epoch.
    pub since: Option<u64>,
    /// Number of times the service has been restarted.
    pub restarts: u32,
}

/// A client connection with a control request that has not been answered yet.
#[derive(Debug)]
pub struct Asker {
    stream: UnixStream,
    request: Option<Request>,
    /// Whether the requested action has already been triggered.
    begun: bool,
}

/// The next step in handling a control request.
#[derive(Debug)]
pub enum Reaction {
    /// The response is not available yet.
    Wait,
    /// Send this response.
    Answer(Answer),
    /// Stop or restart the service with this index.
    Wish(usize, Wish),
    /// Stop the whole group.
    End,
}

impl Asker {
    /// Parses the request `text` that a client sent on `connection`.
    pub fn new(line: Passage, text: &[u8]) -> Asker {
        Asker {
            stream: OwnedFd::from(line).into(),
            request: serde_json::from_slice(text).ok(),
            begun: false,
        }
    }

    /// Returns the connection, which becomes readable when the client disconnects.
    pub fn fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }

    /// Returns whether the client has disconnected.
    pub fn has_gone(&self) -> bool {
        !matches!((&self.stream).read(&mut [0]), Err(e) if e.kind() == io::ErrorKind::WouldBlock)
    }

    /// Returns the next step for this request, given the current state of `group`. A stop or restart action
    /// is returned only once. `log` is `None` for a single command.
    pub fn react(&mut self, group: &Group, log: Option<&Log>) -> Reaction {
        let begun = std::mem::replace(&mut self.begun, true);
        let named = |name: &str| {
            group.index(name).ok_or_else(|| {
                refusal(format!(
                    "this service group has no service named {name:?}; `vagga _ps` lists its services"
                ))
            })
        };
        let wish = |name: &str, wish| match named(name) {
            Err(refusal) => Reaction::Answer(refusal),
            Ok(child) if !begun => Reaction::Wish(child, wish),
            Ok(child) if group.is_settled(child) => Reaction::Answer(children(group)),
            Ok(_) => Reaction::Wait,
        };
        match &self.request {
            None => Reaction::Answer(refusal(
                "the group was started by a different version of vagga; stop it in its terminal and \
                 start it again"
                    .into(),
            )),
            Some(Request::Children) => Reaction::Answer(children(group)),
            Some(Request::Log(wanted)) => match log.map(|log| log.lines(wanted)) {
                None => Reaction::Answer(refusal(
                    "logs are kept only for service groups; this command prints to its own terminal".into(),
                )),
                Some(lines) if lines.is_empty() && wanted.wait => Reaction::Wait,
                Some(lines) => Reaction::Answer(Answer {
                    lines,
                    ..Answer::default()
                }),
            },
            Some(Request::Restart(_)) if log.is_none() => {
                let text =
                    "only services can be restarted; stop this command with `vagga _stop` and run it again";
                Reaction::Answer(refusal(text.into()))
            }
            Some(Request::Stop(name)) => wish(name, Wish::Stop),
            Some(Request::Restart(name)) => wish(name, Wish::Restart),
            Some(Request::End) if begun => Reaction::Wait,
            Some(Request::End) => Reaction::End,
        }
    }

    /// Sends the response. Errors are ignored, because the client may have disconnected.
    pub fn answer(self, answer: &Answer) {
        let send = || -> io::Result<()> {
            self.stream.set_nonblocking(false)?;
            self.stream.set_write_timeout(Some(PATIENCE))?;
            (&self.stream).write_all(&serde_json::to_vec(answer)?)
        };
        let _ = send();
    }
}

fn refusal(error: String) -> Answer {
    Answer {
        error: Some(error),
        ..Answer::default()
    }
}

fn children(group: &Group) -> Answer {
    let (instant, wall) = (Instant::now(), SystemTime::now());
    let seconds = |at: Instant| {
        let wall = wall - instant.saturating_duration_since(at);
        wall.duration_since(UNIX_EPOCH).map_or(0, |time| time.as_secs())
    };
    let children = group.standings().into_iter().map(|standing| Child {
        name: standing.name.to_string(),
        state: standing.state,
        pid: standing.pid,
        is_down: standing.is_down,
        since: standing.since.map(seconds),
        restarts: standing.restarts,
    });
    Answer {
        children: children.collect(),
        ..Answer::default()
    }
}

/// Sends `request` to a running group.
pub fn send(mut stream: &UnixStream, request: &Request) -> io::Result<()> {
    stream.write_all(&serde_json::to_vec(request)?)
}

/// Waits for the response to a request. Returns `None` if the group exited without responding.
pub fn receive(mut stream: UnixStream) -> io::Result<Option<Answer>> {
    let mut text = Vec::new();
    match stream.read_to_end(&mut text) {
        Err(e) if e.kind() != io::ErrorKind::ConnectionReset => return Err(e),
        _ => {}
    }
    // Skip any readiness byte. The group may have treated this client as a dependent command before reading
    // its request.
    let begin = text.iter().position(|b| *b == b'{').unwrap_or(text.len());
    match text.get(begin..) {
        None | Some([]) => Ok(None),
        Some(answer) => Ok(Some(serde_json::from_slice(answer)?)),
    }
}
