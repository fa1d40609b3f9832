//! A worker process that handles a single request and then exits, so that the request cannot delay or break
//! regular scheduler runs.

use std::io;
use std::os::fd::AsFd;

use super::frame::Kind;
use super::process::{Command, Process};
use super::{longest, seconds, Limits};
use crate::sys::inotify::Watch;
use crate::sys::poller::Poller;

/// A running worker process for a single request. Dropping it kills the process.
#[derive(Debug)]
pub struct OneShot {
    process: Process,
    /// The name of the code that the worker runs, for error messages.
    name: &'static str,
    limits: Limits,
    begun: u64,
}

impl OneShot {
    /// Starts a worker and sends it the request. `poller` reports `token` when `poll` has work to do.
    ///
    /// Fails if the process cannot be started.
    pub(super) fn start(
        command: &Command,
        (poller, token): (&Poller, u64),
        (name, limits): (&'static str, Limits),
        (kind, question): (Kind, &str),
        now: u64,
    ) -> io::Result<OneShot> {
        // The worker requires an inotify descriptor, but exits too soon for file changes to matter.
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

    /// Returns the latest time at which `poll` must be called.
    pub fn deadline(&self) -> u64 {
        self.begun + longest(self.limits)
    }

    /// Processes the worker's messages without blocking. Returns the JSON result or an error, or `None` if
    /// the worker has not finished.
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
