//! Runs the external programs that the commands in render files (`*.render.yaml`) specify.
//!
//! Each program runs in its own process group without standard input. The program is terminated on timeout,
//! or when `verwalter_render` receives a termination signal.

use std::ffi::OsString;
use std::fs::File;
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{env, io};

use sys::poll::{SignalReceiver, wait};
use sys::process::{self, ChildWaitOptions, ChildWaitStatus, ForkParentOrChild, NamespaceFlags};

/// The time between SIGTERM and SIGKILL for a process group.
const TERMINATION_GRACE_PERIOD: Duration = Duration::from_secs(2);

/// A runner that executes programs sequentially under a shared deadline.
#[derive(Debug)]
pub struct RenderCommandRunner {
    signals: SignalReceiver,
    deadline: Instant,
    timeout: Duration,
}

impl RenderCommandRunner {
    /// Creates a runner whose programs share `timeout`. After this call, SIGTERM, SIGINT and SIGHUP terminate
    /// the running program.
    pub fn new(timeout: Duration) -> io::Result<RenderCommandRunner> {
        Ok(RenderCommandRunner {
            signals: SignalReceiver::new(&[libc::SIGCHLD, libc::SIGTERM, libc::SIGINT, libc::SIGHUP])?,
            deadline: Instant::now() + timeout,
            timeout,
        })
    }

    /// Runs a program and waits for it to exit, with its output redirected to `log`. Background processes
    /// that it starts keep running.
    ///
    /// The error is a one-line description of the failure.
    pub fn run(&self, argv: &[String], extra_environment: &[(&str, &str)], log: &File) -> Result<(), String> {
        let name = argv
            .first()
            .ok_or("the command is empty; name a program to run")?;
        let program = find_program(name)?;
        if Instant::now() >= self.deadline {
            return Err(format!(
                "{name}: not started because the commands of the role reached their timeout of \
                     {:?}; speed up the earlier commands, or pass a larger --time-limit SECONDS to the \
                     verwalter daemon (or to `verwalter render`, if you ran it by hand)",
                self.timeout
            ));
        }
        let null = File::open("/dev/null").map_err(|e| format!("/dev/null: {e}"))?;
        let argv: Vec<OsString> = argv.iter().map(OsString::from).collect();
        let forked =
            process::fork(NamespaceFlags::empty()).map_err(|e| format!("cannot start {name}: {e}"))?;
        let ForkParentOrChild::Parent(child) = forked else {
            let error = exec_in_child(&program, &argv, extra_environment, &null, log);
            common::report!("cannot execute {}: {error}", program.display());
            process::exit_now(127);
        };
        // Both the parent and the child set the child's process group, so that the group exists regardless of
        // which process runs first.
        let _ = process::set_process_group(child.pid, child.pid);
        match self.wait(child.pid) {
            Ok(ChildWaitStatus::Exited(0)) => Ok(()),
            Ok(ChildWaitStatus::Exited(code)) => Err(format!("{name}: exit code {code}")),
            Ok(ChildWaitStatus::Signaled(signal)) => {
                Err(format!("{name}: killed by {}", process::name_of_signal(signal)))
            }
            Ok(other) => Err(format!("{name}: {other:?}")),
            Err(reason) => Err(format!("{name}: {reason}")),
        }
    }

    /// Waits for the process `pid` to exit. If the process had to be terminated because of a timeout or a
    /// signal, returns an error with that reason.
    fn wait(&self, pid: i32) -> Result<ChildWaitStatus, String> {
        let mut deadline = self.deadline;
        let mut reason = None;
        loop {
            if let Some(status) = reap(pid)? {
                let Some(reason) = reason else {
                    return Ok(status);
                };
                // Kill any members of the process group that ignored SIGTERM.
                let _ = process::kill_group(pid, libc::SIGKILL);
                return Err(reason);
            }
            if Instant::now() >= deadline {
                let signal = if reason.is_some() {
                    libc::SIGKILL
                } else {
                    libc::SIGTERM
                };
                reason.get_or_insert_with(|| {
                    format!(
                        "killed because the commands of the role reached their timeout of {:?}",
                        self.timeout
                    )
                });
                let _ = process::kill_group(pid, signal);
                deadline = Instant::now() + TERMINATION_GRACE_PERIOD;
            }
            wait(&[self.signals.fd()], Some(deadline)).map_err(|e| e.to_string())?;
            let signals = self.signals.drain().map_err(|e| e.to_string())?;
            if let Some(signal) = signals.into_iter().find(|signal| *signal != libc::SIGCHLD) {
                reason = Some(format!(
                    "killed because verwalter_render received {}",
                    process::name_of_signal(signal)
                ));
                let _ = process::kill_group(pid, libc::SIGTERM);
                deadline = Instant::now() + TERMINATION_GRACE_PERIOD;
            }
        }
    }
}

fn reap(pid: i32) -> Result<Option<ChildWaitStatus>, String> {
    let options = ChildWaitOptions {
        nohang: true,
        ..ChildWaitOptions::default()
    };
    let exited = process::wait(Some(pid), options).map_err(|e| {
        format!(
            "cannot get the exit status of the command: {e}; the role may be partly applied, so apply it \
             again with `verwalter render ROLE`"
        )
    })?;
    Ok(exited.map(|(_, status)| status))
}

/// Sets up the forked child process and executes `program`. Returns only on failure.
fn exec_in_child(
    program: &Path,
    argv: &[OsString],
    extra_environment: &[(&str, &str)],
    null: &File,
    log: &File,
) -> io::Error {
    let mut environment: Vec<(OsString, OsString)> = env::vars_os().collect();
    for (name, value) in extra_environment {
        environment.retain(|(inherited, _)| inherited != name);
        environment.push((name.into(), value.into()));
    }
    let prepared = process::set_process_group(0, 0)
        .and_then(|()| process::reset_signals())
        .and_then(|()| process::set_parent_death_signal(libc::SIGKILL))
        .and_then(|()| process::dup_to(null.as_fd(), 0))
        .and_then(|()| process::dup_to(log.as_fd(), 1))
        .and_then(|()| process::dup_to(log.as_fd(), 2))
        .and_then(|()| process::close_from(3));
    match prepared {
        Ok(()) => process::exec(program, argv, &environment),
        Err(e) => e,
    }
}

/// Resolves a program name to a path. A name without a slash is looked up in `PATH`.
fn find_program(name: &str) -> Result<PathBuf, String> {
    if name.contains('/') {
        return Ok(name.into());
    }
    let path = env::var_os("PATH").unwrap_or_else(|| "/usr/sbin:/usr/bin:/sbin:/bin".into());
    sys::host_program::find_in(name, &path).ok_or_else(|| {
        format!(
            "{name}: program not found in {}; install it or use its absolute path",
            path.to_string_lossy()
        )
    })
}
