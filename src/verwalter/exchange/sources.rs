//! Tracks which schedule each peer has announced, and selects the peer to fetch a schedule from.

use std::collections::BTreeMap;

use super::{DOUBLINGS, FRESH, HEDGE, REST};
use crate::cluster::{MachineId, Random};
use crate::verwalter::schedule::Stamp;

/// The latest schedule status that a peer has reported.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Report {
    /// The peer's latest schedule. For a leader, this is the schedule of its current term.
    pub schedule: Option<Stamp>,
    /// Whether the peer sent the report as the leader.
    pub leads: bool,
    /// Whether the peer has applied `schedule`.
    pub applied: bool,
    /// The number of errors and failed roles on the peer.
    pub errors: u32,
    /// Monotonic time at which the report arrived, in milliseconds.
    pub at: u64,
}

#[derive(Debug, Clone, Default)]
struct Source {
    report: Option<Report>,
    /// The hash of the schedule that is being fetched from this peer, and the start time of the request.
    asked: Option<(String, u64)>,
    failures: u32,
    /// The time until which the peer is not used, after a failed fetch.
    rests: u64,
}

/// The peers from which schedules can be fetched.
#[derive(Debug, Clone, Default)]
pub(super) struct Sources(BTreeMap<MachineId, Source>);

impl Sources {
    /// Replaces the set of peers with `ids`. Peers that remain keep their state.
    pub fn replace(&mut self, ids: &[MachineId]) {
        let mut before = std::mem::take(&mut self.0);
        let source = |id: &MachineId| (*id, before.remove(id).unwrap_or_default());
        self.0 = ids.iter().map(source).collect();
    }

    /// Stores a peer's report. Returns `true` if its schedule or leader flag has changed, or if the previous
    /// report is missing or stale.
    pub fn heard(&mut self, id: MachineId, report: Report) -> bool {
        let source = self.0.entry(id).or_default();
        let same = |before: &Report| {
            let what = (&before.schedule, before.leads) == (&report.schedule, report.leads);
            what && report.at < before.at + FRESH
        };
        let news = !source.report.as_ref().is_some_and(same);
        source.report = Some(report);
        news
    }

    pub fn report(&self, id: MachineId) -> Option<&Report> {
        self.0.get(&id)?.report.as_ref()
    }

    /// Returns whether every peer other than `except` has reported at or after `since`.
    pub fn all_since(&self, since: u64, but: Option<MachineId>) -> bool {
        let heard = |s: &Source| s.report.as_ref().is_some_and(|r| r.at >= since);
        self.0.iter().all(|(id, s)| heard(s) || Some(*id) == but)
    }

    /// Returns the schedules that peers have announced recently.
    pub fn offers(&self, now: u64) -> impl Iterator<Item = &Stamp> {
        self.0.values().filter_map(move |s| s.offer(now))
    }

    /// Picks a peer to fetch the schedule `hash` from, and marks it as busy. The peer must have the schedule,
    /// be idle and not be in backoff.
    ///
    /// Also returns `None` while another request for the same schedule is more recent than the hedge delay.
    pub fn ask(&mut self, hash: &str, random: &mut Random, now: u64) -> Option<MachineId> {
        let young = |s: &Source| {
            s.asked
                .as_ref()
                .is_some_and(|(h, at)| h == hash && now < at + HEDGE)
        };
        if self.0.values().any(young) {
            return None;
        }
        let has = |s: &Source| s.offer(now).is_some_and(|stamp| stamp.hash == hash);
        let free = |s: &Source| has(s) && s.asked.is_none() && now >= s.rests;
        let mut free: Vec<_> = self.0.iter_mut().filter(|(_, s)| free(s)).collect();
        let chosen = random.between(0, free.len() as u64) as usize;
        let (id, source) = free.get_mut(chosen)?;
        source.asked = Some((hash.to_string(), now));
        Some(**id)
    }

    /// Records the result of a fetch from peer `id`. A failure starts or extends the peer's backoff.
    pub fn answered(&mut self, id: MachineId, good: bool, random: &mut Random, now: u64) {
        let Some(source) = self.0.get_mut(&id) else {
            return;
        };
        source.asked = None;
        if good {
            source.failures = 0;
        } else {
            source.rests = now + (random.between(REST.0, REST.1) << source.failures.min(DOUBLINGS));
            source.failures = source.failures.saturating_add(1);
        }
    }
}

impl Source {
    fn offer(&self, now: u64) -> Option<&Stamp> {
        let report = self.report.as_ref().filter(|r| now < r.at + FRESH)?;
        report.schedule.as_ref()
    }
}
