//! Runs the command of a health check as a child of the container's init process.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::net::UnixStream;
use std::time::Instant;

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use sys::process::{self, ChildProcess, ChildWaitStatus};

use super::probe::ProbeOutcome;
use crate::knot::message::describe_status;
use crate::knot::planning::spec::{ContainerProcessSpec, ContainerUidGidSettings};
use crate::knot::setup::service::{self, ServiceFileDescriptors, ServiceTerminalMode};
use crate::knot::supervision::relay::OUTPUT_PIPE_MODE;

/// A failure message quotes this much of the end of the command's output.
const MAX_QUOTED_BYTES: usize = 300;
/// The most output that one poll reads, so that endless output cannot block the event loop.
const MAX_READ_BYTES: u64 = 64 << 10;

/// One run of a health check command. Dropping it kills the command's process group.
#[derive(Debug)]
pub struct RunningProbeCommand {
    child: ChildProcess,
    status: Option<ChildWaitStatus>,
    /// Receives the error message if the program cannot be executed.
    exec_errors: UnixStream,
    /// The command's stdout and stderr. `None` after the end of the output.
    output: Option<File>,
    output_tail: Vec<u8>,
    deadline: Instant,
}

impl RunningProbeCommand {
    pub fn start(
        process: &ContainerProcessSpec,
        ids: &ContainerUidGidSettings,
        deadline: Instant,
    ) -> io::Result<RunningProbeCommand> {
        let (empty_input, _) = process::pipe()?;
        let (output, output_writer) = process::pipe()?;
        nix::sys::stat::fchmod(&output_writer, OUTPUT_PIPE_MODE)?;
        fcntl(&output, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        let descriptors = ServiceFileDescriptors {
            output: [Some(output_writer.as_fd()); 2],
            sockets: &[(empty_input, 0)],
            terminal: ServiceTerminalMode::None,
        };
        let (child, exec_errors) = service::start_in_background(process, ids, &descriptors)?;
        let command = RunningProbeCommand {
            child,
            status: None,
            exec_errors,
            output: Some(output.into()),
            output_tail: Vec::new(),
            deadline,
        };
        command.exec_errors.set_nonblocking(true)?;
        Ok(command)
    }

    pub fn deadline(&self) -> Instant {
        self.deadline
    }

    pub fn output_fd(&self) -> Option<BorrowedFd<'_>> {
        self.output.as_ref().map(AsFd::as_fd)
    }

    pub fn on_child_exit(&mut self, pid: i32, status: ChildWaitStatus) {
        if pid == self.child.pid {
            self.status.get_or_insert(status);
        }
    }

    /// Reads pending output. Returns the outcome once the command has exited or timed out.
    pub fn poll(&mut self, now: Instant) -> Option<ProbeOutcome> {
        self.read_output();
        let reason = match self.status {
            None if now < self.deadline => return None,
            None => "timed out".to_string(),
            Some(ChildWaitStatus::Exited(0)) => return Some(ProbeOutcome::Passed),
            Some(status) => describe_status(status),
        };
        let mut exec_error = Vec::new();
        let _ = (&self.exec_errors)
            .take(MAX_READ_BYTES)
            .read_to_end(&mut exec_error);
        if !exec_error.is_empty() {
            return Some(ProbeOutcome::CannotRun(
                String::from_utf8_lossy(&exec_error).into(),
            ));
        }
        Some(ProbeOutcome::Failed(
            match String::from_utf8_lossy(&self.output_tail).trim() {
                "" => reason,
                output => format!("{reason}, output {output:?}"),
            },
        ))
    }

    fn read_output(&mut self) {
        let Some(output) = &self.output else { return };
        match output.take(MAX_READ_BYTES).read_to_end(&mut self.output_tail) {
            Ok(count) if count as u64 == MAX_READ_BYTES => {}
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => {}
            _ => self.output = None,
        }
        self.output_tail
            .drain(..self.output_tail.len().saturating_sub(MAX_QUOTED_BYTES));
    }
}

impl Drop for RunningProbeCommand {
    fn drop(&mut self) {
        // The command may not have created its process group yet. The init process reaps all of them.
        if self.status.is_none() {
            let _ = self.child.signal(libc::SIGKILL);
        }
        let _ = process::kill_group(self.child.pid, libc::SIGKILL);
    }
}
