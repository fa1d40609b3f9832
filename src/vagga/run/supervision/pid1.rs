//! The state machine of a container's init process. It does no I/O. The table shows the reaction to each
//! event for two values of the `pid1mode` key. The launcher is the vagga process that supervises the
//! container from outside.
//!
//! | Event | `wait` | `wait-all-children` |
//! |---|---|---|
//! | `INT`, `QUIT`, `HUP` | forward to the command's process group | forward to all processes |
//! | `TERM` | forward to the command | forward to all processes |
//! | `TSTP`, `TTIN`, `TTOU` | send `TSTP` to the command's process group | same |
//! | `CONT` | forward to the command's process group | same |
//! | command is suspended | report to the launcher, unless the launcher requested the suspension | same |
//! | launcher's grace period expires | send `KILL` to the command | |
//! | command exits | send `TERM` to its orphans, and later to theirs | wait for the remaining processes |
//! | no processes remain | exit with the command's status | same |
//! | grace period of the remaining processes expires | exit, so that the kernel kills them | |
//! | terminal is granted | move the command's process group to the foreground and send `CONT` | same |
//!
//! SIGTERM goes only to the command at first, because the command may want to stop its workers in a
//! particular order. A shell does not forward signals, so its children receive SIGTERM after the shell has
//! exited.

use sys::process::ChildWaitStatus;

/// An input to the state machine of a container's init process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InitProcessEvent {
    /// The init process received this signal.
    Signal(i32),
    /// The command was suspended by this signal.
    Stopped(i32),
    /// The command exited with this status.
    Exited(ChildWaitStatus),
    /// No process is left in the container.
    NoProcessesLeft,
    /// The supervising vagga process requested that the command be killed, because the command's grace period
    /// has expired.
    KillRequested,
    /// `vagga kill` requested this signal for the command.
    SignalRequested(i32),
    /// The grace period of the processes that outlived the command has expired.
    Deadline,
    /// The supervising vagga process allows the command to move to the terminal's foreground.
    TerminalGranted,
}

/// An action for a container's init process to perform. Actions are performed in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InitProcessAction {
    /// Send this signal to the command's process group.
    SignalGroup(i32),
    /// Send this signal to the command only.
    SignalCommand(i32),
    /// Send this signal to every process in the container.
    SignalAll(i32),
    /// Start the grace period of the remaining processes, each of which gets SIGTERM once its parent has exited.
    TerminateRemaining,
    /// Make the command's process group the terminal's foreground group.
    TakeTerminal,
    /// Report to the supervising vagga process that the command was suspended by this signal.
    ReportStop(i32),
    /// Report the command's exit status to the supervising vagga process.
    ReportExit(ChildWaitStatus),
    /// Exit with this code.
    Exit(u8),
}

/// The state machine of a container's init process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerInitStateMachine {
    /// Whether to wait for all processes rather than only for the command.
    wait_for_all: bool,
    /// The command's exit status, once it has exited.
    exit_status: Option<ChildWaitStatus>,
    /// Whether the supervising vagga process requested that the command be suspended.
    suspend_requested: bool,
    /// The signal that is forwarded instead of SIGTERM.
    stop_signal: Option<i32>,
}

impl ContainerInitStateMachine {
    /// Creates the state machine. `wait_for_all` corresponds to `pid1mode: wait-all-children`.
    pub fn new(wait_for_all: bool) -> ContainerInitStateMachine {
        ContainerInitStateMachine {
            wait_for_all,
            exit_status: None,
            suspend_requested: false,
            stop_signal: None,
        }
    }

    pub fn with_stop_signal(self, stop_signal: Option<i32>) -> ContainerInitStateMachine {
        ContainerInitStateMachine { stop_signal, ..self }
    }

    /// Handles `event` and returns the actions to perform.
    pub fn step(&mut self, event: InitProcessEvent) -> Vec<InitProcessAction> {
        match event {
            InitProcessEvent::Signal(signal) => self.on_signal(signal).into_iter().collect(),
            InitProcessEvent::Stopped(_) if self.suspend_requested => Vec::new(),
            InitProcessEvent::Stopped(signal) => vec![InitProcessAction::ReportStop(signal)],
            InitProcessEvent::Exited(status) => {
                self.exit_status = Some(status);
                let mut actions = vec![InitProcessAction::ReportExit(status)];
                if !self.wait_for_all {
                    actions.push(InitProcessAction::TerminateRemaining);
                }
                actions
            }
            InitProcessEvent::NoProcessesLeft | InitProcessEvent::Deadline => {
                let code = self.exit_status.map_or(0, ChildWaitStatus::exit_code);
                vec![InitProcessAction::Exit(code)]
            }
            InitProcessEvent::KillRequested if self.exit_status.is_none() => {
                vec![InitProcessAction::SignalCommand(libc::SIGKILL)]
            }
            InitProcessEvent::SignalRequested(signal) if self.exit_status.is_none() => {
                vec![InitProcessAction::SignalCommand(signal)]
            }
            InitProcessEvent::KillRequested | InitProcessEvent::SignalRequested(_) => Vec::new(),
            InitProcessEvent::TerminalGranted if self.exit_status.is_none() => {
                self.suspend_requested = false;
                vec![
                    InitProcessAction::TakeTerminal,
                    InitProcessAction::SignalGroup(libc::SIGCONT),
                ]
            }
            InitProcessEvent::TerminalGranted => Vec::new(),
        }
    }

