//! Runs one `verwalter_render` process, which renders or removes one role.

use std::fs::File;
use std::io::{self, Read, Seek};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::process::{CommandExt, ExitStatusExt};

use sys::host_program;

#[cfg(test)]
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

use sys::process::{kill, kill_group, name_of_signal};
use sys::time::MonotonicTime;
use sys::{handover, pidfd};

use super::ScheduleApplierSettings;
use super::queue::RoleRenderFailure;
use crate::render::exit;
use crate::render::report::RenderedFileFingerprint;

/// The program name of the renderer.
const RENDERER_NAME: &str = "verwalter_render";
/// Extra time that a renderer gets after its time limit, to stop its commands and exit. The renderer then
/// receives SIGTERM. If it is still running after a second period of this length, it receives SIGKILL.
const KILL_GRACE_PERIOD: Duration = Duration::from_secs(5);
/// Interval for checking whether the renderer has exited, on systems without pidfd support.
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Size limit for the renderer's standard error output.
const MAX_STDERR_BYTES: u64 = 4096;
/// Size limit for the renderer's report of written files.
const MAX_REPORT_BYTES: u64 = 16 << 20;

/// Selects which executable the daemon runs as the `verwalter_render` process, and whether it uses sudo.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RendererLaunchMethod {
    /// Runs the daemon's own executable as `verwalter_render`, so that the daemon and the renderer always
    /// have the same version.
    CurrentExe,
    /// Runs the `verwalter_render` next to the daemon's executable through `sudo -n`.
    Sudo,
    /// Runs the given program instead, for tests.
    #[cfg(test)]
    Other(PathBuf),
}

impl RendererLaunchMethod {
    fn command(&self) -> io::Result<Command> {
        Ok(match self {
            RendererLaunchMethod::CurrentExe => {
                let mut command = Command::new("/proc/self/exe");
                command.arg0(RENDERER_NAME);
                command
            }
            RendererLaunchMethod::Sudo => {
                let mut command = host_program::command("sudo");
                command
                    .arg("-n")
                    .arg(std::env::current_exe()?.with_file_name(RENDERER_NAME));
                command
            }
            #[cfg(test)]
            RendererLaunchMethod::Other(path) => Command::new(path),
        })
    }
}

/// The options for one run of the renderer.
#[derive(Debug, Clone, Copy, Default)]
pub struct RendererInvocationOptions {
    /// Whether the role is being removed from this node.
    pub is_removal: bool,
    /// Whether the previous render did not finish.
    pub unfinished: bool,
    /// Whether the role has a built-in template, which needs more of the daemon's paths.
    pub is_builtin: bool,
}

/// A running `verwalter_render` process.
#[derive(Debug)]
pub struct RendererProcess {
    child: Child,
    pidfd: Option<OwnedFd>,
    stderr: File,
    report: File,
    /// The time at which the next termination signal is sent.
    kill_at: MonotonicTime,
    signals_sent: u32,
}

impl RendererProcess {
    /// Starts a `verwalter_render` process with the template `variables`, given as JSON. The variables are
    /// passed on standard input, so that other processes cannot read them.
    ///
    /// Fails if the program is missing, or if the system is out of processes, file descriptors or memory.
    pub fn start(
        settings: &ScheduleApplierSettings,
        variables: &[u8],
        options: RendererInvocationOptions,
        now: MonotonicTime,
    ) -> io::Result<RendererProcess> {
        let mut input = handover::data(c"variables", variables)?;
        input.rewind()?;
        let stderr = handover::data(c"complaint", b"")?;
        let report = handover::data(c"report", b"")?;
        for file in [&input, &stderr, &report] {
            handover::inheritable(file.as_fd(), false)?;
        }
        let mut command = settings.program.command()?;
        command
            .args(["--vars-file", "-", "--config-dir"])
            .arg(&settings.config_dir);
        command.arg("--log-dir").arg(&settings.log_dir);
        command.args(["--time-limit", &settings.time_limit.as_secs().max(1).to_string()]);
        command.args(options.is_removal.then_some("--remove"));
        command.args(options.unfinished.then_some("--unfinished"));
        command.arg("--report");
        if options.is_builtin {
            command.arg("--storage-dir").arg(&settings.storage_dir);
            command.arg("--lithos").arg(&settings.lithos_metrics);
        }
        command.args(settings.dry_run.then_some("--dry-run"));
        // In a dry run, the renderer's output goes to the operator's terminal.
        let output = if settings.dry_run {
            Stdio::inherit()
        } else {
            report.try_clone()?.into()
        };
        command.stdin(input).stdout(output).stderr(stderr.try_clone()?);
        let child = command.process_group(0).spawn()?;
        Ok(RendererProcess {
            pidfd: pidfd::open(child.id() as i32).ok(),
            child,
            stderr,
            report,
            kill_at: now + settings.time_limit + KILL_GRACE_PERIOD,
            signals_sent: 0,
        })
    }

