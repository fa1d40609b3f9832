//! What other terminals ask of a group while it runs (`_ps`, `_logs`, `_restart`, `_stop`), and its answers. They
//! come in through the [`Door`](super::door) like the commands that use the group, but send a line of JSON; the
//! answer is one, too, and ends the connection. Releases add fields and requests, and ignore those that they do not
//! know.

use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use serde_derive::{Deserialize, Serialize};

use crate::sys::passing::Passage;

use super::group::{Group, Wish};
use super::log::{Line, Log, Wanted};

/// Longest wait for who does not read the answer.
const PATIENCE: Duration = Duration::from_secs(1);

/// What is asked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Request {
    /// How the children are.
    Children,
    /// What they have printed.
    Log(Wanted),
    /// End this child, and leave the others.
    Stop(String),
    /// Start this child again. The answer comes when it is ready, or has ended.
    Restart(String),
    /// End the group. There is no answer but the end.
    End,
}

/// What is answered: the fields that belong to the request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Answer {
    /// Why there is no answer.
    pub error: Option<String>,
    /// All children.
    pub children: Vec<Child>,
    /// Lines of children.
    pub lines: Vec<Line>,
}

/// How a child is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Child {
    /// Its name.
    pub name: String,
    /// What it does, in words.
    pub state: String,
    /// The first process of its container, if it runs.
    pub pid: Option<i32>,
    /// Its last process has failed, or it has been stopped.
    pub is_down: bool,
    /// It runs since then, seconds since 1970.
    pub since: Option<u64>,
    /// How often it has been started again.
    pub restarts: u32,
}

/// Somebody who waits for an answer.
#[derive(Debug)]
pub struct Asker {
    stream: UnixStream,
    request: Option<Request>,
    /// What was asked has been begun.
    begun: bool,
}

/// What is to be done about a request.
#[derive(Debug)]
pub enum Reaction {
    /// Nothing for the moment.
    Wait,
    /// This.
    Answer(Answer),
    /// Make a child stop or start again.
    Wish(usize, Wish),
    /// End the group.
    End,
}

impl Asker {
    /// Who has sent this text.
    pub fn new(line: Passage, text: &[u8]) -> Asker {
        Asker {
            stream: OwnedFd::from(line).into(),
            request: serde_json::from_slice(text).ok(),
            begun: false,
        }
    }

    /// Readable when it has gone.
    pub fn fd(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }

    /// Whether nobody waits any more.
    pub fn has_gone(&self) -> bool {
        !matches!((&self.stream).read(&mut [0]), Err(e) if e.kind() == io::ErrorKind::WouldBlock)
    }

    /// What to do now, for a group in this state. What is begun is asked for once. A command alone has no `log`.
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

    /// Who has gone meanwhile needs no answer.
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

/// Asks a group.
pub fn send(mut stream: &UnixStream, request: &Request) -> io::Result<()> {
    stream.write_all(&serde_json::to_vec(request)?)
}

/// Waits for the answer. `None`: the group has ended.
pub fn receive(mut stream: UnixStream) -> io::Result<Option<Answer>> {
    let mut text = Vec::new();
    match stream.read_to_end(&mut text) {
        Err(e) if e.kind() != io::ErrorKind::ConnectionReset => return Err(e),
        _ => {}
    }
    // Before it was read the group may have said that it is ready, as to those who use it.
    let begin = text.iter().position(|b| *b == b'{').unwrap_or(text.len());
    match text.get(begin..) {
        None | Some([]) => Ok(None),
        Some(answer) => Ok(Some(serde_json::from_slice(answer)?)),
    }
}
