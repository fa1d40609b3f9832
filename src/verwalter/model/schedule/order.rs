//! Decides which of two schedules is newer.
//!
//! Schedules are ordered by election epoch, because clocks can differ and jump. Three kinds of schedule have no
//! position in that order, and are compared by their timestamps: stored ones without an epoch, those of a
//! leader without a quorum, and those of a single node. The epochs of the last two advance independently of
//! the cluster that they later join. An [exclusion of nodes](super::exclusion) outranks both criteria.

use std::borrow::Borrow;
use std::cmp::Reverse;

use serde_derive::Deserialize;

use super::{ClusterSchedule, ScheduleIdentityStamp};

/// The position of a schedule in the cluster's history, like the term and index of an entry in Raft's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Deserialize)]
pub struct SchedulePosition {
    pub epoch: u64,
    /// The number of times that the schedule has changed in `epoch`.
    pub index: u64,
}

impl ScheduleIdentityStamp {
    /// Returns whether the same node has computed both schedules, and this one is not older than `other`.
    pub fn continues(&self, other: &ScheduleIdentityStamp) -> bool {
        self.origin == other.origin
            && match self.position.zip(other.position) {
                Some((own, other)) => own >= other,
                None => self.timestamp >= other.timestamp,
            }
    }

    /// Returns whether both schedules have a position, and this one comes later.
    pub fn is_ahead_of(&self, other: &ScheduleIdentityStamp) -> bool {
        other.position.is_some() && self.position > other.position
    }

    /// Returns whether a node that has this schedule has no use for `other`.
    pub fn includes(&self, other: &ScheduleIdentityStamp) -> bool {
        self.continues(other) || self.hash == other.hash && !other.is_ahead_of(self)
    }

    /// Returns whether both stamps have the same data and position. A repeated scheduler run changes only the timestamp.
    pub fn is_equivalent(&self, other: &ScheduleIdentityStamp) -> bool {
        (&self.hash, self.position) == (&other.hash, other.position)
    }
}

/// Sorts schedules in the same order on every node. A mix of both criteria would not be transitive, so
/// positions count only if every schedule has one.
pub fn sort_newest_first<T: Borrow<ClusterSchedule>>(schedules: &mut [T]) {
    let has_positions = schedules
        .iter()
        .all(|schedule| schedule.borrow().stamp.position.is_some());
    schedules.sort_by_cached_key(|schedule| {
        let stamp = &schedule.borrow().stamp;
        Reverse((
            schedule.borrow().exclusion_time(),
            stamp.position.filter(|_| has_positions),
            stamp.timestamp,
            stamp.hash.clone(),
            stamp.origin,
        ))
    });
}