    /// Returns a pidfd that becomes readable when the process exits.
    pub fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.pidfd.as_ref().map(AsFd::as_fd)
    }

    /// Returns the time at which `poll` must be called even if no event occurs.
    pub fn deadline(&self, now: MonotonicTime) -> MonotonicTime {
        match self.pidfd {
            Some(_) => self.kill_at,
            None => self.kill_at.min(now + EXIT_POLL_INTERVAL),
        }
    }

    /// Returns `None` while the renderer is running. Once it has exited, returns the files that it wrote, or
    /// its failure.
    ///
    /// A renderer that exceeds its time limit receives SIGTERM, which also stops its commands, and later
    /// SIGKILL.
    pub fn poll(
        &mut self,
        now: MonotonicTime,
    ) -> Option<Result<Vec<RenderedFileFingerprint>, RoleRenderFailure>> {
        match self.child.try_wait() {
            Ok(None) => {}
            Ok(Some(status)) => return Some(self.result(status)),
            Err(e) => {
                return Some(Err(failure_with_side_effects(format!(
                    "cannot get the exit status of verwalter_render: {e}; the role may be partly applied, \
                 so see its deployment log"
                ))));
            }
        }
        if now >= self.kill_at {
            self.terminate();
            self.kill_at = now + KILL_GRACE_PERIOD;
        }
        None
    }

    /// Stops the render process. The first call sends SIGTERM, and later calls send SIGKILL to the process
    /// group. A render process that runs as another user (through sudo) enforces its own time limit.
    pub fn terminate(&mut self) {
        let pid = self.child.id() as i32;
        let sent = match self.signals_sent {
            0 => kill(pid, libc::SIGTERM),
            _ => kill_group(pid, libc::SIGKILL),
        };
        if let Err(e) = sent {
            log::warn!(
                "cannot kill verwalter_render (process {pid}): {e}; the commands of the role may \
                 still be running, so stop that process by hand"
            );
        }
        self.signals_sent = self.signals_sent.saturating_add(1);
    }

    fn result(&mut self, status: ExitStatus) -> Result<Vec<RenderedFileFingerprint>, RoleRenderFailure> {
        if status.success() {
            // The process prints a JSON list of the files that it wrote. If the output cannot be parsed, a
            // different program was run in place of `verwalter_render`, and the written files are unknown.
            return Ok(
                serde_json::from_slice(&read_captured(&mut self.report, MAX_REPORT_BYTES))
                    .unwrap_or_default(),
            );
        }
        let exit_description = match (status.code(), status.signal()) {
            (Some(code), _) => exit::describe(code),
            (None, signal) => format!("killed by {}", name_of_signal(signal.unwrap_or_default())),
        };
        let stderr = self.read_stderr();
        let message = if stderr.is_empty() {
            exit_description
        } else {
            format!("{exit_description}: {stderr}")
        };
        Err(RoleRenderFailure {
            message,
            may_have_side_effects: status
                .code()
                .is_none_or(|code| !exit::leaves_node_unchanged(code)),
        })
    }

    fn read_stderr(&mut self) -> String {
        let text = read_captured(&mut self.stderr, MAX_STDERR_BYTES);
        let text = String::from_utf8_lossy(&text);
        text.trim().trim_start_matches("Fatal error: ").to_string()
    }
}

/// Reads up to `max_bytes` of a program's captured output from an in-memory file.
fn read_captured(file: &mut File, max_bytes: u64) -> Vec<u8> {
    let mut text = Vec::new();
    // Ignore a read error. The only consequence is that the captured output is incomplete.
    let _ = file
        .rewind()
        .and_then(|()| file.take(max_bytes).read_to_end(&mut text));
    text
}

/// Creates a render failure which indicates that some commands may have run, so the role (application) may be
/// partly applied.
pub fn failure_with_side_effects(message: String) -> RoleRenderFailure {
    RoleRenderFailure {
        message,
        may_have_side_effects: true,
    }
}
