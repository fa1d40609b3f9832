//! Tracks the cluster members that this node knows, and which of them respond to pings.

use super::timing::{REMEMBERED, SILENT};
use crate::cluster::MachineId;

/// A peer that takes part in the leader election.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    pub id: MachineId,
    /// Whether the peer responds to pings. Only meaningful on the leader.
    pub answers: bool,
    /// Monotonic time in milliseconds at which `is_up` last changed. It is reset when this node becomes the
    /// leader.
    pub since: u64,
    /// The send time of the newest ping that the peer has acknowledged.
    pub(super) answered: u64,
}

/// The election peers sorted by ID, and the cluster size from before the daemon's restart.
#[derive(Debug, Clone, Default)]
pub struct Members {
    list: Vec<Member>,
    /// The time at which the latest peer list arrived.
    at: Option<u64>,
    /// The number of nodes that were known before the restart, or 0 once that number no longer applies.
    remembered: u32,
    /// The time at which `previous_size` expires.
    remembered_until: u64,
}

impl Members {
    pub(super) fn new(remembered: u32, now: u64) -> Members {
        Members {
            remembered,
            remembered_until: now + REMEMBERED,
            ..Members::default()
        }
    }

    /// Replaces the peer list. Peers that remain in the list keep their state.
    pub(super) fn replace(&mut self, ids: &[MachineId], me: MachineId, now: u64) {
        let mut ids: Vec<_> = ids.iter().copied().filter(|id| *id != me).collect();
        ids.sort_unstable();
        ids.dedup();
        let before = std::mem::take(&mut self.list);
        let known = |id: &MachineId| before.binary_search_by_key(id, |m| m.id).ok();
        self.list = ids
            .iter()
            .map(|id| match known(id).and_then(|at| before.get(at)) {
                Some(member) => member.clone(),
                None => Member {
                    id: *id,
                    // A new peer counts as up until it has had time to acknowledge a ping.
                    answers: true,
                    since: now,
                    answered: now,
                },
            })
            .collect();
        self.at = Some(now);
        if self.counted() >= self.remembered || now >= self.remembered_until {
            self.remembered = 0;
        }
    }

    /// Returns the peers, sorted by ID.
    pub fn list(&self) -> &[Member] {
        &self.list
    }

    /// Returns whether a peer list has arrived within the last `ms` milliseconds.
    pub(super) fn heard_within(&self, ms: u64, now: u64) -> bool {
        self.at.is_some_and(|at| now < at + ms)
    }

    pub(super) fn get(&self, id: MachineId) -> Option<&Member> {
        self.list.get(self.list.binary_search_by_key(&id, |m| m.id).ok()?)
    }

    pub(super) fn contains(&self, id: MachineId) -> bool {
        self.get(id).is_some()
    }

    /// Returns the cluster size that the quorum is based on, including this node.
    pub fn known(&self) -> u32 {
        self.counted().max(self.remembered)
    }

    fn counted(&self) -> u32 {
        u32::try_from(self.list.len()).map_or(u32::MAX, |n| n.saturating_add(1))
    }

    /// Resets the peers when this node becomes the leader. The peers for which `alive` returns `true` count
    /// as up until they time out.
    pub(super) fn begin(&mut self, alive: impl Fn(MachineId) -> bool, now: u64) {
        for member in &mut self.list {
            member.answers = alive(member.id);
            member.since = now;
            member.answered = if member.answers { now } else { 0 };
        }
    }

    /// Records that peer `id` has acknowledged the ping that was sent at `sent`.
    pub(super) fn answered(&mut self, id: MachineId, sent: u64, now: u64) {
        let Ok(at) = self.list.binary_search_by_key(&id, |m| m.id) else {
            return;
        };
        if let Some(member) = self.list.get_mut(at) {
            member.answered = member.answered.max(sent);
            if !member.answers {
                (member.answers, member.since) = (true, now);
            }
        }
    }

    /// Restarts all timeouts after a period in which this node could not receive packets.
    pub(super) fn forgive(&mut self, now: u64) {
        self.at = self.at.map(|_| now);
        for member in self.list.iter_mut().filter(|m| m.answers) {
            member.answered = now;
        }
    }

    /// Marks the peers that have timed out as down.
    pub(super) fn expire(&mut self, now: u64) {
        for member in &mut self.list {
            if member.answers && now >= member.answered + SILENT {
                (member.answers, member.since) = (false, now);
            }
        }
    }

    /// Returns the number of nodes, including this one, that have acknowledged a ping sent within the last
    /// `ms` milliseconds.
    pub(super) fn reached_within(&self, ms: u64, now: u64) -> u32 {
        let reached = |m: &&Member| m.answered > 0 && now < m.answered + ms;
        1 + self.list.iter().filter(reached).count() as u32
    }

    /// Returns the number of nodes that are up, including this one.
    pub fn reachable(&self) -> u32 {
        1 + self.list.iter().filter(|m| m.answers).count() as u32
    }
}

/// Returns the quorum for a cluster of `cluster_size` nodes, which is more than half of them.
pub fn majority(known: u32) -> u32 {
    known / 2 + 1
}
