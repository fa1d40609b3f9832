//! Queues operator actions for the scheduler, and isolates the actions that make it fail.
//!
//! Normally a scheduler run receives all pending actions. If that run fails, the next run receives no
//! actions. If the run without actions also fails, the scheduler itself is broken, and all actions wait until
//! it is fixed. Otherwise each action is tried alone, oldest first, and an action that fails again is
//! rejected.
//!
//! A bad action therefore cannot block scheduling. Some actions fail only when they are in the same run, for
//! example because the second depends on the result of the first. Such actions succeed when they are tried
//! one after the other.

use std::collections::{BTreeMap, VecDeque};

use serde_json::Value;
use sys::time::UnixTime;

/// The maximum number of pending actions.
pub const MAX_PENDING: usize = 1000;
/// The maximum number of rejected actions that are retained.
pub const MAX_REJECTED: usize = 100;
/// The number of failed scheduler runs after which an operator action is rejected.
const MAX_ATTEMPTS: u32 = 2;

/// An operator action that was rejected because it made the scheduler fail.
#[derive(Debug, Clone, PartialEq)]
pub struct RejectedOperatorAction {
    /// The ID that was assigned when the action was queued.
    pub id: u64,
    /// The action as the operator submitted it.
    pub action: Value,
    /// The error with which the scheduler failed.
    pub error: String,
}

/// The selection of pending actions that the next scheduler run receives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum OperatorActionBatchMode {
    /// All pending actions.
    #[default]
    All,
    /// No actions, to test whether the scheduler itself is broken.
    Empty,
    /// Only the oldest pending action, to test whether that action makes the scheduler fail.
    OldestOnly,
}

#[derive(Debug, Clone)]
struct PendingSchedulerAction {
    action: Value,
    failures: u32,
}

/// The leader's queue of operator actions, by ID.
#[derive(Debug, Default)]
pub struct SchedulerActionQueue {
    pending: BTreeMap<u64, PendingSchedulerAction>,
    rejected: VecDeque<RejectedOperatorAction>,
    mode: OperatorActionBatchMode,
}

impl SchedulerActionQueue {
    /// Queues an action and returns its ID, which is `now` in milliseconds or the next free number.
    /// Returns `None` if [`MAX_PENDING`] actions are already queued.
    pub fn register(&mut self, action: Value, now: UnixTime) -> Option<u64> {
        if self.pending.len() >= MAX_PENDING {
            return None;
        }
        let taken = |id: &u64| self.pending.contains_key(id) || self.rejected.iter().any(|a| a.id == *id);
        let id = (now.as_millis()..).find(|id| !taken(id))?;
        self.pending
            .insert(id, PendingSchedulerAction { action, failures: 0 });
        Some(id)
    }

    /// Returns the pending actions with their IDs.
    pub fn pending(&self) -> impl Iterator<Item = (u64, &Value)> {
        self.pending.iter().map(|(id, pending)| (*id, &pending.action))
    }

    /// Returns true if the action with this ID is still pending.
    pub fn is_pending(&self, id: u64) -> bool {
        self.pending.contains_key(&id)
    }

    /// Returns the most recent `MAX_REJECTED` rejected actions, oldest first.
    pub fn rejected(&self) -> impl Iterator<Item = &RejectedOperatorAction> {
        self.rejected.iter()
    }

    /// Returns the actions for the next scheduler run.
    pub fn next_batch(&self) -> BTreeMap<u64, Value> {
        let count = match self.mode {
            OperatorActionBatchMode::All => usize::MAX,
            OperatorActionBatchMode::Empty => 0,
            OperatorActionBatchMode::OldestOnly => 1,
        };
        let next = self.pending.iter().take(count);
        next.map(|(id, pending)| (*id, pending.action.clone())).collect()
    }

    /// Removes the actions in `batch` after a successful run. Returns true if another run should follow
    /// immediately.
    pub fn record_success(&mut self, batch: &BTreeMap<u64, Value>) -> bool {
        self.pending.retain(|id, _| !batch.contains_key(id));
        self.advance_mode()
    }

    /// Records that a scheduler run with the actions in `batch` failed.
    ///
    /// Returns the action that was rejected as a result, if any, and whether another run should follow
    /// immediately. No immediate run follows if the scheduler fails even without actions.
    pub fn record_failure(
        &mut self,
        batch: &BTreeMap<u64, Value>,
        error: &str,
    ) -> (Option<RejectedOperatorAction>, bool) {
        for id in batch.keys() {
            if let Some(pending) = self.pending.get_mut(id) {
                pending.failures += 1;
            }
        }
        match self.mode {
            OperatorActionBatchMode::Empty => (None, false),
            // If the failed run received no operator actions, the failure already shows that the scheduler
            // itself is broken.
            OperatorActionBatchMode::All => {
                self.mode = OperatorActionBatchMode::Empty;
                (None, !batch.is_empty())
            }
            OperatorActionBatchMode::OldestOnly => {
                let is_exhausted =
                    |id: &u64| self.pending.get(id).is_some_and(|p| p.failures >= MAX_ATTEMPTS);
                let id = batch.keys().copied().find(is_exhausted);
                let rejected = id.and_then(|id| self.reject(id, error));
                self.advance_mode();
                (rejected, true)
            }
        }
    }

