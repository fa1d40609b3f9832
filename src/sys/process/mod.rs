//! Process management: forking into namespaces, exec, waiting, signals, user and group IDs, and parent-death
//! signals.
//!
//! [`fork()`] creates a copy of the current process, and [`spawn()`] starts a program. [`ExecPlan`] is the
//! mechanism behind `spawn`, and can also switch IDs and create namespaces. [`HelperProcess`] runs a function
//! in a child and returns its result.
//!
//! The tools are single-threaded whenever they fork, so a forked child may run ordinary Rust code (allocate,
//! open files) until it calls [`exec`] or [`exit_now`]. Other helper programs may still be started with
//! `std::process::Command`.

use std::ffi::{CStr, CString, OsStr, OsString};
use std::ops::BitOr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::{io, ptr};

use nix::sys::resource::{Resource, getrlimit};

mod dispositions;
mod exec_plan;
pub mod fork;
mod helper;
mod orphans;
mod parent;
mod signal;
pub mod spawn;
mod vfork;

use crate::pidfd;
pub use crate::wait::{ChildWaitOptions, ChildWaitStatus, wait};
pub(super) use dispositions::{change_mask, set_default_action, set_mask};
pub use dispositions::{ignored_signals, reset_signals};
pub use exec_plan::{ExecPlan, ExecPlanError, continues_path_search};
pub use fork::{ForkOptions, ForkParentOrChild, fork};
pub use helper::{HelperChannel, HelperProcess, ScopedChild};
pub use orphans::OrphanSignaller;
pub use parent::set_parent_death_signal;
pub use signal::{
    kill, kill_all_except_init, kill_group, kill_namespace, kill_own_group, name_of_signal, signal_by_name,
};
pub use spawn::{ProcessSpawnOptions, spawn};

/// A set of Linux namespace types, stored as `CLONE_NEW*` flags.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NamespaceFlags(u64);

impl NamespaceFlags {
    /// User namespace: user and group IDs and capabilities.
    pub const USER: NamespaceFlags = NamespaceFlags(libc::CLONE_NEWUSER as u64);
    /// Mount namespace.
    pub const MOUNT: NamespaceFlags = NamespaceFlags(libc::CLONE_NEWNS as u64);
    /// PID namespace.
    pub const PID: NamespaceFlags = NamespaceFlags(libc::CLONE_NEWPID as u64);
    /// IPC namespace: System V IPC and POSIX message queues.
    pub const IPC: NamespaceFlags = NamespaceFlags(libc::CLONE_NEWIPC as u64);
    /// Network namespace: devices, routes and abstract sockets.
    pub const NET: NamespaceFlags = NamespaceFlags(libc::CLONE_NEWNET as u64);
    /// UTS namespace: the hostname.
    pub const UTS: NamespaceFlags = NamespaceFlags(libc::CLONE_NEWUTS as u64);
    /// Cgroup namespace: the visible root of the cgroup hierarchy.
    pub const CGROUP: NamespaceFlags = NamespaceFlags(libc::CLONE_NEWCGROUP as u64);

    /// Returns the empty set.
    pub const fn empty() -> NamespaceFlags {
        NamespaceFlags(0)
    }

    /// Returns `true` if every namespace in `other` is also in this set.
    pub const fn contains(self, other: NamespaceFlags) -> bool {
        self.0 & other.0 == other.0
    }

    /// Returns the `CLONE_NEW*` flags to pass to system calls.
    pub const fn bits(self) -> u64 {
        self.0
    }
}

impl BitOr for NamespaceFlags {
    type Output = NamespaceFlags;
    fn bitor(self, other: NamespaceFlags) -> NamespaceFlags {
        NamespaceFlags(self.0 | other.0)
    }
}

/// A handle to a forked child process. Dropping the handle neither kills nor reaps the child.
#[derive(Debug)]
pub struct ChildProcess {
    /// PID of the child in the caller's PID namespace.
    pub pid: i32,
    /// A pidfd that becomes readable when the child exits. `None` if the kernel or an enclosing container
    /// runtime does not support pidfds.
    pub pidfd: Option<OwnedFd>,
}

