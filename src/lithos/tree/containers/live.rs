//! Tracks one starting or running container: its processes and the messages received from its `lithos_knot`.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

use crate::daemon::handover::{claim, pass};
use crate::daemon::journal::Journal;
use crate::lithos::instance::origin::Origin;
use crate::lithos::knot::message::{self, Message, Outcome};
use crate::lithos::tree::lifecycle::{End, Event};
use crate::lithos::tree::takeover::handover::Life;
use crate::metrics::instance::Cause;
use crate::sys::passing::Passage;
use crate::sys::pidfd;
use crate::sys::process::{self, Child, Status};

/// The supervisor's handle to one starting or running container.
#[derive(Debug, Default)]
pub struct Live {
    /// The `lithos_knot` process that sets up the container. `None` once that process has exited.
    pub(super) outer: Option<Child>,
    /// The PID of the container's init process.
    pub(super) inner: Option<i32>,
    /// Whether the init process is a child of this supervisor, which then receives its exit status.
    ours: bool,
    /// A pidfd for the init process. A child needs none, because its PID cannot be reused until the
    /// supervisor reaps it.
    pidfd: Option<OwnedFd>,
    /// The channel for messages from `lithos_knot`. `None` once the other end is closed.
    channel: Option<Passage>,
    /// The fingerprints of the files and the image from which the container was started.
    pub(super) origin: Option<Origin>,
    /// The reason why the container's setup failed.
    pub(super) failure: Option<String>,
    /// The exit outcome of the container's main process.
    pub(super) outcome: Option<Box<Outcome>>,
    /// Whether the container was adopted before it reported readiness. The supervisor then polls its status
    /// file.
    pub(super) awaited: bool,
}

impl Live {
    /// Creates a handle for a container that `knot` is setting up.
    pub fn started(knot: Child, channel: Passage) -> Live {
        Live {
            outer: Some(knot),
            channel: Some(channel),
            ..Live::default()
        }
    }

    /// Creates a handle for an already running container whose init process has the PID `init`.
    pub fn found(init: i32, ours: bool, pidfd: OwnedFd, awaited: bool) -> Live {
        Live {
            inner: Some(init),
            ours,
            pidfd: Some(pidfd),
            awaited,
            ..Live::default()
        }
    }

    /// Restores a handle that the previous program passed across `exec`.
    pub fn inherited(life: Life) -> Live {
        Live {
            outer: life.outer.map(|pid| Child {
                pid,
                pidfd: pidfd::open(pid).ok(),
            }),
            inner: life.inner,
            ours: life.ours,
            pidfd: claim(life.pidfd),
            channel: claim(life.channel).and_then(|fd| Passage::inherited(fd).ok()),
            awaited: life.awaited,
            ..Live::default()
        }
    }

    /// Sets whether the handle's descriptors survive `exec`, and returns the handle's description for the new
    /// program.
    pub fn pass(&self, on: bool) -> Life {
        let channel = self.channel.as_ref();
        Life {
            outer: self.outer.as_ref().map(|child| child.pid),
            inner: self.inner,
            ours: self.ours,
            pidfd: self.pidfd.as_ref().and_then(|fd| pass(fd.as_fd(), on)),
            channel: channel.and_then(|channel| pass(channel.as_fd(), on)),
            awaited: self.awaited,
        }
    }

