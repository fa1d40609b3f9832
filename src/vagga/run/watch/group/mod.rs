//! The state machine that decides how the launcher handles child processes, signals and the terminal. It does
//! no I/O, and is used for both single commands and service groups.
//!
//! | Event | Single command | Service group |
//! |---|---|---|
//! | `INT`, `QUIT`, `TERM` | forwarded | forwarded to all services; starts the shutdown with exit code 128 + signal |
//! | `HUP`, `USR1`, `USR2` | sends `TERM`, then `KILL`; `HUP` is forwarded to the terminal's owner | same |
//! | `TSTP`, `TTIN`, `TTOU` | sends `TSTP` to the children, then suspends vagga | same |
//! | `CONT` | resumes the children and returns the terminal to its previous owner | same |
//! | child suspended by `TTIN` or `TTOU` | the child gets the terminal if vagga is in the foreground; otherwise vagga is suspended | same, but the child waits while another service owns the terminal |
//! | child suspended by another signal | vagga takes the terminal and is suspended | if the child owned the terminal: same, and the other services are suspended too |
//! | any other child event | the child's exit code becomes vagga's exit code | see the `lifecycle` module |
//!
//! Signal handling inside a container is implemented in [`super::pid1`].

mod life;
mod member;
mod standing;
mod stop;
mod wish;

use std::time::{Duration, Instant};

use crate::sys::process::Status;
use crate::vagga::config::command::SuperviseMode;
pub use crate::vagga::sandbox::GRACE;

use member::Member;
pub use member::Rules;
pub use standing::Standing;
use stop::Stop;
pub use wish::Wish;

/// Selects whether the launcher supervises a single command or a service group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Policy {
    /// A single command. No status messages are printed, and the command is only killed if vagga itself has
    /// to exit.
    Single,
    /// A `!Supervise` command.
    Supervise {
        /// Determines which service exits stop the group.
        mode: SuperviseMode,
        /// Grace period between SIGTERM and SIGKILL.
        grace: Duration,
    },
}

/// An input to the service group state machine. Services are identified by index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// All services have been added and can be started.
    Begin,
    /// vagga received this signal.
    Signal(i32),
    /// A service was suspended by this signal, which vagga did not send.
    Stopped(usize, i32),
    /// A service exited with this status.
    Ended(usize, Status),
    /// A service failed to start.
    NotStarted(usize),
    /// A service was started with this PID.
    Started(usize, i32),
    /// A service passed its readiness check.
    Ready(usize),
    /// Another program is listening on the port of a service's readiness check.
    Taken(usize),
    /// A control client requested that a service be stopped or restarted.
    Asked(usize, Wish),
    /// vagga has to exit because of this signal. SIGTERM is also used when no command needs the group any
    /// more.
    Abandoned(i32),
    /// A timer may have expired.
    Deadline,
}

/// An action that the service group state machine asks the launcher to perform. Actions are performed in
/// order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Start a service if `may_start` still allows it, and report the result as an event.
    Start(usize),
    /// Send a signal to a service. The first SIGKILL targets its command, and the second targets its whole
    /// container.
    Signal(usize, i32),
    /// Make the service's process group the terminal's foreground group, and resume it.
    GiveTerminal(usize),
    /// Make vagga's process group the terminal's foreground group again.
    TakeTerminal,
    /// Suspend vagga with this signal. The flag selects vagga's whole process group (`true`) or only this
    /// process.
    ///
    /// If the signal has no effect because nothing could resume vagga, the caller must report a `SIGCONT`
    /// event.
    StopSelf(i32, bool),
    /// Print a status message about a service.
    Note {
        /// Index of the service.
        child: usize,
        /// The message, which is printed after the service's name.
        text: String,
        /// Whether the message is only shown on an interactive terminal.
        detail: bool,
    },
    /// Print a line on stdout.
    Out(String),
    /// Print a line on stderr.
    Err(String),
}

/// The supervision state of a service group or a single command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Group {
    policy: Policy,
    members: Vec<Member>,
    /// Index of the service whose process group is in the terminal's foreground.
    holder: Option<usize>,
    /// Index of the service that owned the terminal when vagga was suspended.
    former_holder: Option<usize>,
    result: Option<u8>,
    stop: Option<Stop>,
    /// The time at which vagga was suspended. Time spent suspended does not count towards timeouts.
    paused_at: Option<Instant>,
}

impl Group {
    /// Creates a group without any services.
    pub fn new(policy: Policy) -> Group {
        Group {
            policy,
            members: Vec::new(),
            holder: None,
            former_holder: None,
            result: None,
            stop: None,
            paused_at: None,
        }
    }

    /// Records that the service `child` starts as the terminal's foreground process group.
    pub fn lend_terminal(&mut self, child: usize) {
        self.holder = Some(child);
    }

    /// Returns the name of the service with the index `child`.
    pub fn name(&self, child: usize) -> &str {
        self.members.get(child).map_or("?", |m| &m.name)
    }

