//! Tests of the schedule exchange on one node, with scripted reports and responses from its peers.

use std::rc::Rc;
use std::time::Duration;

use cluster::{MachineId, SeededRng};
use serde_json::{Map, Value};
use sys::time::{MonotonicTime, UnixTime};
use verwalter_model::schedule::ClusterSchedule;
use verwalter_model::schedule::order::SchedulePosition;

use super::{
    ABSENCE_THRESHOLD, COLLECT_TIMEOUT, HEDGE_DELAY, REJOIN_GRACE_PERIOD, REPORT_WAIT,
    ScheduleReplicationAction, ScheduleReplicationEvent, ScheduleReplicationStateMachine,
    ScheduleReplicationStatus,
};
use crate::election::{ElectionMessage, ElectionMessageBody, ElectionPacket, ElectionStatus};

const START_TIME: MonotonicTime = MonotonicTime::from_millis(10_000);

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn id(n: u8) -> MachineId {
    MachineId::from_bytes(&[n; 16]).unwrap()
}

fn schedule(origin: u8, timestamp: u64) -> Rc<ClusterSchedule> {
    let mut data = Map::new();
    data.insert(format!("{origin}.{timestamp}"), Value::Null);
    Rc::new(ClusterSchedule::new(
        data,
        UnixTime::from_millis(timestamp),
        id(origin),
    ))
}

/// The node under test, which has ID 1.
struct ScheduleReplicationTestNode {
    exchange: ScheduleReplicationStateMachine,
    now: MonotonicTime,
}

impl ScheduleReplicationTestNode {
    fn new(last: Option<Rc<ClusterSchedule>>) -> ScheduleReplicationTestNode {
        let exchange = ScheduleReplicationStateMachine::new(last, SeededRng::new(1));
        let mut node = ScheduleReplicationTestNode {
            exchange,
            now: START_TIME,
        };
        node.step(ScheduleReplicationEvent::Peers(&[id(2), id(3), id(4)]));
        node
    }

    fn step(&mut self, event: ScheduleReplicationEvent<'_>) -> Vec<ScheduleReplicationAction> {
        let mut actions = Vec::new();
        self.exchange.step(event, self.now, &mut actions);
        actions
    }

    /// Makes node `leader` the leader for `epoch`. The node under test is node 1.
    fn elect(&mut self, leader: u8, epoch: u64) -> Vec<ScheduleReplicationAction> {
        self.step(ScheduleReplicationEvent::Election(&ElectionStatus {
            is_leader: leader == 1,
            is_stable: true,
            leader: (leader != 1).then(|| id(leader)),
            promoting: None,
            num_votes_for_me: None,
            needed_votes: None,
            epoch,
            deadline: MonotonicTime::ZERO,
            last_stable_timestamp: None,
            minority: false,
            partition: None,
            lost: None,
        }))
    }

    fn receive(
        &mut self,
        from: u8,
        body: ElectionMessageBody,
        schedule: Option<&Rc<ClusterSchedule>>,
    ) -> Vec<ScheduleReplicationAction> {
        self.step(ScheduleReplicationEvent::Packet(&ElectionPacket {
            id: id(from),
            message: ElectionMessage {
                epoch: 1,
                sent: MonotonicTime::ZERO,
                body,
            },
            schedule: schedule.map(|s| s.stamp().clone()),
            is_unsaved: false,
            applied: false,
            errors: 0,
            services_revision: 0,
            hostname: String::new(),
            facts: Default::default(),
        }))
    }

    fn ping(&mut self, from: u8, schedule: &Rc<ClusterSchedule>) -> Vec<ScheduleReplicationAction> {
        self.receive(
            from,
            ElectionMessageBody::Ping { minority: false },
            Some(schedule),
        )
    }

    /// Advances the time by `duration`, while the peers in `others` keep reporting their schedules.
    fn advance(
        &mut self,
        duration: Duration,
        others: &[(u8, &Rc<ClusterSchedule>)],
    ) -> Vec<ScheduleReplicationAction> {
        let mut actions = Vec::new();
        for _ in 0..duration.as_millis() / 100 {
            self.now += ms(100);
            for (from, schedule) in others {
                actions.extend(self.receive(*from, ElectionMessageBody::Pong, Some(schedule)));
            }
            actions.extend(self.step(ScheduleReplicationEvent::Timer));
        }
        actions
    }

