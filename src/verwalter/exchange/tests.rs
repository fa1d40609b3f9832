//! Tests of the schedule exchange on one node, with scripted reports and responses from its peers.

use std::rc::Rc;

use serde_json::{Map, Value};

use super::{Action, Event, Exchange, State};
use super::{AWAY, COUNTED, HEDGE, LIMIT, SETTLE};
use crate::cluster::{MachineId, Random};
use crate::verwalter::election::{Body, Message, Packet, Status};
use crate::verwalter::schedule::Schedule;

fn id(n: u8) -> MachineId {
    MachineId::from_bytes(&[n; 16]).unwrap()
}

fn schedule(origin: u8, timestamp: u64) -> Rc<Schedule> {
    let mut data = Map::new();
    data.insert(format!("{origin}.{timestamp}"), Value::Null);
    Rc::new(Schedule::new(data, timestamp, id(origin)))
}

/// The node under test, which has ID 1.
struct Machine {
    exchange: Exchange,
    now: u64,
}

impl Machine {
    fn new(last: Option<Rc<Schedule>>) -> Machine {
        let exchange = Exchange::new(last, Random::new(1));
        let mut machine = Machine {
            exchange,
            now: 10_000,
        };
        machine.step(Event::Peers(&[id(2), id(3), id(4)]));
        machine
    }

    fn step(&mut self, event: Event<'_>) -> Vec<Action> {
        let mut actions = Vec::new();
        self.exchange.step(event, self.now, &mut actions);
        actions
    }

    /// Makes node `leader` the leader for `epoch`. The node under test is node 1.
    fn elect(&mut self, leader: u8, epoch: u64) -> Vec<Action> {
        self.step(Event::Election(&Status {
            is_leader: leader == 1,
            is_stable: true,
            leader: (leader != 1).then(|| id(leader)),
            promoting: None,
            num_votes_for_me: None,
            needed_votes: None,
            epoch,
            deadline: 0,
            last_stable_timestamp: None,
            minority: false,
            partition: None,
            lost: None,
        }))
    }

    fn hear(&mut self, from: u8, body: Body, schedule: Option<&Rc<Schedule>>) -> Vec<Action> {
        self.step(Event::Packet(&Packet {
            id: id(from),
            message: Message {
                epoch: 1,
                sent: 0,
                body,
            },
            schedule: schedule.map(|s| s.stamp().clone()),
            applied: false,
            errors: 0,
            services: 0,
            hostname: String::new(),
            facts: Default::default(),
        }))
    }

    fn ping(&mut self, from: u8, schedule: &Rc<Schedule>) -> Vec<Action> {
        self.hear(from, Body::Ping { minority: false }, Some(schedule))
    }

    /// Advances the time by `ms`, while the peers in `others` keep reporting their schedules.
    fn pass(&mut self, ms: u64, others: &[(u8, &Rc<Schedule>)]) -> Vec<Action> {
        let mut actions = Vec::new();
        for _ in 0..ms / 100 {
            self.now += 100;
            for (from, schedule) in others {
                actions.extend(self.hear(*from, Body::Pong, Some(schedule)));
            }
            actions.extend(self.step(Event::Timer));
        }
        actions
    }

    fn fetched(&mut self, from: MachineId, schedule: Option<&Rc<Schedule>>) -> Vec<Action> {
        self.step(Event::Fetched(from, schedule.cloned()))
    }
}

/// Returns the peer of the single `Fetch` action in `actions`.
fn asked(actions: &[Action]) -> MachineId {
    let [Action::Fetch(from)] = actions else {
        panic!("one request expected: {actions:?}");
    };
    *from
}