impl ChildProcess {
    /// Waits until the child has exited, and reaps it.
    pub fn wait(&self) -> io::Result<ChildWaitStatus> {
        let exited = wait(Some(self.pid), ChildWaitOptions::default())?;
        exited.map(|(_, status)| status).ok_or(nix::Error::ECHILD.into())
    }

    /// Reaps the child if it has exited.
    pub fn try_wait(&self) -> io::Result<Option<ChildWaitStatus>> {
        Ok(wait(Some(self.pid), ChildWaitOptions::NONBLOCKING)?.map(|(_, status)| status))
    }

    /// Sends a signal to the child, through its pidfd if available. Fails with `ESRCH` if the child has
    /// exited, or with `EPERM`.
    pub fn signal(&self, signal: i32) -> io::Result<()> {
        match &self.pidfd {
            Some(fd) => pidfd::send_signal(fd.as_fd(), signal).or_else(|e| match e.raw_os_error() {
                Some(libc::ENOSYS) => kill(self.pid, signal),
                _ => Err(e),
            }),
            None => kill(self.pid, signal),
        }
    }
}

/// Replaces the current process with `program`. `PATH` is not searched, and `argv` must include the program
/// name.
///
/// Returns only on failure, with the errno of execve(2) or with `InvalidInput` if a string contains a NUL
/// byte.
pub fn exec(program: &Path, argv: &[OsString], env: &[(OsString, OsString)]) -> io::Error {
    match (
        CString::new(program.as_os_str().as_bytes()),
        PreparedExecveArgs::new(argv, env),
    ) {
        (Ok(path), Ok(arguments)) => arguments.exec(&path),
        (Err(e), _) => e.into(),
        (_, Err(e)) => e,
    }
}

/// Arguments and environment, converted in advance to the form that execve(2) takes.
#[derive(Debug)]
struct PreparedExecveArgs {
    /// Owns the strings that `argv` and `env` point to.
    _strings: Vec<CString>,
    argv: Vec<*const libc::c_char>,
    env: Vec<*const libc::c_char>,
}

impl PreparedExecveArgs {
    /// Converts the arguments, which have the same meaning as for [`exec`]. Fails with `InvalidInput` if a
    /// string contains a NUL byte.
    fn new(argv: &[OsString], env: &[(OsString, OsString)]) -> io::Result<PreparedExecveArgs> {
        let c_string = |s: &OsStr| CString::new(s.as_bytes()).map_err(io::Error::from);
        let pair = |(name, value): &(OsString, OsString)| {
            c_string(&[name, value].map(|s| s.as_os_str()).join("=".as_ref()))
        };
        let words = argv.iter().map(|s| c_string(s));
        let strings: Vec<CString> = words.chain(env.iter().map(pair)).collect::<io::Result<_>>()?;
        let (words, variables) = strings.split_at(argv.len());
        Ok(PreparedExecveArgs {
            argv: pointers(words),
            env: pointers(variables),
            _strings: strings,
        })
    }

    /// Replaces the current process without allocating. Returns only on failure, with the errno of execve(2).
    fn exec(&self, path: &CStr) -> io::Error {
        // SAFETY: all strings are valid and NUL-terminated, and both arrays end with a null pointer.
        unsafe { libc::execve(path.as_ptr(), self.argv.as_ptr(), self.env.as_ptr()) };
        io::Error::last_os_error()
    }
}

/// Returns a null-terminated array of pointers to `strings`.
fn pointers(strings: &[CString]) -> Vec<*const libc::c_char> {
    strings.iter().map(|s| s.as_ptr()).chain([ptr::null()]).collect()
}

/// Exits a forked child without running exit handlers or flushing buffers inherited from the parent.
pub fn exit_now(code: i32) -> ! {
    // SAFETY: `_exit` terminates the process, so no code runs afterwards.
    unsafe { libc::_exit(code) }
}

/// Creates a close-on-exec pipe and returns its `(read, write)` ends.
pub fn pipe() -> io::Result<(OwnedFd, OwnedFd)> {
    let (read, write) = io::pipe()?;
    Ok((read.into(), write.into()))
}

