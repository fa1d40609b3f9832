//! Read-only, human-readable status of the services in a group.

use std::time::Instant;

use super::member::{Life, Member};
use super::Group;

/// A snapshot of one service's status, for display.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Standing<'a> {
    pub name: &'a str,
    /// Human-readable description of the service's state.
    pub state: String,
    /// Start time of the running process.
    pub since: Option<Instant>,
    /// PID of the container's init process, if the service is running.
    pub pid: Option<i32>,
    /// Whether the service's last process failed or was stopped.
    pub is_down: bool,
    /// Number of times the service has been restarted.
    pub restarts: u32,
}

impl Group {
    /// Returns the index of the service that owns the terminal or is about to take it.
    pub fn user_of_terminal(&self) -> Option<usize> {
        self.holder
    }

    /// Returns the status of all services, in index order.
    pub fn standings(&self) -> Vec<Standing<'_>> {
        let members = self.members.iter().enumerate();
        members
            .map(|(index, member)| Standing {
                name: &member.name,
                state: self.state(index, member),
                since: since(member),
                is_down: matches!(member.life, Life::Ended { fine: false } | Life::Resting { .. }),
                pid: member.is_running().then_some(member.pid),
                restarts: member.starts.saturating_sub(1),
            })
            .collect()
    }

    fn state(&self, index: usize, member: &Member) -> String {
        let last = || member.last_end.as_deref();
        match member.life {
            Life::Waiting => match self.missing(index) {
                Some(names) => format!("waiting for {names}"),
                None => "waiting".into(),
            },
            Life::Starting => "starting".into(),
            Life::Running { .. } if self.is_stopping() => "stopping".into(),
            Life::Running { ready: false, .. } if !member.rules.job => "not ready".into(),
            Life::Running { .. } if member.rules.ready_within.is_some() => "ready".into(),
            Life::Running { .. } => "running".into(),
            Life::Dismissed if member.wish.is_some() => "stopping".into(),
            Life::Dismissed => "readiness timeout, stopping".into(),
            Life::Resting { .. } => format!("{}, restarting", last().unwrap_or("exited")),
            Life::Ended { fine: true } => "finished".into(),
            Life::Ended { fine: false } => last().unwrap_or("not started").into(),
        }
    }
}

fn since(member: &Member) -> Option<Instant> {
    match member.life {
        Life::Running { since, .. } => Some(since),
        _ => None,
    }
}
