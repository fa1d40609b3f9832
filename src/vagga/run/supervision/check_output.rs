//! Captures the output of a `healthcheck`, which explains why a service is unhealthy.

use std::fs::{File, Permissions};
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::time::{Duration, Instant};

use common::cli::units::duration;
use sys::poll;
use sys::process::{self, ChildWaitOptions, ChildWaitStatus};

use super::liveness::EXIT_POLL_INTERVAL;

/// Only the end of the output is kept, because errors usually come last.
const MAX_OUTPUT_BYTES: usize = 1024;
/// The default capacity of a pipe, so that one read empties it.
const READ_BYTES: usize = 64 << 10;

/// The read end of the pipe to which the checks write.
pub struct CheckOutputPipe(File);

impl CheckOutputPipe {
    /// Replaces the stdout and stderr of this process, which the checks inherit.
    pub fn install() -> io::Result<CheckOutputPipe> {
        let (reader, writer) = process::pipe()?;
        let reader = File::from(reader);
        // A check that runs as another user may open `/dev/stdout`.
        reader.set_permissions(Permissions::from_mode(0o622))?;
        process::dup_to(writer.as_fd(), libc::STDOUT_FILENO)?;
        process::dup_to(writer.as_fd(), libc::STDERR_FILENO)?;
        Ok(CheckOutputPipe(reader))
    }

    /// Waits for the check `pid`, and kills it after `timeout`. Returns its result and output unless it has passed.
    pub fn wait_for_failure(&self, pid: i32, timeout: Duration) -> io::Result<Option<String>> {
        let started_at = Instant::now();
        let nonblocking = ChildWaitOptions {
            nohang: true,
            ..ChildWaitOptions::default()
        };
        let mut output = Vec::new();
        let status = loop {
            let remaining = timeout.saturating_sub(started_at.elapsed());
            if remaining.is_zero() {
                break process::wait_or_kill(pid, remaining, EXIT_POLL_INTERVAL)?;
            }
            self.read_into(&mut output, remaining.min(EXIT_POLL_INTERVAL))?;
            if let Some((_, status)) = process::wait(Some(pid), nonblocking)? {
                break Some(status);
            }
        };
        self.read_into(&mut output, Duration::ZERO)?;
        let result = match status {
            Some(ChildWaitStatus::Exited(0)) => return Ok(None),
            Some(status) => format!("exited with code {}", status.exit_code()),
            None => format!("timed out after {}", duration(timeout)),
        };
        Ok(Some(match String::from_utf8_lossy(&output).trim() {
            "" => format!("the health check {result}, without output"),
            text => format!("the health check {result}: {}", text.replace('\r', "")),
        }))
    }

    fn read_into(&self, output: &mut Vec<u8>, timeout: Duration) -> io::Result<()> {
        if poll::wait(&[self.0.as_fd()], Some(Instant::now() + timeout))? == [true] {
            let mut chunk = vec![0; READ_BYTES];
            let length = (&self.0).read(&mut chunk)?;
            chunk.truncate(length);
            output.append(&mut chunk);
            output.drain(..output.len().saturating_sub(MAX_OUTPUT_BYTES));
        }
        Ok(())
    }
}
