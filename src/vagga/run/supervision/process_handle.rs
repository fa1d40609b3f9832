//! The handle with which vagga sends signals to a started container and receives messages from its init
//! process.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::time::Instant;

use common::service::Pid1Mode;
use sys::poll;
use sys::process::{self, ChildProcess, ChildWaitStatus, ScopedChild};

use super::init_channel::{InitProcessChannel, InitToLauncherMessage, LauncherToInitMessage};
use super::terminal::ControllingTerminal;
use crate::planning::spec::VaggaProcessSpec;
use crate::setup::service_record::ServiceRecord;

/// The supervising vagga process's handle to the init process of a started container.
#[derive(Debug)]
pub struct ContainerProcessHandle {
    child: ChildProcess,
    /// The channel to the init process, or `None` after that process has exited.
    pub(super) channel: Option<InitProcessChannel>,
    /// Exit status of the command, which may differ from that of the init process.
    pub(super) status: Option<ChildWaitStatus>,
    /// Whether the container's PID 1 is the command itself, without a separate init process.
    pub(super) is_command: bool,
    /// Whether the next SIGKILL targets the whole container instead of only the command. This is set once the
    /// command's descendants have also been asked to exit with SIGTERM.
    escalated: Cell<bool>,
    /// The signal that replaces SIGTERM if there is no init process to replace it.
    stop_signal: Option<i32>,
    pub(super) has_healthcheck: bool,
    /// The process that publishes the ports of this service only.
    pub(super) port_forwarder: Option<ScopedChild>,
    pub(super) moved_ports: BTreeMap<u16, u16>,
    pub(super) record: Option<ServiceRecord>,
}

impl ContainerProcessHandle {
    /// Creates a handle for the init process `child`, which is connected through `channel`.
    pub fn new(
        process: &VaggaProcessSpec,
        child: ChildProcess,
        channel: InitProcessChannel,
    ) -> ContainerProcessHandle {
        ContainerProcessHandle {
            child,
            channel: Some(channel),
            status: None,
            is_command: process.pid1 == Pid1Mode::exec,
            // With `pid1mode: wait-all-children`, the first SIGTERM already reaches all processes, so the
            // first SIGKILL can target the whole container.
            escalated: Cell::new(process.pid1 == Pid1Mode::wait_all_children),
            stop_signal: process
                .service
                .stop_signal
                .filter(|_| process.pid1 == Pid1Mode::exec),
            has_healthcheck: process
                .probe
                .as_ref()
                .is_some_and(|probe| probe.healthcheck.is_some()),
            port_forwarder: None,
            moved_ports: BTreeMap::new(),
            record: None,
        }
    }

    /// Creates a handle for a command that runs without a separate init process.
    pub fn without_init(child: ChildProcess) -> ContainerProcessHandle {
        ContainerProcessHandle {
            child,
            is_command: true,
            ..ContainerProcessHandle::not_started()
        }
    }

    /// Creates a placeholder for a process that has not been started.
    pub fn not_started() -> ContainerProcessHandle {
        ContainerProcessHandle {
            child: ChildProcess { pid: 0, pidfd: None },
            channel: None,
            status: None,
            is_command: false,
            escalated: Cell::new(true),
            stop_signal: None,
            has_healthcheck: false,
            port_forwarder: None,
            moved_ports: BTreeMap::new(),
            record: None,
        }
    }

    /// Returns the host PID of the container's init process.
    pub fn pid(&self) -> i32 {
        self.child.pid
    }

    /// Sends a signal to the container. The first SIGKILL targets only the command. A second SIGKILL targets
    /// every process in the container.
    pub fn signal(&self, signal: i32) {
        if self.child.pid == 0 {
            return;
        }
        if signal == libc::SIGKILL && !self.escalated.replace(true) {
            let result = match &self.channel {
                // The command is PID 1, so the kernel does not deliver signals for which it has no handler,
                // as is typical of a shell. Send SIGTERM directly to the other processes in the container.
                _ if self.is_command => process::kill_all_except_init(self.child.pid, libc::SIGTERM),
                Some(channel) => channel.message(LauncherToInitMessage::Kill),
                None => Err(io::ErrorKind::NotConnected.into()),
            };
            if result.is_ok() {
                return;
            }
        }
        // Ignore errors from sending the signal, because they mean that the process has just exited.
        let to_group = self.is_command && signal != libc::SIGTERM && signal != libc::SIGKILL;
        let _ = if to_group {
            process::kill_group(self.child.pid, signal)
        } else {
            self.child.signal(
                self.stop_signal
                    .filter(|_| signal == libc::SIGTERM)
                    .unwrap_or(signal),
            )
        };
    }

    /// Sends exactly this signal, to the command only.
    pub fn signal_command(&self, signal: i32) {
        // An error means that the process has just exited.
        let _ = match &self.channel {
            Some(channel) if !self.is_command => channel.message(LauncherToInitMessage::Signal(signal)),
            _ => self.child.signal(signal),
        };
    }

    /// Makes the command's process group the terminal's foreground group, and resumes it.
    pub fn give_terminal(&self, terminal: &ControllingTerminal) {
        match &self.channel {
            Some(channel) if !self.is_command => {
                let _ = channel.message(LauncherToInitMessage::GrantTerminal);
            }
            _ => {
                terminal.give(self.child.pid);
                self.signal(libc::SIGCONT);
            }
        }
    }
}

/// Returns the next message from the container's init process without blocking. Drops the channel if it has
/// been closed.
pub fn next_report(running: Option<&mut ContainerProcessHandle>) -> Option<InitToLauncherMessage> {
    let running = running?;
    let channel = running.channel.as_ref()?;
    match poll::wait(&[channel.fd()], Some(Instant::now())) {
        Ok(ready) if ready == [true] => {}
        _ => return None,
    }
    match channel.receive_from_init() {
        Ok(Some(report)) => Some(report),
        _ => {
            running.channel = None;
            None
        }
    }
}