#[test]
fn a_new_leader_has_its_parents_as_soon_as_all_have_answered() {
    let (old, new, other) = (schedule(1, 100), schedule(2, 300), schedule(3, 200));
    let mut machine = Machine::new(Some(old.clone()));
    assert_eq!(machine.elect(1, 1), []);
    assert_eq!(machine.exchange.state(), State::Prefetching);
    let first = asked(&machine.hear(2, Body::Pong, Some(&new)));
    assert_eq!(machine.hear(3, Body::Pong, Some(&new)), []);
    let second = asked(&machine.hear(4, Body::Pong, Some(&other)));
    assert_eq!((first, second), (id(2), id(4)));
    assert_eq!(machine.fetched(first, Some(&new)), []);
    assert_eq!(machine.fetched(second, Some(&other)), [Action::Collected]);
    assert_eq!(machine.exchange.parents(), [new, other, old]);
    assert_eq!(machine.exchange.stamp(), None);
    assert_eq!(machine.exchange.deadline(), u64::MAX);
}

#[test]
fn silent_machines_are_not_waited_for() {
    let mut machine = Machine::new(None);
    machine.elect(1, 1);
    machine.hear(2, Body::Pong, None);
    assert_eq!(machine.pass(SETTLE - 100, &[]), []);
    assert_eq!(machine.pass(100, &[]), [Action::Collected]);
    assert!(machine.exchange.parents().is_empty());
}

#[test]
fn a_slow_machine_is_hedged_and_a_lost_schedule_given_up() {
    let (wanted, lost) = (schedule(2, 300), schedule(4, 200));
    let others = [(2, &wanted), (3, &wanted), (4, &lost)];
    let mut machine = Machine::new(None);
    machine.elect(1, 1);
    let slow = asked(&machine.hear(2, Body::Pong, Some(&wanted)));
    assert_eq!(asked(&machine.pass(100, &others)), id(4));
    let quick = asked(&machine.pass(HEDGE - 100, &others));
    assert_eq!((slow, quick), (id(2), id(3)));
    assert_eq!(machine.fetched(quick, Some(&wanted)), []);
    // Every fetch from node 4 fails.
    let (mut requests, mut asked) = (1, true);
    while machine.exchange.state() == State::Prefetching {
        if asked {
            machine.fetched(id(4), None);
        }
        asked = machine.pass(100, &others).contains(&Action::Fetch(id(4)));
        requests += u32::from(asked);
    }
    assert_eq!(machine.now, 10_000 + LIMIT);
    assert!((3..8).contains(&requests), "{requests} requests");
    assert_eq!(machine.exchange.parents(), std::slice::from_ref(&wanted));
    // Node 4 finally delivers its schedule.
    while !asked {
        asked = machine.pass(100, &others) == [Action::Fetch(id(4))];
    }
    assert_eq!(machine.fetched(id(4), Some(&lost)), [Action::Joined]);
    assert_eq!(machine.exchange.parents(), [wanted, lost]);
}

#[test]
fn what_a_run_has_seen_is_no_parent_again() {
    let (first, late) = (schedule(2, 100), schedule(3, 200));
    let mut machine = Machine::new(Some(first.clone()));
    machine.elect(1, 1);
    machine.pass(SETTLE, &[(2, &first)]);
    assert_eq!(machine.exchange.parents(), std::slice::from_ref(&first));
    // While the scheduler runs, a node from the other side of a partition reports its own schedule.
    let from = asked(&machine.hear(3, Body::Pong, Some(&late)));
    assert_eq!(machine.fetched(from, Some(&late)), [Action::Joined]);
    let result = schedule(1, 300);
    machine.step(Event::Computed(result.clone()));
    assert_eq!(machine.exchange.stamp(), Some(result.stamp()));
    assert_eq!(machine.exchange.parents(), [result, late.clone()]);
    let merged = schedule(1, 400);
    machine.step(Event::Computed(merged.clone()));
    let older = schedule(3, 150);
    assert_eq!(machine.pass(3000, &[(2, &first), (3, &late), (4, &older)]), []);
    assert_eq!(machine.exchange.parents(), [merged]);
}

