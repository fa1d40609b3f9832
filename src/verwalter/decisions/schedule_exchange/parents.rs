//! Tracks the parent schedules: the earlier schedules from which the leader's scheduler computes the next
//! schedule.

use std::collections::BTreeMap;
use std::rc::Rc;

use cluster::MachineId;
use verwalter_model::schedule::order::sort_newest_first;
use verwalter_model::schedule::{ClusterSchedule, ScheduleIdentityStamp};

/// Maximum number of parents (earlier schedules) that one scheduler run receives as input. Unless there was a
/// network partition, a run has only one parent.
const MAX_PARENTS: usize = 32;

/// The parents of the next scheduler run, which are the earlier schedules that the run receives as input. A
/// schedule stays a parent until a scheduler run on this node has processed it successfully. The struct also
/// records which schedules were already processed.
#[derive(Debug, Clone, Default)]
pub struct ParentSchedules {
    list: Vec<Rc<ClusterSchedule>>,
    /// The hashes of the earlier schedules that were passed as input to the current scheduler run.
    in_use: Vec<String>,
    /// For each node that has computed schedules, the stamp of its newest schedule that the local
    /// scheduler has processed.
    seen: BTreeMap<MachineId, ScheduleIdentityStamp>,
}

impl ParentSchedules {
    /// Makes `last`, this node's latest schedule, the only input schedule of the next scheduler run. Called
    /// when this node becomes the leader.
    pub fn restart(&mut self, last: Option<Rc<ClusterSchedule>>) {
        self.list = last.into_iter().collect();
        self.in_use.clear();
    }

    /// Returns whether the local scheduler has not yet processed the schedule that `stamp` identifies.
    /// Returns `false` if a later schedule from the same leader is already known.
    pub fn is_new(&self, stamp: &ScheduleIdentityStamp) -> bool {
        let seen = self
            .seen
            .get(&stamp.origin)
            .is_some_and(|seen| seen.continues(stamp));
        !seen && !self.list.iter().any(|s| s.stamp().includes(stamp))
    }

    /// Returns whether `stamp` identifies a schedule that would become the newest parent by its position.
    pub fn is_behind(&self, stamp: &ScheduleIdentityStamp) -> bool {
        stamp.position.is_some()
            && self.is_new(stamp)
            && !self.list.iter().any(|s| s.stamp().is_ahead_of(stamp))
    }

    /// Adds `schedule` to the input schedules of the next scheduler run, unless the scheduler has already
    /// processed it. It replaces any older input schedule that the same node has computed. Returns whether
    /// the schedule was added.
    pub fn add(&mut self, schedule: Rc<ClusterSchedule>) -> bool {
        let is_new = self.is_new(schedule.stamp());
        if is_new {
            let stamp = schedule.stamp();
            self.list
                .retain(|s| s.stamp().origin != stamp.origin && s.stamp().hash != stamp.hash);
            self.list.push(schedule);
            self.sort();
        }
        is_new
    }

    fn sort(&mut self) {
        sort_newest_first(&mut self.list);
        self.list.truncate(MAX_PARENTS);
    }

    /// Returns the earlier schedules that a starting scheduler run receives as input, and marks them as in
    /// use.
    pub fn begin_run(&mut self) -> Vec<Rc<ClusterSchedule>> {
        self.in_use = self.list.iter().map(|s| s.stamp().hash.clone()).collect();
        self.list.clone()
    }

    /// Replaces the input schedules of the finished scheduler run with the run's `result`. Schedules that
    /// were added during the run remain inputs of the next run.
    pub fn finish_run(&mut self, result: Rc<ClusterSchedule>) {
        let in_use = std::mem::take(&mut self.in_use);
        let (mut done, rest): (Vec<_>, Vec<_>) = std::mem::take(&mut self.list)
            .into_iter()
            .partition(|s| in_use.contains(&s.stamp().hash));
        done.push(result.clone());
        for stamp in done.iter().map(|s| s.stamp()) {
            if !self
                .seen
                .get(&stamp.origin)
                .is_some_and(|seen| seen.continues(stamp))
            {
                self.seen.insert(stamp.origin, stamp.clone());
            }
        }
        self.list = rest;
        self.list.retain(|s| s.stamp().hash != result.stamp().hash);
        self.list.push(result);
        self.sort();
    }
}
