//! Process file descriptors, which also work for processes that are not children of this one. See
//! pidfd_open(2), pidfd_getfd(2) and pidfd_send_signal(2).

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::ptr;

/// Opens a close-on-exec pidfd, which becomes readable when the process exits.
///
/// Fails with `ESRCH` if the process does not exist, or with `ENOSYS` before Linux 5.3.
pub fn open(pid: i32) -> io::Result<OwnedFd> {
    // SAFETY: integer arguments only.
    let fd = unsafe { libc::syscall(libc::SYS_pidfd_open, pid, 0) };
    syscall_result_to_fd(fd)
}

/// Duplicates the descriptor `fd` of another process. The copy is close-on-exec.
///
/// Fails with `EPERM` without ptrace permission, `EBADF` if the process has no such descriptor, `ESRCH`, or
/// `ENOSYS` before Linux 5.6.
pub fn get_fd(process: BorrowedFd<'_>, fd: i32) -> io::Result<OwnedFd> {
    // SAFETY: integer arguments only.
    let fd = unsafe { libc::syscall(libc::SYS_pidfd_getfd, process.as_raw_fd(), fd, 0) };
    syscall_result_to_fd(fd)
}

/// Sends a signal through a pidfd. Unlike `kill`, this cannot reach another process that has reused the PID.
pub fn send_signal(pidfd: BorrowedFd<'_>, signal: i32) -> io::Result<()> {
    // SAFETY: integer arguments and a null siginfo.
    let r = unsafe {
        libc::syscall(
            libc::SYS_pidfd_send_signal,
            pidfd.as_raw_fd(),
            signal,
            ptr::null::<libc::siginfo_t>(),
            0,
        )
    };
    crate::process::check_errno(r as i32)
}

fn syscall_result_to_fd(fd: libc::c_long) -> io::Result<OwnedFd> {
    if fd < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: the system call has just returned this descriptor, so nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(fd as i32) })
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::os::fd::AsFd;

    use super::*;
    use crate::poll;
    use crate::process::{self, ChildWaitOptions, ForkParentOrChild, NamespaceFlags};

    #[test]
    fn duplicates_remote_fd_and_detects_process_exit() {
        let (release, hold) = process::pipe().unwrap();
        let ForkParentOrChild::Parent(child) = process::fork(NamespaceFlags::empty()).unwrap() else {
            drop(hold);
            let _ = std::fs::File::from(release).read(&mut [0]);
            process::exit_now(0);
        };
        let process = open(child.pid).unwrap();
        match get_fd(process.as_fd(), release.as_raw_fd()) {
            Ok(copy) => assert_ne!(copy.as_raw_fd(), release.as_raw_fd()),
            // Some container runtimes block `pidfd_getfd`, and the tests may be running under one of them.
            Err(e) => assert!(
                matches!(e.raw_os_error(), Some(libc::EPERM | libc::ENOSYS)),
                "{e}"
            ),
        }
        assert!(get_fd(process.as_fd(), 987_654).is_err());
        drop(hold);
        assert_eq!(poll::wait(&[process.as_fd()], None).unwrap(), [true]);
        process::wait(Some(child.pid), ChildWaitOptions::default()).unwrap();
        assert!(open(child.pid).is_err());
    }
}
