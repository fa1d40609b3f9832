//! Runs the image builder as a forked child process in new user, mount, PID and IPC namespaces.

use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::{Duration, Instant};

use sys::poll::{self, SignalReceiver};
use sys::process::{self, ChildWaitOptions, ChildWaitStatus, ForkParentOrChild, NamespaceFlags};
use sys::tty;

use super::namespaces_refused;
use crate::failure::VaggaError;
use crate::ids::ContainerIdMaps;

/// Exit code of a child process whose setup failed.
const EXIT_SETUP_FAILED: i32 = 124;

/// Exit code of a child process that panicked.
const EXIT_PANICKED: i32 = 101;

/// Runs `work` in a child process as UID 0 of new user, mount, PID and IPC namespaces, and returns the
/// child's exit status.
///
/// The child's stdin is `/dev/null` and its stdout goes to stderr. The child is killed when its parent exits,
/// along with every process that it started.
pub fn run(ids: &ContainerIdMaps, work: impl FnOnce() -> u8) -> Result<ChildWaitStatus, VaggaError> {
    let (ready, go) = process::pipe().map_err(|e| {
        failed(
            "cannot create a pipe for a worker process",
            e,
            "check the open file limit (`ulimit -n`)",
        )
    })?;
    // The signals are blocked before the child exists. Otherwise a signal could end only this process, and the
    // child would still hold the build lock when the next command starts.
    let watched: Vec<i32> = termination_signals().chain([libc::SIGCHLD]).collect();
    let signals = SignalReceiver::new(&watched).map_err(|e| {
        failed(
            "cannot set up signal handling for a worker process",
            e,
            "check the open file limit (`ulimit -n`)",
        )
    })?;
    let namespaces = NamespaceFlags::USER | NamespaceFlags::MOUNT | NamespaceFlags::PID | NamespaceFlags::IPC;
    let outcome = match process::fork(namespaces) {
        Err(e) => Err(namespaces_refused("cannot create namespaces for the build", &e)),
        Ok(ForkParentOrChild::Child) => {
            drop(go);
            let _ = signals.release();
            let code = catch_unwind(AssertUnwindSafe(|| child_main(ready, work)));
            process::exit_now(code.unwrap_or(EXIT_PANICKED));
        }
        Ok(ForkParentOrChild::Parent(child)) => {
            drop(ready);
            match start_child(child.pid, ids, go, &signals) {
                Ok(()) => wait_for_child(child.pid, &signals).unwrap_or_else(|e| {
                    Err(failed(
                        "cannot wait for vagga's worker process",
                        e,
                        "the operation may be incomplete, so run the command again",
                    ))
                }),
                Err(failure) => {
                    let _ = process::kill(child.pid, libc::SIGKILL);
                    let _ = process::wait(Some(child.pid), ChildWaitOptions::default());
                    Err(failure)
                }
            }
        }
    };
    signals.release().map_err(|e| {
        failed(
            "cannot restore signal handling after a worker process exited",
            e,
            "run the command again",
        )
    })?;
    outcome
}

fn failed(context: &str, error: io::Error, advice: &str) -> VaggaError {
    VaggaError::new(format!("{context}: {error}; {advice}"))
}

/// Writes the ID maps of the waiting child, and lets the child continue unless a termination signal has arrived.
fn start_child(
    child: i32,
    ids: &ContainerIdMaps,
    go: OwnedFd,
    signals: &SignalReceiver,
) -> Result<(), VaggaError> {
    let mapped = ids.write(child);
    // Ctrl-C also terminates newuidmap, so the signal takes precedence over its error.
    let mut arrived = signals.drain().unwrap_or_default().into_iter();
    if let Some(signal) = arrived.find(|signal| TERMINATION_SIGNALS.contains(signal)) {
        return Err(interruption(signal));
    }
    mapped?;
    File::from(go).write_all(b"g").map_err(|e| {
        failed(
            "vagga's worker process exited before it could start",
            e,
            "if no error is shown above, check the kernel log for the OOM killer",
        )
    })
}

/// Signals that interrupt a build, whether they come from the terminal or are sent to vagga. Signals that the
/// caller ignores (`nohup`, background jobs of scripts) stay ignored.
const TERMINATION_SIGNALS: [i32; 4] = [libc::SIGINT, libc::SIGQUIT, libc::SIGTERM, libc::SIGHUP];

fn termination_signals() -> impl Iterator<Item = i32> {
    TERMINATION_SIGNALS
        .into_iter()
        .filter(|signal| !poll::is_ignored(*signal))
}

