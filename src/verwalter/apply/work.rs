//! Runs one `verwalter_render` process, which renders or removes one role.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::process::{CommandExt, ExitStatusExt};
#[cfg(test)]
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};

use super::queue::Failure;
use super::Settings;
use crate::sys::handover;
use crate::sys::pidfd;
use crate::sys::process::{kill, kill_group, name_of_signal};
use crate::verwalter::render::exit;
use crate::verwalter::render::report::Written;

/// The program name of the renderer.
const NAME: &str = "verwalter_render";
/// Time that a renderer gets after its time limit to stop its commands and exit. It then receives SIGTERM,
/// and SIGKILL after the same time again.
const GRACE: u64 = 5_000;
/// Interval for checking whether the renderer has exited, on systems without pidfd support.
const LOOK: u64 = 100;
/// Size limit for the renderer's standard error output.
const COMPLAINT: u64 = 4096;
/// Size limit for the renderer's report of written files.
const REPORT: u64 = 16 << 20;

/// The way in which the daemon starts `verwalter_render`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Program {
    /// Runs the daemon's own executable as `verwalter_render`, which guarantees the same version.
    Own,
    /// Runs the `verwalter_render` next to the daemon's executable through `sudo -n`.
    Sudo,
    /// Runs the given program instead, for tests.
    #[cfg(test)]
    Other(PathBuf),
}

impl Program {
    fn command(&self) -> io::Result<Command> {
        Ok(match self {
            Program::Own => {
                let mut command = Command::new("/proc/self/exe");
                command.arg0(NAME);
                command
            }
            Program::Sudo => {
                let mut command = Command::new("sudo");
                command
                    .arg("-n")
                    .arg(std::env::current_exe()?.with_file_name(NAME));
                command
            }
            #[cfg(test)]
            Program::Other(path) => Command::new(path),
        })
    }
}

/// The options for one run of the renderer.
#[derive(Debug, Clone, Copy, Default)]
pub struct Purpose {
    /// Whether the role is being removed from this node.
    pub removes: bool,
    /// Whether the previous render did not finish.
    pub unfinished: bool,
}

/// A running `verwalter_render` process.
#[derive(Debug)]
pub struct Work {
    child: Child,
    pidfd: Option<OwnedFd>,
    complaint: File,
    report: File,
    /// The time in milliseconds at which the next termination signal is sent.
    until: u64,
    asked: u32,
}

impl Work {
    /// Starts a renderer with the JSON `variables`. They are passed on standard input, which other processes
    /// cannot read.
    ///
    /// Fails if the program is missing, or if the system is out of processes, file descriptors or memory.
    pub fn start(settings: &Settings, variables: &[u8], purpose: Purpose, now: u64) -> io::Result<Work> {
        let mut input = handover::text(c"variables", variables)?;
        input.rewind()?;
        let complaint = handover::text(c"complaint", b"")?;
        let report = handover::text(c"report", b"")?;
        for file in [&input, &complaint, &report] {
            handover::keep(file.as_fd(), false)?;
        }
        let mut command = settings.program.command()?;
        command
            .args(["--vars-file", "-", "--config-dir"])
            .arg(&settings.config_dir);
        command.arg("--log-dir").arg(&settings.log_dir);
        command.args(["--time-limit", &(settings.limit / 1000).max(1).to_string()]);
        command.args(purpose.removes.then_some("--remove"));
        command.args(purpose.unfinished.then_some("--unfinished"));
        command.arg("--report");
        command.args(settings.dry_run.then_some("--dry-run"));
        // In a dry run, the renderer's output goes to the operator's terminal.
        let output = if settings.dry_run {
            Stdio::inherit()
        } else {
            report.try_clone()?.into()
        };
        command.stdin(input).stdout(output).stderr(complaint.try_clone()?);
        let child = command.process_group(0).spawn()?;
        Ok(Work {
            pidfd: pidfd::open(child.id() as i32).ok(),
            child,
            complaint,
            report,
            until: now.saturating_add(settings.limit).saturating_add(GRACE),
            asked: 0,
        })
    }

    /// Returns a pidfd that becomes readable when the process exits.
    pub fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.pidfd.as_ref().map(AsFd::as_fd)
    }

    /// Returns the time in milliseconds at which `poll` must be called even if no event occurs.
    pub fn deadline(&self, now: u64) -> u64 {
        match self.pidfd {
            Some(_) => self.until,
            None => self.until.min(now + LOOK),
        }
    }

    /// Returns the written files or the failure if the process has exited.
    ///
    /// A renderer that exceeds its time limit receives SIGTERM, which also stops its commands, and later
    /// SIGKILL.
    pub fn look(&mut self, now: u64) -> Option<Result<Vec<Written>, Failure>> {
        match self.child.try_wait() {
            Ok(None) => {}
            Ok(Some(status)) => return Some(self.result(status)),
            Err(e) => {
                return Some(Err(touched(format!(
                    "cannot get the exit status of verwalter_render: {e}; the role may be partly applied, \
                 so see its deployment log"
                ))))
            }
        }
        if now >= self.until {
            self.end();
            self.until = now.saturating_add(GRACE);
        }
        None
    }

    /// Sends SIGTERM on the first call, and SIGKILL to the process group on later calls. A renderer that runs
    /// as another user (through sudo) enforces its own time limit.
    pub fn end(&mut self) {
        let pid = self.child.id() as i32;
        let sent = match self.asked {
            0 => kill(pid, libc::SIGTERM),
            _ => kill_group(pid, libc::SIGKILL),
        };
        if let Err(e) = sent {
            log::warn!(
                "cannot kill verwalter_render (process {pid}): {e}; the commands of the role may \
                 still be running, so stop that process by hand"
            );
        }
        self.asked = self.asked.saturating_add(1);
    }

    fn result(&mut self, status: ExitStatus) -> Result<Vec<Written>, Failure> {
        if status.success() {
            // Output that is not a valid report comes from a different program, so its files are unknown.
            return Ok(serde_json::from_slice(&read(&mut self.report, REPORT)).unwrap_or_default());
        }
        let how = match (status.code(), status.signal()) {
            (Some(code), _) => exit::meaning(code),
            (None, signal) => format!("killed by {}", name_of_signal(signal.unwrap_or_default())),
        };
        let complaint = self.complaint();
        let message = match complaint.is_empty() {
            true => how,
            false => format!("{how}: {complaint}"),
        };
        Err(Failure {
            message,
            is_touched: status.code().is_none_or(|code| !exit::is_harmless(code)),
        })
    }

    fn complaint(&mut self) -> String {
        let text = read(&mut self.complaint, COMPLAINT);
        let text = String::from_utf8_lossy(&text);
        text.trim().trim_start_matches("Fatal error: ").to_string()
    }
}

/// Reads up to `max_bytes` of a program's captured output from an in-memory file.
fn read(file: &mut File, most: u64) -> Vec<u8> {
    let mut text = Vec::new();
    // A read error only makes the resulting message incomplete.
    let _ = file
        .rewind()
        .and_then(|()| file.take(most).read_to_end(&mut text));
    text
}

/// Creates a failure after which the role may be partly applied.
pub fn touched(message: String) -> Failure {
    Failure {
        message,
        is_touched: true,
    }
}
