//! Tests the render queue with all event sequences up to a fixed length, and tests its backoff.

use std::collections::BTreeSet;

use super::*;

const PACE: Pace = Pace {
    parallel: 1,
    first_wait: 5_000,
    longest_wait: 300_000,
};

fn wanted(roles: &[(&str, &str)]) -> BTreeMap<String, String> {
    let own = |(role, fingerprint): &(&str, &str)| (role.to_string(), fingerprint.to_string());
    roles.iter().map(own).collect()
}

fn failure(is_touched: bool) -> Result<(), Failure> {
    Err(Failure {
        message: "no".into(),
        is_touched,
    })
}

#[derive(Debug, Clone, Copy)]
enum Event {
    Want(&'static [(&'static str, &'static str)]),
    Force,
    Start,
    End(Option<bool>),
    Later,
}

const EVENTS: [Event; 10] = [
    Event::Want(&[]),
    Event::Want(&[("a", "1")]),
    Event::Want(&[("a", "2"), ("b", "1")]),
    Event::Want(&[("b", "1")]),
    Event::Force,
    Event::Start,
    Event::End(None),
    Event::End(Some(true)),
    Event::End(Some(false)),
    Event::Later,
];

/// The queue under test, together with a model of the roles that are really present on the node.
#[derive(Clone, Default)]
struct World {
    queue: Queue,
    present: BTreeSet<String>,
    working: Option<(String, Goal)>,
    now: u64,
}

impl World {
    fn happen(&mut self, event: Event) {
        match event {
            Event::Want(roles) => self.queue.want(wanted(roles), self.now),
            Event::Force => self.queue.force(self.now),
            Event::Later => self.now += 10_000,
            Event::Start => {
                if self.queue.has_new(self.now) {
                    self.queue.open("D", self.now);
                }
                if let Some(started) = self.queue.start(self.now) {
                    assert!(self.working.is_none(), "one at a time");
                    self.working = Some(started);
                }
            }
            Event::End(failed) => {
                let Some((role, goal)) = self.working.take() else {
                    return;
                };
                match (failed, goal) {
                    (None, Goal::Removed) => self.present.remove(&role),
                    (None | Some(true), _) => self.present.insert(role.clone()),
                    _ => false,
                };
                let result = failed.map_or(Ok(()), failure);
                self.queue.ended(&role, result, self.now);
            }
        }
        for role in &self.present {
            assert!(
                self.queue.roles.contains_key(role),
                "{role} is there and forgotten"
            );
        }
    }

    /// Lets every further render succeed, then checks that only role `a` remains and the queue is idle.
    fn settle(mut self) {
        self.happen(Event::Want(&[("a", "9")]));
        self.queue.force(self.now);
        for _ in 0..6 {
            self.happen(Event::Start);
            self.happen(Event::End(None));
        }
        assert_eq!(self.queue.roles.keys().collect::<Vec<_>>(), ["a"]);
        assert_eq!(self.queue.roles["a"].state(), State::Applied);
        assert_eq!(self.present, BTreeSet::from(["a".to_string()]));
        assert!(!self.queue.has_new(u64::MAX) && self.queue.deadline(0).is_none());
        assert!(!self.queue.is_open("D"));
    }
}

fn explore(world: &World, left: u32, seen: &mut u64) {
    for event in EVENTS {
        let mut next = world.clone();
        next.happen(event);
        *seen += 1;
        if left > 0 {
            explore(&next, left - 1, seen);
        } else {
            next.settle();
        }
    }
}

#[test]
fn whatever_happens_nothing_is_forgotten_and_all_settles() {
    let mut seen = 0;
    let world = World {
        queue: Queue::new(PACE, []),
        ..World::default()
    };
    explore(&world, 4, &mut seen);
    assert_eq!(seen, 111_110);
}

#[test]
fn failed_roles_wait_longer_each_time_and_others_go_on() {
    let mut queue = Queue::new(PACE, []);
    queue.want(wanted(&[("a", "1"), ("b", "1")]), 0);
    let mut now = 0;
    for wait in [5_000, 10_000, 20_000, 40_000, 80_000, 160_000, 300_000, 300_000] {
        assert!(queue.has_new(now), "{now}");
        queue.open("D", now);
        assert_eq!(queue.start(now).unwrap().0, "a");
        queue.ended("a", failure(true), now);
        while let Some((role, _)) = queue.start(now) {
            assert_eq!(role, "b");
            queue.ended("b", Ok(()), now);
        }
        assert!(!queue.has_new(now + wait - 1));
        assert_eq!(queue.deadline(0), Some(now + wait));
        now += wait;
    }
    assert_eq!(queue.roles["a"].state(), State::Failed);
    // A new schedule resets the backoff.
    queue.want(wanted(&[("a", "2"), ("b", "1")]), now - 1);
    assert!(queue.has_new(now - 1));
}

#[test]
fn known_roles_are_left_alone_until_a_schedule_comes() {
    let mut queue = Queue::new(PACE, ["old".to_string()]);
    queue.force(0);
    assert!(!queue.has_new(u64::MAX) && queue.deadline(0).is_none());
    queue.want(wanted(&[]), 5);
    queue.open("D", 5);
    assert_eq!(queue.start(5), Some(("old".into(), Goal::Removed)));
    queue.ended("old", Ok(()), 6);
    assert!(queue.roles.is_empty());
}

#[test]
fn the_newest_schedule_counts_and_takes_over_what_waits() {
    let mut queue = Queue::new(PACE, []);
    queue.want(wanted(&[("a", "1"), ("b", "1")]), 0);
    queue.open("D1", 0);
    assert_eq!(queue.start(0).unwrap().0, "a");
    for fingerprint in ["2", "3"] {
        queue.want(wanted(&[("a", fingerprint), ("b", fingerprint)]), 1);
    }
    queue.open("D2", 1);
    assert!(queue.is_open("D1") && queue.is_open("D2"));
    queue.ended("a", Ok(()), 2);
    assert!(!queue.is_open("D1"));
    assert_eq!(queue.start(2), Some(("b".into(), Goal::Rendered("3".into()))));
    queue.ended("b", Ok(()), 3);
    assert!(
        queue.has_new(3),
        "what was begun before the newest schedule is rendered again"
    );
}

#[test]
fn slow_roles_keep_nobody_waiting_for_long() {
    let mut queue = Queue::new(PACE, []);
    queue.want(wanted(&[("a", "1"), ("b", "1")]), 5);
    queue.open("D", 5);
    assert_eq!(queue.start(5).unwrap().0, "a");
    assert_eq!(queue.start(5 + SLOW - 1), None);
    assert_eq!(queue.deadline(0), Some(5 + SLOW));
    assert_eq!(
        queue.deadline(5 + SLOW),
        None,
        "what is slow already wakes nobody"
    );
    assert_eq!(queue.start(5 + SLOW).unwrap().0, "b");
}
