//! The lifecycle of the services in a group. Services start when their dependencies are ready, restart
//! according to their restart policy, and are stopped together.
//!
//! | Event | Waiting or starting | Running | Terminating | Backoff |
//! |---|---|---|---|---|
//! | dependencies are ready | start | | | |
//! | readiness check passes | | dependents may start | | |
//! | readiness timeout | | TERM; without a restart policy, the group stops | KILL | |
//! | process exits | | backoff if it restarts, finished if its exit is allowed, otherwise the group stops | treated as a failure | |
//! | job exits with code 0 | | finished; dependents may start | treated as a failure | |
//! | backoff expires | | | | start |
//! | stop request | exited | TERM, then KILL; exited | as for running | exited |
//! | restart request | start | TERM, then KILL; start | as for running | start |
//! | group stops | exited | TERM, then KILL | TERM, then KILL | exited |

use std::time::Instant;

use super::member::{Life, Member, Rules};
use super::stop::{Stop, MARGIN};
use super::{signal_name, Action, Group, Policy};
use crate::cli::units::duration;
use crate::sys::process::Status;
use crate::vagga::config::command::{Restart, SuperviseMode};
use crate::vagga::failure::exit;

impl Group {
    /// Adds a service and returns its index. The `Begin` event starts the services that have no dependencies.
    pub fn add(&mut self, name: &str, rules: Rules) -> usize {
        self.members.push(Member::new(name, rules));
        self.members.len() - 1
    }

    /// Returns the index of the running service with this PID.
    pub fn find(&self, pid: i32) -> Option<usize> {
        self.members.iter().position(|m| m.pid == pid && m.is_running())
    }

    /// Returns whether the launcher should still start the service. A shutdown cancels pending starts.
    pub fn may_start(&self, child: usize) -> bool {
        self.members.get(child).is_some_and(|m| m.life == Life::Starting)
    }

    /// Returns whether the shutdown has begun.
    pub fn is_stopping(&self) -> bool {
        self.result.is_some()
    }

    /// Returns whether every service is ready or has finished successfully.
    pub fn is_ready(&self) -> bool {
        !self.is_stopping() && self.members.iter().all(Member::satisfies)
    }

    /// Returns the group's exit code once all services have exited.
    pub fn result(&self) -> Option<u8> {
        let all = self.members.iter().all(Member::has_ended);
        all.then(|| self.result.unwrap_or(0))
    }

    /// Returns the time at which the next `Deadline` event is due.
    pub fn deadline(&self) -> Option<Instant> {
        let members = self.members.iter().filter_map(Member::deadline);
        members.chain(self.stop.map(Stop::at)).min()
    }

    /// Starts all waiting services whose dependencies are ready. If `announce` is true, also reports which
    /// dependencies the other services are waiting for.
    pub(super) fn start_due(&mut self, announce: bool) -> Vec<Action> {
        let mut actions = Vec::new();
        for index in 0..self.members.len() {
            let waits = self.missing(index);
            let Some(member) = self.members.get_mut(index) else {
                continue;
            };
            match (member.life, waits) {
                (Life::Waiting, None) => {
                    member.life = Life::Starting;
                    actions.push(Action::Start(index));
                }
                (Life::Waiting, Some(names)) if announce => {
                    actions.push(detail(index, format!("waiting for {names}")));
                }
                _ => {}
            }
        }
        actions
    }

    /// Returns the comma-separated names of the dependencies that `child` is still waiting for, if any.
    pub(super) fn missing(&self, child: usize) -> Option<String> {
        let after = self.members.get(child).map_or(&[][..], |m| &m.rules.after);
        let others = after.iter().filter_map(|index| self.members.get(*index));
        let names: Vec<&str> = others
            .filter(|m| !m.satisfies())
            .map(|m| m.name.as_str())
            .collect();
        (!names.is_empty()).then(|| names.join(", "))
    }

    pub(super) fn started(&mut self, child: usize, pid: i32, now: Instant) -> Vec<Action> {
        let Some(member) = self.members.get_mut(child) else {
            return Vec::new();
        };
        member.started(pid, now);
        if self.policy == Policy::Single {
            return Vec::new();
        }
        let mut actions = vec![detail(child, "started".into())];
        actions.extend(self.start_due(false));
        actions
    }

    pub(super) fn ready(&mut self, child: usize, now: Instant) -> Vec<Action> {
        let stopping = self.is_stopping();
        let Some(member) = self.members.get_mut(child) else {
            return Vec::new();
        };
        let Life::Running { since, ready: false } = member.life else {
            return Vec::new();
        };
        member.due = None;
        member.life = Life::Running { since, ready: true };
        if stopping {
            return Vec::new();
        }
        let text = format!("ready after {}", duration(now.duration_since(since)));
        let mut actions = vec![note(child, text)];
        actions.extend(self.start_due(false));
        actions
    }

    pub(super) fn taken(&self, child: usize) -> Vec<Action> {
        let waits = |m: &&Member| matches!(m.life, Life::Running { ready: false, .. }) && !self.is_stopping();
        let member = self.members.get(child).filter(waits);
        let port = member.and_then(|m| m.rules.port.as_deref());
        let text = |port| {
            format!(
                "another program on this host is already listening on {port}; stop it, or choose another \
                 port"
            )
        };
        port.map(|port| note(child, text(port))).into_iter().collect()
    }