    fn fetched(
        &mut self,
        from: MachineId,
        schedule: Option<&Rc<ClusterSchedule>>,
    ) -> Vec<ScheduleReplicationAction> {
        self.step(ScheduleReplicationEvent::Fetched(from, schedule.cloned()))
    }
}

/// Returns the peer of the single `Fetch` action in `actions`.
fn fetch_target(actions: &[ScheduleReplicationAction]) -> MachineId {
    let [ScheduleReplicationAction::Fetch(from)] = actions else {
        panic!("one request expected: {actions:?}");
    };
    *from
}

#[test]
fn new_leader_has_parents_once_all_peers_have_reported() {
    let (old, new, other) = (schedule(1, 100), schedule(2, 300), schedule(3, 200));
    let mut node = ScheduleReplicationTestNode::new(Some(old.clone()));
    assert_eq!(node.elect(1, 1), []);
    assert_eq!(node.exchange.state(), ScheduleReplicationStatus::Prefetching);
    let first = fetch_target(&node.receive(2, ElectionMessageBody::Pong, Some(&new)));
    assert_eq!(node.receive(3, ElectionMessageBody::Pong, Some(&new)), []);
    let second = fetch_target(&node.receive(4, ElectionMessageBody::Pong, Some(&other)));
    assert_eq!((first, second), (id(2), id(4)));
    assert_eq!(node.fetched(first, Some(&new)), []);
    assert_eq!(
        node.fetched(second, Some(&other)),
        [ScheduleReplicationAction::ParentsCollected]
    );
    assert_eq!(node.exchange.parents(), [new, other, old]);
    assert_eq!(node.exchange.stamp(), None);
    assert_eq!(node.exchange.deadline(), MonotonicTime::MAX);
}

#[test]
fn new_leader_does_not_wait_for_unreachable_peers() {
    let mut node = ScheduleReplicationTestNode::new(None);
    node.elect(1, 1);
    node.receive(2, ElectionMessageBody::Pong, None);
    assert_eq!(node.advance(REPORT_WAIT - ms(100), &[]), []);
    assert_eq!(
        node.advance(ms(100), &[]),
        [ScheduleReplicationAction::ParentsCollected]
    );
    assert!(node.exchange.parents().is_empty());
}

#[test]
fn hedges_slow_fetch_and_skips_unavailable_schedule() {
    let (available, unavailable) = (schedule(2, 300), schedule(4, 200));
    let others = [(2, &available), (3, &available), (4, &unavailable)];
    let mut node = ScheduleReplicationTestNode::new(None);
    node.elect(1, 1);
    let slow = fetch_target(&node.receive(2, ElectionMessageBody::Pong, Some(&available)));
    assert_eq!(fetch_target(&node.advance(ms(100), &others)), id(4));
    let quick = fetch_target(&node.advance(HEDGE_DELAY - ms(100), &others));
    assert_eq!((slow, quick), (id(2), id(3)));
    assert_eq!(node.fetched(quick, Some(&available)), []);
    // Every fetch from node 4 fails.
    let (mut requests, mut is_fetching) = (1, true);
    while node.exchange.state() == ScheduleReplicationStatus::Prefetching {
        if is_fetching {
            node.fetched(id(4), None);
        }
        is_fetching = node
            .advance(ms(100), &others)
            .contains(&ScheduleReplicationAction::Fetch(id(4)));
        requests += u32::from(is_fetching);
    }
    assert_eq!(node.now, START_TIME + COLLECT_TIMEOUT);
    assert!((3..8).contains(&requests), "{requests} requests");
    assert_eq!(node.exchange.parents(), std::slice::from_ref(&available));
    // Node 4 finally delivers its schedule.
    while !is_fetching {
        is_fetching = node.advance(ms(100), &others) == [ScheduleReplicationAction::Fetch(id(4))];
    }
    assert_eq!(
        node.fetched(id(4), Some(&unavailable)),
        [ScheduleReplicationAction::ParentAdded]
    );
    assert_eq!(node.exchange.parents(), [available, unavailable]);
}