    /// Clears the queue and returns the IDs of the actions that were pending.
    pub fn clear(&mut self) -> Vec<u64> {
        let pending_ids = self.pending.keys().copied().collect();
        *self = SchedulerActionQueue::default();
        pending_ids
    }

    fn advance_mode(&mut self) -> bool {
        let has_pending = !self.pending.is_empty();
        let mode = self.mode;
        self.mode = match mode {
            OperatorActionBatchMode::Empty | OperatorActionBatchMode::OldestOnly if has_pending => {
                OperatorActionBatchMode::OldestOnly
            }
            _ => OperatorActionBatchMode::All,
        };
        has_pending && mode != OperatorActionBatchMode::All
    }

    fn reject(&mut self, id: u64, error: &str) -> Option<RejectedOperatorAction> {
        let pending = self.pending.remove(&id)?;
        let rejected = RejectedOperatorAction {
            id,
            action: pending.action,
            error: error.to_string(),
        };
        self.rejected.push_back(rejected.clone());
        if self.rejected.len() > MAX_REJECTED {
            self.rejected.pop_front();
        }
        Some(rejected)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates scheduler runs until no immediate rerun is requested. `succeeds` stands in for the
    /// scheduler. Returns the action IDs of each run and the rejected IDs.
    fn run(
        actions: &mut SchedulerActionQueue,
        succeeds: impl Fn(&[u64]) -> bool,
    ) -> (Vec<Vec<u64>>, Vec<u64>) {
        let (mut runs, mut rejected) = (Vec::new(), Vec::new());
        for _ in 0..100 {
            let batch = actions.next_batch();
            let ids: Vec<u64> = batch.keys().copied().collect();
            let run_again = if succeeds(&ids) {
                actions.record_success(&batch)
            } else {
                let (rejected_action, run_again) = actions.record_failure(&batch, "boom");
                rejected.extend(rejected_action.map(|rejected| rejected.id));
                run_again
            };
            runs.push(ids);
            if !run_again {
                return (runs, rejected);
            }
        }
        panic!("it never ends: {runs:?}");
    }

    fn queue_with(ids: &[u64]) -> SchedulerActionQueue {
        let mut actions = SchedulerActionQueue::default();
        for id in ids {
            assert_eq!(
                actions.register(Value::Null, UnixTime::from_millis(*id)),
                Some(*id)
            );
        }
        actions
    }

    #[test]
    fn rejects_action_that_fails_twice_and_completes_the_others() {
        let mut actions = queue_with(&[1, 2, 3]);
        let (runs, rejected) = run(&mut actions, |ids| !ids.contains(&2));
        assert_eq!(runs, [vec![1, 2, 3], vec![], vec![1], vec![2], vec![3]]);
        assert_eq!(rejected, [2]);
        assert_eq!(actions.pending().count(), 0);
        assert_eq!(actions.rejected().next().unwrap().error, "boom");
        assert_eq!(
            actions.register(Value::Null, UnixTime::from_millis(2)),
            Some(3),
            "its number stays taken"
        );
        assert_eq!(run(&mut actions, |_| true).0, [[3]]);
    }

    #[test]
    fn actions_that_fail_only_together_complete_one_by_one() {
        let mut actions = queue_with(&[1, 2]);
        let (runs, rejected) = run(&mut actions, |ids| ids.len() < 2);
        assert_eq!((runs.len(), rejected.len()), (4, 0));
        assert_eq!(actions.pending().count(), 0);
    }

    #[test]
    fn broken_scheduler_rejects_no_actions() {
        let mut actions = queue_with(&[1, 2]);
        assert_eq!(run(&mut actions, |_| false), (vec![vec![1, 2], vec![]], vec![]));
        assert_eq!(run(&mut actions, |_| false), (vec![vec![]], vec![]));
        assert_eq!(run(&mut actions, |_| true).0, [vec![], vec![1], vec![2]]);
        assert_eq!(
            run(&mut actions, |_| false),
            (vec![vec![]], vec![]),
            "without any action, too"
        );
    }

    #[test]
    fn later_action_also_gets_two_attempts() {
        let mut actions = queue_with(&[1]);
        let batch = actions.next_batch();
        actions.record_failure(&batch, "boom");
        actions.register(Value::Null, UnixTime::from_millis(5)).unwrap();
        let (runs, rejected) = run(&mut actions, |ids| ids.is_empty());
        assert_eq!(runs, [vec![], vec![1], vec![5], vec![5], vec![]]);
        assert_eq!(rejected, [1, 5]);
    }

    #[test]
    fn limits_number_of_pending_actions() {
        let mut actions = SchedulerActionQueue::default();
        for n in 0..MAX_PENDING as u64 {
            assert_eq!(
                actions.register(Value::Null, UnixTime::from_millis(7000)),
                Some(7000 + n)
            );
        }
        assert_eq!(actions.register(Value::Null, UnixTime::from_millis(7000)), None);
        assert_eq!(actions.clear().len(), MAX_PENDING);
        assert_eq!(
            actions.register(Value::Null, UnixTime::from_millis(7000)),
            Some(7000)
        );
    }
}
