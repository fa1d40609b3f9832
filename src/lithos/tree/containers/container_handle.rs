//! Tracks one starting or running container: its processes and the messages received from its `lithos_knot`.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use common::daemon::handover::{claim, set_inheritable};
use common::daemon::journal::DaemonLogger;
use common::metrics::instance::InstanceExitCause;
use sys::fd_passing::FdPassingSocket;
use sys::pidfd;
use sys::process::{self, ChildProcess, ChildWaitStatus};

use crate::instance::origin::ContainerConfigFingerprints;
use crate::knot::message::{self, ContainerExitStatus, KnotStartChannelMessage};
use crate::tree::lifecycle::{ContainerExitDetails, ContainerLifecycleEvent};
use crate::tree::takeover::handover::ContainerReexecSnapshot;

/// The supervisor's handle to one starting or running container.
#[derive(Debug, Default)]
pub struct ContainerHandle {
    /// The `lithos_knot` process that sets up the container. `None` once that process has exited.
    pub(super) setup_process: Option<ChildProcess>,
    /// The PID of the container's init process.
    pub(super) init_pid: Option<i32>,
    /// Whether the init process is a child of this supervisor, which then receives its exit status.
    is_child: bool,
    /// A pidfd for the container's init process. It is not needed if init is a child of the supervisor,
    /// because a child's PID cannot be reused until the supervisor reaps it.
    pidfd: Option<OwnedFd>,
    /// The channel for messages from `lithos_knot`. `None` once the other end is closed.
    channel: Option<FdPassingSocket>,
    /// Hashes of the configuration files, and the identity of the image, from which the container was
    /// started.
    pub(super) origin: Option<ContainerConfigFingerprints>,
    /// The reason why the container's setup failed.
    pub(super) failure: Option<String>,
    /// The exit status of the container's main process.
    pub(super) outcome: Option<Box<ContainerExitStatus>>,
    /// Whether this supervisor took over the container from a previous supervisor before the container had
    /// reported readiness. The supervisor then polls the container's status file for the result.
    pub(super) readiness_pending: bool,
    /// Whether polling has already reported a readiness timeout.
    pub(super) has_polled_timeout: bool,
    /// Whether the supervisor polls the status file of this adopted container for changes of its health.
    pub(super) polls_health: bool,
}

impl ContainerHandle {
    /// Creates a handle for a container that the `lithos_knot` process `knot` is setting up.
    pub fn started(knot: ChildProcess, channel: FdPassingSocket) -> ContainerHandle {
        ContainerHandle {
            setup_process: Some(knot),
            channel: Some(channel),
            ..ContainerHandle::default()
        }
    }

    /// Creates a handle for an already running container whose init process has the PID `init`.
    pub fn adopted(init: i32, is_child: bool, pidfd: OwnedFd, readiness_pending: bool) -> ContainerHandle {
        ContainerHandle {
            init_pid: Some(init),
            is_child,
            pidfd: Some(pidfd),
            readiness_pending,
            ..ContainerHandle::default()
        }
    }

    /// Restores a handle that `lithos_tree` saved before it re-executed itself.
    pub fn inherited(handover: ContainerReexecSnapshot) -> ContainerHandle {
        ContainerHandle {
            setup_process: handover.outer.map(|pid| ChildProcess {
                pid,
                pidfd: pidfd::open(pid).ok(),
            }),
            init_pid: handover.inner,
            is_child: handover.is_child,
            pidfd: claim(handover.pidfd),
            channel: claim(handover.channel).and_then(|fd| FdPassingSocket::inherited(fd).ok()),
            readiness_pending: handover.awaiting_readiness,
            ..ContainerHandle::default()
        }
    }

    /// Sets whether the handle's descriptors stay open when `lithos_tree` re-executes itself. Returns the
    /// data from which the new program restores the handle.
    pub fn prepare_handover(&self, inheritable: bool) -> ContainerReexecSnapshot {
        let channel = self.channel.as_ref();
        ContainerReexecSnapshot {
            outer: self.setup_process.as_ref().map(|child| child.pid),
            inner: self.init_pid,
            is_child: self.is_child,
            pidfd: self
                .pidfd
                .as_ref()
                .and_then(|fd| set_inheritable(fd.as_fd(), inheritable)),
            channel: channel.and_then(|channel| set_inheritable(channel.as_fd(), inheritable)),
            awaiting_readiness: self.readiness_pending,
        }
    }

    /// Returns whether a supervisor that has since exited started the container.
    pub(super) fn is_adopted(&self) -> bool {
        self.pidfd.is_some() && self.channel.is_none()
    }

    pub(super) fn needs_polling(&self) -> bool {
        self.readiness_pending || self.polls_health
    }