#[test]
fn processed_schedule_does_not_become_a_parent_again() {
    let (first, late) = (schedule(2, 100), schedule(3, 200));
    let mut node = ScheduleReplicationTestNode::new(Some(first.clone()));
    node.elect(1, 1);
    node.advance(REPORT_WAIT, &[(2, &first)]);
    assert_eq!(node.exchange.parents(), std::slice::from_ref(&first));
    // While the scheduler runs, a node from the other side of a partition reports its own schedule.
    let from = fetch_target(&node.receive(3, ElectionMessageBody::Pong, Some(&late)));
    assert_eq!(
        node.fetched(from, Some(&late)),
        [ScheduleReplicationAction::ParentAdded]
    );
    let result = schedule(1, 300);
    node.step(ScheduleReplicationEvent::Computed(result.clone()));
    assert_eq!(node.exchange.stamp(), Some(result.stamp()));
    assert_eq!(node.exchange.parents(), [result, late.clone()]);
    let merged = schedule(1, 400);
    node.step(ScheduleReplicationEvent::Computed(merged.clone()));
    let older = schedule(3, 150);
    assert_eq!(
        node.advance(ms(3000), &[(2, &first), (3, &late), (4, &older)]),
        []
    );
    assert_eq!(node.exchange.parents(), [merged]);
}

#[test]
fn follower_accepts_only_the_leaders_schedule() {
    let (old, new) = (schedule(2, 100), schedule(2, 200));
    let mut node = ScheduleReplicationTestNode::new(Some(old.clone()));
    node.elect(2, 1);
    assert_eq!(
        node.ping(2, &old),
        [ScheduleReplicationAction::Confirmed(old.clone())]
    );
    let from = fetch_target(&node.ping(2, &new));
    for invalid in [Some(&old), Some(&schedule(3, 300)), None] {
        assert_eq!(node.fetched(from, invalid), []);
        assert_eq!(node.exchange.stable(), None);
        assert_eq!(node.exchange.last(), Some(&old));
        let mut actions = Vec::new();
        while actions.is_empty() {
            node.now += ms(100);
            node.ping(2, &new);
            actions = node.step(ScheduleReplicationEvent::Timer);
        }
        assert_eq!(fetch_target(&actions), from);
    }
    assert_eq!(
        node.fetched(from, Some(&new)),
        [ScheduleReplicationAction::Confirmed(new.clone())]
    );
    for _ in 0..10 {
        node.now += ms(400);
        assert_eq!(node.ping(2, &new), []);
    }
    assert_eq!(node.exchange.deadline(), MonotonicTime::MAX);
    assert_eq!(node.exchange.stable(), Some(&new));
}

#[test]
fn nothing_is_confirmed_before_the_leader_announces_a_schedule() {
    let old = schedule(3, 100);
    let mut node = ScheduleReplicationTestNode::new(Some(old.clone()));
    // A candidate's vote request announces the candidate's latest schedule, which a different node has
    // computed.
    let vote = ElectionMessageBody::Vote {
        target: id(2),
        cluster_size: 4,
    };
    node.receive(2, vote, Some(&old));
    assert_eq!(node.elect(2, 1), []);
    assert_eq!(
        node.receive(2, ElectionMessageBody::Ping { minority: false }, None),
        []
    );
    assert_eq!(node.exchange.stable(), None);
    assert_eq!(node.exchange.stamp(), Some(old.stamp()));
}

#[test]
fn backs_off_from_peer_that_serves_invalid_schedules() {
    let invalid = schedule(2, 300);
    let mut node = ScheduleReplicationTestNode::new(None);
    node.elect(1, 1);
    let mut requests = 0;
    for _ in 0..36_000 {
        for action in node.advance(ms(100), &[(2, &invalid)]) {
            if let ScheduleReplicationAction::Fetch(from) = action {
                requests += 1;
                node.fetched(from, None);
            }
        }
    }
    assert!((50..200).contains(&requests), "{requests} requests in an hour");
}

