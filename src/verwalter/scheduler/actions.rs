//! Queues operator actions for the scheduler, and isolates the actions that make it fail.
//!
//! Normally a run receives all pending actions. If that run fails, the next run receives none. If that run
//! also fails, the scheduler itself is broken, and all actions wait until it is fixed. Otherwise each action
//! is tried alone, oldest first, and an action that fails again is rejected.
//!
//! A bad action therefore cannot block scheduling. Actions that fail only in combination, for example because
//! the second depends on the result of the first, succeed one after the other.

use std::collections::{BTreeMap, VecDeque};

use serde_json::Value;

/// The maximum number of pending actions.
pub const MAX_PENDING: usize = 1000;
/// The maximum number of rejected actions that are retained.
pub const MAX_ASIDE: usize = 100;
/// The number of failed runs after which an action is rejected.
const TRIES: u32 = 2;

/// An operator action that was rejected because it made the scheduler fail.
#[derive(Debug, Clone, PartialEq)]
pub struct Aside {
    /// The ID that was assigned when the action was queued.
    pub id: u64,
    /// The action as the operator submitted it.
    pub action: Value,
    /// The error with which the scheduler failed.
    pub error: String,
}

/// The selection of pending actions that the next scheduler run receives.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum Mode {
    /// All pending actions.
    #[default]
    Together,
    /// No actions, to test whether the scheduler itself is broken.
    Without,
    /// Only the oldest action.
    Alone,
}

#[derive(Debug, Clone)]
struct Pending {
    action: Value,
    failures: u32,
}

/// The leader's queue of operator actions, by ID.
#[derive(Debug, Default)]
pub struct Actions {
    pending: BTreeMap<u64, Pending>,
    aside: VecDeque<Aside>,
    mode: Mode,
}

