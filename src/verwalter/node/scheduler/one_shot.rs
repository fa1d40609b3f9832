//! A scheduler worker process that handles a single request, such as a preview or a query, and then exits.
//! Such a request therefore cannot delay or break regular scheduler runs.

use std::io;
use std::os::fd::AsFd;

use sys::inotify::InotifyWatcher;
use sys::poller::EpollPoller;
use sys::time::MonotonicTime;

use super::frame::SchedulerWorkerMessageKind;
use super::process::{SchedulerWorkerCommand, SchedulerWorkerProcess};
use super::{SchedulerResourceLimits, timeout};

/// A running worker process for a single request. Dropping it kills the process.
#[derive(Debug)]
pub struct OneShotSchedulerWorker {
    process: SchedulerWorkerProcess,
    /// The name of the code that the worker runs, for error messages.
    name: &'static str,
    limits: SchedulerResourceLimits,
    started_at: MonotonicTime,
}

impl OneShotSchedulerWorker {
    /// Starts a worker and sends it the request. `poller` reports `token` when `poll` has work to do.
    ///
    /// Fails if the process cannot be started.
    pub(super) fn start(
        command: &SchedulerWorkerCommand,
        (poller, token): (&EpollPoller, u64),
        (name, limits): (&'static str, SchedulerResourceLimits),
        (kind, request): (SchedulerWorkerMessageKind, &str),
        now: MonotonicTime,
    ) -> io::Result<OneShotSchedulerWorker> {
        // The worker expects an inotify descriptor. Give it one that is never read, because this worker exits
        // too soon for file changes to matter.
        let watch = InotifyWatcher::new()?;
        let mut process = SchedulerWorkerProcess::start(command, watch.as_fd(), poller, token)?;
        process.send(kind, request)?;
        Ok(OneShotSchedulerWorker {
            process,
            name,
            limits,
            started_at: now,
        })
    }

    /// Returns the latest time at which `poll` must be called.
    pub fn deadline(&self) -> MonotonicTime {
        self.started_at + timeout(self.limits)
    }

    /// Processes the worker's messages without blocking. Returns the JSON result or an error, or `None` if
    /// the worker has not finished.
    pub fn poll(&mut self, now: MonotonicTime) -> Option<Result<String, String>> {
        loop {
            return match self.process.next_message() {
                Ok(Some(frame)) => match frame.kind {
                    SchedulerWorkerMessageKind::Result => Some(Ok(frame.text)),
                    SchedulerWorkerMessageKind::Failed => Some(Err(frame.text)),
                    _ => continue,
                },
                Ok(None) if now >= self.deadline() => {
                    let (name, limit) = (self.name, timeout(self.limits).as_secs_f64());
                    Some(Err(format!(
                        "{name} timed out after {limit} s and was killed; check its code for an \
                         infinite loop, and check the load on this node"
                    )))
                }
                Ok(None) => None,
                Err(error) => Some(Err(error)),
            };
        }
    }
}
