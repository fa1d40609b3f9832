//! fork(2) with the extensions of clone3(2): new namespaces, initially blocked signals, a target cgroup and
//! `CLONE_PARENT`.

use std::io;
use std::mem;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::ptr;
use std::sync::atomic::{AtomicBool, Ordering};

use super::dispositions::{set_default_action, set_mask, signal_mask};
use super::parent::{init_child_state, open_self_exit_fd};
use super::{ChildProcess, NamespaceFlags};
use crate::pidfd;

/// The result of [`fork`], which distinguishes the parent from the child.
#[derive(Debug)]
pub enum ForkParentOrChild {
    /// Returned in the parent, with a handle to the new child.
    Parent(ChildProcess),
    /// Returned in the new child process.
    Child,
}

/// Options for creating a child process with [`fork`].
#[derive(Debug, Clone, Copy)]
pub struct ForkOptions<'a> {
    /// Namespaces to create for the child.
    pub namespaces: NamespaceFlags,
    /// Signals that start out blocked in the child. Without this, the init process of a PID namespace would
    /// lose signals that arrive before it starts handling them (see pid_namespaces(7)).
    pub blocked_signals: &'a [i32],
    /// Makes the new process a sibling of the caller (`CLONE_PARENT`). The caller's parent must reap it and
    /// must be in the same PID namespace.
    pub clone_parent: bool,
    /// True if the child starts in a PID namespace that the caller joined with setns(2). The parent has no
    /// PID in that namespace.
    pub in_joined_pid_namespace: bool,
    /// Open directory of the cgroup v2 in which the child starts (`CLONE_INTO_CGROUP`, Linux 5.7). A new
    /// cgroup namespace is rooted at the caller's cgroup.
    ///
    /// The alternative, moving the child into the cgroup after the fork, would stall every fork on the host
    /// for several milliseconds.
    ///
    /// A cgroup that was ever emptied with `cgroup.kill` must be removed and recreated before it is used
    /// here. To detect forks that race with a kill, newer kernels (observed on 6.18 and Debian's 6.1.0-48)
    /// count the kills of each cgroup. If the caller's cgroup and the target cgroup have different counts,
    /// the kernel kills the child immediately.
    pub cgroup: Option<BorrowedFd<'a>>,
}

impl From<NamespaceFlags> for ForkOptions<'_> {
    fn from(namespaces: NamespaceFlags) -> Self {
        ForkOptions {
            namespaces,
            blocked_signals: &[],
            clone_parent: false,
            in_joined_pid_namespace: false,
            cgroup: None,
        }
    }
}

/// Set once the kernel or an enclosing container runtime has rejected clone3(2) with `ENOSYS`.
static CLONE3_UNSUPPORTED: AtomicBool = AtomicBool::new(false);
/// True once `SIGCHLD` has been reset to its default action in this process.
static SIGCHLD_IS_DEFAULT: AtomicBool = AtomicBool::new(false);

/// Forks the current process using clone3(2) with a pidfd, or clone(2) if clone3 is unavailable. Must be
/// called from a single-threaded process.
///
/// The child inherits signal handlers and ignored signals (see `reset_signals`). A signal that arrives during
/// the call is never handled by the wrong process.
///
/// Fails with `EPERM`, `ENOSPC` or `EUSERS` if user namespaces are forbidden or exhausted, with `EAGAIN` at
/// the process limit, or with `ENOMEM`. If `cgroup` is set, it can also fail with:
///
/// * `ENOSYS`: clone3 is unavailable. Fork without a cgroup and move the child instead.
/// * `EBUSY`: the cgroup enables controllers for its children, so it cannot contain processes.
/// * `ENODEV`: the cgroup has been removed.
/// * `EACCES` or `EOPNOTSUPP`.
pub fn fork<'a>(options: impl Into<ForkOptions<'a>>) -> io::Result<ForkParentOrChild> {
    let options = options.into();
    ensure_default_sigchld()?;
    // A child in a different PID namespace cannot see its parent's PID.
    let in_other_pid_ns = options.in_joined_pid_namespace || options.namespaces.contains(NamespaceFlags::PID);
    let (parent, watch) = if options.clone_parent {
        // SAFETY: no arguments, cannot fail.
        let parent = unsafe { libc::getppid() };
        (
            parent,
            if in_other_pid_ns {
                pidfd::open(parent).ok()
            } else {
                None
            },
        )
    } else {
        let parent = std::process::id() as i32;
        (
            parent,
            if in_other_pid_ns {
                Some(open_self_exit_fd(parent)?)
            } else {
                None
            },
        )
    };
    let old = set_mask(u64::MAX)?;
    let result = clone_process(&options);
    if let Ok(ForkParentOrChild::Child) = result {
        init_child_state(if in_other_pid_ns { 0 } else { parent }, watch);
        set_mask(signal_mask(options.blocked_signals))?;
    } else {
        set_mask(old)?;
    }
    result
}

/// Resets `SIGCHLD` to its default action, once per process. If the signal was inherited as ignored, the
/// kernel would reap children automatically and discard their exit status.
pub(super) fn ensure_default_sigchld() -> io::Result<()> {
    if SIGCHLD_IS_DEFAULT.swap(true, Ordering::Relaxed) {
        Ok(())
    } else {
        set_default_action(libc::SIGCHLD)
    }
}