impl Actions {
    /// Queues an action and returns its ID, which is `now` (milliseconds since the Unix epoch) or the next
    /// free number. Returns `None` if [`MAX_PENDING`] actions are already queued.
    pub fn register(&mut self, action: Value, now: u64) -> Option<u64> {
        if self.pending.len() >= MAX_PENDING {
            return None;
        }
        let taken = |id: &u64| self.pending.contains_key(id) || self.aside.iter().any(|a| a.id == *id);
        let id = (now..).find(|id| !taken(id))?;
        self.pending.insert(id, Pending { action, failures: 0 });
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
    #[cfg(any(test, feature = "internals"))]
    pub fn aside(&self) -> impl Iterator<Item = &Aside> {
        self.aside.iter()
    }

    /// Returns the actions for the next scheduler run.
    pub fn next(&self) -> BTreeMap<u64, Value> {
        let count = match self.mode {
            Mode::Together => usize::MAX,
            Mode::Without => 0,
            Mode::Alone => 1,
        };
        let next = self.pending.iter().take(count);
        next.map(|(id, pending)| (*id, pending.action.clone())).collect()
    }

    /// Removes the actions in `batch` after a successful run. Returns true if another run should follow
    /// immediately.
    pub fn succeeded(&mut self, given: &BTreeMap<u64, Value>) -> bool {
        self.pending.retain(|id, _| !given.contains_key(id));
        self.go_on()
    }

    /// Records that a run with `batch` failed. Returns the action that was rejected, if any, and whether
    /// another run should follow immediately. If not, the scheduler itself is broken.
    pub fn failed(&mut self, given: &BTreeMap<u64, Value>, error: &str) -> (Option<Aside>, bool) {
        for id in given.keys() {
            if let Some(pending) = self.pending.get_mut(id) {
                pending.failures += 1;
            }
        }
        match self.mode {
            Mode::Without => (None, false),
            // If the batch was empty, the failure already shows that the scheduler itself is broken.
            Mode::Together => {
                self.mode = Mode::Without;
                (None, !given.is_empty())
            }
            Mode::Alone => {
                let worn = |id: &u64| self.pending.get(id).is_some_and(|p| p.failures >= TRIES);
                let id = given.keys().copied().find(worn);
                let aside = id.and_then(|id| self.set_aside(id, error));
                self.go_on();
                (aside, true)
            }
        }
    }

    /// Clears the queue and returns the IDs of the actions that were pending.
    pub fn clear(&mut self) -> Vec<u64> {
        let waiting = self.pending.keys().copied().collect();
        *self = Actions::default();
        waiting
    }

    fn go_on(&mut self) -> bool {
        let rest = !self.pending.is_empty();
        let mode = self.mode;
        self.mode = match mode {
            Mode::Without | Mode::Alone if rest => Mode::Alone,
            _ => Mode::Together,
        };
        rest && mode != Mode::Together
    }

    fn set_aside(&mut self, id: u64, error: &str) -> Option<Aside> {
        let pending = self.pending.remove(&id)?;
        let aside = Aside {
            id,
            action: pending.action,
            error: error.to_string(),
        };
        self.aside.push_back(aside.clone());
        if self.aside.len() > MAX_ASIDE {
            self.aside.pop_front();
        }
        Some(aside)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates scheduler runs until no immediate rerun is requested. `succeeds` stands in for the
    /// scheduler. Returns the action IDs of each run and the rejected IDs.
    fn run(actions: &mut Actions, works: impl Fn(&[u64]) -> bool) -> (Vec<Vec<u64>>, Vec<u64>) {
        let (mut runs, mut aside) = (Vec::new(), Vec::new());
        for _ in 0..100 {
            let given = actions.next();
            let ids: Vec<u64> = given.keys().copied().collect();
            let again = match works(&ids) {
                true => actions.succeeded(&given),
                false => {
                    let (bad, again) = actions.failed(&given, "boom");
                    aside.extend(bad.map(|aside| aside.id));
                    again
                }
            };
            runs.push(ids);
            if !again {
                return (runs, aside);
            }
        }
        panic!("it never ends: {runs:?}");
    }

    fn with(ids: &[u64]) -> Actions {
        let mut actions = Actions::default();
        for id in ids {
            assert_eq!(actions.register(Value::Null, *id), Some(*id));
        }
        actions
    }

    #[test]
    fn one_that_fails_twice_is_set_aside_and_the_others_are_done() {
        let mut actions = with(&[1, 2, 3]);
        let (runs, aside) = run(&mut actions, |ids| !ids.contains(&2));
        assert_eq!(runs, [vec![1, 2, 3], vec![], vec![1], vec![2], vec![3]]);
        assert_eq!(aside, [2]);
        assert_eq!(actions.pending().count(), 0);
        assert_eq!(actions.aside().next().unwrap().error, "boom");
        assert_eq!(
            actions.register(Value::Null, 2),
            Some(3),
            "its number stays taken"
        );
        assert_eq!(run(&mut actions, |_| true).0, [[3]]);
    }

    #[test]
    fn those_that_fail_only_together_are_done_one_by_one() {
        let mut actions = with(&[1, 2]);
        let (runs, aside) = run(&mut actions, |ids| ids.len() < 2);
        assert_eq!((runs.len(), aside.len()), (4, 0));
        assert_eq!(actions.pending().count(), 0);
    }

    #[test]
    fn a_broken_script_costs_no_action() {
        let mut actions = with(&[1, 2]);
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
    fn one_that_came_later_has_its_second_try_as_well() {
        let mut actions = with(&[1]);
        let given = actions.next();
        actions.failed(&given, "boom");
        actions.register(Value::Null, 5).unwrap();
        let (runs, aside) = run(&mut actions, |ids| ids.is_empty());
        assert_eq!(runs, [vec![], vec![1], vec![5], vec![5], vec![]]);
        assert_eq!(aside, [1, 5]);
    }

    #[test]
    fn there_is_a_limit() {
        let mut actions = Actions::default();
        for n in 0..MAX_PENDING as u64 {
            assert_eq!(actions.register(Value::Null, 7000), Some(7000 + n));
        }
        assert_eq!(actions.register(Value::Null, 7000), None);
        assert_eq!(actions.clear().len(), MAX_PENDING);
        assert_eq!(actions.register(Value::Null, 7000), Some(7000));
    }
}
