//! Tests of a single election state machine with handcrafted messages.

use std::time::Duration;

use cluster::SeededRng;
use sys::time::MonotonicTime;

use super::super::role::ElectionRole;
use super::super::timing::{
    ELECTION_TIMEOUT_RANGE, HEARTBEAT_INTERVAL, PEER_TIMEOUT, RESIGN_BACKOFF, VOTE_LOCK,
};
use super::super::{
    ElectionAction, ElectionEvent, ElectionMessage, ElectionMessageBody, ElectionSettings,
    LeaderElectionStateMachine, PersistedElectionVote,
};
use super::cluster::id;

const fn at(millis: u64) -> MonotonicTime {
    MonotonicTime::from_millis(millis)
}

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

fn settings() -> ElectionSettings {
    ElectionSettings {
        id: id(0),
        allow_minority: false,
        force_leader: false,
    }
}

/// Returns node 0 of a three-node cluster, started at time 1 with the persisted state `durable`.
fn started_node(durable: PersistedElectionVote) -> LeaderElectionStateMachine {
    let mut election = LeaderElectionStateMachine::new(settings(), durable, SeededRng::new(1), at(1));
    election.step(ElectionEvent::Peers(&[id(1), id(2)]), at(1), &mut Vec::new());
    election
}

fn step(
    election: &mut LeaderElectionStateMachine,
    from: usize,
    epoch: u64,
    sent: MonotonicTime,
    body: ElectionMessageBody,
    now: MonotonicTime,
) -> Vec<ElectionAction> {
    let mut actions = Vec::new();
    let message = ElectionMessage { epoch, sent, body };
    election.step(ElectionEvent::Message(id(from), message), now, &mut actions);
    actions
}

const PING: ElectionMessageBody = ElectionMessageBody::Ping { minority: false };

fn candidate(n: usize) -> ElectionMessageBody {
    ElectionMessageBody::Vote {
        target: id(n),
        cluster_size: 3,
    }
}

#[test]
fn vote_is_persisted_before_sending_and_cast_once_per_epoch() {
    let mut voter = started_node(PersistedElectionVote::default());
    let now = at(1) + VOTE_LOCK;
    assert_eq!(step(&mut voter, 1, 1, at(7), candidate(1), now - ms(1)), []);
    let actions = step(&mut voter, 1, 1, at(7), candidate(1), now);
    let durable = PersistedElectionVote {
        epoch: 1,
        vote: Some(id(1)),
        known: 3,
    };
    let reply = ElectionMessage {
        epoch: 1,
        sent: at(7),
        body: candidate(1),
    };
    assert_eq!(
        actions,
        [
            ElectionAction::Persist(durable),
            ElectionAction::Send(id(1), reply)
        ]
    );
    assert_eq!(step(&mut voter, 2, 1, at(8), candidate(2), now), []);
    // The voter answers a repeated vote request by saving and sending its vote again. The first reply may
    // have been lost, or the first write may have failed on a full disk.
    let repeated = step(&mut voter, 1, 1, at(7), candidate(1), now);
    assert_eq!(repeated, actions);
    let mut restarted = started_node(durable);
    assert_eq!(step(&mut restarted, 2, 1, at(8), candidate(2), now), []);
    assert_eq!(step(&mut restarted, 2, 2, at(9), candidate(2), now).len(), 2);
}

#[test]
fn repeated_pings_do_not_keep_a_dead_leader_alive() {
    let mut follower = started_node(PersistedElectionVote::default());
    let mut now = at(10);
    assert_eq!(step(&mut follower, 1, 5, at(77), PING, now).len(), 1);
    assert_eq!(step(&mut follower, 1, 5, at(78), PING, now).len(), 1);
    while follower.status().is_stable {
        now += HEARTBEAT_INTERVAL;
        for sent in [at(77), at(78)] {
            assert_eq!(step(&mut follower, 1, 5, sent, PING, now), []);
        }
        follower.step(ElectionEvent::Timer, now, &mut Vec::new());
    }
    assert!(
        now <= at(10) + ELECTION_TIMEOUT_RANGE.1 + HEARTBEAT_INTERVAL,
        "{now:?}"
    );
}

