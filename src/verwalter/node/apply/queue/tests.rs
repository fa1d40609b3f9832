//! Tests the render queue with all event sequences up to a fixed length, and tests its backoff.

use std::collections::BTreeSet;

use super::*;

const LIMITS: RenderQueueLimits = RenderQueueLimits {
    max_parallel: 1,
    initial_backoff: Duration::from_secs(5),
    max_backoff: Duration::from_secs(300),
};

fn at(millis: u64) -> MonotonicTime {
    MonotonicTime::from_millis(millis)
}

fn fingerprints(roles: &[(&str, &str)]) -> BTreeMap<String, String> {
    let to_owned = |(role, fingerprint): &(&str, &str)| (role.to_string(), fingerprint.to_string());
    roles.iter().map(to_owned).collect()
}

fn failure(may_have_side_effects: bool) -> Result<(), RoleRenderFailure> {
    Err(RoleRenderFailure {
        message: "no".into(),
        may_have_side_effects,
    })
}

#[derive(Debug, Clone, Copy)]
enum RenderQueueTestEvent {
    SetGoals(&'static [(&'static str, &'static str)]),
    Force,
    Start,
    End(Option<bool>),
    AdvanceTime,
}

const EVENTS: [RenderQueueTestEvent; 10] = [
    RenderQueueTestEvent::SetGoals(&[]),
    RenderQueueTestEvent::SetGoals(&[("a", "1")]),
    RenderQueueTestEvent::SetGoals(&[("a", "2"), ("b", "1")]),
    RenderQueueTestEvent::SetGoals(&[("b", "1")]),
    RenderQueueTestEvent::Force,
    RenderQueueTestEvent::Start,
    RenderQueueTestEvent::End(None),
    RenderQueueTestEvent::End(Some(true)),
    RenderQueueTestEvent::End(Some(false)),
    RenderQueueTestEvent::AdvanceTime,
];

/// The queue under test, together with a model of the roles that are really present on the node.
#[derive(Clone, Default)]
struct RenderQueueTestModel {
    queue: RoleRenderQueue,
    present: BTreeSet<String>,
    working: Option<(String, RoleRenderedOrRemoved)>,
    now: MonotonicTime,
}

impl RenderQueueTestModel {
    fn handle(&mut self, event: RenderQueueTestEvent) {
        match event {
            RenderQueueTestEvent::SetGoals(roles) => self.queue.set_goals(fingerprints(roles), self.now),
            RenderQueueTestEvent::Force => self.queue.force_all(self.now),
            RenderQueueTestEvent::AdvanceTime => self.now += Duration::from_millis(10_000),
            RenderQueueTestEvent::Start => {
                if self.queue.has_unassigned_work(self.now) {
                    self.queue.open_deployment("D", self.now);
                }
                if let Some(started) = self.queue.start_next(self.now) {
                    assert!(self.working.is_none(), "one at a time");
                    self.working = Some(started);
                }
            }
            RenderQueueTestEvent::End(failed) => {
                let Some((role, goal)) = self.working.take() else {
                    return;
                };
                match (failed, goal) {
                    (None, RoleRenderedOrRemoved::Removed) => self.present.remove(&role),
                    (None | Some(true), _) => self.present.insert(role.clone()),
                    _ => false,
                };
                let result = failed.map_or(Ok(()), failure);
                self.queue.finish(&role, result, self.now);
            }
        }
        for role in &self.present {
            assert!(
                self.queue.roles.contains_key(role),
                "{role} is there and forgotten"
            );
        }
    }

