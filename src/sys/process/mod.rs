//! Processes: fork into namespaces, exec, wait, signals, ids, the death of the parent.
//!
//! A process is made by [`fork()`], as a copy of this one, or by [`spawn()`], which executes a program.
//! [`vfork()`] is what the latter does before that, for other short work.
//!
//! The toolkit is single-threaded whenever it forks, so that a forked child may run ordinary Rust (allocate,
//! open files) until it calls [`exec`] or [`exit_now`]. Programs started for other purposes may still use
//! `std::process::Command`.

use std::ffi::{CString, OsStr, OsString};
use std::io;
use std::ops::BitOr;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::ptr;

mod dispositions;
mod fork;
mod parent;
mod signal;
mod spawn;
mod vfork;

use super::pidfd;
pub use super::wait::{wait, Status, WaitOptions};
pub(super) use dispositions::{change_mask, default_action, set_mask};
pub use dispositions::{ignored_signals, reset_signals};
pub use fork::{fork, Fork, Options};
pub use parent::set_parent_death_signal;
pub use signal::{
    kill, kill_group, kill_namespace, kill_others, kill_own_group, name_of_signal, signal_by_name,
};
pub use spawn::{spawn, Start};
pub use vfork::{vfork, vfork_into};

/// Set of namespaces to create, `CLONE_NEW*`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Namespaces(u64);

impl Namespaces {
    /// User and group ids, capabilities.
    pub const USER: Namespaces = Namespaces(libc::CLONE_NEWUSER as u64);
    /// Mounts.
    pub const MOUNT: Namespaces = Namespaces(libc::CLONE_NEWNS as u64);
    /// Process ids.
    pub const PID: Namespaces = Namespaces(libc::CLONE_NEWPID as u64);
    /// System V IPC and POSIX message queues.
    pub const IPC: Namespaces = Namespaces(libc::CLONE_NEWIPC as u64);
    /// Network devices, routes, abstract sockets.
    pub const NET: Namespaces = Namespaces(libc::CLONE_NEWNET as u64);
    /// Host name.
    pub const UTS: Namespaces = Namespaces(libc::CLONE_NEWUTS as u64);
    /// Root of control groups.
    pub const CGROUP: Namespaces = Namespaces(libc::CLONE_NEWCGROUP as u64);

    /// No new namespace.
    pub const fn empty() -> Namespaces {
        Namespaces(0)
    }

    /// True when all of `other` are in the set.
    pub const fn contains(self, other: Namespaces) -> bool {
        self.0 & other.0 == other.0
    }

    /// `CLONE_NEW*` bits for system calls.
    pub const fn bits(self) -> u64 {
        self.0
    }
}

impl BitOr for Namespaces {
    type Output = Namespaces;
    fn bitor(self, other: Namespaces) -> Namespaces {
        Namespaces(self.0 | other.0)
    }
}

/// A process this one has forked. Dropping it neither kills nor reaps.
#[derive(Debug)]
pub struct Child {
    /// Process id in the namespace of the caller.
    pub pid: i32,
    /// Readable when the process ends; `None` on kernels (or in sandboxes) without pidfds.
    pub pidfd: Option<OwnedFd>,
}

impl Child {
    /// Sends a signal, through the pidfd if there is one. Errors: ESRCH (it has ended), EPERM.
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

/// Replaces the process by `program` (a path, no search in PATH). `argv` includes the zeroth argument.
/// Returns only on failure: the errno of execve(2), or InvalidInput when a string contains a NUL.
pub fn exec(program: &Path, argv: &[OsString], env: &[(OsString, OsString)]) -> io::Error {
    match Program::new(program, argv, env) {
        Ok(program) => program.exec(),
        Err(e) => e,
    }
}

/// A program with its arguments and environment, as execve(2) takes them.
#[derive(Debug)]
pub struct Program {
    path: CString,
    /// What the pointers point to.
    _strings: Vec<CString>,
    argv: Vec<*const libc::c_char>,
    env: Vec<*const libc::c_char>,
}

impl Program {
    /// For [`Program::exec`]; as for [`exec`]. Errors: InvalidInput when a string contains a NUL.
    pub fn new(path: &Path, argv: &[OsString], env: &[(OsString, OsString)]) -> io::Result<Program> {
        let c_string = |s: &OsStr| CString::new(s.as_bytes()).map_err(io::Error::from);
        let pair = |(name, value): &(OsString, OsString)| {
            c_string(&[name, value].map(|s| s.as_os_str()).join("=".as_ref()))
        };
        let words = argv.iter().map(|s| c_string(s));
        let strings: Vec<CString> = words.chain(env.iter().map(pair)).collect::<io::Result<_>>()?;
        let (words, variables) = strings.split_at(argv.len());
        Ok(Program {
            path: c_string(path.as_os_str())?,
            argv: pointers(words),
            env: pointers(variables),
            _strings: strings,
        })
    }

