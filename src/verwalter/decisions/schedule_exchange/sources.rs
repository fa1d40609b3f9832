//! Tracks which schedule each peer has announced, and selects the peer to fetch a schedule from.

use std::collections::BTreeMap;

use cluster::{MachineId, SeededRng};
use sys::time::MonotonicTime;
use verwalter_model::schedule::ScheduleIdentityStamp;

use super::{FETCH_BACKOFF_RANGE, HEDGE_DELAY, MAX_BACKOFF_DOUBLINGS, REPORT_MAX_AGE};
use crate::election::timing::random_duration;

/// The latest schedule status that a peer has reported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerScheduleReport {
    /// The identity of the peer's latest schedule. If the peer is the leader, this is the schedule that it
    /// has computed since its election.
    pub schedule: Option<ScheduleIdentityStamp>,
    /// Whether the peer sent the report as the leader.
    pub is_leader: bool,
    /// The epoch that the peer has entered, which means that it no longer follows earlier leaders. A pre-vote has none.
    pub epoch: Option<u64>,
    /// Whether `schedule` is not on the peer's disk yet.
    pub is_unsaved: bool,
    /// Whether the peer has applied `schedule`.
    pub applied: bool,
    /// The peer's error count plus the number of its roles (applications) that failed to apply.
    pub errors: u32,
    pub received_at: MonotonicTime,
}

impl PeerScheduleReport {
    pub fn saved_schedule(&self) -> Option<&ScheduleIdentityStamp> {
        self.schedule.as_ref().filter(|_| !self.is_unsaved)
    }
}

#[derive(Debug, Clone, Default)]
struct ScheduleProvidingPeer {
    report: Option<PeerScheduleReport>,
    /// The hash of the schedule that is being fetched from this peer, and the start time of the request.
    pending_request: Option<(String, MonotonicTime)>,
    failures: u32,
    /// The time until which the peer is not used, after a failed fetch.
    backoff_until: MonotonicTime,
}

/// The peers from which schedules can be fetched.
#[derive(Debug, Clone, Default)]
pub(super) struct ScheduleProvidingPeerTable(BTreeMap<MachineId, ScheduleProvidingPeer>);

impl ScheduleProvidingPeerTable {
    /// Replaces the set of peers with `ids`. Peers that remain keep their state.
    pub fn replace(&mut self, ids: &[MachineId]) {
        let mut before = std::mem::take(&mut self.0);
        let source = |id: &MachineId| (*id, before.remove(id).unwrap_or_default());
        self.0 = ids.iter().map(source).collect();
    }

    /// Stores the schedule status that peer `id` has reported. Returns `true` if the peer has a different
    /// schedule than before, or has become or stopped being the leader. Also returns `true` if its previous
    /// report is missing or stale.
    pub fn record_report(&mut self, id: MachineId, report: PeerScheduleReport) -> bool {
        let source = self.0.entry(id).or_default();
        let same = |before: &PeerScheduleReport| {
            let is_unchanged = (&before.schedule, before.is_leader, before.epoch)
                == (&report.schedule, report.is_leader, report.epoch);
            is_unchanged && report.received_at < before.received_at + REPORT_MAX_AGE
        };
        let changed = !source.report.as_ref().is_some_and(same);
        source.report = Some(report);
        changed
    }

    pub fn report(&self, id: MachineId) -> Option<&PeerScheduleReport> {
        self.0.get(&id)?.report.as_ref()
    }

    /// Returns the latest report of each peer that is in `epoch`.
    pub fn reports_in(&self, epoch: u64) -> impl Iterator<Item = &PeerScheduleReport> {
        let reports = self.0.values().filter_map(|peer| peer.report.as_ref());
        reports.filter(move |report| report.epoch == Some(epoch))
    }

    /// Returns whether every peer other than `except` has reported at or after `since`.
    pub fn all_reported_since(&self, since: MonotonicTime, except: Option<MachineId>) -> bool {
        let has_reported =
            |s: &ScheduleProvidingPeer| s.report.as_ref().is_some_and(|r| r.received_at >= since);
        self.0
            .iter()
            .all(|(id, s)| has_reported(s) || Some(*id) == except)
    }

    /// Returns the schedules that peers have announced recently.
    pub fn offers(&self, now: MonotonicTime) -> impl Iterator<Item = &ScheduleIdentityStamp> {
        self.0.values().filter_map(move |s| s.offer(now))
    }

    /// Picks a peer to fetch the schedule `hash` from, and marks that peer as busy.
    ///
    /// Returns `None` unless some peer has the schedule, is idle, and is not in backoff after a failure. Also
    /// returns `None` if the same schedule was requested from another peer less than `HEDGE_DELAY` ago.
    pub fn start_fetch(
        &mut self,
        hash: &str,
        random: &mut SeededRng,
        now: MonotonicTime,
    ) -> Option<MachineId> {
        let is_recent = |s: &ScheduleProvidingPeer| {
            s.pending_request
                .as_ref()
                .is_some_and(|(h, at)| h == hash && now < *at + HEDGE_DELAY)
        };
        if self.0.values().any(is_recent) {
            return None;
        }
        let has = |s: &ScheduleProvidingPeer| s.offer(now).is_some_and(|stamp| stamp.hash == hash);
        let free =
            |s: &ScheduleProvidingPeer| has(s) && s.pending_request.is_none() && now >= s.backoff_until;
        let mut free: Vec<_> = self.0.iter_mut().filter(|(_, s)| free(s)).collect();
        let chosen = random.between(0, free.len() as u64) as usize;
        let (id, source) = free.get_mut(chosen)?;
        source.pending_request = Some((hash.to_string(), now));
        Some(**id)
    }

    /// Records the result of a fetch from peer `id`. A failure starts or extends the peer's backoff.
    pub fn finish_fetch(
        &mut self,
        id: MachineId,
        succeeded: bool,
        random: &mut SeededRng,
        now: MonotonicTime,
    ) {
        let Some(source) = self.0.get_mut(&id) else {
            return;
        };
        source.pending_request = None;
        if succeeded {
            source.failures = 0;
        } else {
            let delay = random_duration(random, FETCH_BACKOFF_RANGE);
            source.backoff_until = now + delay * 2u32.pow(source.failures.min(MAX_BACKOFF_DOUBLINGS));
            source.failures = source.failures.saturating_add(1);
        }
    }
}

impl ScheduleProvidingPeer {
    fn offer(&self, now: MonotonicTime) -> Option<&ScheduleIdentityStamp> {
        let report = self
            .report
            .as_ref()
            .filter(|r| now < r.received_at + REPORT_MAX_AGE)?;
        report.schedule.as_ref()
    }
}