/// Duplicates `fd` onto descriptor number `target` (typically 0, 1 or 2) with close-on-exec cleared.
pub fn dup_to(fd: BorrowedFd<'_>, target: i32) -> io::Result<()> {
    let fd = fd.as_raw_fd();
    if fd == target {
        // `dup2` does nothing if both numbers are equal, so clear the close-on-exec flag directly.
        // SAFETY: integer arguments only.
        return check_errno(unsafe { libc::fcntl(fd, libc::F_SETFD, 0) });
    }
    // SAFETY: integer arguments only. Any file previously open as `target` is closed, as the caller intends.
    check_errno(unsafe { libc::dup2(fd, target) })
}

/// Closes the descriptors from `first` to `last` inclusive with close_range(2), which needs Linux 5.9. The
/// caller must not use the values that own these descriptors afterwards. Does not allocate.
pub(super) fn close_range(first: i32, last: i32) -> io::Result<()> {
    let (first, last) = (first as libc::c_uint, last as libc::c_uint);
    // SAFETY: integer arguments only. The caller no longer uses the descriptors.
    check_errno(unsafe { libc::syscall(libc::SYS_close_range, first, last, 0) } as i32)
}

/// Closes all descriptors numbered `first` or higher. Uses close_range(2), falling back to the entries of
/// `/proc/self/fd` and then to every number below the descriptor limit.
pub fn close_from(first: i32) -> io::Result<()> {
    if close_range(first, i32::MAX).is_ok() {
        return Ok(());
    }
    for fd in open_descriptors().unwrap_or_else(|_| (first..descriptor_limit()).collect()) {
        if fd >= first {
            // SAFETY: this is only called before exec, so descriptors owned by Rust values are not used
            // afterwards. The list includes the already closed descriptor of `/proc/self/fd`, and the
            // resulting `EBADF` is harmless.
            unsafe { libc::close(fd) };
        }
    }
    Ok(())
}

/// Returns the descriptor numbers listed in `/proc/self/fd`.
fn open_descriptors() -> io::Result<Vec<i32>> {
    let mut fds = Vec::new();
    for entry in std::fs::read_dir("/proc/self/fd")? {
        fds.extend(entry?.file_name().to_str().and_then(|s| s.parse::<i32>().ok()));
    }
    Ok(fds)
}

/// Returns the soft `RLIMIT_NOFILE` limit, capped at about one million.
fn descriptor_limit() -> i32 {
    let (soft, _) = getrlimit(Resource::RLIMIT_NOFILE).unwrap_or((1024, 1024));
    soft.min(1 << 20) as i32
}

/// Moves process `pid` into process group `pgid`. A `pid` of 0 means the current process, and a `pgid` of 0
/// creates a new group led by the process.
pub fn set_process_group(pid: i32, pgid: i32) -> io::Result<()> {
    // SAFETY: integer arguments only.
    check_errno(unsafe { libc::setpgid(pid, pgid) })
}

/// Sets the supplementary groups, then the GID, then the UID (real, effective and saved).
///
/// If `groups` is `None`, the supplementary groups are unchanged. In a user namespace with a single mapped
/// ID, the kernel denies `setgroups`. That failure is ignored if `groups` is empty. The process then keeps
/// its supplementary groups, none of which is mapped in the namespace.
///
/// Fails with `EINVAL` if an ID is not mapped, or with `EPERM`.
pub fn set_ids(uid: u32, gid: u32, groups: Option<&[u32]>) -> io::Result<()> {
    if let Some(groups) = groups {
        // Use raw system calls because the libc wrappers would apply the change to all threads.
        // SAFETY: `groups` is valid for reads of the given length.
        let r = unsafe { libc::syscall(libc::SYS_setgroups, groups.len(), groups.as_ptr()) };
        match check_errno(r as i32) {
            Err(e) if groups.is_empty() && e.raw_os_error() == Some(libc::EPERM) => {}
            result => result?,
        }
    }
    // SAFETY: integer arguments only.
    check_errno(unsafe { libc::syscall(libc::SYS_setresgid, gid, gid, gid) } as i32)?;
    // SAFETY: integer arguments only.
    check_errno(unsafe { libc::syscall(libc::SYS_setresuid, uid, uid, uid) } as i32)
}

/// Converts a system call result of -1 into the current errno.
pub(super) fn check_errno(result: i32) -> io::Result<()> {
    if result == -1 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}

#[cfg(test)]
mod tests;
