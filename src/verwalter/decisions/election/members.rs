//! Tracks the cluster members that this node knows, and which of them respond to pings.

use std::time::Duration;

use cluster::MachineId;
use sys::time::MonotonicTime;

use super::timing::{MEMBERSHIP_RETENTION, PEER_TIMEOUT};

/// A peer that takes part in the leader election.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ElectionMember {
    pub id: MachineId,
    /// Whether the peer responds to pings. Only meaningful on the leader.
    pub is_up: bool,
    /// The time at which `is_up` last changed. It is reset when this node becomes the leader.
    pub since: MonotonicTime,
    /// The send time of the newest ping that the peer has acknowledged.
    pub(super) last_acked_ping: MonotonicTime,
}

/// The election peers sorted by ID, and the cluster size from before the daemon's restart.
#[derive(Debug, Clone, Default)]
pub struct ElectionMembership {
    list: Vec<ElectionMember>,
    /// The time at which the latest peer list arrived.
    updated_at: Option<MonotonicTime>,
    /// The cluster size that was saved before the daemon restarted. The quorum is based on this size while
    /// the peers are being rediscovered. The value is 0 once the saved size no longer applies.
    previous_size: u32,
    /// The time at which the cluster size from before the daemon's restart stops being used.
    previous_size_expires_at: MonotonicTime,
}

impl ElectionMembership {
    pub(super) fn new(previous_size: u32, now: MonotonicTime) -> ElectionMembership {
        ElectionMembership {
            previous_size,
            previous_size_expires_at: now + MEMBERSHIP_RETENTION,
            ..ElectionMembership::default()
        }
    }

    /// Replaces the peer list. Peers that remain in the list keep their state.
    pub(super) fn replace(&mut self, ids: &[MachineId], local_id: MachineId, now: MonotonicTime) {
        let mut ids: Vec<_> = ids.iter().copied().filter(|id| *id != local_id).collect();
        ids.sort_unstable();
        ids.dedup();
        let before = std::mem::take(&mut self.list);
        let index_of = |id: &MachineId| before.binary_search_by_key(id, |m| m.id).ok();
        self.list = ids
            .iter()
            .map(|id| match index_of(id).and_then(|at| before.get(at)) {
                Some(member) => member.clone(),
                None => ElectionMember {
                    id: *id,
                    // A new peer counts as up until it has had time to acknowledge a ping.
                    is_up: true,
                    since: now,
                    last_acked_ping: now,
                },
            })
            .collect();
        self.updated_at = Some(now);
        if self.listed_size() >= self.previous_size || now >= self.previous_size_expires_at {
            self.previous_size = 0;
        }
    }

    pub(super) fn limit_previous_size(&mut self, size: u32) {
        self.previous_size = self.previous_size.min(size);
    }

    /// Returns the peers, sorted by ID.
    pub fn list(&self) -> &[ElectionMember] {
        &self.list
    }

    /// Returns whether a peer list has arrived within the last `period`.
    pub(super) fn updated_within(&self, period: Duration, now: MonotonicTime) -> bool {
        self.updated_at.is_some_and(|at| now < at + period)
    }

    pub(super) fn get(&self, id: MachineId) -> Option<&ElectionMember> {
        self.list.get(self.list.binary_search_by_key(&id, |m| m.id).ok()?)
    }

    pub(super) fn contains(&self, id: MachineId) -> bool {
        self.get(id).is_some()
    }

    /// Returns the cluster size that the quorum is based on, including this node.
    pub fn cluster_size(&self) -> u32 {
        self.listed_size().max(self.previous_size)
    }

    fn listed_size(&self) -> u32 {
        u32::try_from(self.list.len()).map_or(u32::MAX, |n| n.saturating_add(1))
    }

    /// Resets the up/down status of all peers when this node becomes the leader. The peers for which `alive`
    /// returns `true` count as up until they time out.
    pub(super) fn begin_leadership(&mut self, alive: impl Fn(MachineId) -> bool, now: MonotonicTime) {
        for member in &mut self.list {
            member.is_up = alive(member.id);
            member.since = now;
            member.last_acked_ping = if member.is_up { now } else { MonotonicTime::ZERO };
        }
    }

    /// Records that peer `id` has acknowledged the ping that was sent at `sent`.
    pub(super) fn record_ack(&mut self, id: MachineId, sent: MonotonicTime, now: MonotonicTime) {
        let Ok(at) = self.list.binary_search_by_key(&id, |m| m.id) else {
            return;
        };
        if let Some(member) = self.list.get_mut(at) {
            member.last_acked_ping = member.last_acked_ping.max(sent);
            if !member.is_up {
                (member.is_up, member.since) = (true, now);
            }
        }
    }

    /// Restarts all timeouts after a period in which this node could not receive packets.
    pub(super) fn reset_timeouts(&mut self, now: MonotonicTime) {
        self.updated_at = self.updated_at.map(|_| now);
        for member in self.list.iter_mut().filter(|m| m.is_up) {
            member.last_acked_ping = now;
        }
    }

    /// Marks the peers that have timed out as down.
    pub(super) fn expire(&mut self, now: MonotonicTime) {
        for member in &mut self.list {
            if member.is_up && now >= member.last_acked_ping + PEER_TIMEOUT {
                (member.is_up, member.since) = (false, now);
            }
        }
    }

    /// Returns the number of nodes, including this one, that have acknowledged a ping sent within the last
    /// `period`.
    pub(super) fn reached_within(&self, period: Duration, now: MonotonicTime) -> u32 {
        let reached =
            |m: &&ElectionMember| m.last_acked_ping > MonotonicTime::ZERO && now < m.last_acked_ping + period;
        1 + self.list.iter().filter(reached).count() as u32
    }

    /// Returns the number of nodes that are up, including this one.
    pub fn reachable(&self) -> u32 {
        1 + self.list.iter().filter(|m| m.is_up).count() as u32
    }
}

/// Returns the quorum for a cluster of `cluster_size` nodes, which is more than half of them.
pub fn majority(cluster_size: u32) -> u32 {
    cluster_size / 2 + 1
}