    /// Returns a descriptor that becomes readable when `lithos_knot` sends a message.
    pub fn message_fd(&self) -> Option<BorrowedFd<'_>> {
        self.channel.as_ref().map(AsFd::as_fd)
    }

    /// Returns a pidfd that becomes readable when the container exits. Returns `None` for a child process,
    /// whose exit is reported by SIGCHLD.
    pub fn exit_fd(&self) -> Option<BorrowedFd<'_>> {
        if self.is_child {
            None
        } else {
            self.pidfd.as_ref().map(AsFd::as_fd)
        }
    }

    /// Returns whether the container's setup can never finish, because it has no setup process, init process
    /// or message channel. Only a handle inherited across a reload can be in this state.
    pub fn is_lost(&self) -> bool {
        self.channel.is_none() && self.setup_process.is_none() && self.init_pid.is_none()
    }

    /// Reads all pending messages from `lithos_knot` and returns the resulting events.
    pub fn read_messages(&mut self, name: &str, journal: &DaemonLogger) -> Vec<ContainerLifecycleEvent> {
        let mut events = Vec::new();
        while let Some(channel) = &self.channel {
            match channel.receive() {
                Ok(Some((packet, _))) => match message::parse(&packet) {
                    Some(message) => events.extend(self.handle_message(name, message, journal)),
                    None => journal.warn(&format!(
                        "{name}: ignoring an unknown message from the container's init process \
                         (lithos_knot); the container is not affected, but check that all lithos \
                         programs are of the same version"
                    )),
                },
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => break,
                Ok(None) | Err(_) => self.channel = None,
            }
        }
        events
    }

    fn handle_message(
        &mut self,
        name: &str,
        message: KnotStartChannelMessage,
        journal: &DaemonLogger,
    ) -> Option<ContainerLifecycleEvent> {
        match message {
            KnotStartChannelMessage::Started(pid) if pid > 1 && self.init_pid.is_none() => {
                (self.init_pid, self.is_child) = (Some(pid), true);
                return Some(ContainerLifecycleEvent::Started(pid));
            }
            KnotStartChannelMessage::Started(_) => {}
            KnotStartChannelMessage::Check(check) => return Some(ContainerLifecycleEvent::Check(check)),
            KnotStartChannelMessage::Origin(origin) => self.origin = Some(origin),
            KnotStartChannelMessage::Failed(reason) => self.failure = Some(reason),
            KnotStartChannelMessage::Ready(is_ready) => {
                return Some(readiness_event(name, is_ready, journal));
            }
            KnotStartChannelMessage::Exit(outcome) if outcome.restarts => {
                journal.info(&format!("{name}: process {outcome}, restarting"));
                return Some(ContainerLifecycleEvent::Restarted(container_exit(
                    outcome.normal,
                    Some(&outcome),
                    None,
                )));
            }
            KnotStartChannelMessage::Exit(outcome) => self.outcome = Some(Box::new(outcome)),
        }
        None
    }

    /// Sends `signal` to the container's init process or, during setup, to the `lithos_knot` that sets up the
    /// container.
    pub fn signal(&self, signal: i32) -> io::Result<()> {
        match (&self.pidfd, self.init_pid, &self.setup_process) {
            (Some(fd), _, _) => pidfd::send_signal(fd.as_fd(), signal),
            // The process is our child and has not been reaped, so its PID cannot have been reused.
            (None, Some(pid), _) => process::kill(pid, signal),
            (None, None, Some(child)) => child.signal(signal),
            (None, None, None) => Ok(()),
        }
    }
}

/// Converts a readiness report into an event, and logs a warning if the readiness check timed out.
pub fn readiness_event(name: &str, is_ready: bool, journal: &DaemonLogger) -> ContainerLifecycleEvent {
    if !is_ready {
        journal.warn(&format!(
            "{name} did not become ready within its readiness timeout; check the container's log and \
             its `ready` settings"
        ));
    }
    ContainerLifecycleEvent::Ready(is_ready)
}

/// Builds the exit details that the supervisor's state machine needs. `outcome` is the exit status that the
/// container reported for its main process. `status` is the wait status of the container's `lithos_knot`
/// process.
pub fn container_exit(
    normal: bool,
    outcome: Option<&ContainerExitStatus>,
    status: Option<ChildWaitStatus>,
) -> ContainerExitDetails {
    ContainerExitDetails {
        cause: exit_cause(outcome, status),
        signal: outcome.and_then(|outcome| u8::try_from(outcome.signal?).ok()),
        normal,
        oom: outcome.is_some_and(|outcome| outcome.oom),
        unhealthy: outcome.is_some_and(|outcome| outcome.unhealthy),
        stop_requested: outcome.is_some_and(|outcome| outcome.stop),
        uptime: outcome
            .and_then(|outcome| Duration::try_from_secs_f64(outcome.uptime).ok())
            .unwrap_or_default(),
    }
}

/// Determines why a container exited. Uses `outcome`, the exit status reported for the container's main
/// process, if there is one. Otherwise uses `status`, the wait status of `lithos_knot`.
fn exit_cause(outcome: Option<&ContainerExitStatus>, status: Option<ChildWaitStatus>) -> InstanceExitCause {
    let signal =
        |number: i32| u8::try_from(number).map_or(InstanceExitCause::Unknown, InstanceExitCause::Signal);
    match (outcome, status) {
        (Some(outcome), _) if outcome.oom => InstanceExitCause::Memory,
        (Some(outcome), _) if outcome.unhealthy => InstanceExitCause::Unhealthy,
        (Some(outcome), _) => match (outcome.signal, outcome.code) {
            (Some(number), _) => signal(number),
            (None, code) => code.map_or(InstanceExitCause::Unknown, InstanceExitCause::Code),
        },
        (None, Some(ChildWaitStatus::Signaled(number))) => signal(number),
        (None, _) => InstanceExitCause::Unknown,
    }
}