#[test]
fn follower_replies_only_to_valid_messages() {
    let mut follower = started_node(PersistedElectionVote::default());
    step(&mut follower, 1, 5, at(100), PING, at(10));
    let pong = |epoch, sent| {
        let body = ElectionMessageBody::Pong;
        ElectionMessage { epoch, sent, body }
    };
    // If a leader pings with an outdated epoch (election term), the follower replies with its own newer
    // epoch.
    assert_eq!(
        step(&mut follower, 2, 4, at(9), PING, at(11)),
        [ElectionAction::Send(id(2), pong(5, at(9)))]
    );
    assert_eq!(follower.status().leader, Some(id(1)));
    // While the leader is up, no other node gets a vote and the epoch does not change.
    let refusal = ElectionMessageBody::PreVoteReply {
        granted: false,
        cluster_size: 3,
    };
    let actions = step(
        &mut follower,
        2,
        6,
        at(9),
        ElectionMessageBody::PreVote { cluster_size: 3 },
        at(12),
    );
    let message = ElectionMessage {
        epoch: 5,
        sent: at(9),
        body: refusal,
    };
    assert_eq!(actions, [ElectionAction::Send(id(2), message)]);
    assert_eq!(step(&mut follower, 2, 6, at(9), candidate(2), at(13)), []);
    // A follower ignores pongs. It also ignores pings from another leader that has no quorum.
    assert_eq!(
        step(&mut follower, 2, 9, at(9), ElectionMessageBody::Pong, at(14)),
        []
    );
    assert_eq!(
        step(
            &mut follower,
            2,
            9,
            at(9),
            ElectionMessageBody::Ping { minority: true },
            at(15)
        ),
        []
    );
    assert_eq!(follower.status().epoch, 5);
    assert_eq!(
        step(&mut follower, 2, 6, at(9), PING, at(16)),
        [ElectionAction::Send(id(2), pong(6, at(9)))]
    );
    assert_eq!(follower.status().leader, Some(id(2)));
}

#[test]
fn leader_detects_unreachable_peer_within_seconds() {
    let mut leader = started_node(PersistedElectionVote::default());
    let mut now = leader.deadline();
    leader.step(ElectionEvent::Timer, now, &mut Vec::new());
    let yes = ElectionMessageBody::PreVoteReply {
        granted: true,
        cluster_size: 3,
    };
    step(&mut leader, 1, 1, now, yes, now);
    let vote = ElectionMessageBody::Vote {
        target: id(0),
        cluster_size: 3,
    };
    step(&mut leader, 1, 1, now, vote, now);
    let elected = now;
    while now < elected + ms(5000) {
        // Only node 1 replies to the leader's pings.
        assert!(matches!(
            leader.role,
            ElectionRole::Leader { minority: false, .. }
        ));
        let last = leader.deadline() - HEARTBEAT_INTERVAL;
        step(&mut leader, 1, 1, last, ElectionMessageBody::Pong, now);
        now = leader.deadline();
        leader.step(ElectionEvent::Timer, now, &mut Vec::new());
    }
    let [one, two] = leader.members() else {
        panic!("two others expected");
    };
    assert_eq!((one.is_up, one.since), (true, elected));
    assert_eq!((two.is_up, two.since), (false, elected + PEER_TIMEOUT));
    // Node 2 is reachable again. The leader ignores its reply to an old ping, but marks it as up after its
    // reply to a current ping.
    step(&mut leader, 2, 1, at(1), ElectionMessageBody::Pong, now);
    assert!(!leader.members()[1].is_up);
    let last = leader.deadline() - HEARTBEAT_INTERVAL;
    step(&mut leader, 2, 1, last, ElectionMessageBody::Pong, now + ms(1));
    assert_eq!(
        (leader.members()[1].is_up, leader.members()[1].since),
        (true, now + ms(1))
    );
}

#[test]
fn ineligible_node_lets_other_nodes_stand_first() {
    let mut node = started_node(PersistedElectionVote::default());
    node.set_eligible(false);
    step(&mut node, 1, 1, at(7), PING, at(100));
    let mut actions = Vec::new();
    let mut now = at(100) + ELECTION_TIMEOUT_RANGE.1;
    node.step(ElectionEvent::Timer, now, &mut actions);
    assert_eq!(
        (node.deadline(), &actions[..]),
        (at(100) + RESIGN_BACKOFF, &[][..])
    );
    // A node that cannot perform the leader's duties still votes for other nodes.
    assert_eq!(step(&mut node, 2, 2, at(8), candidate(2), now).len(), 2);
    while actions.is_empty() {
        now = node.deadline();
        node.step(ElectionEvent::Peers(&[id(1), id(2)]), now, &mut Vec::new());
        node.step(ElectionEvent::Timer, now, &mut actions);
    }
    assert_eq!(now, at(100) + RESIGN_BACKOFF, "nobody could");
    assert!(matches!(node.role, ElectionRole::PreCandidate { .. }));
}
