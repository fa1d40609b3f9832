//! One run of `verwalter_render`, which does the work on one role.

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

/// What `verwalter_render` is called by.
const NAME: &str = "verwalter_render";
/// After its limit a renderer has so long to end its commands and itself, ms; then it is asked to, and then
/// killed.
const GRACE: u64 = 5_000;
/// How often one is looked at that cannot be polled (no pidfds here), ms.
const LOOK: u64 = 100;
/// Most bytes of what it complains about.
const COMPLAINT: u64 = 4096;
/// Most bytes of what it says about files.
const REPORT: u64 = 16 << 20;

/// How the daemon starts `verwalter_render`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Program {
    /// The executable of this process, by that name: the same version for sure.
    Own,
    /// The file of that name beside this executable, through `sudo -n`.
    Sudo,
    /// Another program.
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

/// What a renderer is started for.
#[derive(Debug, Clone, Copy, Default)]
pub struct Purpose {
    /// The role is gone from this machine.
    pub removes: bool,
    /// The last rendering did not finish.
    pub unfinished: bool,
}

/// A renderer at work.
#[derive(Debug)]
pub struct Work {
    child: Child,
    pidfd: Option<OwnedFd>,
    complaint: File,
    report: File,
    /// When it is asked to end, and how often it was, ms.
    until: u64,
    asked: u32,
}

impl Work {
    /// Starts one with these variables (JSON). It gets them as standard input, which no other process can
    /// read.
    ///
    /// Errors: no processes, descriptors or memory left, or the program is missing.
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
        // What it prints in a dry run is for the operator in front of the daemon.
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

    /// Readable when it has ended.
    pub fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.pidfd.as_ref().map(AsFd::as_fd)
    }

    /// When it has to be looked at even if nothing happens, ms.
    pub fn deadline(&self, now: u64) -> u64 {
        match self.pidfd {
            Some(_) => self.until,
            None => self.until.min(now + LOOK),
        }
    }

    /// How it ended, if it has, and the files it has written. One that takes too long is asked to end, which
    /// ends its commands too, then killed.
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

    /// Asks it to end, the second time without mercy. A renderer of another user (sudo) keeps to its own
    /// limit.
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
            // What is no report is that of another program: nothing is known of its files.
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

/// What a program has written into a file in memory.
fn read(file: &mut File, most: u64) -> Vec<u8> {
    let mut text = Vec::new();
    // What cannot be read is missing in a message, no more.
    let _ = file
        .rewind()
        .and_then(|()| file.take(most).read_to_end(&mut text));
    text
}

/// A failure after which it is unknown what was done.
pub fn touched(message: String) -> Failure {
    Failure {
        message,
        is_touched: true,
    }
}
