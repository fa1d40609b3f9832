//! Ends an SSH session and its connection once the key is revoked, has expired or has lost the permission.
//!
//! The process that sshd starts authorizes the request, and then runs itself again as a worker that serves it. The
//! worker may block or execute another program, so only its parent can keep checking the key.

use std::io;
use std::os::fd::AsFd;
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::{Duration, Instant};

use common::daemon::executable;
use sys::poll::{self, SignalReceiver};
use sys::{proc, process};
use verwalter_model::failure::{CommandFailure, CommandResult, check_exit_code};

use crate::host::programs::exit_code;

/// sudo removes this variable from the environment of a session.
const WORKER_VARIABLE: &str = "VERWALTER_SESSION_WORKER";
const KEY_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Time in which sshd can deliver the reason to the client.
const DISCONNECT_DELAY: Duration = Duration::from_millis(500);
const FORWARDED_SIGNALS: [i32; 2] = [libc::SIGHUP, libc::SIGTERM];
/// A terminal also sends these to the worker. They must not end or suspend the checks.
const TERMINAL_SIGNALS: [i32; 5] = [
    libc::SIGINT,
    libc::SIGQUIT,
    libc::SIGTSTP,
    libc::SIGTTIN,
    libc::SIGTTOU,
];

#[derive(Clone, Copy, PartialEq)]
pub enum SessionKind {
    /// A log, a forwarded port or a relayed connection.
    Stream,
    /// `lithos exec`, whose program is killed together with it.
    Exec,
    /// `lithos cmd`, which must stop its container.
    Command,
    /// A backup, restore or move, which handles a lost connection itself and must not stop halfway.
    DataOperation,
}

pub fn is_worker() -> bool {
    std::env::var_os(WORKER_VARIABLE).is_some()
}

/// Runs the worker until it exits, and returns its result.
pub fn run(kind: SessionKind, check_key: impl Fn() -> Result<(), String>) -> CommandResult {
    let program = executable::current_path()?;
    let failure = |e: io::Error| format!("cannot run {}: {e}", program.display());
    let mut arguments = std::env::args_os();
    let mut command = Command::new(&program);
    command
        .arg0(arguments.next().unwrap_or_default())
        .args(arguments)
        .env(WORKER_VARIABLE, "1");
    let mut worker = command.spawn().map_err(failure)?;
    let pid = worker.id() as i32;
    // Sending fails only if the worker has exited, which the loop detects.
    let send = |signal| drop(process::kill(pid, signal));
    let handled = [&FORWARDED_SIGNALS[..], &TERMINAL_SIGNALS, &[libc::SIGCHLD]].concat();
    let signals = SignalReceiver::new(&handled)
        .inspect_err(|_| send(libc::SIGKILL))
        .map_err(failure)?;
    let (mut check_at, mut is_revoked) = (Instant::now() + KEY_CHECK_INTERVAL, false);
    loop {
        if let Some(status) = worker.try_wait().map_err(failure)? {
            return if is_revoked {
                Err(CommandFailure::reported(1))
            } else {
                check_exit_code(exit_code(status))
            };
        }
        poll::wait(&[signals.fd()], Some(check_at)).map_err(failure)?;
        let received = signals.drain().map_err(failure)?.into_iter();
        received
            .filter(|signal| FORWARDED_SIGNALS.contains(signal))
            .for_each(send);
        if Instant::now() < check_at {
            continue;
        }
        check_at = Instant::now() + KEY_CHECK_INTERVAL;
        let refusal = if is_revoked { None } else { check_key().err() };
        is_revoked |= refusal.is_some();
        match kind {
            SessionKind::Stream | SessionKind::Exec if is_revoked => send(libc::SIGKILL),
            // Without a terminal, sshd sends no signal and only closes its pipes. It also closes stdout when the
            // client's reader exits, as with `| head`, so only stderr shows that the connection is gone. The signal
            // is repeated, because `lithos cmd` ignores it until the container has started.
            SessionKind::Exec | SessionKind::Command
                if is_revoked || poll::has_hung_up(io::stderr().as_fd()) =>
            {
                send(libc::SIGTERM)
            }
            _ => {}
        }
        if let Some(reason) = refusal {
            disconnect(reason);
        }
    }
}

/// Terminates the process of sshd that serves this connection. A container has the session's descriptors until it has
/// stopped, so the worker's exit alone would not end the access in time.
fn disconnect(reason: String) {
    // The write blocks if the client does not read.
    let _ = std::thread::Builder::new().spawn(move || common::report!("closing the connection: {reason}"));
    std::thread::sleep(DISCONNECT_DELAY);
    let parent_of = |pid: &i32| proc::parent_of(*pid).map(|parent| parent as i32);
    let ancestors = std::iter::successors(Some(std::process::id() as i32), parent_of).skip(1);
    let mut named = ancestors.map_while(|pid| Some((pid, proc::running_name(pid)?)));
    // Since OpenSSH 9.8, the name is `sshd-session`.
    if let Some((pid, _)) = named
        .find(|(_, name)| name != "sudo")
        .filter(|(_, name)| name.starts_with("sshd"))
    {
        // This fails only if the connection has just ended.
        let _ = process::kill(pid, libc::SIGTERM);
    }
}
