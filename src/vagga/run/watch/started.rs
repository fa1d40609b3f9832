//! The launcher's handle to a started container, used to send signals and receive reports.

use std::cell::Cell;
use std::io;
use std::time::Instant;

use crate::sys::poll;
use crate::sys::process::{self, Child, Status};
use crate::vagga::config::command::Pid1Mode;
use crate::vagga::run::decide::spec::ProcessSpec;

use super::link::{Link, Order, Report};
use super::terminal::Terminal;

/// The launcher's handle to the init process of a started container.
#[derive(Debug)]
pub struct Running {
    child: Child,
    /// The channel to the init process, or `None` after that process has exited.
    pub(super) link: Option<Link>,
    /// Exit status of the command, which may differ from that of the init process.
    pub(super) status: Option<Status>,
    /// Whether this process is the command itself, without a separate init process.
    pub(super) direct: bool,
    /// Whether the command's descendants have also been sent SIGTERM, so that the next SIGKILL targets the
    /// whole container.
    condemned: Cell<bool>,
}

impl Running {
    /// Creates a handle for the init process `child`, which is connected through `channel`.
    pub fn new(process: &ProcessSpec, child: Child, link: Link) -> Running {
        Running {
            child,
            link: Some(link),
            status: None,
            direct: process.pid1 == Pid1Mode::exec,
            // With `wait-all-children`, the first SIGTERM already reaches all processes.
            condemned: Cell::new(process.pid1 == Pid1Mode::wait_all_children),
        }
    }

    /// Creates a handle for a process that is the command itself.
    pub fn direct(child: Child) -> Running {
        Running {
            child,
            direct: true,
            ..Running::absent()
        }
    }

    /// Creates a placeholder for a process that has not been started.
    pub fn absent() -> Running {
        Running {
            child: Child { pid: 0, pidfd: None },
            link: None,
            status: None,
            direct: false,
            condemned: Cell::new(true),
        }
    }

    /// Returns the host PID of the container's init process.
    pub fn pid(&self) -> i32 {
        self.child.pid
    }

    /// Sends a signal to the container. The first SIGKILL targets the command, and the second targets the
    /// whole container.
    pub fn signal(&self, signal: i32) {
        if self.child.pid == 0 {
            return;
        }
        if signal == libc::SIGKILL && !self.condemned.replace(true) {
            let told = match &self.link {
                // A shell running as PID 1 does not receive signals that it has no handler for, so signal the
                // other processes directly.
                _ if self.direct => process::kill_others(self.child.pid, libc::SIGTERM),
                Some(link) => link.order(Order::Kill),
                None => Err(io::ErrorKind::NotConnected.into()),
            };
            if told.is_ok() {
                return;
            }
        }
        // An error means that the process has just exited.
        let to_group = self.direct && signal != libc::SIGTERM && signal != libc::SIGKILL;
        let _ = match to_group {
            true => process::kill_group(self.child.pid, signal),
            false => self.child.signal(signal),
        };
    }

    /// Makes the command's process group the terminal's foreground group, and resumes it.
    pub fn give_terminal(&self, terminal: &Terminal) {
        match &self.link {
            Some(link) if !self.direct => {
                let _ = link.order(Order::GrantTerminal);
            }
            _ => {
                terminal.give(self.child.pid);
                self.signal(libc::SIGCONT);
            }
        }
    }
}

/// Returns the next report from the init process without blocking. Drops the channel if it has been closed.
pub fn next_report(running: Option<&mut Running>) -> Option<Report> {
    let running = running?;
    let link = running.link.as_ref()?;
    match poll::wait(&[link.fd()], Some(Instant::now())) {
        Ok(ready) if ready == [true] => {}
        _ => return None,
    }
    match link.next_report() {
        Ok(Some(report)) => Some(report),
        _ => {
            running.link = None;
            None
        }
    }
}