    /// Lets every further render succeed. Then checks that the simulated node has only the role (application)
    /// `a`, and that the queue is idle.
    fn settle(mut self) {
        self.handle(RenderQueueTestEvent::SetGoals(&[("a", "9")]));
        self.queue.force_all(self.now);
        for _ in 0..6 {
            self.handle(RenderQueueTestEvent::Start);
            self.handle(RenderQueueTestEvent::End(None));
        }
        assert_eq!(self.queue.roles.keys().collect::<Vec<_>>(), ["a"]);
        assert_eq!(self.queue.roles["a"].state(), RoleRenderPhase::Applied);
        assert_eq!(self.present, BTreeSet::from(["a".to_string()]));
        assert!(!self.queue.has_unassigned_work(MonotonicTime::MAX) && self.queue.deadline(at(0)).is_none());
        assert!(!self.queue.is_open("D"));
    }
}

fn explore(model: &RenderQueueTestModel, depth: u32, seen: &mut u64) {
    for event in EVENTS {
        let mut next = model.clone();
        next.handle(event);
        *seen += 1;
        if depth > 0 {
            explore(&next, depth - 1, seen);
        } else {
            next.settle();
        }
    }
}

#[test]
fn every_event_sequence_converges_without_losing_roles() {
    let mut seen = 0;
    let model = RenderQueueTestModel {
        queue: RoleRenderQueue::new(LIMITS, []),
        ..RenderQueueTestModel::default()
    };
    explore(&model, 4, &mut seen);
    assert_eq!(seen, 111_110);
}

#[test]
fn failed_role_backs_off_while_other_roles_continue() {
    let mut queue = RoleRenderQueue::new(LIMITS, []);
    queue.set_goals(fingerprints(&[("a", "1"), ("b", "1")]), at(0));
    let mut now = MonotonicTime::ZERO;
    for wait in [5_000, 10_000, 20_000, 40_000, 80_000, 160_000, 300_000, 300_000].map(Duration::from_millis)
    {
        assert!(queue.has_unassigned_work(now), "{now:?}");
        queue.open_deployment("D", now);
        assert_eq!(queue.start_next(now).unwrap().0, "a");
        queue.finish("a", failure(true), now);
        while let Some((role, _)) = queue.start_next(now) {
            assert_eq!(role, "b");
            queue.finish("b", Ok(()), now);
        }
        assert!(!queue.has_unassigned_work(now + wait - Duration::from_millis(1)));
        assert_eq!(queue.deadline(at(0)), Some(now + wait));
        now += wait;
    }
    assert_eq!(queue.roles["a"].state(), RoleRenderPhase::Failed);
    // A new schedule resets the backoff.
    queue.set_goals(
        fingerprints(&[("a", "2"), ("b", "1")]),
        now - Duration::from_millis(1),
    );
    assert!(queue.has_unassigned_work(now - Duration::from_millis(1)));
}

#[test]
fn known_roles_are_untouched_until_first_schedule() {
    let mut queue = RoleRenderQueue::new(LIMITS, ["old".to_string()]);
    queue.force_all(at(0));
    assert!(!queue.has_unassigned_work(MonotonicTime::MAX) && queue.deadline(at(0)).is_none());
    queue.set_goals(fingerprints(&[]), at(5));
    queue.open_deployment("D", at(5));
    assert_eq!(
        queue.start_next(at(5)),
        Some(("old".into(), RoleRenderedOrRemoved::Removed))
    );
    queue.finish("old", Ok(()), at(6));
    assert!(queue.roles.is_empty());
}

#[test]
fn newest_schedule_takes_over_queued_roles() {
    let mut queue = RoleRenderQueue::new(LIMITS, []);
    queue.set_goals(fingerprints(&[("a", "1"), ("b", "1")]), at(0));
    queue.open_deployment("D1", at(0));
    assert_eq!(queue.start_next(at(0)).unwrap().0, "a");
    for fingerprint in ["2", "3"] {
        queue.set_goals(fingerprints(&[("a", fingerprint), ("b", fingerprint)]), at(1));
    }
    queue.open_deployment("D2", at(1));
    assert!(queue.is_open("D1") && queue.is_open("D2"));
    queue.finish("a", Ok(()), at(2));
    assert!(!queue.is_open("D1"));
    assert_eq!(
        queue.start_next(at(2)),
        Some(("b".into(), RoleRenderedOrRemoved::Rendered("3".into())))
    );
    queue.finish("b", Ok(()), at(3));
    assert!(
        queue.has_unassigned_work(at(3)),
        "what was begun before the newest schedule is rendered again"
    );
}

#[test]
fn slow_render_releases_its_slot() {
    let mut queue = RoleRenderQueue::new(LIMITS, []);
    queue.set_goals(fingerprints(&[("a", "1"), ("b", "1")]), at(5));
    queue.open_deployment("D", at(5));
    assert_eq!(queue.start_next(at(5)).unwrap().0, "a");
    assert_eq!(
        queue.start_next(at(5) + SLOW_RENDER_THRESHOLD - Duration::from_millis(1)),
        None
    );
    assert_eq!(queue.deadline(at(0)), Some(at(5) + SLOW_RENDER_THRESHOLD));
    assert_eq!(
        queue.deadline(at(5) + SLOW_RENDER_THRESHOLD),
        None,
        "what is slow already wakes nobody"
    );
    assert_eq!(queue.start_next(at(5) + SLOW_RENDER_THRESHOLD).unwrap().0, "b");
}
