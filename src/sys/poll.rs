//! Waits for file descriptors, deadlines and signals without periodic wake-ups.
//!
//! Signals are received through a signalfd(2) instead of signal handlers that write to a pipe. vagga forks
//! several of its processes without calling exec. A child would inherit such a handler and write its own
//! signals into the parent's pipe.

use std::io;
use std::mem;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::ptr;
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, ppoll};

use crate::process::{change_mask, check_errno, set_default_action};

/// Receives a set of signals through a signalfd. The signals stay blocked after this value is dropped, so no
/// signal is lost if the process ends one event loop and starts another. Children created with
/// [`super::process::fork()`] start with an empty signal mask.
///
/// A program started through `std::process::Command` inherits the blocked signals. Use
/// [`super::process::fork()`] and [`super::process::exec`] if that matters.
#[derive(Debug)]
pub struct SignalReceiver {
    fd: OwnedFd,
    mask: u64,
}

impl SignalReceiver {
    /// Like `new`, but receives `SIGHUP` even if the parent process set it to be ignored, as `nohup` does.
    /// This is for programs that treat `SIGHUP` as a command.
    pub fn with_hangup(signals: &[i32]) -> io::Result<SignalReceiver> {
        // Block `SIGHUP` before restoring its default action, so that a signal arriving in between stays
        // pending.
        change_mask(libc::SIG_BLOCK, 1 << (libc::SIGHUP - 1))?;
        set_default_action(libc::SIGHUP)?;
        SignalReceiver::new(signals)
    }

    /// Blocks `signals` and starts receiving them through a signalfd.
    ///
    /// `SIGHUP` is skipped if it is currently ignored, as under `nohup`. Fails with `EINVAL` or `EMFILE`.
    pub fn new(signals: &[i32]) -> io::Result<SignalReceiver> {
        let mut mask = 0u64;
        for &signal in signals {
            if !(1..=64).contains(&signal) {
                return Err(io::Error::from_raw_os_error(libc::EINVAL));
            }
            if signal == libc::SIGHUP && is_ignored(signal) {
                continue;
            }
            if signal == libc::SIGCHLD {
                set_default_action(signal)?;
            }
            mask |= 1 << (signal - 1);
        }
        change_mask(libc::SIG_BLOCK, mask)?;
        // SAFETY: `mask` is 8 bytes long, which is the size passed to the call.
        let fd = unsafe {
            libc::syscall(
                libc::SYS_signalfd4,
                -1,
                &mask,
                8,
                libc::SFD_CLOEXEC | libc::SFD_NONBLOCK,
            )
        };
        check_errno(fd as i32)?;
        // SAFETY: `signalfd4` has just returned this descriptor, so nothing else owns it.
        let fd = unsafe { OwnedFd::from_raw_fd(fd as i32) };
        Ok(SignalReceiver { fd, mask })
    }

    /// Unblocks the signals, which restores their normal delivery. Pending signals that have not been read
    /// with `drain` are delivered too.
    pub fn release(self) -> io::Result<()> {
        change_mask(libc::SIG_UNBLOCK, self.mask).map(|_| ())
    }

    /// Returns the signalfd, which is readable while a signal is pending.
    pub fn fd(&self) -> BorrowedFd<'_> {
        self.fd.as_fd()
    }

    /// Returns the signals received since the last call, in the order that the kernel reports them. Never
    /// blocks. Repeated signals may have been coalesced.
    pub fn drain(&self) -> io::Result<Vec<i32>> {
        let mut out = Vec::new();
        loop {
            // SAFETY: signalfd_siginfo is plain data.
            let mut infos: [libc::signalfd_siginfo; 8] = unsafe { mem::zeroed() };
            // SAFETY: `infos` is valid for the given size.
            let n = unsafe {
                libc::read(
                    self.fd.as_raw_fd(),
                    infos.as_mut_ptr().cast(),
                    mem::size_of_val(&infos),
                )
            };
            if n < 0 {
                let e = io::Error::last_os_error();
                match e.kind() {
                    io::ErrorKind::WouldBlock => return Ok(out),
                    io::ErrorKind::Interrupted => continue,
                    _ => return Err(e),
                }
            }
            let count = n as usize / mem::size_of::<libc::signalfd_siginfo>();
            out.extend(infos.iter().take(count).map(|info| info.ssi_signo as i32));
            if count < infos.len() {
                return Ok(out);
            }
        }
    }
}

/// Returns `true` if any of the given blocked signals is pending.
pub fn is_pending(signals: &[i32]) -> bool {
    // SAFETY: `sigset_t` is plain data, and the calls only access `set`.
    unsafe {
        let mut set: libc::sigset_t = mem::zeroed();
        libc::sigpending(&mut set) == 0 && signals.iter().any(|s| libc::sigismember(&set, *s) == 1)
    }
}

/// Returns `true` if the disposition of `signal` is `SIG_IGN`.
pub fn is_ignored(signal: i32) -> bool {
    // SAFETY: `sigaction` is plain data, and the call only writes the current action to `old`.
    unsafe {
        let mut old: libc::sigaction = mem::zeroed();
        libc::sigaction(signal, ptr::null(), &mut old) == 0 && old.sa_sigaction == libc::SIG_IGN
    }
}

