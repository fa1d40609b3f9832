//! One container, or one that is being set up: its processes, and what its knot has said.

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

/// What the tree has of a container.
#[derive(Debug, Default)]
pub struct Live {
    /// The knot that sets it up, until it has ended.
    pub(super) outer: Option<Child>,
    /// The container's init.
    pub(super) inner: Option<i32>,
    /// It is our child: its end comes with a status.
    ours: bool,
    /// Its pidfd, if it is not our child: the number of a child is not used again before we have reaped it.
    pidfd: Option<OwnedFd>,
    /// The start channel, until the other end is gone.
    channel: Option<Passage>,
    /// What it is made from.
    pub(super) origin: Option<Origin>,
    /// Why it could not be set up.
    pub(super) failure: Option<String>,
    /// How its process ended.
    pub(super) outcome: Option<Box<Outcome>>,
    /// It was taken over before it had said whether it is ready: that comes by its record.
    pub(super) awaited: bool,
}

impl Live {
    /// One that this knot sets up.
    pub fn started(knot: Child, channel: Passage) -> Live {
        Live {
            outer: Some(knot),
            channel: Some(channel),
            ..Live::default()
        }
    }

    /// One that was found running, with this init.
    pub fn found(init: i32, ours: bool, pidfd: OwnedFd, awaited: bool) -> Live {
        Live {
            inner: Some(init),
            ours,
            pidfd: Some(pidfd),
            awaited,
            ..Live::default()
        }
    }

    /// The former program's.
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

    /// Marks what goes through the exec (or takes that back), and describes it.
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

    /// Readable when the knot has said something.
    pub fn voice(&self) -> Option<BorrowedFd<'_>> {
        self.channel.as_ref().map(AsFd::as_fd)
    }

    /// Readable when the container has ended, if no signal tells that.
    pub fn end(&self) -> Option<BorrowedFd<'_>> {
        self.pidfd.as_ref().filter(|_| !self.ours).map(AsFd::as_fd)
    }

    /// No process is left that could set it up. Only an older tree hands such a one over.
    pub fn is_lost(&self) -> bool {
        self.channel.is_none() && self.outer.is_none() && self.inner.is_none()
    }

    /// Reads everything that the knot has said, and returns what it means.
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

    /// Sends a signal to the init of the container, or to the knot that sets it up.
    pub fn signal(&self, signal: i32) -> io::Result<()> {
        match (&self.pidfd, self.inner, &self.outer) {
            (Some(fd), _, _) => pidfd::send_signal(fd.as_fd(), signal),
            // Our child, not reaped yet: the number is still its own.
            (None, Some(pid), _) => process::kill(pid, signal),
            (None, None, Some(child)) => child.signal(signal),
            (None, None, None) => Ok(()),
        }
    }
}

/// It says whether it is ready.
pub fn ready(name: &str, is: bool, journal: &Journal) -> Event {
    if !is {
        journal.warn(&format!(
            "{name} did not become ready within its readiness timeout; check the container's log and \
             its `ready` settings"
        ));
    }
    Event::Ready(is)
}

/// An end, as the machine counts it.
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

/// Why it ended: of its process, or of its knot if that is all there is.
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