/// Clears the `SIGCHLD_IS_DEFAULT` flag in a new child process, so that its first fork resets `SIGCHLD`
/// again.
pub(super) fn clear_sigchld_flag() {
    SIGCHLD_IS_DEFAULT.store(false, Ordering::Relaxed);
}

/// Creates the child with clone3(2), falling back to clone(2).
fn clone_process(options: &ForkOptions<'_>) -> io::Result<ForkParentOrChild> {
    #[cfg(test)]
    if options.namespaces.bits() == 0 && !options.clone_parent && options.cgroup.is_none() {
        return fork_with_libc();
    }
    if !CLONE3_UNSUPPORTED.load(Ordering::Relaxed) {
        match clone3(options) {
            // Fall back to clone(2) only on `ENOSYS`, which Docker's seccomp profile returns to trigger such
            // a fallback. A few other container runtimes block clone3 with `EPERM`, but that can also be a
            // real permission error.
            Err(e) if e.raw_os_error() == Some(libc::ENOSYS) => {
                CLONE3_UNSUPPORTED.store(true, Ordering::Relaxed)
            }
            result => return result,
        }
    }
    match options.cgroup {
        Some(_) => Err(io::Error::from_raw_os_error(libc::ENOSYS)),
        None => clone(options),
    }
}

/// Forks through libc. Unit tests are multithreaded, and a child would deadlock if another thread held an
/// allocator lock during the fork. The libc fork(3) wrapper acquires those locks first.
#[cfg(test)]
fn fork_with_libc() -> io::Result<ForkParentOrChild> {
    // SAFETY: the child only makes system calls and uses the allocator, which fork(3) keeps usable.
    match unsafe { libc::fork() } {
        -1 => Err(io::Error::last_os_error()),
        0 => Ok(ForkParentOrChild::Child),
        pid => Ok(ForkParentOrChild::Parent(ChildProcess {
            pid,
            pidfd: pidfd::open(pid).ok(),
        })),
    }
}

/// The clone3(2) flag that starts the child in a given cgroup. It is defined here because the `libc` crate
/// declares it with a type that is too narrow for its value.
const CLONE_INTO_CGROUP: u64 = 0x2_0000_0000;

/// Creates the child with clone3(2), which requires Linux 5.3.
fn clone3(options: &ForkOptions<'_>) -> io::Result<ForkParentOrChild> {
    let mut pidfd: libc::c_int = -1;
    // SAFETY: clone_args is plain data; zero is a valid value of every field.
    let mut args: libc::clone_args = unsafe { mem::zeroed() };
    args.flags = options.namespaces.bits() | libc::CLONE_PIDFD as u64;
    args.pidfd = ptr::from_mut(&mut pidfd) as u64;
    if options.clone_parent {
        // With `CLONE_PARENT` the child inherits the caller's exit signal, and clone3 does not accept an
        // explicit one.
        args.flags |= libc::CLONE_PARENT as u64;
    } else {
        args.exit_signal = libc::SIGCHLD as u64;
    }
    if let Some(cgroup_fd) = options.cgroup {
        args.flags |= CLONE_INTO_CGROUP;
        args.cgroup = cgroup_fd.as_raw_fd() as u64;
    }
    // SAFETY: `args` is valid for the given size. Without a stack or `CLONE_VM` this is a plain fork. `fork`
    // requires a single-threaded process, so the child's memory is consistent.
    let pid = unsafe { libc::syscall(libc::SYS_clone3, &mut args, mem::size_of::<libc::clone_args>()) };
    match pid {
        -1 => Err(io::Error::last_os_error()),
        0 => Ok(ForkParentOrChild::Child),
        pid => Ok(ForkParentOrChild::Parent(ChildProcess {
            pid: pid as i32,
            // SAFETY: on success the kernel stored a new descriptor that has no other owner.
            pidfd: (pidfd >= 0).then(|| unsafe { OwnedFd::from_raw_fd(pidfd) }),
        })),
    }
}

/// Creates the child with clone(2), then opens a pidfd for it if the kernel supports that.
pub(super) fn clone(options: &ForkOptions<'_>) -> io::Result<ForkParentOrChild> {
    let parent = if options.clone_parent {
        libc::CLONE_PARENT
    } else {
        0
    };
    let flags = options.namespaces.bits() as libc::c_ulong | (parent | libc::SIGCHLD) as libc::c_ulong;
    // SAFETY: without a stack or `CLONE_VM` this is a plain fork of a single-threaded process. All pointer
    // arguments are null, so their architecture-specific order does not matter. s390x, which takes the flags
    // as second argument, is not supported.
    let pid = unsafe { libc::syscall(libc::SYS_clone, flags, 0usize, 0usize, 0usize, 0usize) };
    match pid {
        -1 => Err(io::Error::last_os_error()),
        0 => Ok(ForkParentOrChild::Child),
        pid => Ok(ForkParentOrChild::Parent(ChildProcess {
            pid: pid as i32,
            pidfd: pidfd::open(pid as i32).ok(),
        })),
    }
}
