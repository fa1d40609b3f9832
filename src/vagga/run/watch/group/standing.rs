//! How the children of a group are, in words, for who watches. Nothing is changed here.

use std::time::Instant;

use super::member::{Life, Member};
use super::Group;

/// How a child is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Standing<'a> {
    /// The child.
    pub name: &'a str,
    /// What it does.
    pub state: String,
    /// Its process runs since then.
    pub since: Option<Instant>,
    /// The first process of its container, as long as it runs.
    pub pid: Option<i32>,
    /// Its last process has failed, or it has been stopped.
    pub is_down: bool,
    /// How often it has been started again.
    pub restarts: u32,
}

impl Group {
    /// The child that has the terminal, or has just been told to take it.
    pub fn user_of_terminal(&self) -> Option<usize> {
        self.holder
    }

    /// All children, in their order.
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
