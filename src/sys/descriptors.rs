//! Manages the process's file descriptor table: which descriptors stay open across fork and exec, and whether
//! other processes can inspect them.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};

use nix::sys::stat::{Mode, fchmod};
use nix::sys::statfs;

use crate::process::check_errno;

/// Closes all descriptors numbered `first` or higher, except those in `keep`.
///
/// This is meant for a newly forked child. The child's copies of `File` and `OwnedFd` values may still refer
/// to the closed descriptors, so it must not use or drop them afterwards.
pub fn close_all_but(first: i32, keep: &[BorrowedFd<'_>]) -> io::Result<()> {
    let mut keep: Vec<i32> = keep
        .iter()
        .map(AsRawFd::as_raw_fd)
        .filter(|fd| *fd >= first)
        .collect();
    keep.sort_unstable();
    let mut from = first;
    for fd in keep {
        close_between(from, fd)?;
        from = fd + 1;
    }
    crate::process::close_from(from)
}

/// Duplicates `fd` as a close-on-exec descriptor numbered `min_number` or higher.
pub fn dup_at_least(fd: BorrowedFd<'_>, min_number: i32) -> io::Result<OwnedFd> {
    // SAFETY: the call takes only integer arguments.
    let copy = unsafe { libc::fcntl(fd.as_raw_fd(), libc::F_DUPFD_CLOEXEC, min_number) };
    check_errno(copy)?;
    // SAFETY: `fcntl` just returned this descriptor, so nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(copy) })
}

/// Takes ownership of the inherited descriptor `number`. Returns `None` if it is not open.
pub fn take_inherited(number: i32) -> Option<OwnedFd> {
    // SAFETY: the call takes only integer arguments.
    if number < 0 || unsafe { libc::fcntl(number, libc::F_GETFD) } == -1 {
        return None;
    }
    // SAFETY: the descriptor is open, and the caller guarantees that nothing else in this process owns it.
    Some(unsafe { OwnedFd::from_raw_fd(number) })
}

/// Prepares for exec by duplicating each descriptor in `mappings` to its target number and closing all other
/// descriptors from 3 up. Sources and targets may overlap, as in `[(5, 6), (6, 5)]`.
///
/// Any `File` or `OwnedFd` whose descriptor is closed by this call must not be used or dropped afterwards.
pub fn remap_for_exec(mappings: &[(BorrowedFd<'_>, i32)]) -> io::Result<()> {
    // Duplicate the descriptors to temporary numbers above all target numbers first, so that filling one
    // target cannot overwrite a descriptor that is still needed.
    let first_free = mappings.iter().map(|(_, number)| number + 1).fold(3, i32::max);
    let copies: Vec<OwnedFd> = mappings
        .iter()
        .map(|(fd, _)| dup_at_least(*fd, first_free))
        .collect::<io::Result<_>>()?;
    let mut keep = Vec::new();
    for (copy, (_, number)) in copies.iter().zip(mappings) {
        crate::process::dup_to(copy.as_fd(), *number)?;
        // SAFETY: `dup_to` just opened this descriptor, and it stays open until this function returns.
        keep.push(unsafe { BorrowedFd::borrow_raw(*number) });
    }
    close_all_but(3, &keep)?;
    // `close_all_but` has already closed the temporary duplicates, so they must not be closed again on drop.
    copies.into_iter().for_each(std::mem::forget);
    Ok(())
}

/// Marks all descriptors numbered `first` or higher as close-on-exec, including inherited ones.
pub fn close_at_exec(first: i32) {
    /// If close_range(2) is unavailable, descriptors are marked close-on-exec one by one up to this number.
    /// Processes do not normally inherit higher descriptors.
    const FALLBACK_FD_LIMIT: i32 = 4096;
    // SAFETY: the call takes only integer arguments and closes no descriptor yet.
    let result = unsafe {
        let flags = libc::CLOSE_RANGE_CLOEXEC;
        libc::syscall(
            libc::SYS_close_range,
            first as libc::c_uint,
            libc::c_uint::MAX,
            flags,
        )
    };
    if result != 0 {
        for fd in first..FALLBACK_FD_LIMIT {
            // SAFETY: the call takes only integer arguments. `EBADF` for an unused number is harmless.
            unsafe { libc::fcntl(fd, libc::F_SETFD, libc::FD_CLOEXEC) };
        }
    }
}

/// Makes an anonymous pipe readable and writable by all users, so that a program running as another user can
/// reopen it through `/dev/stdout`. By default only the user who created the pipe can reopen it.
///
/// A process can still reach the pipe only if it has the pipe open or may inspect a process that has. If `fd`
/// is not a pipe, it is left unchanged.
pub fn share_pipe(fd: BorrowedFd<'_>) -> io::Result<()> {
    const PIPEFS_MAGIC: statfs::FsType = statfs::FsType(0x5049_5045);
    if statfs::fstatfs(fd)?.filesystem_type() == PIPEFS_MAGIC {
        fchmod(fd, Mode::from_bits_truncate(0o666))?;
    }
    Ok(())
}

/// Closes the descriptors in the range `from..to`.
fn close_between(from: i32, to: i32) -> io::Result<()> {
    if from >= to {
        return Ok(());
    }
    if crate::process::close_range(from, to - 1).is_err() {
        for fd in from..to {
            // SAFETY: the caller no longer uses these descriptors. `EBADF` for an unused number is harmless.
            unsafe { libc::close(fd) };
        }
    }
    Ok(())
}

/// Marks this process as non-dumpable until the next exec. Does not fail in practice.
///
/// Other processes then need `CAP_SYS_PTRACE` to trace it or to access its `/proc/PID/fd`, `root`, `exe` and
/// `mem`. They need that capability in the user namespace in which this program was executed.
pub fn set_non_dumpable() -> io::Result<()> {
    // SAFETY: the call takes only integer arguments.
    check_errno(unsafe { libc::prctl(libc::PR_SET_DUMPABLE, 0, 0, 0, 0) })
}

/// Marks this process as dumpable again. This is required while another process writes to the `/proc` files
/// of this process or its children. Does not fail in practice.
pub fn set_dumpable() -> io::Result<()> {
    // SAFETY: the call takes only integer arguments.
    check_errno(unsafe { libc::prctl(libc::PR_SET_DUMPABLE, 1, 0, 0, 0) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::process::{
        ChildWaitOptions, ChildWaitStatus, ForkParentOrChild, NamespaceFlags, exit_now, fork, wait,
    };

    #[test]
    fn remap_can_swap_descriptors() {
        let ForkParentOrChild::Parent(child) = fork(NamespaceFlags::empty()).unwrap() else {
            let (read, write) = crate::process::pipe().unwrap();
            let (r, w) = (read.as_raw_fd(), write.as_raw_fd());
            let extra = std::fs::File::open("/dev/null").unwrap();
            let result = remap_for_exec(&[(write.as_fd(), r), (read.as_fd(), w)]);
            let (Some(write), Some(read)) = (take_inherited(r), take_inherited(w)) else {
                exit_now(2)
            };
            let written = nix::unistd::write(&write, b"x") == Ok(1);
            let got = nix::unistd::read(&read, &mut [0; 4]) == Ok(1);
            let closed = take_inherited(extra.as_raw_fd()).is_none();
            exit_now(if result.is_ok() && written && got && closed {
                0
            } else {
                1
            });
        };
        let (_, status) = wait(Some(child.pid), ChildWaitOptions::default())
            .unwrap()
            .unwrap();
        assert_eq!(status, ChildWaitStatus::Exited(0));
    }

    #[test]
    fn share_pipe_changes_mode_of_pipes_only() {
        let mode = |fd: BorrowedFd<'_>| nix::sys::stat::fstat(fd).unwrap().st_mode & 0o777;
        let (_read, write) = crate::process::pipe().unwrap();
        share_pipe(write.as_fd()).unwrap();
        assert_eq!(mode(write.as_fd()), 0o666);
        let dir = crate::testing::TestTempDir::new();
        let file = std::fs::File::create(dir.0.join("f")).unwrap();
        let before = mode(file.as_fd());
        share_pipe(file.as_fd()).unwrap();
        assert_eq!(mode(file.as_fd()), before);
    }

    #[test]
    fn close_all_but_keeps_only_listed_descriptors() {
        let ForkParentOrChild::Parent(child) = fork(NamespaceFlags::empty()).unwrap() else {
            let files: Vec<_> = (0..4).map(|_| std::fs::File::open("/dev/null")).collect();
            let open = |f: &io::Result<std::fs::File>| f.as_ref().is_ok_and(|f| f.metadata().is_ok());
            let kept = [
                files[1].as_ref().unwrap().as_fd(),
                files[3].as_ref().unwrap().as_fd(),
            ];
            let done = close_all_but(3, &kept).is_ok();
            let only_kept_are_open =
                !open(&files[0]) && open(&files[1]) && !open(&files[2]) && open(&files[3]);
            exit_now(if done && only_kept_are_open { 0 } else { 1 });
        };
        let (_, status) = wait(Some(child.pid), ChildWaitOptions::default())
            .unwrap()
            .unwrap();
        assert_eq!(status, ChildWaitStatus::Exited(0));
    }
}
