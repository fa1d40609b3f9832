//! Waits for child processes with waitid(2) and converts their status to a shell exit code.

use std::{io, mem};

/// A state change of a child process, as reported by waitid(2).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChildWaitStatus {
    /// The child exited with this exit code.
    Exited(u8),
    /// The child was killed by this signal.
    Signaled(i32),
    /// The child was stopped by this signal. Reported only with [`ChildWaitOptions::stopped`].
    Stopped(i32),
    /// The child was resumed. Reported only with [`ChildWaitOptions::continued`].
    Continued,
}

impl ChildWaitStatus {
    /// Returns the exit code that a shell would report. This is 128 plus the signal number for a killed or
    /// stopped process, and 0 for a resumed one.
    pub fn exit_code(self) -> u8 {
        match self {
            ChildWaitStatus::Exited(code) => code,
            ChildWaitStatus::Signaled(signal) | ChildWaitStatus::Stopped(signal) => {
                128u8.saturating_add(signal as u8)
            }
            ChildWaitStatus::Continued => 0,
        }
    }
}

/// Options for [`wait`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ChildWaitOptions {
    /// Returns `None` immediately if no child has changed state.
    pub nohang: bool,
    /// Also reports stopped children.
    pub stopped: bool,
    /// Also reports resumed children.
    pub continued: bool,
}

impl ChildWaitOptions {
    /// Reports only the children that have already exited.
    pub const NONBLOCKING: ChildWaitOptions = ChildWaitOptions {
        nohang: true,
        stopped: false,
        continued: false,
    };
}

/// Waits for the child `pid`, or for any child if `pid` is `None`, and reaps it if it has exited. Returns
/// `Ok(None)` only with `nohang`.
///
/// Retries on `EINTR`. Fails with `ECHILD` if there is no such child.
pub fn wait(pid: Option<i32>, options: ChildWaitOptions) -> io::Result<Option<(i32, ChildWaitStatus)>> {
    let (kind, id) = match pid {
        Some(pid) => (libc::P_PID, pid as libc::id_t),
        None => (libc::P_ALL, 0),
    };
    let mut flags = libc::WEXITED;
    for (enabled, flag) in [
        (options.nohang, libc::WNOHANG),
        (options.stopped, libc::WSTOPPED),
        (options.continued, libc::WCONTINUED),
    ] {
        if enabled {
            flags |= flag;
        }
    }
    // SAFETY: `siginfo_t` is plain data. A zero `si_pid` means that no child changed state.
    let mut info: libc::siginfo_t = unsafe { mem::zeroed() };
    loop {
        // SAFETY: `info` is valid for writing.
        if unsafe { libc::waitid(kind, id, &mut info, flags) } == 0 {
            break;
        }
        let e = io::Error::last_os_error();
        if e.kind() != io::ErrorKind::Interrupted {
            return Err(e);
        }
    }
    // SAFETY: `waitid` either fills in the `SIGCHLD` fields or leaves them zeroed.
    let (pid, status) = unsafe { (info.si_pid(), info.si_status()) };
    if pid == 0 {
        return Ok(None);
    }
    let status = match info.si_code {
        libc::CLD_EXITED => ChildWaitStatus::Exited(status as u8),
        libc::CLD_STOPPED | libc::CLD_TRAPPED => ChildWaitStatus::Stopped(status),
        libc::CLD_CONTINUED => ChildWaitStatus::Continued,
        _ => ChildWaitStatus::Signaled(status),
    };
    Ok(Some((pid, status)))
}