    /// Handles `event` and returns the actions to perform. `foreground` is true if vagga's process group owns
    /// the terminal, or if the terminal's foreground group has no processes left.
    pub fn step(&mut self, event: Event, now: Instant, foreground: bool) -> Vec<Action> {
        match event {
            Event::Begin => self.start_due(true),
            Event::Signal(signal) => self.signal(signal, now, foreground),
            Event::Stopped(child, signal) => self.stopped(child, signal, now, foreground),
            Event::Started(child, pid) => self.started(child, pid, now),
            Event::Ready(child) => self.ready(child, now),
            Event::Taken(child) => self.taken(child),
            Event::Asked(child, wish) => self.asked(child, wish, now),
            Event::Ended(child, status) => self.ended(child, status, now),
            Event::NotStarted(child) => self.not_started(child, now),
            Event::Abandoned(signal) => self.abandoned(signal, now),
            Event::Deadline => self.deadline_passed(now),
        }
    }

    fn signal(&mut self, signal: i32, now: Instant, foreground: bool) -> Vec<Action> {
        match signal {
            libc::SIGINT | libc::SIGQUIT | libc::SIGTERM => {
                let mut actions = Vec::new();
                if let Policy::Supervise { .. } = self.policy {
                    let name = signal_name(signal);
                    actions.push(Action::Err(format!(
                        "vagga: received {name}, waiting for processes to stop"
                    )));
                    self.begin_stop(128 + signal as u8, signal, now);
                }
                actions.extend(self.to_all(signal));
                actions
            }
            libc::SIGTSTP | libc::SIGTTIN | libc::SIGTTOU => {
                self.paused_at = Some(now);
                let mut actions = self.to_all(libc::SIGTSTP);
                actions.extend(self.release_terminal());
                actions.push(Action::StopSelf(signal, false));
                actions
            }
            libc::SIGCONT => self.resume(now, foreground),
            _ => Vec::new(),
        }
    }

    /// Starts the shutdown because vagga has to exit. On SIGHUP, the terminal's owner receives SIGHUP as it
    /// would from the kernel, because shells ignore SIGTERM.
    fn abandoned(&mut self, signal: i32, now: Instant) -> Vec<Action> {
        let user = self.holder.filter(|_| signal == libc::SIGHUP);
        let first = user.map_or(libc::SIGTERM, |_| signal);
        self.begin_stop(128 + signal as u8, first, now);
        let own = |index| {
            if user == Some(index) {
                signal
            } else {
                libc::SIGTERM
            }
        };
        let all = self.living().map(|index| Action::Signal(index, own(index)));
        all.collect()
    }

    fn resume(&mut self, now: Instant, foreground: bool) -> Vec<Action> {
        if let Some(at) = self.paused_at.take() {
            let time = now.saturating_duration_since(at);
            self.members.iter_mut().for_each(|m| m.skip(time));
            self.stop = self.stop.map(|stop| stop.later(time));
        }
        let former = self.former_holder.take().filter(|_| foreground);
        let mut actions = Vec::new();
        for index in self.living().collect::<Vec<_>>() {
            if former == Some(index) {
                self.holder = Some(index);
                actions.push(Action::GiveTerminal(index));
            } else {
                actions.push(Action::Signal(index, libc::SIGCONT));
            }
        }
        actions
    }

    fn stopped(&mut self, child: usize, signal: i32, now: Instant, foreground: bool) -> Vec<Action> {
        let wants_terminal = matches!(signal, libc::SIGTTIN | libc::SIGTTOU);
        if wants_terminal && foreground {
            self.holder = Some(child);
            return vec![Action::GiveTerminal(child)];
        }
        if wants_terminal && self.holder.is_some_and(|holder| holder != child) {
            if let Some(member) = self.members.get_mut(child) {
                member.waits_for_terminal = true;
            }
            return Vec::new();
        }
        let single = self.policy == Policy::Single;
        if !single && !wants_terminal && self.holder != Some(child) {
            // A single service was suspended deliberately, so the rest of the group keeps running.
            return Vec::new();
        }
        self.paused_at = Some(now);
        let mut actions: Vec<Action> = self
            .living()
            .filter(|&index| index != child)
            .map(|index| Action::Signal(index, libc::SIGTSTP))
            .collect();
        actions.extend(self.release_terminal());
        if self.former_holder.is_none() && wants_terminal {
            self.former_holder = Some(child);
        }
        let stop = if wants_terminal { signal } else { libc::SIGTSTP };
        actions.push(Action::StopSelf(stop, true));
        actions
    }

    /// Releases the terminal after `child` has exited. The terminal returns to vagga or goes to a service
    /// that is waiting for it.
    fn free_terminal(&mut self, child: usize) -> Vec<Action> {
        if self.former_holder == Some(child) {
            self.former_holder = None;
        }
        if self.holder != Some(child) {
            return Vec::new();
        }
        self.holder = None;
        let mut actions = vec![Action::TakeTerminal];
        let next = self
            .living()
            .find(|&index| index != child && self.members.get(index).is_some_and(|m| m.waits_for_terminal));
        if let Some(index) = next {
            self.holder = Some(index);
            actions.push(Action::GiveTerminal(index));
        }
        if let Some(member) = next.and_then(|index| self.members.get_mut(index)) {
            member.waits_for_terminal = false;
        }
        actions
    }

    fn release_terminal(&mut self) -> Option<Action> {
        self.former_holder = self.holder.take().or(self.former_holder);
        self.former_holder.map(|_| Action::TakeTerminal)
    }

    fn living(&self) -> impl Iterator<Item = usize> + '_ {
        self.members
            .iter()
            .enumerate()
            .filter_map(|(index, m)| m.is_running().then_some(index))
    }

    fn to_all(&self, signal: i32) -> Vec<Action> {
        self.living().map(|index| Action::Signal(index, signal)).collect()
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
