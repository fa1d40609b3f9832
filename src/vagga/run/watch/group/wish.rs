//! Handles `vagga _stop SERVICE` and `vagga _restart SERVICE` for a running group. Neither request shuts down
//! the other services, regardless of the group's `mode`.

use std::time::Instant;

use super::life::detail;
use super::member::{Life, Member};
use super::{Action, Group};

/// A request to stop or restart one service.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wish {
    /// Stop the service and do not restart it.
    Stop,
    /// Stop the service if it is running, then start it again.
    Restart,
}

impl Group {
    /// Returns the index of the service called `name`.
    pub fn index(&self, name: &str) -> Option<usize> {
        self.members.iter().position(|m| m.name == name)
    }

    /// Returns whether the outcome of a stop or restart request can be reported: the service is ready, has
    /// exited, or is waiting for a dependency or a restart delay.
    pub fn is_settled(&self, child: usize) -> bool {
        let waits = |m: &Member| matches!(m.life, Life::Waiting | Life::Resting { .. });
        let settled = |m: &Member| m.satisfies() || m.has_ended() || waits(m);
        self.members.get(child).is_none_or(settled)
    }

    pub(super) fn asked(&mut self, child: usize, wish: Wish, now: Instant) -> Vec<Action> {
        let grace = self.grace();
        let is_over = self.is_stopping() || self.result().is_some();
        if is_over {
            return Vec::new();
        }
        let Some(member) = self.members.get_mut(child) else {
            return Vec::new();
        };
        if (member.life, wish) == (Life::Waiting, Wish::Restart) {
            // The service has not started yet. It will start when its dependencies are ready.
            return Vec::new();
        }
        member.wish = Some(wish);
        if member.is_running() {
            member.life = Life::Dismissed;
            member.due = Some(now + grace);
            return vec![Action::Signal(child, libc::SIGTERM)];
        }
        self.fulfil(child).unwrap_or_default()
    }

    /// Completes the pending stop or restart request of a service that has no process. Returns `None` if
    /// there is no such request.
    pub(super) fn fulfil(&mut self, child: usize) -> Option<Vec<Action>> {
        let waits = self.missing(child).is_some();
        let member = self.members.get_mut(child)?;
        Some(match member.wish.take()? {
            Wish::Stop => {
                member.last_end = Some("stopped".into());
                member.end(false);
                self.dismiss_hopeless();
                vec![detail(child, "stopped".into())]
            }
            Wish::Restart if member.starts == 0 && waits => {
                member.life = Life::Waiting;
                Vec::new()
            }
            Wish::Restart => {
                member.due = None;
                member.life = Life::Starting;
                vec![Action::Start(child)]
            }
        })
    }

    /// Marks all waiting services as exited if no other service is left, because their dependencies can never
    /// become ready.
    pub(super) fn dismiss_hopeless(&mut self) {
        let waits = |m: &Member| m.life == Life::Waiting;
        if self.members.iter().all(|m| m.has_ended() || waits(m)) {
            self.members.iter_mut().for_each(|m| {
                if waits(m) {
                    m.end(false);
                }
            });
        }
    }
}