    /// Replaces the process; allocates nothing. Returns only on failure: the errno of execve(2).
    pub fn exec(&self) -> io::Error {
        // SAFETY: all strings are NUL-terminated and alive, both arrays end with a null pointer.
        unsafe { libc::execve(self.path.as_ptr(), self.argv.as_ptr(), self.env.as_ptr()) };
        io::Error::last_os_error()
    }
}

/// Null-terminated array of the strings' addresses.
fn pointers(strings: &[CString]) -> Vec<*const libc::c_char> {
    strings.iter().map(|s| s.as_ptr()).chain([ptr::null()]).collect()
}

/// Ends a forked child without running exit handlers or flushing what the parent had buffered.
pub fn exit_now(code: i32) -> ! {
    // SAFETY: ends the process; nothing runs afterwards.
    unsafe { libc::_exit(code) }
}

/// A pipe, both ends close-on-exec: (read, write).
pub fn pipe() -> io::Result<(OwnedFd, OwnedFd)> {
    let mut fds = [-1; 2];
    // SAFETY: room for two descriptors.
    check(unsafe { libc::pipe2(fds.as_mut_ptr(), libc::O_CLOEXEC) })?;
    // SAFETY: both have just been created and belong to us.
    Ok(unsafe { (OwnedFd::from_raw_fd(fds[0]), OwnedFd::from_raw_fd(fds[1])) })
}

/// Makes `target` refer to the open file of `fd`, not close-on-exec. `target` is typically 0, 1 or 2.
pub fn dup_to(fd: BorrowedFd<'_>, target: i32) -> io::Result<()> {
    let fd = fd.as_raw_fd();
    if fd == target {
        // dup2 would leave the close-on-exec flag.
        // SAFETY: integer arguments only.
        return check(unsafe { libc::fcntl(fd, libc::F_SETFD, 0) });
    }
    // SAFETY: integer arguments; what `target` was before is closed, which the caller asks for.
    check(unsafe { libc::dup2(fd, target) })
}

/// Closes every descriptor from `first` up: close_range(2), or what `/proc/self/fd` lists, or all below the
/// limit.
pub fn close_from(first: i32) -> io::Result<()> {
    // SAFETY: only called before exec; descriptors owned by Rust values are not used afterwards (documented).
    let r = unsafe { libc::syscall(libc::SYS_close_range, first as libc::c_uint, libc::c_uint::MAX, 0) };
    if r == 0 {
        return Ok(());
    }
    for fd in open_descriptors().unwrap_or_else(|_| (first..descriptor_limit()).collect()) {
        if fd >= first {
            // SAFETY: as above; EBADF of the closed directory descriptor is harmless.
            unsafe { libc::close(fd) };
        }
    }
    Ok(())
}

/// Numbers in `/proc/self/fd`.
fn open_descriptors() -> io::Result<Vec<i32>> {
    let mut fds = Vec::new();
    for entry in std::fs::read_dir("/proc/self/fd")? {
        fds.extend(entry?.file_name().to_str().and_then(|s| s.parse::<i32>().ok()));
    }
    Ok(fds)
}

/// Soft limit of open descriptors, at most a million.
fn descriptor_limit() -> i32 {
    let mut limit = libc::rlimit {
        rlim_cur: 1024,
        rlim_max: 1024,
    };
    // SAFETY: a valid rlimit to fill.
    unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit) };
    limit.rlim_cur.min(1 << 20) as i32
}

/// Moves `pid` (0 = this process) into the group `pgid` (0 = a new one named after the process).
pub fn set_process_group(pid: i32, pgid: i32) -> io::Result<()> {
    // SAFETY: integer arguments only.
    check(unsafe { libc::setpgid(pid, pgid) })
}

/// Becomes the user and group given: supplementary groups, then gid, then uid (real, effective, saved).
///
/// `groups` `None` leaves the supplementary groups. When they are to be empty and the namespace denies
/// setgroups (single-id maps), they stay as they are: then none of them has a meaning inside.
/// Errors: EINVAL (id not mapped), EPERM.
pub fn set_ids(uid: u32, gid: u32, groups: Option<&[u32]>) -> io::Result<()> {
    if let Some(groups) = groups {
        // Raw calls: the C library would try to apply the change to all threads.
        // SAFETY: the array is readable with the length given.
        let r = unsafe { libc::syscall(libc::SYS_setgroups, groups.len(), groups.as_ptr()) };
        match check(r as i32) {
            Err(e) if groups.is_empty() && e.raw_os_error() == Some(libc::EPERM) => {}
            result => result?,
        }
    }
    // SAFETY: integer arguments only.
    check(unsafe { libc::syscall(libc::SYS_setresgid, gid, gid, gid) } as i32)?;
    // SAFETY: integer arguments only.
    check(unsafe { libc::syscall(libc::SYS_setresuid, uid, uid, uid) } as i32)
}

/// -1 → errno.
pub(super) fn check(result: i32) -> io::Result<()> {
    if result == -1 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}

#[cfg(test)]
mod tests;