    /// Returns a descriptor that becomes readable when `lithos_knot` sends a message.
    pub fn voice(&self) -> Option<BorrowedFd<'_>> {
        self.channel.as_ref().map(AsFd::as_fd)
    }

    /// Returns a pidfd that becomes readable when the container exits. Returns `None` for a child process,
    /// whose exit is reported by SIGCHLD.
    pub fn end(&self) -> Option<BorrowedFd<'_>> {
        if self.ours {
            None
        } else {
            self.pidfd.as_ref().map(AsFd::as_fd)
        }
    }

    /// Returns whether no process remains that could finish the container's setup. This state arises only in
    /// a handover from an older `lithos_tree`.
    pub fn is_lost(&self) -> bool {
        self.channel.is_none() && self.outer.is_none() && self.inner.is_none()
    }

    /// Reads all pending messages from `lithos_knot` and returns the resulting events.
    pub fn hear(&mut self, name: &str, journal: &Journal) -> Vec<Event> {
        let mut events = Vec::new();
        while let Some(channel) = &self.channel {
            match channel.receive() {
                Ok(Some((packet, _))) => match message::parse(&packet) {
                    Some(message) => events.extend(self.take(name, message, journal)),
                    None => journal.warn(&format!(
                        "{name}: ignoring an unknown message from the container's init process \
                         (lithos_knot); the container is not affected, but check that all lithos \
                         programs are of the same version"
                    )),
                },
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => break,
                Ok(None) | Err(_) => self.channel = None,
            }
        }
        events
    }

    fn take(&mut self, name: &str, message: Message, journal: &Journal) -> Option<Event> {
        match message {
            Message::Started(pid) if pid > 1 && self.inner.is_none() => {
                (self.inner, self.ours) = (Some(pid), true);
                return Some(Event::Started(pid));
            }
            Message::Started(_) => {}
            Message::Origin(origin) => self.origin = Some(origin),
            Message::Failed(why) => self.failure = Some(why),
            Message::Ready(is) => return Some(ready(name, is, journal)),
            Message::Exit(outcome) if outcome.restarts => {
                journal.info(&format!("{name}: process {outcome}, restarting"));
                return Some(Event::Restarted(end_of(outcome.normal, Some(&outcome), None)));
            }
            Message::Exit(outcome) => self.outcome = Some(Box::new(outcome)),
        }
        None
    }

    /// Sends `signal` to the container's init process or, during setup, to the `lithos_knot` that sets up the
    /// container.
    pub fn signal(&self, signal: i32) -> io::Result<()> {
        match (&self.pidfd, self.inner, &self.outer) {
            (Some(fd), _, _) => pidfd::send_signal(fd.as_fd(), signal),
            // The process is our child and has not been reaped, so its PID cannot have been reused.
            (None, Some(pid), _) => process::kill(pid, signal),
            (None, None, Some(child)) => child.signal(signal),
            (None, None, None) => Ok(()),
        }
    }
}

/// Converts a readiness report into an event, and logs a warning if the readiness check timed out.
pub fn ready(name: &str, is: bool, journal: &Journal) -> Event {
    if !is {
        journal.warn(&format!(
            "{name} did not become ready within its readiness timeout; check the container's log and \
             its `ready` settings"
        ));
    }
    Event::Ready(is)
}

/// Converts a container's outcome and wait status into the exit description that the lifecycle state machine
/// uses.
pub fn end_of(normal: bool, outcome: Option<&Outcome>, status: Option<Status>) -> End {
    End {
        cause: cause(outcome, status),
        normal,
        oom: outcome.is_some_and(|outcome| outcome.oom),
        unhealthy: outcome.is_some_and(|outcome| outcome.unhealthy),
        asked: outcome.is_some_and(|outcome| outcome.stop),
        uptime: outcome.map_or(0, |outcome| (outcome.uptime * 1000.0) as u64),
    }
}

/// Determines the exit cause from the main process's outcome or, if there is none, from the wait status of
/// `lithos_knot`.
fn cause(outcome: Option<&Outcome>, status: Option<Status>) -> Cause {
    let signal = |number: i32| u8::try_from(number).map_or(Cause::Unknown, Cause::Signal);
    match (outcome, status) {
        (Some(outcome), _) if outcome.oom => Cause::Memory,
        (Some(outcome), _) if outcome.unhealthy => Cause::Unhealthy,
        (Some(outcome), _) => match (outcome.signal, outcome.code) {
            (Some(number), _) => signal(number),
            (None, code) => code.map_or(Cause::Unknown, Cause::Code),
        },
        (None, Some(Status::Signaled(number))) => signal(number),
        (None, _) => Cause::Unknown,
    }
}
