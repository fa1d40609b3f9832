//! Job control on the controlling terminal, used by the supervising vagga process and by each container's
//! init process.

use std::cell::Cell;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::OpenOptionsExt;

use sys::{poll, process, tty};

/// The signals that both the supervising vagga process and a container's init process handle. Both processes
/// monitor their children and forward signals from the terminal or the user.
pub const HANDLED_SIGNALS: [i32; 9] = [
    libc::SIGCHLD,
    libc::SIGHUP,
    libc::SIGINT,
    libc::SIGQUIT,
    libc::SIGTERM,
    libc::SIGTSTP,
    libc::SIGTTIN,
    libc::SIGTTOU,
    libc::SIGCONT,
];

/// The controlling terminal, if there is one, and vagga's process group.
#[derive(Debug)]
pub struct ControllingTerminal {
    file: Option<File>,
    process_group: i32,
    /// Whether the command starts as the terminal's foreground process group.
    lent: Cell<bool>,
}

impl ControllingTerminal {
    /// Opens `/dev/tty`, which works even if the standard streams are redirected.
    pub fn open() -> ControllingTerminal {
        let file = OpenOptions::new()
            .read(true)
            .write(true)
            .custom_flags(libc::O_NOCTTY | libc::O_NONBLOCK)
            .open("/dev/tty")
            .ok();
        ControllingTerminal {
            file,
            process_group: tty::current_process_group(),
            lent: Cell::new(false),
        }
    }

    /// Arranges for the next command to start as the terminal's foreground process group. This requires that
    /// vagga leads the foreground process group and that stdin and stdout are terminals. Returns whether
    /// these conditions are met.
    ///
    /// Otherwise the command starts in the background and is suspended on its first terminal access. vagga
    /// then gives it the terminal and resumes it. Some programs, such as the Python REPL, cannot handle such
    /// a suspension during startup.
    pub fn lend(&self) -> bool {
        let is_leader = i32::try_from(std::process::id()) == Ok(self.process_group);
        let interactive = tty::is_terminal(io::stdin().as_fd()) && tty::is_terminal(io::stdout().as_fd());
        self.lent.set(is_leader && interactive && self.is_foreground());
        self.lent.get()
    }

    /// Cancels the decision of `lend` to start the command in the terminal's foreground, if the user has
    /// suspended vagga since that call. The container's init process calls this just before it starts the
    /// command.
    pub fn cancel_lend_if_suspended(&self) {
        if self.lent.get() && poll::is_pending(&[libc::SIGTSTP]) {
            self.lent.set(false);
        }
    }

    /// Moves the calling process's group to the terminal's foreground if an earlier call to `lend` chose to
    /// start the command there. The command's process calls this after becoming a process group leader.
    pub fn take_lent(&self) {
        if self.lent.get() {
            self.give(tty::current_process_group());
        }
    }

    /// Returns the terminal's file descriptor if the command starts in the foreground.
    pub fn lent_fd(&self) -> Option<BorrowedFd<'_>> {
        self.fd().filter(|_| self.lent.get())
    }

    /// Returns whether there is a controlling terminal.
    pub fn exists(&self) -> bool {
        self.file.is_some()
    }

    /// Returns the terminal's file descriptor, which a forked child must keep open.
    pub fn fd(&self) -> Option<BorrowedFd<'_>> {
        self.file.as_ref().map(|f| f.as_fd())
    }

    /// Returns whether vagga's process group is in the foreground, or the foreground group has no processes
    /// left.
    pub fn is_foreground(&self) -> bool {
        let Some(group) = self.fd().and_then(|fd| tty::foreground_group(fd).ok()) else {
            return false;
        };
        group == self.process_group || (group > 1 && !group_exists(group))
    }

    /// Moves vagga's process group to the foreground. Errors are ignored, because they mean that the terminal
    /// is gone.
    pub fn take(&self) {
        self.give(self.process_group);
    }

    /// Moves vagga's process group to the foreground if the current foreground group has no processes left.
    pub fn reclaim(&self) {
        let group = self.fd().and_then(|fd| tty::foreground_group(fd).ok());
        if group.is_some_and(|group| group != self.process_group) && self.is_foreground() {
            self.take();
        }
    }

    /// Makes `group`, a process group of this session, the terminal's foreground group.
    pub fn give(&self, group: i32) {
        if let Some(fd) = self.fd() {
            let _ = tty::set_foreground_group(fd, group);
        }
    }
}

fn group_exists(group: i32) -> bool {
    !matches!(process::kill_group(group, 0), Err(e) if e.raw_os_error() == Some(libc::ESRCH))
}
