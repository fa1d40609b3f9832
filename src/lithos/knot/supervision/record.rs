//! Writes a container's exit record, `RUNTIME_DIR/knots/SANDBOX/PROCESS.NUMBER.exit`. This file holds the
//! container's state and exit status. `lithos_tree` can read it even after `lithos_tree` itself has
//! restarted.

use std::fs::File;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::FileExt;
use std::time::Duration;

use sys::time::MonotonicTime;

use crate::knot::message::{ContainerExitStatus, FailingCheck, RunningContainerStatusRecord};

/// Writes the exit record, a file that stores a container's state and exit status for `lithos_tree`.
///
/// Write errors are ignored. On a full disk the record stays empty.
#[derive(Debug)]
pub struct ExitRecordWriter {
    /// The record file, or `None` if `lithos_knot` was started manually.
    file: Option<File>,
    state: RunningContainerStatusRecord,
}

impl ExitRecordWriter {
    /// Writes the initial `state` of a container to a new record file.
    pub fn new(file: Option<File>, state: RunningContainerStatusRecord) -> ExitRecordWriter {
        if let Some(file) = &file {
            let _ = file.write_all_at(state.to_line().as_bytes(), 0);
        }
        ExitRecordWriter { file, state }
    }

    /// Returns the file's descriptor, which must stay open.
    pub fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.file.as_ref().map(AsFd::as_fd)
    }

    /// Records the value of the cgroup's OOM kill counter before the current main process started. If the
    /// container's init process is killed, `lithos_tree` compares the counter with this value to find out
    /// whether the OOM killer was the cause.
    pub fn set_earlier_oom_kills(&mut self, kills: u64) {
        if kills > 0 {
            self.state.earlier_oom_kills = Some(kills);
            self.write(&self.state.to_line());
        }
    }

    /// Records whether the readiness check passed or timed out.
    pub fn set_ready(&mut self, is_ready: bool) {
        self.state.ready = Some(is_ready);
        self.write(&self.state.to_line());
    }

    pub fn set_check(&mut self, check: Option<FailingCheck>) {
        self.state.check = check;
        self.write(&self.state.to_line());
    }

    /// Records that the stopping process has `remaining` time left to exit.
    pub fn set_stop_deadline(&mut self, remaining: Duration) {
        self.state.stops_until = Some(MonotonicTime::now() + remaining);
        self.write(&self.state.to_line());
    }

    /// Records the exit status of the container's main process. If the process will be restarted in the same
    /// container, the state of the running container is written on a second line.
    pub fn record_exit(&mut self, outcome: &ContainerExitStatus) {
        let mut text = outcome.to_line();
        if outcome.restarts {
            (self.state.ready, self.state.stops_until, self.state.check) = (None, None, None);
            text += &self.state.to_line();
        }
        self.write(&text);
    }

    /// Replaces the contents of the container's `.exit` file with `text`. The file is overwritten first and
    /// truncated afterwards, so it is never empty. `lithos_tree` would interpret an empty file as a missing status.
    fn write(&self, text: &str) {
        if let Some(file) = &self.file {
            let _ = file.write_all_at(text.as_bytes(), 0);
            let _ = file.set_len(text.len() as u64);
        }
    }
}