/// Returns a schedule that assigns one role (application) to the node under test if `has_role` is true, and
/// none otherwise.
fn schedule_with_role(timestamp: u64, has_role: bool) -> Rc<ClusterSchedule> {
    let roles = if has_role {
        serde_json::json!({"one": {"roles": {"web": {}}}})
    } else {
        serde_json::json!({"two": {"roles": {"web": {}}}})
    };
    let data = Map::from_iter([("nodes".to_string(), roles), ("n".to_string(), timestamp.into())]);
    Rc::new(ClusterSchedule::new(
        data,
        UnixTime::from_millis(timestamp),
        id(2),
    ))
}

#[test]
fn reconnected_node_waits_for_a_schedule_that_includes_it() {
    let (old, without, with) = (
        schedule_with_role(100, true),
        schedule_with_role(200, false),
        schedule_with_role(300, true),
    );
    let away = |absence: Duration| {
        let mut node = ScheduleReplicationTestNode::new(Some(old.clone()));
        node.exchange = node.exchange.with_hostname("one");
        node.elect(2, 1);
        node.ping(2, &old);
        for _ in 0..=REJOIN_GRACE_PERIOD.as_millis() / 400 {
            node.now += ms(400);
            node.ping(2, &old);
        }
        node.now += absence;
        let from = fetch_target(&node.ping(2, &without));
        let done = node.fetched(from, Some(&without));
        (node, done)
    };
    // The node was not disconnected long enough to count as down, so the schedule that removes its role
    // (application) is intentional.
    assert_eq!(
        away(ABSENCE_THRESHOLD - ms(1)).1,
        [ScheduleReplicationAction::Confirmed(without.clone())]
    );
    let (mut node, done) = away(ABSENCE_THRESHOLD);
    assert_eq!(done, []);
    assert_eq!(
        (node.exchange.stable(), node.exchange.stamp()),
        (None, Some(old.stamp()))
    );
    let mut other = ScheduleReplicationTestNode {
        exchange: node.exchange.clone(),
        now: node.now,
    };
    let from = fetch_target(&node.ping(2, &with));
    assert_eq!(
        node.fetched(from, Some(&with)),
        [ScheduleReplicationAction::Confirmed(with.clone())]
    );
    // The node has postponed a schedule after reconnecting. If no newer schedule arrives, the postponed
    // schedule is applied after the grace period.
    let end = other.now + REJOIN_GRACE_PERIOD;
    assert_eq!(other.exchange.deadline(), end);
    while other.now + ms(400) < end {
        other.now += ms(400);
        assert_eq!(other.ping(2, &without), []);
    }
    other.now = end;
    assert_eq!(
        other.step(ScheduleReplicationEvent::Timer),
        [ScheduleReplicationAction::Confirmed(without)]
    );
}

fn at_position(schedule: &ClusterSchedule, epoch: u64, index: u64) -> Rc<ClusterSchedule> {
    let mut stamp = schedule.stamp().clone();
    stamp.position = Some(SchedulePosition { epoch, index });
    schedule.restamped(stamp)
}

#[test]
fn parents_are_ordered_by_epoch_unless_one_has_none() {
    let (fast_clock, later) = (
        at_position(&schedule(1, 900), 1, 7),
        at_position(&schedule(2, 100), 2, 1),
    );
    let mut node = ScheduleReplicationTestNode::new(Some(fast_clock.clone()));
    node.elect(1, 3);
    node.fetched(id(2), Some(&later));
    assert_eq!(node.exchange.parents(), [later.clone(), fast_clock.clone()]);
    node.fetched(id(3), Some(&schedule(3, 500)));
    assert_eq!(node.exchange.parents(), [fast_clock, schedule(3, 500), later]);
}

#[test]
fn follower_saves_a_new_position_and_never_returns_to_an_earlier_one() {
    let [old, repeated] = [1, 3].map(|epoch| at_position(&schedule(2, 100), epoch, 1));
    let mut node = ScheduleReplicationTestNode::new(Some(old));
    node.elect(2, 3);
    assert_eq!(
        node.ping(2, &repeated),
        [ScheduleReplicationAction::Confirmed(repeated.clone())]
    );
    let next = at_position(&schedule(2, 50), 3, 2);
    assert_eq!(
        node.fetched(id(2), Some(&next)),
        [ScheduleReplicationAction::Confirmed(next.clone())]
    );
    assert_eq!(node.fetched(id(3), Some(&repeated)), []);
    assert_eq!(node.exchange.stable(), Some(&next));
}