    pub(super) fn ended(&mut self, child: usize, status: Status, now: Instant) -> Vec<Action> {
        let Some(member) = self.members.get(child).filter(|m| m.is_running()) else {
            return Vec::new();
        };
        let again = member.starts_again(status, member.life == Life::Dismissed);
        if let Some(member) = self.members.get_mut(child) {
            member.last_end = Some(describe(status));
        }
        let mut actions = self.free_terminal(child);
        let code = status.exit_code();
        let Policy::Supervise { mode, .. } = self.policy else {
            self.end(child, true);
            self.result = Some(code);
            return actions;
        };
        if self.is_stopping() {
            self.end(child, false);
        } else if let Some(wished) = self.fulfil(child) {
            actions.extend(wished);
        } else if again {
            actions.extend(self.rest(child, &describe(status), now));
        } else if code == 0 && (mode == SuperviseMode::wait_all_successful || self.is_job(child)) {
            self.end(child, true);
            actions.push(detail(child, "finished".into()));
            actions.extend(self.start_due(false));
            self.dismiss_hopeless();
        } else {
            self.end(child, false);
            let missed = if code == 0 {
                self.missed_by(child)
            } else {
                Vec::new()
            };
            let result = if missed.is_empty() { code } else { exit::LAUNCHER };
            actions.extend(self.shut_down(child, &describe(status), result, now));
            actions.extend(missed);
        }
        actions
    }

    fn is_job(&self, child: usize) -> bool {
        self.members.get(child).is_some_and(|m| m.rules.job)
    }

    /// Returns a message for each service that keeps the successful exit of `child` from counting as success
    /// for the group. These are services that never started, and dependents of `child` that were still
    /// running.
    fn missed_by(&self, child: usize) -> Vec<Action> {
        let ended = self.name(child);
        let mut missed = Vec::new();
        for (index, member) in self.members.iter().enumerate() {
            if let (0, Some(names)) = (member.starts, self.missing(index)) {
                missed.push(note(
                    index,
                    format!("never started, because it was waiting for {names}"),
                ));
            } else if !member.has_ended() && self.needs(index, child) {
                let text = format!("was still running when its dependency {ended} exited");
                missed.push(note(
                    index,
                    format!("{text}; if {ended} is meant to run once and exit, set `job: true` on it"),
                ));
            }
        }
        missed
    }

    /// Returns whether `child` depends on `other`, directly or transitively.
    fn needs(&self, child: usize, other: usize) -> bool {
        let mut needed = vec![child];
        let mut next = 0;
        while let Some(member) = needed.get(next).and_then(|index| self.members.get(*index)) {
            next += 1;
            let new: Vec<usize> = member
                .rules
                .after
                .iter()
                .copied()
                .filter(|index| !needed.contains(index))
                .collect();
            needed.extend(new);
        }
        child != other && needed.contains(&other)
    }

    pub(super) fn not_started(&mut self, child: usize, now: Instant) -> Vec<Action> {
        let mut actions = self.free_terminal(child);
        self.end(child, false);
        if !self.is_stopping() {
            actions.extend(self.shut_down(child, "failed to start", exit::NO_COMMAND, now));
        }
        actions
    }

    fn end(&mut self, child: usize, fine: bool) {
        if let Some(member) = self.members.get_mut(child) {
            member.end(fine);
        }
    }

    fn rest(&mut self, child: usize, what: &str, now: Instant) -> Option<Action> {
        let pause = self.members.get_mut(child)?.rest(now);
        Some(note(child, format!("{what}, restarting in {}", duration(pause))))
    }

    fn shut_down(&mut self, child: usize, what: &str, code: u8, now: Instant) -> Vec<Action> {
        self.begin_stop(code, libc::SIGTERM, now);
        let line = self.members.get(child).map(|m| {
            let Member { name, pid, .. } = m;
            Action::Out(format!(
                "---------- Process {name}:{pid} {what}. Shutting down -----------"
            ))
        });
        line.into_iter().chain(self.to_all(libc::SIGTERM)).collect()
    }

    /// Handles all timers that have expired.
    pub(super) fn deadline_passed(&mut self, now: Instant) -> Vec<Action> {
        let mut actions = self.urge(now);
        for index in 0..self.members.len() {
            let due = self.members.get(index).and_then(Member::deadline);
            if due.is_some_and(|at| at <= now) {
                actions.extend(self.member_due(index, now));
            }
        }
        actions
    }

    fn member_due(&mut self, child: usize, now: Instant) -> Vec<Action> {
        let Policy::Supervise { grace, .. } = self.policy else {
            return Vec::new();
        };
        let Some(member) = self.members.get_mut(child) else {
            return Vec::new();
        };
        member.due = None;
        match member.life {
            Life::Resting { .. } => {
                member.life = Life::Starting;
                vec![Action::Start(child)]
            }
            Life::Dismissed => {
                // Keep sending SIGKILL, because the first one only targets the command and not its whole
                // container.
                member.due = Some(now + grace + MARGIN);
                vec![Action::Signal(child, libc::SIGKILL)]
            }
            Life::Running { .. } => {
                let time = duration(member.rules.ready_within.unwrap_or_default());
                let what = format!("is not ready after {time}");
                if member.rules.restart == Restart::never {
                    return self.shut_down(child, &what, exit::LAUNCHER, now);
                }
                member.life = Life::Dismissed;
                member.due = Some(now + grace);
                vec![note(child, what), Action::Signal(child, libc::SIGTERM)]
            }
            _ => Vec::new(),
        }
    }
}

fn note(child: usize, text: String) -> Action {
    Action::Note {
        child,
        text,
        detail: false,
    }
}

pub(super) fn detail(child: usize, text: String) -> Action {
    Action::Note {
        child,
        text,
        detail: true,
    }
}

/// Describes an exit status for the shutdown message.
fn describe(status: Status) -> String {
    match status {
        Status::Signaled(signal) => format!("killed by signal {}[{signal}]", signal_name(signal)),
        other => format!("exited with code {}", other.exit_code()),
    }
}
