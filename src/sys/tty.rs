//! Terminal helpers: detection, window size, settings and the foreground process group.

use std::io;
use std::mem;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd};

use nix::fcntl::OFlag;
use nix::sys::termios::{LocalFlags, OutputFlags, SetArg, tcgetattr, tcsetattr};

use crate::path::ConfinedRootDir;
use crate::process::{change_mask, check_errno, set_mask};

/// Returns `true` if `fd` refers to a terminal.
pub fn is_terminal(fd: BorrowedFd<'_>) -> bool {
    // SAFETY: integer argument only.
    unsafe { libc::isatty(fd.as_raw_fd()) == 1 }
}

/// Returns `true` if stdin, stdout or stderr is a terminal.
pub fn any_stdio_is_terminal() -> bool {
    // SAFETY: integer argument only.
    (0..=2).any(|fd| unsafe { libc::isatty(fd) == 1 })
}

/// Makes `fd` the controlling terminal of this process, which must lead a session that has none.
pub fn make_controlling(fd: BorrowedFd<'_>) -> io::Result<()> {
    // SAFETY: integer arguments only.
    check_errno(unsafe { libc::ioctl(fd.as_raw_fd(), libc::TIOCSCTTY, 0) })
}

/// Detaches this process from its controlling terminal `fd`. The process must not be a session leader.
pub fn give_up_controlling(fd: BorrowedFd<'_>) -> io::Result<()> {
    // SAFETY: integer arguments only.
    check_errno(unsafe { libc::ioctl(fd.as_raw_fd(), libc::TIOCNOTTY) })
}

/// Creates a pseudo-terminal in the `/dev/pts` of the container `root`. Returns its master and its slave.
pub fn open_in(root: &ConfinedRootDir) -> io::Result<(OwnedFd, OwnedFd)> {
    let master = root.open_with(
        "/dev/pts/ptmx",
        OFlag::O_RDWR | OFlag::O_NOCTTY | OFlag::O_NOFOLLOW,
        0,
    )?;
    let slave = open_slave(master.as_fd())?;
    Ok((master, slave))
}