    fn on_signal(&mut self, on_signal: i32) -> Option<InitProcessAction> {
        let to_all = self.wait_for_all || self.exit_status.is_some();
        let stop_signal = self.stop_signal.unwrap_or(libc::SIGTERM);
        match on_signal {
            libc::SIGTERM if to_all => Some(InitProcessAction::SignalAll(stop_signal)),
            libc::SIGINT | libc::SIGQUIT | libc::SIGHUP if to_all => {
                Some(InitProcessAction::SignalAll(on_signal))
            }
            libc::SIGINT | libc::SIGQUIT | libc::SIGHUP => Some(InitProcessAction::SignalGroup(on_signal)),
            libc::SIGTERM => Some(InitProcessAction::SignalCommand(stop_signal)),
            libc::SIGTSTP | libc::SIGTTIN | libc::SIGTTOU => {
                self.suspend_requested = true;
                Some(InitProcessAction::SignalGroup(libc::SIGTSTP))
            }
            libc::SIGCONT => {
                self.suspend_requested = false;
                Some(InitProcessAction::SignalGroup(libc::SIGCONT))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use libc::{SIGCONT, SIGINT, SIGTERM, SIGTSTP, SIGTTIN};

    use super::*;

    #[test]
    fn forwards_each_signal_to_its_target() {
        let mut p = ContainerInitStateMachine::new(false);
        assert_eq!(
            p.step(InitProcessEvent::Signal(SIGINT)),
            [InitProcessAction::SignalGroup(SIGINT)]
        );
        assert_eq!(
            p.step(InitProcessEvent::Signal(SIGTERM)),
            [InitProcessAction::SignalCommand(SIGTERM)]
        );
        assert_eq!(
            p.step(InitProcessEvent::Signal(SIGTTIN)),
            [InitProcessAction::SignalGroup(SIGTSTP)]
        );
        let mut p = ContainerInitStateMachine::new(true);
        assert_eq!(
            p.step(InitProcessEvent::Signal(SIGTERM)),
            [InitProcessAction::SignalAll(SIGTERM)]
        );
    }

    #[test]
    fn requested_suspension_is_not_reported() {
        let mut p = ContainerInitStateMachine::new(false);
        p.step(InitProcessEvent::Signal(SIGTSTP));
        assert!(p.step(InitProcessEvent::Stopped(SIGTSTP)).is_empty());
        p.step(InitProcessEvent::Signal(SIGCONT));
        assert_eq!(
            p.step(InitProcessEvent::Stopped(SIGTSTP)),
            [InitProcessAction::ReportStop(SIGTSTP)]
        );
    }

    #[test]
    fn remaining_processes_are_terminated_or_awaited() {
        let status = ChildWaitStatus::Signaled(9);
        for last in [InitProcessEvent::NoProcessesLeft, InitProcessEvent::Deadline] {
            let mut p = ContainerInitStateMachine::new(false);
            assert_eq!(
                p.step(InitProcessEvent::Exited(status)),
                [
                    InitProcessAction::ReportExit(status),
                    InitProcessAction::TerminateRemaining
                ]
            );
            assert_eq!(
                p.step(InitProcessEvent::Signal(SIGINT)),
                [InitProcessAction::SignalAll(SIGINT)]
            );
            assert_eq!(p.step(last), [InitProcessAction::Exit(137)]);
        }
        let mut p = ContainerInitStateMachine::new(true);
        assert_eq!(
            p.step(InitProcessEvent::Exited(status)),
            [InitProcessAction::ReportExit(status)]
        );
        assert_eq!(
            p.step(InitProcessEvent::NoProcessesLeft),
            [InitProcessAction::Exit(137)]
        );
    }

    #[test]
    fn kill_request_kills_only_the_command() {
        let mut p = ContainerInitStateMachine::new(false);
        assert_eq!(
            p.step(InitProcessEvent::KillRequested),
            [InitProcessAction::SignalCommand(libc::SIGKILL)]
        );
        p.step(InitProcessEvent::Exited(ChildWaitStatus::Signaled(libc::SIGKILL)));
        assert!(
            p.step(InitProcessEvent::KillRequested).is_empty(),
            "the others have their own time"
        );
    }

    #[test]
    fn terminal_is_not_granted_after_command_exits() {
        let mut p = ContainerInitStateMachine::new(true);
        assert_eq!(
            p.step(InitProcessEvent::TerminalGranted),
            [
                InitProcessAction::TakeTerminal,
                InitProcessAction::SignalGroup(SIGCONT)
            ]
        );
        p.step(InitProcessEvent::Exited(ChildWaitStatus::Exited(0)));
        assert!(p.step(InitProcessEvent::TerminalGranted).is_empty());
    }
}
