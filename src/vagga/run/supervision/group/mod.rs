//! The state machine that decides how the launcher (the vagga process that supervises containers) handles
//! child processes, signals and the terminal. It does no I/O, and is used for both single commands and
//! service groups.
//!
//! | Event | Single command | Service group |
//! |---|---|---|
//! | `INT`, `QUIT`, `TERM` | forwarded | forwarded to all services; starts the shutdown with exit code 128 + signal |
//! | `HUP`, `USR1`, `USR2` | sends `TERM`, then `KILL`; `HUP` is forwarded to the terminal's owner | same |
//! | `TSTP`, `TTIN`, `TTOU` | sends `TSTP` to the children, then suspends vagga | same |
//! | `CONT` | resumes the children and returns the terminal to its previous owner | same |
//! | child suspended by `TTIN` or `TTOU` | the child gets the terminal if vagga is in the foreground; otherwise vagga is suspended | same, but the child waits while another service owns the terminal |
//! | child suspended by another signal | vagga takes the terminal and is suspended | if the child owned the terminal: same, and the other services are suspended too |
//! | any other child event | the child's exit code becomes vagga's exit code | see the `services` module |
//!
//! Signal handling inside a container is implemented in [`super::pid1`].

mod dependencies;
mod member;
mod request;
mod services;
mod shutdown;
mod status;

use std::time::{Duration, Instant};

use lifecycle::{StopReason, Stopwatch};
use sys::process::ChildWaitStatus;
use sys::time::MonotonicTime;

pub use vagga_base::sandbox::DEFAULT_GRACE_PERIOD;
use vagga_project::config::command::ServiceGroupStopMode;

use member::ServiceGroupMember;
pub use member::ServiceSupervisionRules;
pub use request::ServiceStartProgress;
pub use status::{ServiceState, ServiceStatusSnapshot};

/// Selects whether vagga supervises a single command or a service group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LauncherSupervisionMode {
    /// A single command. No status messages are printed, and the command is only killed if vagga itself has
    /// to exit.
    Single,
    /// A `!Supervise` command.
    Supervise {
        /// Determines whether the exit of one service stops the whole service group.
        mode: ServiceGroupStopMode,
        /// Grace period between SIGTERM and SIGKILL.
        grace: Duration,
    },
}

/// An input to the service group state machine. Services are identified by index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServiceGroupEvent {
    /// All services have been added and can be started.
    Begin,
    /// vagga received this signal.
    Signal(i32),
    /// A service was suspended by a signal that vagga did not send. The fields are the service index and the
    /// signal.
    Stopped(usize, i32),
    /// A service exited with this status.
    Exited(usize, ChildWaitStatus),
    /// A service failed to start.
    StartFailed(usize),
    /// A service was started with this PID.
    Started(usize, i32),
    /// The container of a service has been set up, and its program is running.
    Executed(usize),
    /// A service passed its readiness check, or became healthy.
    Ready(usize),
    /// The `healthcheck` of a service failed too often in a row.
    Unhealthy(usize),
    /// Another program is listening on the port of a service's readiness check.
    PortInUse(usize),
    /// `vagga stop` or `vagga restart` requested that a service be stopped or restarted.
    Requested(usize, StopReason),
    /// vagga has to exit because of this signal. The event is also sent with SIGTERM when no command needs
    /// the service group any more.
    Terminate(i32),
    /// A timer may have expired.
    Deadline,
}

/// An action that the service group state machine returns for the event loop to perform. Actions are
/// performed in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ServiceGroupAction {
    /// Start a service, and report the result as an event.
    Start(usize),
    /// Send a signal to a service. The first SIGKILL targets only the service's command. A second SIGKILL
    /// targets every process in its container.
    Signal(usize, i32),
    /// Make the service's process group the terminal's foreground group, and resume it.
    GiveTerminal(usize),
    /// Make vagga's process group the terminal's foreground group again.
    TakeTerminal,
    /// Suspend vagga with this signal. If the boolean is `true`, vagga's whole process group is suspended.
    /// Otherwise only this process is suspended.
    ///
    /// The kernel ignores the signal if no process could resume vagga. In that case, the caller must pass a
    /// `SIGCONT` event to the state machine.
    SuspendSelf(i32, bool),
    /// Print a status message about a service.
    Note {
        /// Index of the service.
        child: usize,
        /// The message, which is printed after the service's name.
        text: String,
        /// Whether the message is only shown on an interactive terminal.
        interactive_only: bool,
    },
    /// Print a line on stdout.
    PrintStdout(String),
    /// Print a line on stderr.
    PrintStderr(String),
}