/// Unlocks and opens the slave of the pseudo-terminal `master`, without looking up a path (`TIOCGPTPEER`,
/// Linux 4.13). Fails with `ENOTTY` if `master` is another kind of file.
fn open_slave(master: BorrowedFd<'_>) -> io::Result<OwnedFd> {
    // SAFETY: integer argument only.
    check_errno(unsafe { libc::unlockpt(master.as_raw_fd()) })?;
    let flags = libc::O_RDWR | libc::O_NOCTTY | libc::O_CLOEXEC;
    // SAFETY: integer arguments only.
    let fd = unsafe { libc::ioctl(master.as_raw_fd(), libc::TIOCGPTPEER, flags) };
    check_errno(fd)?;
    // SAFETY: the ioctl has just returned this descriptor, so nothing else owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

/// Returns the terminal's foreground process group. Fails with `ENOTTY` if `fd` is not the controlling
/// terminal.
pub fn foreground_group(fd: BorrowedFd<'_>) -> io::Result<i32> {
    // SAFETY: integer argument only.
    let group = unsafe { libc::tcgetpgrp(fd.as_raw_fd()) };
    check_errno(group)?;
    Ok(group)
}

/// Makes `group` the terminal's foreground process group.
///
/// `SIGTTOU` is blocked during the call, because a background process that reclaims the terminal would
/// otherwise be stopped. Fails with `ENOTTY`, with `EPERM` if the group is in another session, or with
/// `ESRCH`.
pub fn set_foreground_group(fd: BorrowedFd<'_>, group: i32) -> io::Result<()> {
    let old = change_mask(libc::SIG_BLOCK, 1 << (libc::SIGTTOU - 1))?;
    // SAFETY: integer arguments only.
    let result = check_errno(unsafe { libc::tcsetpgrp(fd.as_raw_fd(), group) });
    set_mask(old)?;
    result
}

/// Returns the terminal's width in columns, or `None` if `fd` is not a terminal or its size is unknown.
pub fn width(fd: BorrowedFd<'_>) -> Option<u16> {
    size(fd).map(|(columns, _)| columns)
}

/// Returns the terminal's size as `(columns, rows)` with at least one column, or `None` if `fd` is not a
/// terminal or its size is unknown.
pub fn size(fd: BorrowedFd<'_>) -> Option<(u16, u16)> {
    // SAFETY: winsize is plain data.
    let mut size: libc::winsize = unsafe { mem::zeroed() };
    // SAFETY: `TIOCGWINSZ` writes one `winsize`.
    let r = unsafe { libc::ioctl(fd.as_raw_fd(), libc::TIOCGWINSZ, &mut size) };
    (r == 0 && size.ws_col > 0).then_some((size.ws_col, size.ws_row))
}

/// Enables packet mode on a pseudo-terminal master, so that it reports changes to the terminal settings
/// (`TIOCPKT`, see ioctl_tty(2)).
///
/// Every read then starts with a status byte. The byte is 0 if data follows. It has `TIOCPKT_IOCTL` set if a
/// program has changed the settings.
pub fn watch_settings(master: BorrowedFd<'_>) -> io::Result<()> {
    let mut settings = tcgetattr(master)?;
    settings.local_flags.insert(LocalFlags::EXTPROC);
    tcsetattr(master, SetArg::TCSANOW, &settings)?;
    let on: libc::c_int = 1;
    // SAFETY: TIOCPKT reads an integer.
    check_errno(unsafe { libc::ioctl(master.as_raw_fd(), libc::TIOCPKT, &on) })
}

/// Bit in the packet mode status byte that signals changed terminal settings.
pub const TIOCPKT_IOCTL: u8 = 64;

/// Copies the terminal settings from the pseudo-terminal `from` to the real terminal `to`, which displays the
/// pseudo-terminal's output. The output processing flag (`OPOST`) of `to` is left as it is, because the
/// pseudo-terminal does no output processing.
pub fn copy_settings(from: BorrowedFd<'_>, to: BorrowedFd<'_>) -> io::Result<()> {
    let output_processing = tcgetattr(to)?.output_flags & OutputFlags::OPOST;
    let mut settings = tcgetattr(from)?;
    settings.local_flags.remove(LocalFlags::EXTPROC);
    settings.output_flags |= output_processing;
    // Block `SIGTTOU`, which would stop this process if it is in the background.
    let old = change_mask(libc::SIG_BLOCK, 1 << (libc::SIGTTOU - 1))?;
    let result = tcsetattr(to, SetArg::TCSANOW, &settings);
    set_mask(old)?;
    Ok(result?)
}

/// Sets the terminal's window size. Fails with `ENOTTY` if `fd` is not a terminal.
pub fn set_size(fd: BorrowedFd<'_>, (columns, rows): (u16, u16)) -> io::Result<()> {
    let size = libc::winsize {
        ws_row: rows,
        ws_col: columns,
        ws_xpixel: 0,
        ws_ypixel: 0,
    };
    // SAFETY: TIOCSWINSZ reads a winsize.
    check_errno(unsafe { libc::ioctl(fd.as_raw_fd(), libc::TIOCSWINSZ, &size) })
}

/// Stops this process with a job control signal, as the terminal would, and returns once it is continued.
/// Stops the whole process group if `whole_group` is true. This works even if `signal` is normally blocked.
///
/// Returns immediately if the process group is orphaned, because the kernel then ignores the stop (see
/// setpgid(2)).
pub fn suspend(signal: i32, whole_group: bool) -> io::Result<()> {
    crate::process::set_default_action(signal)?;
    if whole_group {
        crate::process::kill_own_group(signal)?
    } else {
        crate::process::kill(std::process::id() as i32, signal)?
    }
    let old = change_mask(libc::SIG_UNBLOCK, 1 << (signal - 1))?;
    set_mask(old).map(drop)
}

/// Returns the process group ID of the current process.
pub fn current_process_group() -> i32 {
    // SAFETY: no arguments, cannot fail.
    unsafe { libc::getpgrp() }
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd;

    use super::*;

    #[test]
    fn pipe_is_not_a_terminal() {
        let (read, _write) = crate::process::pipe().unwrap();
        assert!(!is_terminal(read.as_fd()));
        assert_eq!(width(read.as_fd()), None);
        assert_eq!(
            foreground_group(read.as_fd()).unwrap_err().raw_os_error(),
            Some(libc::ENOTTY)
        );
        let e = set_foreground_group(read.as_fd(), current_process_group()).unwrap_err();
        assert_eq!(e.raw_os_error(), Some(libc::ENOTTY));
    }
}
