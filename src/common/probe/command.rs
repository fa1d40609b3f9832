//! Runs the command of a health check, and captures the end of its output.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::stat::{Mode, fchmod};
use sys::process::{self, ChildWaitStatus, name_of_signal};

use super::{FailureKind, ProbeFailure, ProbeResult};
use crate::cli::units::duration;

/// Only the end of the output is kept, because errors usually come last.
const MAX_OUTPUT_BYTES: usize = 1024;
/// The most output that one poll reads, so that endless output cannot block the event loop.
const MAX_READ_BYTES: u64 = 64 << 10;

/// A child of this process. The caller reaps it, and passes its status to the runner.
#[derive(Debug)]
pub struct SpawnedCommand {
    pub pid: i32,
    /// Receives the error message if the program cannot be executed. Without it, that message is ordinary output.
    pub exec_errors: Option<UnixStream>,
}

/// One run of a command. Dropping it kills the process group of an unfinished command. As in Docker, a finished one can
/// leave a process in the background, such as a shared connection.
#[derive(Debug)]
pub struct RunningCommand {
    child: SpawnedCommand,
    status: Option<ChildWaitStatus>,
    /// The command's stdout and stderr. `None` after the end of the output.
    output: Option<File>,
    output_tail: Vec<u8>,
    pub deadline: Instant,
}

impl RunningCommand {
    pub fn start(
        spawn: impl FnOnce(BorrowedFd<'_>) -> io::Result<SpawnedCommand>,
        deadline: Instant,
    ) -> io::Result<RunningCommand> {
        let (output, writer) = process::pipe()?;
        // A command that runs as another user may open `/dev/stdout`.
        fchmod(&writer, Mode::from_bits_truncate(0o666))?;
        fcntl(&output, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        Ok(RunningCommand {
            child: spawn(writer.as_fd())?,
            status: None,
            output: Some(output.into()),
            output_tail: Vec::new(),
            deadline,
        })
    }

    pub fn output_fd(&self) -> Option<BorrowedFd<'_>> {
        self.output.as_ref().map(AsFd::as_fd)
    }

    pub fn on_child_exit(&mut self, pid: i32, status: ChildWaitStatus) {
        if pid == self.child.pid {
            self.status.get_or_insert(status);
        }
    }

    /// Reads pending output. Returns the result once the command has exited, or has run for `timeout`.
    pub fn poll(&mut self, now: Instant, timeout: Duration) -> Option<ProbeResult> {
        self.read_output();
        let failure = match self.status {
            None if now < self.deadline => return None,
            None => FailureKind::NoResponse.because(format!("timed out after {}", duration(timeout))),
            Some(ChildWaitStatus::Exited(0)) => return Some(Ok(())),
            Some(ChildWaitStatus::Signaled(signal)) => {
                FailureKind::Rejected.because(format!("was killed by {}", name_of_signal(signal)))
            }
            Some(status) => FailureKind::Rejected.because(format!("exited with code {}", status.exit_code())),
        };
        let output = String::from_utf8_lossy(&self.output_tail).trim().into();
        Some(Err(self
            .exec_error()
            .unwrap_or(ProbeFailure { output, ..failure })))
    }

    fn exec_error(&self) -> Option<ProbeFailure> {
        let socket = self.child.exec_errors.as_ref()?;
        socket.set_nonblocking(true).ok()?;
        let mut message = Vec::new();
        let _ = socket.take(MAX_READ_BYTES).read_to_end(&mut message);
        (!message.is_empty()).then(|| FailureKind::CannotRun.because(String::from_utf8_lossy(&message)))
    }

    fn read_output(&mut self) {
        let Some(output) = &self.output else { return };
        match output.take(MAX_READ_BYTES).read_to_end(&mut self.output_tail) {
            Ok(count) if count as u64 == MAX_READ_BYTES => {}
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => {}
            _ => self.output = None,
        }
        self.output_tail
            .drain(..self.output_tail.len().saturating_sub(MAX_OUTPUT_BYTES));
    }
}

impl Drop for RunningCommand {
    fn drop(&mut self) {
        // The command may not have created its process group yet. Its PID stays valid until it is reaped.
        if self.status.is_none() {
            let _ = process::kill(self.child.pid, libc::SIGKILL);
            let _ = process::kill_group(self.child.pid, libc::SIGKILL);
        }
    }
}