/// Blocks the termination signals, so that the caller can remove its temporary files. The next [`run`] reports
/// a pending signal as an interruption, and unblocks the signals when it returns.
pub fn hold_termination_signals() {
    let _ = SignalReceiver::new(&termination_signals().collect::<Vec<_>>());
}

/// Default time that processes get to exit after SIGTERM before they are killed.
pub const DEFAULT_GRACE_PERIOD: Duration = Duration::from_secs(2);

/// Waits for the child to exit. On a termination signal, sends SIGTERM to all processes in the child's PID
/// namespace. After the grace period or a second signal, kills the child and with it all of its processes.
///
/// The outer error is a failed system call. The inner error means that a signal interrupted the child, and
/// has exit code 128 + the signal number.
fn wait_for_child(child: i32, signals: &SignalReceiver) -> io::Result<Result<ChildWaitStatus, VaggaError>> {
    let mut interrupted = None;
    let mut deadline: Option<Instant> = None;
    loop {
        let arrived = signals.drain()?;
        let signal = arrived
            .into_iter()
            .find(|signal| TERMINATION_SIGNALS.contains(signal));
        if signal.is_some() || deadline.is_some_and(|at| at <= Instant::now()) {
            // The child process blocks SIGTERM and does not exit on it. The signal stays pending in the
            // child, so that `is_interrupted` can detect it.
            let sent_sigterm = interrupted.is_none()
                && process::kill(child, libc::SIGTERM).is_ok()
                && process::kill_all_except_init(child, libc::SIGTERM).is_ok();
            interrupted = interrupted.or(signal);
            deadline = sent_sigterm.then(|| Instant::now() + DEFAULT_GRACE_PERIOD);
            if !sent_sigterm {
                process::kill(child, libc::SIGKILL)?;
            }
        }
        let options = ChildWaitOptions {
            nohang: true,
            ..ChildWaitOptions::default()
        };
        let Some((_, status)) = process::wait(Some(child), options)? else {
            poll::wait(&[signals.fd()], deadline)?;
            continue;
        };
        // Check for signals again. A signal that terminated the child's programs may have reached this
        // process only after the check at the top of the loop.
        let late = signals.drain()?.into_iter();
        let signal = interrupted.or_else(|| {
            late.into_iter()
                .find(|signal| TERMINATION_SIGNALS.contains(signal))
        });
        return Ok(signal.map_or(Ok(status), |signal| Err(interruption(signal))));
    }
}

fn interruption(signal: i32) -> VaggaError {
    let code = u8::try_from(signal).unwrap_or_default();
    if tty::is_terminal(io::stderr().as_fd()) {
        // Finish the current terminal line, which holds the build's progress message or the echoed `^C`.
        common::report!("");
    }
    let message = match signal {
        libc::SIGINT => "interrupted".to_string(),
        _ => format!("interrupted by signal {signal}"),
    };
    VaggaError::new(message).with_exit(code.saturating_add(128))
}

/// Returns `true` if a termination signal is pending in the child process that builds the image. The parent
/// process also received the signal and will kill the child. Until then, build commands that the same signal
/// terminated should not be reported as failures.
pub fn is_interrupted() -> bool {
    poll::is_pending(&TERMINATION_SIGNALS)
}

/// Runs in the child process. Waits on the pipe `ready` until the parent has written the UID and GID maps,
/// then becomes UID 0 and calls `work`. End of file on `ready` means that writing the maps failed.
fn child_main(ready: OwnedFd, work: impl FnOnce() -> u8) -> i32 {
    let mut byte = [0];
    match File::from(ready).read(&mut byte) {
        Ok(1) => {}
        _ => return EXIT_SETUP_FAILED,
    }
    // Block the termination signals so that they stay pending. This process is PID 1 of its namespace, so the
    // kernel would otherwise discard them.
    let held = termination_signals().collect::<Vec<_>>();
    let _signals = SignalReceiver::new(&held);
    let result = process::set_ids(0, 0, None)
        .and_then(|()| process::set_parent_death_signal(libc::SIGKILL))
        .and_then(|()| redirect_stdio());
    if let Err(e) = result {
        common::report!(
            "cannot set up vagga's worker process in its user namespace: {e}; run `vagga doctor` \
             to check this host"
        );
        return EXIT_SETUP_FAILED;
    }
    // Images must not depend on the umask of the user who builds them.
    nix::sys::stat::umask(nix::sys::stat::Mode::from_bits_truncate(0o022));
    work().into()
}

/// Redirects stdin from `/dev/null` and stdout to stderr.
fn redirect_stdio() -> io::Result<()> {
    let null = File::open("/dev/null")?;
    process::dup_to(null.as_fd(), 0)?;
    process::dup_to(io::stderr().as_fd(), 1)
}