/// The supervision state of a service group or a single command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceGroupStateMachine {
    policy: LauncherSupervisionMode,
    members: Vec<ServiceGroupMember>,
    /// Index of the service whose process group is in the terminal's foreground.
    terminal_owner: Option<usize>,
    /// Index of the service that owned the terminal when vagga was suspended.
    previous_terminal_owner: Option<usize>,
    exit_code: Option<u8>,
    /// The time during which vagga is suspended does not count towards timeouts.
    clock: Stopwatch,
    /// The reading of `clock` for the current event.
    now: MonotonicTime,
    /// Whether the group stays available for `logs` and `restart` after all of its services have exited.
    is_detached: bool,
    /// The start time of the shutdown.
    stopping_since: MonotonicTime,
    /// The value of a client's `--timeout`, which replaces all stop timeouts.
    pub requested_stop_timeout: Option<Duration>,
}

impl ServiceGroupStateMachine {
    /// Creates the state machine for a service group that has no services yet.
    pub fn new(policy: LauncherSupervisionMode) -> ServiceGroupStateMachine {
        ServiceGroupStateMachine {
            policy,
            members: Vec::new(),
            terminal_owner: None,
            previous_terminal_owner: None,
            exit_code: None,
            clock: Stopwatch::default(),
            now: MonotonicTime::ZERO,
            is_detached: false,
            stopping_since: MonotonicTime::ZERO,
            requested_stop_timeout: None,
        }
    }

    /// Records that the service `child` starts as the terminal's foreground process group.
    pub fn lend_terminal(&mut self, child: usize) {
        self.terminal_owner = Some(child);
    }

    /// Returns the name of the service with the index `child`.
    pub fn name(&self, child: usize) -> &str {
        self.members.get(child).map_or("?", |m| &m.name)
    }

    /// Handles `event` and returns the actions to perform. `foreground` is true if vagga's process group owns
    /// the terminal, or if the terminal's foreground group has no processes left.
    pub fn step(
        &mut self,
        event: ServiceGroupEvent,
        now: Instant,
        foreground: bool,
    ) -> Vec<ServiceGroupAction> {
        self.now = self.clock.read(now);
        let mut actions = match event {
            ServiceGroupEvent::Begin => self.report_waiting_services(),
            ServiceGroupEvent::Signal(signal @ (libc::SIGINT | libc::SIGQUIT | libc::SIGTERM))
            | ServiceGroupEvent::Terminate(signal)
                if self.keeps_running() =>
            {
                self.stop_in_order(signal)
            }
            ServiceGroupEvent::Signal(signal) => self.on_signal(signal, now, foreground),
            ServiceGroupEvent::Stopped(child, signal) => {
                self.on_child_suspended(child, signal, now, foreground)
            }
            ServiceGroupEvent::Started(child, pid) => self.on_started(child, pid, now),
            ServiceGroupEvent::Executed(child) => self.on_executed(child),
            ServiceGroupEvent::Unhealthy(child) => self.on_unhealthy(child),
            ServiceGroupEvent::Ready(child) => Vec::from_iter(self.on_ready(child, now)),
            ServiceGroupEvent::PortInUse(child) => Vec::from_iter(self.on_port_in_use(child)),
            ServiceGroupEvent::Requested(child, reason) => Vec::from_iter(self.on_request(child, reason)),
            ServiceGroupEvent::Exited(child, status) => self.on_exited(child, status),
            ServiceGroupEvent::StartFailed(child) => self.on_start_failed(child),
            ServiceGroupEvent::Terminate(signal) => self.on_terminate(signal),
            ServiceGroupEvent::Deadline => Vec::new(),
        };
        actions.extend(self.advance());
        actions
    }

    fn has_mode(&self, expected: ServiceGroupStopMode) -> bool {
        matches!(self.policy, LauncherSupervisionMode::Supervise { mode, .. } if mode == expected)
    }

    fn keeps_running(&self) -> bool {
        self.has_mode(ServiceGroupStopMode::keep_running)
    }

    fn on_signal(&mut self, on_signal: i32, now: Instant, foreground: bool) -> Vec<ServiceGroupAction> {
        match on_signal {
            libc::SIGINT | libc::SIGQUIT | libc::SIGTERM => self.forward_stop_signal(on_signal),
            libc::SIGTSTP | libc::SIGTTIN | libc::SIGTTOU => {
                self.clock.pause(now);
                let mut actions = self.signal_all(libc::SIGTSTP);
                actions.extend(self.release_terminal());
                actions.push(ServiceGroupAction::SuspendSelf(on_signal, false));
                actions
            }
            libc::SIGCONT => self.resume(now, foreground),
            _ => Vec::new(),
        }
    }

