//! The state machine of a container's init process. It does no I/O.
//!
//! | Event | `wait` | `wait-all-children` |
//! |---|---|---|
//! | `INT`, `QUIT`, `HUP` | forward to the command's process group | forward to all processes |
//! | `TERM` | forward to the command | forward to all processes |
//! | `TSTP`, `TTIN`, `TTOU` | send `TSTP` to the command's process group | same |
//! | `CONT` | forward to the command's process group | same |
//! | command is suspended | report to the launcher, unless it requested the suspension | same |
//! | launcher's grace period expires | send `KILL` to the command | |
//! | command exits | send `TERM` to the remaining processes | wait for the remaining processes |
//! | no processes remain | exit with the command's status | same |
//! | grace period of the remaining processes expires | exit, so that the kernel kills them | |
//! | terminal is granted | move the command's process group to the foreground and send `CONT` | same |
//!
//! SIGTERM goes only to the command at first, because the command may want to stop its workers in a
//! particular order. A shell does not forward signals, so its children receive SIGTERM after the shell has
//! exited.

use crate::sys::process::Status;

/// An input to the state machine of a container's init process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Event {
    /// The init process received this signal.
    Signal(i32),
    /// The command was suspended by this signal.
    Stopped(i32),
    /// The command exited with this status.
    Ended(Status),
    /// No process is left in the container.
    NoneLeft,
    /// The launcher requested that the command be killed, because its grace period has expired.
    Condemned,
    /// The grace period of the processes that outlived the command has expired.
    Deadline,
    /// The launcher granted the terminal to the command.
    TerminalGranted,
}

/// An action for a container's init process to perform. Actions are performed in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Send this signal to the command's process group.
    SignalGroup(i32),
    /// Send this signal to the command only.
    SignalCommand(i32),
    /// Send this signal to every process in the container.
    SignalAll(i32),
    /// Send SIGTERM to all remaining processes, including suspended ones, and start their grace period.
    AskRest,
    /// Make the command's process group the terminal's foreground group.
    TakeTerminal,
    /// Report to the launcher that the command was suspended by this signal.
    ReportStop(i32),
    /// Report the command's exit status to the launcher.
    ReportEnd(Status),
    /// Exit with this code.
    Exit(u8),
}

/// The state machine of a container's init process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pid1 {
    /// Whether to wait for all processes rather than only for the command.
    all: bool,
    /// The command's exit status, once it has exited.
    ended: Option<Status>,
    /// Whether the launcher requested that the command be suspended.
    stop_asked: bool,
}

impl Pid1 {
    /// Creates the state machine. `wait_for_all` corresponds to `pid1mode: wait-all-children`.
    pub fn new(all: bool) -> Pid1 {
        Pid1 {
            all,
            ended: None,
            stop_asked: false,
        }
    }

    /// Handles `event` and returns the actions to perform.
    pub fn step(&mut self, event: Event) -> Vec<Action> {
        match event {
            Event::Signal(signal) => self.signal(signal).into_iter().collect(),
            Event::Stopped(_) if self.stop_asked => Vec::new(),
            Event::Stopped(signal) => vec![Action::ReportStop(signal)],
            Event::Ended(status) => {
                self.ended = Some(status);
                let mut actions = vec![Action::ReportEnd(status)];
                if !self.all {
                    actions.push(Action::AskRest);
                }
                actions
            }
            Event::NoneLeft | Event::Deadline => {
                let code = self.ended.map_or(0, Status::exit_code);
                vec![Action::Exit(code)]
            }
            Event::Condemned if self.ended.is_none() => vec![Action::SignalCommand(libc::SIGKILL)],
            Event::Condemned => Vec::new(),
            Event::TerminalGranted if self.ended.is_none() => {
                self.stop_asked = false;
                vec![Action::TakeTerminal, Action::SignalGroup(libc::SIGCONT)]
            }
            Event::TerminalGranted => Vec::new(),
        }
    }

    fn signal(&mut self, signal: i32) -> Option<Action> {
        let to_all = self.all || self.ended.is_some();
        match signal {
            libc::SIGINT | libc::SIGQUIT | libc::SIGTERM | libc::SIGHUP if to_all => {
                Some(Action::SignalAll(signal))
            }
            libc::SIGINT | libc::SIGQUIT | libc::SIGHUP => Some(Action::SignalGroup(signal)),
            libc::SIGTERM => Some(Action::SignalCommand(signal)),
            libc::SIGTSTP | libc::SIGTTIN | libc::SIGTTOU => {
                self.stop_asked = true;
                Some(Action::SignalGroup(libc::SIGTSTP))
            }
            libc::SIGCONT => {
                self.stop_asked = false;
                Some(Action::SignalGroup(libc::SIGCONT))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use libc::{SIGCONT, SIGINT, SIGTERM, SIGTSTP, SIGTTIN};

    #[test]
    fn signals_are_passed_on_by_kind() {
        let mut p = Pid1::new(false);
        assert_eq!(p.step(Event::Signal(SIGINT)), [Action::SignalGroup(SIGINT)]);
        assert_eq!(p.step(Event::Signal(SIGTERM)), [Action::SignalCommand(SIGTERM)]);
        assert_eq!(p.step(Event::Signal(SIGTTIN)), [Action::SignalGroup(SIGTSTP)]);
        let mut p = Pid1::new(true);
        assert_eq!(p.step(Event::Signal(SIGTERM)), [Action::SignalAll(SIGTERM)]);
    }

    #[test]
    fn stops_at_the_launchers_request_are_not_reported() {
        let mut p = Pid1::new(false);
        p.step(Event::Signal(SIGTSTP));
        assert!(p.step(Event::Stopped(SIGTSTP)).is_empty());
        p.step(Event::Signal(SIGCONT));
        assert_eq!(p.step(Event::Stopped(SIGTSTP)), [Action::ReportStop(SIGTSTP)]);
    }

    #[test]
    fn who_is_left_by_the_command_is_asked_and_with_wait_all_waited_for() {
        let status = Status::Signaled(9);
        for last in [Event::NoneLeft, Event::Deadline] {
            let mut p = Pid1::new(false);
            assert_eq!(
                p.step(Event::Ended(status)),
                [Action::ReportEnd(status), Action::AskRest]
            );
            assert_eq!(p.step(Event::Signal(SIGINT)), [Action::SignalAll(SIGINT)]);
            assert_eq!(p.step(last), [Action::Exit(137)]);
        }
        let mut p = Pid1::new(true);
        assert_eq!(p.step(Event::Ended(status)), [Action::ReportEnd(status)]);
        assert_eq!(p.step(Event::NoneLeft), [Action::Exit(137)]);
    }

    #[test]
    fn a_condemned_command_is_killed_alone() {
        let mut p = Pid1::new(false);
        assert_eq!(p.step(Event::Condemned), [Action::SignalCommand(libc::SIGKILL)]);
        p.step(Event::Ended(Status::Signaled(libc::SIGKILL)));
        assert!(
            p.step(Event::Condemned).is_empty(),
            "the others have their own time"
        );
    }

    #[test]
    fn terminal_is_granted_only_to_the_living() {
        let mut p = Pid1::new(true);
        assert_eq!(
            p.step(Event::TerminalGranted),
            [Action::TakeTerminal, Action::SignalGroup(SIGCONT)]
        );
        p.step(Event::Ended(Status::Exited(0)));
        assert!(p.step(Event::TerminalGranted).is_empty());
    }
}