/// Waits until a descriptor is readable, hung up or in an error state, or until `deadline`. `None` waits
/// forever.
///
/// Returns one readiness flag per descriptor. All flags are `false` on timeout.
pub fn wait(fds: &[BorrowedFd<'_>], deadline: Option<Instant>) -> io::Result<Vec<bool>> {
    wait_with_conditions(fds, None, deadline)
}

/// A readiness condition on a file descriptor that `wait_with_conditions` can wait for.
#[derive(Debug, Clone, Copy)]
pub enum FdPollCondition<'a> {
    /// Data is available to read (`POLLIN`).
    Readable(BorrowedFd<'a>),
    /// A non-blocking `connect` has succeeded or failed (`POLLOUT`).
    Connected(BorrowedFd<'a>),
    /// The contents of a kernel pseudo-file have changed (`POLLPRI`). See [`wait_change`].
    Changed(BorrowedFd<'a>),
}

/// Waits like [`wait`] until one of `fds` is readable or one of `conditions` is met. The result has one
/// readiness flag for each descriptor in `fds`, followed by one for each condition.
pub fn wait_with_conditions<'a>(
    fds: &[BorrowedFd<'_>],
    conditions: impl IntoIterator<Item = FdPollCondition<'a>>,
    deadline: Option<Instant>,
) -> io::Result<Vec<bool>> {
    let readable = fds.iter().map(|fd| PollFd::new(*fd, PollFlags::POLLIN));
    let mut polls = Vec::from_iter(readable);
    for condition in conditions {
        polls.push(match condition {
            FdPollCondition::Readable(fd) => PollFd::new(fd, PollFlags::POLLIN),
            FdPollCondition::Connected(fd) => PollFd::new(fd, PollFlags::POLLOUT),
            FdPollCondition::Changed(fd) => PollFd::new(fd, PollFlags::POLLPRI),
        });
    }
    poll(&mut polls, deadline)?;
    // `any` returns `None` for an event that nix does not know.
    Ok(polls.iter().map(|p| p.any().unwrap_or(true)).collect())
}

/// Returns `true` if `fd` is currently writable.
pub fn is_writable(fd: BorrowedFd<'_>) -> bool {
    poll(&mut [PollFd::new(fd, PollFlags::POLLOUT)], Some(Instant::now())).unwrap_or(false)
}

/// Returns `true` if every process has closed the other end of `fd`. Data sent earlier may still be readable.
pub fn has_hung_up(fd: BorrowedFd<'_>) -> bool {
    // `POLLHUP` is reported even if no events are requested.
    poll(&mut [PollFd::new(fd, PollFlags::empty())], Some(Instant::now())).unwrap_or(false)
}

/// Waits until a kernel pseudo-file has changed since it was last read from the start. Returns `false` on
/// timeout.
///
/// This works for files that signal changes with `POLLPRI`, such as `cgroup.events`, `memory.events` and
/// `mountinfo`.
pub fn wait_change(fd: BorrowedFd<'_>, deadline: Option<Instant>) -> io::Result<bool> {
    poll(&mut [PollFd::new(fd, PollFlags::POLLPRI)], deadline)
}

/// Calls ppoll(2), retrying on `EINTR`. Returns `true` if a descriptor is ready and `false` on timeout.
fn poll(polls: &mut [PollFd<'_>], deadline: Option<Instant>) -> io::Result<bool> {
    const MAX_TIMEOUT: Duration = Duration::from_secs(i32::MAX as u64);
    loop {
        let timeout = deadline.map(|at| {
            at.saturating_duration_since(Instant::now())
                .min(MAX_TIMEOUT)
                .into()
        });
        match ppoll(polls, timeout, None) {
            Err(Errno::EINTR) => {}
            result => return Ok(result? > 0),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::time::Duration;

    use super::*;
    use crate::process::{self, ChildWaitOptions, ForkParentOrChild, NamespaceFlags, pipe};

    #[test]
    fn wait_reports_which_descriptor_is_ready() {
        let (a, _keep) = pipe().unwrap();
        let (b, w) = pipe().unwrap();
        let soon = Instant::now() + Duration::from_millis(20);
        assert_eq!(wait(&[a.as_fd(), b.as_fd()], Some(soon)).unwrap(), [false, false]);
        assert!(Instant::now() >= soon);
        std::fs::File::from(w.try_clone().unwrap())
            .write_all(b"x")
            .unwrap();
        assert_eq!(wait(&[a.as_fd(), b.as_fd()], None).unwrap(), [false, true]);
        let mut written = 1;
        while is_writable(w.as_fd()) {
            written += nix::unistd::write(&w, &[0; 4096]).unwrap();
        }
        assert!(written > 4096, "until it is full");
        assert!(!has_hung_up(b.as_fd()));
        drop(w);
        assert!(has_hung_up(b.as_fd()));
    }

    /// Runs in a child process because the test harness is multithreaded and the signal mask is per thread.
    #[test]
    fn receives_signals_sent_to_this_process() {
        let ForkParentOrChild::Parent(child) = process::fork(NamespaceFlags::empty()).unwrap() else {
            let ok = (|| -> io::Result<bool> {
                let signals = SignalReceiver::new(&[libc::SIGTERM, libc::SIGINT])?;
                let me = std::process::id() as i32;
                process::kill(me, libc::SIGTERM)?;
                process::kill(me, libc::SIGINT)?;
                let ready = wait(&[signals.fd()], None)?;
                let mut got = signals.drain()?;
                got.sort_unstable();
                Ok(ready == [true] && got == [libc::SIGINT, libc::SIGTERM] && signals.drain()?.is_empty())
            })();
            process::exit_now(if matches!(ok, Ok(true)) { 0 } else { 1 });
        };
        let (_, status) = process::wait(Some(child.pid), ChildWaitOptions::default())
            .unwrap()
            .unwrap();
        assert_eq!(status, process::ChildWaitStatus::Exited(0));
    }
}