    fn resume(&mut self, now: Instant, foreground: bool) -> Vec<ServiceGroupAction> {
        self.clock.resume(now);
        let previous_owner = self.previous_terminal_owner.take().filter(|_| foreground);
        let mut actions = Vec::new();
        for index in self.running_indices().collect::<Vec<_>>() {
            if previous_owner == Some(index) {
                self.terminal_owner = Some(index);
                actions.push(ServiceGroupAction::GiveTerminal(index));
            } else {
                actions.push(ServiceGroupAction::Signal(index, libc::SIGCONT));
            }
        }
        actions
    }

    fn on_child_suspended(
        &mut self,
        child: usize,
        signal: i32,
        now: Instant,
        foreground: bool,
    ) -> Vec<ServiceGroupAction> {
        let wants_terminal = matches!(signal, libc::SIGTTIN | libc::SIGTTOU);
        if wants_terminal && foreground {
            self.terminal_owner = Some(child);
            return vec![ServiceGroupAction::GiveTerminal(child)];
        }
        if wants_terminal && self.terminal_owner.is_some_and(|owner| owner != child) {
            if let Some(member) = self.members.get_mut(child) {
                member.waits_for_terminal = true;
            }
            return Vec::new();
        }
        let single = self.policy == LauncherSupervisionMode::Single;
        if !single && !wants_terminal && self.terminal_owner != Some(child) {
            // Another process deliberately suspended only this service, so the other services keep running.
            return Vec::new();
        }
        self.clock.pause(now);
        let mut actions: Vec<ServiceGroupAction> = self
            .running_indices()
            .filter(|&index| index != child)
            .map(|index| ServiceGroupAction::Signal(index, libc::SIGTSTP))
            .collect();
        actions.extend(self.release_terminal());
        if self.previous_terminal_owner.is_none() && wants_terminal {
            self.previous_terminal_owner = Some(child);
        }
        let stop_signal = if wants_terminal { signal } else { libc::SIGTSTP };
        actions.push(ServiceGroupAction::SuspendSelf(stop_signal, true));
        actions
    }

    /// Releases the terminal after the service `child` has exited. The terminal returns to vagga or goes to a
    /// service that is waiting for it.
    fn free_terminal(&mut self, child: usize) -> Vec<ServiceGroupAction> {
        if self.previous_terminal_owner == Some(child) {
            self.previous_terminal_owner = None;
        }
        if self.terminal_owner != Some(child) {
            return Vec::new();
        }
        self.terminal_owner = None;
        let mut actions = vec![ServiceGroupAction::TakeTerminal];
        let next = self
            .running_indices()
            .find(|&index| index != child && self.members.get(index).is_some_and(|m| m.waits_for_terminal));
        if let Some(index) = next {
            self.terminal_owner = Some(index);
            actions.push(ServiceGroupAction::GiveTerminal(index));
        }
        if let Some(member) = next.and_then(|index| self.members.get_mut(index)) {
            member.waits_for_terminal = false;
        }
        actions
    }

    fn release_terminal(&mut self) -> Option<ServiceGroupAction> {
        self.previous_terminal_owner = self.terminal_owner.take().or(self.previous_terminal_owner);
        self.previous_terminal_owner
            .map(|_| ServiceGroupAction::TakeTerminal)
    }

    fn indices(&self, filter: impl Fn(&ServiceGroupMember) -> bool) -> impl Iterator<Item = usize> {
        let members = self.members.iter().enumerate();
        members.filter_map(move |(index, member)| filter(member).then_some(index))
    }

    fn running_indices(&self) -> impl Iterator<Item = usize> {
        self.indices(ServiceGroupMember::is_running)
    }

    fn signal_all(&self, signal: i32) -> Vec<ServiceGroupAction> {
        self.running_indices()
            .map(|index| ServiceGroupAction::Signal(index, signal))
            .collect()
    }
}

/// Returns the name of a signal, such as `SIGTERM` for 15, or `signal N` if it has no name.
fn signal_name(signal: i32) -> String {
    match nix::sys::signal::Signal::try_from(signal) {
        Ok(name) => name.as_str().to_string(),
        Err(_) => format!("signal {signal}"),
    }
}

#[cfg(test)]
mod tests;