#[test]
fn a_follower_takes_exactly_what_its_leader_has_made() {
    let (old, new) = (schedule(2, 100), schedule(2, 200));
    let mut machine = Machine::new(Some(old.clone()));
    machine.elect(2, 1);
    assert_eq!(machine.ping(2, &old), [Action::Confirmed(old.clone())]);
    let from = asked(&machine.ping(2, &new));
    for wrong in [Some(&old), Some(&schedule(3, 300)), None] {
        assert_eq!(machine.fetched(from, wrong), []);
        assert_eq!(machine.exchange.stable(), None);
        assert_eq!(machine.exchange.last(), Some(&old));
        let mut actions = Vec::new();
        while actions.is_empty() {
            machine.now += 100;
            machine.ping(2, &new);
            actions = machine.step(Event::Timer);
        }
        assert_eq!(asked(&actions), from);
    }
    assert_eq!(
        machine.fetched(from, Some(&new)),
        [Action::Confirmed(new.clone())]
    );
    for _ in 0..10 {
        machine.now += 400;
        assert_eq!(machine.ping(2, &new), []);
    }
    assert_eq!(machine.exchange.deadline(), u64::MAX);
    assert_eq!(machine.exchange.stable(), Some(&new));
}

#[test]
fn nothing_is_confirmed_before_the_leader_has_spoken_as_such() {
    let old = schedule(3, 100);
    let mut machine = Machine::new(Some(old.clone()));
    // The candidate announces its latest schedule, which another node computed.
    let vote = Body::Vote {
        target: id(2),
        known: 4,
    };
    machine.hear(2, vote, Some(&old));
    assert_eq!(machine.elect(2, 1), []);
    assert_eq!(machine.hear(2, Body::Ping { minority: false }, None), []);
    assert_eq!(machine.exchange.stable(), None);
    assert_eq!(machine.exchange.stamp(), Some(old.stamp()));
}

#[test]
fn a_machine_that_serves_rubbish_is_asked_less_and_less() {
    let rubbish = schedule(2, 300);
    let mut machine = Machine::new(None);
    machine.elect(1, 1);
    let mut requests = 0;
    for _ in 0..36_000 {
        for action in machine.pass(100, &[(2, &rubbish)]) {
            if let Action::Fetch(from) = action {
                requests += 1;
                machine.fetched(from, None);
            }
        }
    }
    assert!((50..200).contains(&requests), "{requests} requests in an hour");
}

/// Returns a schedule in which the node under test has one role or no roles.
fn plan(timestamp: u64, has_role: bool) -> Rc<Schedule> {
    let roles = match has_role {
        true => serde_json::json!({"one": {"roles": {"web": {}}}}),
        false => serde_json::json!({"two": {"roles": {"web": {}}}}),
    };
    let data = Map::from_iter([("nodes".to_string(), roles), ("n".to_string(), timestamp.into())]);
    Rc::new(Schedule::new(data, timestamp, id(2)))
}

#[test]
fn a_machine_that_is_back_waits_for_a_schedule_that_counts_it_in() {
    let (old, without, with) = (plan(100, true), plan(200, false), plan(300, true));
    let away = |ms: u64| {
        let mut machine = Machine::new(Some(old.clone()));
        machine.exchange = machine.exchange.named("one");
        machine.elect(2, 1);
        machine.ping(2, &old);
        for _ in 0..=COUNTED / 400 {
            machine.now += 400;
            machine.ping(2, &old);
        }
        machine.now += ms;
        let from = asked(&machine.ping(2, &without));
        let done = machine.fetched(from, Some(&without));
        (machine, done)
    };
    // The node was never absent, so the schedule removes its role on purpose.
    assert_eq!(away(AWAY - 1).1, [Action::Confirmed(without.clone())]);
    let (mut machine, done) = away(AWAY);
    assert_eq!(done, []);
    assert_eq!(
        (machine.exchange.stable(), machine.exchange.stamp()),
        (None, Some(old.stamp()))
    );
    let mut other = Machine {
        exchange: machine.exchange.clone(),
        now: machine.now,
    };
    let from = asked(&machine.ping(2, &with));
    assert_eq!(
        machine.fetched(from, Some(&with)),
        [Action::Confirmed(with.clone())]
    );
    // If no newer schedule arrives, the deferred schedule is confirmed after the grace period.
    let end = other.now + COUNTED;
    assert_eq!(other.exchange.deadline(), end);
    while other.now + 400 < end {
        other.now += 400;
        assert_eq!(other.ping(2, &without), []);
    }
    other.now = end;
    assert_eq!(other.step(Event::Timer), [Action::Confirmed(without)]);
}
