//! A process for one question, which ends with the answer: other runs neither wait for it nor fail because of
//! it.

use std::io;
use std::os::fd::AsFd;

use super::frame::Kind;
use super::process::{Command, Process};
use super::{longest, seconds, Limits};
use crate::sys::inotify::Watch;
use crate::sys::poller::Poller;

/// Such a process at work. Dropped, it ends.
#[derive(Debug)]
pub struct OneShot {
    process: Process,
    /// What works there, for messages.
    name: &'static str,
    limits: Limits,
    begun: u64,
}

impl OneShot {
    /// Begins. `poller` tells `token` when there is something to do for [`OneShot::turn`].
    ///
    /// Errors: there is no process to be had.
    pub(super) fn start(
        command: &Command,
        (poller, token): (&Poller, u64),
        (name, limits): (&'static str, Limits),
        (kind, question): (Kind, &str),
        now: u64,
    ) -> io::Result<OneShot> {
        // It does not live long enough to see files change.
        let watch = Watch::new()?;
        let mut process = Process::start(command, watch.as_fd(), poller, token)?;
        process.send(kind, question)?;
        Ok(OneShot {
            process,
            name,
            limits,
            begun: now,
        })
    }

    /// When to call [`OneShot::turn`] at the latest.
    pub fn deadline(&self) -> u64 {
        self.begun + longest(self.limits)
    }

    /// Does what can be done now; `None` while there is no result. That is JSON, or why there is none.
    pub fn turn(&mut self, now: u64) -> Option<Result<String, String>> {
        loop {
            return match self.process.next() {
                Ok(Some(frame)) => match frame.kind {
                    Kind::Result => Some(Ok(frame.text)),
                    Kind::Refused => Some(Err(frame.text)),
                    _ => continue,
                },
                Ok(None) if now >= self.deadline() => {
                    let (name, limit) = (self.name, seconds(self.limits));
                    Some(Err(format!(
                        "{name} timed out after {limit} s and was killed; check its code for an \
                         infinite loop, and check the load on this node"
                    )))
                }
                Ok(None) => None,
                Err(why) => Some(Err(why)),
            };
        }
    }
}
