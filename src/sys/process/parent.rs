//! Lets a child request a signal when its parent dies. Also detects a parent that has already died, even
//! across PID namespaces and on kernels without pidfds.

use std::io;
use std::os::fd::{BorrowedFd, FromRawFd, IntoRawFd, OwnedFd};
use std::sync::atomic::{AtomicI32, Ordering};

use super::{check_errno, exit_now, pipe};
use crate::pidfd;

/// In a forked child process, holds the PID of the parent, or 0 if the parent is in another PID namespace.
static PARENT_PID: AtomicI32 = AtomicI32::new(0);
/// In a child process that was forked into a new PID namespace, holds a descriptor that poll(2) reports as
/// ready when the parent exits. In all other processes it is -1.
static PARENT_EXIT_FD: AtomicI32 = AtomicI32::new(-1);
/// Write end of a pipe through which child processes detect the exit of this process if pidfds are
/// unavailable. It stays open until this process exits, and the children then see a hang-up on the read end.
static LIVENESS_PIPE_WRITE_FD: AtomicI32 = AtomicI32::new(-1);
/// Read end of a pipe through which child processes detect the exit of this process if pidfds are
/// unavailable. Every child receives a duplicate of it, which reports a hang-up when this process exits.
static LIVENESS_PIPE_READ_FD: AtomicI32 = AtomicI32::new(-1);

/// Initializes the static variables of a newly forked child process. `parent` is the parent's PID, or 0 if
/// the parent is in another PID namespace. `watch` is a descriptor that becomes ready when the parent exits.
pub(super) fn init_child_state(parent: i32, watch: Option<OwnedFd>) {
    PARENT_PID.store(parent, Ordering::Relaxed);
    PARENT_EXIT_FD.store(watch.map_or(-1, OwnedFd::into_raw_fd), Ordering::Relaxed);
    close_liveness_pipe();
    super::fork::clear_sigchld_flag();
}

/// Returns a descriptor that becomes ready (`POLLIN` or `POLLHUP`) when this process exits.
pub(super) fn open_self_exit_fd(pid: i32) -> io::Result<OwnedFd> {
    if let Ok(fd) = pidfd::open(pid) {
        return Ok(fd);
    }
    if LIVENESS_PIPE_READ_FD.load(Ordering::Relaxed) < 0 {
        let (read, write) = pipe()?;
        LIVENESS_PIPE_WRITE_FD.store(write.into_raw_fd(), Ordering::Relaxed);
        LIVENESS_PIPE_READ_FD.store(read.into_raw_fd(), Ordering::Relaxed);
    }
    // SAFETY: `LIVENESS_PIPE_READ_FD` owns the descriptor and keeps it open in this process.
    let end = unsafe { BorrowedFd::borrow_raw(LIVENESS_PIPE_READ_FD.load(Ordering::Relaxed)) };
    end.try_clone_to_owned()
}

/// In a new child process, closes the inherited pipe that signals the parent's exit. The signal is a hang-up
/// on the pipe, which would never occur while a child holds the write end.
fn close_liveness_pipe() {
    close_owned(LIVENESS_PIPE_WRITE_FD.swap(-1, Ordering::Relaxed));
    close_owned(LIVENESS_PIPE_READ_FD.swap(-1, Ordering::Relaxed));
}

/// Closes a descriptor that the caller has removed from one of this module's static variables. Does nothing
/// if `fd` is -1.
fn close_owned(fd: i32) {
    if fd >= 0 {
        // SAFETY: a static of this module owned the descriptor, and the caller has just removed it from that
        // static.
        drop(unsafe { OwnedFd::from_raw_fd(fd) });
    }
}

/// Asks the kernel to send `signal` when the parent dies. Exits immediately if the parent is already dead.
///
/// The kernel clears this setting when the effective IDs change or capabilities are gained, so call this
/// after `set_ids` and before `exec`.
///
/// Fails with `EINVAL` if `signal` is invalid.
pub fn set_parent_death_signal(signal: i32) -> io::Result<()> {
    // SAFETY: integer arguments only.
    check_errno(unsafe { libc::prctl(libc::PR_SET_PDEATHSIG, signal as libc::c_ulong, 0, 0, 0) })?;
    if parent_is_dead() {
        exit_now(128 + signal);
    }
    Ok(())
}

/// Returns `true` if the process that forked this one has exited.
fn parent_is_dead() -> bool {
    let parent = PARENT_PID.load(Ordering::Relaxed);
    // SAFETY: no arguments, cannot fail.
    if parent != 0 && unsafe { libc::getppid() } != parent {
        return true;
    }
    let watch = PARENT_EXIT_FD.load(Ordering::Relaxed);
    if watch < 0 {
        return false;
    }
    let mut fd = libc::pollfd {
        fd: watch,
        events: libc::POLLIN,
        revents: 0,
    };
    // SAFETY: `fd` is one valid `pollfd`. `POLLNVAL` (a closed descriptor) is not treated as the parent's
    // death.
    let ready = unsafe { libc::poll(&mut fd, 1, 0) };
    ready == 1 && fd.revents & (libc::POLLIN | libc::POLLHUP) != 0
}
