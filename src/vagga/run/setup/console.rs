//! Exposes the command's terminal as `/dev/console`, as other container runtimes do. The terminal's host path
//! does not exist in the container, so programs that look it up (tmux, gpg, `tty`) would conclude that there
//! is no terminal.
//!
//! The standard streams are reopened through `/dev/console`, so that flags set by the command (such as
//! `O_NONBLOCK`) do not affect the caller.

use std::fs::{self, OpenOptions};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::PathBuf;

use common::container::{BindMountSource, MountOperation};
use nix::sys::stat::{Mode, fchmod};
use sys::{at, process, tty};

/// Path of the terminal inside the container.
const CONSOLE_PATH: &str = "/dev/console";

/// Returns an operation that bind-mounts the terminal of this process's standard streams at `/dev/console`.
/// Returns `None` if no stream is a terminal, or if the terminal's path refers to a different device.
pub fn mount() -> Option<MountOperation> {
    let names = [
        terminal_path(io::stdin().as_fd()),
        terminal_path(io::stdout().as_fd()),
        terminal_path(io::stderr().as_fd()),
    ];
    Some(MountOperation::Bind {
        source: BindMountSource::Host(names.into_iter().flatten().next()?),
        target: CONSOLE_PATH.into(),
        write: true,
    })
}

/// Reopens each standard stream that is connected to the terminal, using the path `/dev/console`.
///
/// Must be called in the container's root, before switching to the command's user. If the terminal cannot be
/// opened, the inherited streams remain usable.
pub fn reopen_streams() -> io::Result<()> {
    let mut options = OpenOptions::new();
    let console = options
        .read(true)
        .write(true)
        .custom_flags(libc::O_NOCTTY)
        .open(CONSOLE_PATH)?;
    let device = terminal_device(console.as_fd());
    for (number, stream) in [
        (0, io::stdin().as_fd()),
        (1, io::stdout().as_fd()),
        (2, io::stderr().as_fd()),
    ] {
        if device.is_some() && terminal_device(stream) == device {
            process::dup_to(console.as_fd(), number)?;
        }
    }
    Ok(())
}

/// Makes `uid` the owner of the pseudo-terminals that capture a service's output, so that the service can open
/// `/dev/stdout`. `captured_streams` must not include the user's own terminal.
pub fn give_terminals_to(uid: u32, captured_streams: &[i32]) {
    for (number, stream) in [(1, io::stdout().as_fd()), (2, io::stderr().as_fd())] {
        if uid != 0 && captured_streams.contains(&number) && tty::is_terminal(stream) {
            // Replace the host's `tty` group first, because capabilities apply only to files with mapped IDs.
            let result = fchmod(stream, Mode::S_IRUSR | Mode::S_IWUSR)
                .map_err(io::Error::from)
                .and_then(|()| fchown(stream, None, Some(0)))
                .and_then(|()| fchown(stream, Some(uid), None));
            if let Err(e) = result {
                log::info!("cannot give the service's terminal to user {uid}: {e}");
            }
        }
    }
}

/// Returns the device number of `fd` if it is a terminal.
fn terminal_device(fd: BorrowedFd<'_>) -> Option<u64> {
    if !tty::is_terminal(fd) {
        return None;
    }
    at::fstat(fd).ok().map(|stat| stat.rdev)
}

/// Returns the host path of the terminal `fd`.
fn terminal_path(fd: BorrowedFd<'_>) -> Option<PathBuf> {
    let device = terminal_device(fd)?;
    let name = fs::read_link(at::proc_fd_path(fd)).ok()?;
    (fs::metadata(&name).ok()?.rdev() == device).then_some(name)
}
