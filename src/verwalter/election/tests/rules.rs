//! Tests of a single election state machine with handcrafted messages.

use super::super::role::Role;
use super::super::timing::{HEARTBEAT, PATIENCE, PROMISE, RESIGNED, SILENT};
use super::super::{Action, Body, Durable, Election, Event, Message, Settings};
use super::cluster::id;
use crate::cluster::Random;

fn settings() -> Settings {
    Settings {
        id: id(0),
        allow_minority: false,
        force_leader: false,
    }
}

/// Returns node 0 of a three-node cluster, started at time 1 with the persisted state `durable`.
fn machine(durable: Durable) -> Election {
    let mut election = Election::new(settings(), durable, Random::new(1), 1);
    election.step(Event::Peers(&[id(1), id(2)]), 1, &mut Vec::new());
    election
}

fn step(election: &mut Election, from: usize, epoch: u64, sent: u64, body: Body, now: u64) -> Vec<Action> {
    let mut actions = Vec::new();
    let message = Message { epoch, sent, body };
    election.step(Event::Message(id(from), message), now, &mut actions);
    actions
}

const PING: Body = Body::Ping { minority: false };

fn candidate(n: usize) -> Body {
    Body::Vote {
        target: id(n),
        known: 3,
    }
}

#[test]
fn a_vote_is_persisted_before_it_is_told_and_given_once_in_an_epoch() {
    let mut voter = machine(Durable::default());
    let now = 1 + PROMISE;
    assert_eq!(step(&mut voter, 1, 1, 7, candidate(1), now - 1), []);
    let actions = step(&mut voter, 1, 1, 7, candidate(1), now);
    let durable = Durable {
        epoch: 1,
        vote: Some(id(1)),
        known: 3,
    };
    let answer = Message {
        epoch: 1,
        sent: 7,
        body: candidate(1),
    };
    assert_eq!(actions, [Action::Persist(durable), Action::Send(id(1), answer)]);
    assert_eq!(step(&mut voter, 2, 1, 8, candidate(2), now), []);
    // The vote is repeated, because the reply may have been lost or the disk may have been full.
    let repeated = step(&mut voter, 1, 1, 7, candidate(1), now);
    assert_eq!(repeated, actions);
    let mut restarted = machine(durable);
    assert_eq!(step(&mut restarted, 2, 1, 8, candidate(2), now), []);
    assert_eq!(step(&mut restarted, 2, 2, 9, candidate(2), now).len(), 2);
}

#[test]
fn repeated_pings_do_not_keep_a_dead_leader_alive() {
    let mut follower = machine(Durable::default());
    let mut now = 10;
    assert_eq!(step(&mut follower, 1, 5, 77, PING, now).len(), 1);
    assert_eq!(step(&mut follower, 1, 5, 78, PING, now).len(), 1);
    while follower.status().is_stable {
        now += HEARTBEAT;
        for sent in [77, 78] {
            assert_eq!(step(&mut follower, 1, 5, sent, PING, now), []);
        }
        follower.step(Event::Timer, now, &mut Vec::new());
    }
    assert!(now <= 10 + PATIENCE.1 + HEARTBEAT, "{now}");
}

#[test]
fn a_follower_answers_what_it_should() {
    let mut follower = machine(Durable::default());
    step(&mut follower, 1, 5, 100, PING, 10);
    let pong = |epoch, sent| {
        let body = Body::Pong;
        Message { epoch, sent, body }
    };
    // A leader from an older epoch receives the newer epoch in the reply.
    assert_eq!(
        step(&mut follower, 2, 4, 9, PING, 11),
        [Action::Send(id(2), pong(5, 9))]
    );
    assert_eq!(follower.status().leader, Some(id(1)));
    // While the leader is up, no other node gets a vote and the epoch does not change.
    let refusal = Body::PreVoteReply {
        granted: false,
        known: 3,
    };
    let actions = step(&mut follower, 2, 6, 9, Body::PreVote { known: 3 }, 12);
    let message = Message {
        epoch: 5,
        sent: 9,
        body: refusal,
    };
    assert_eq!(actions, [Action::Send(id(2), message)]);
    assert_eq!(step(&mut follower, 2, 6, 9, candidate(2), 13), []);
    // A follower ignores pongs and the pings of a minority leader.
    assert_eq!(step(&mut follower, 2, 9, 9, Body::Pong, 14), []);
    assert_eq!(
        step(&mut follower, 2, 9, 9, Body::Ping { minority: true }, 15),
        []
    );
    assert_eq!(follower.status().epoch, 5);
    assert_eq!(
        step(&mut follower, 2, 6, 9, PING, 16),
        [Action::Send(id(2), pong(6, 9))]
    );
    assert_eq!(follower.status().leader, Some(id(2)));
}

#[test]
fn a_leader_knows_within_seconds_who_answers() {
    let mut leader = machine(Durable::default());
    let mut now = leader.deadline();
    leader.step(Event::Timer, now, &mut Vec::new());
    let yes = Body::PreVoteReply {
        granted: true,
        known: 3,
    };
    step(&mut leader, 1, 1, now, yes, now);
    let vote = Body::Vote {
        target: id(0),
        known: 3,
    };
    step(&mut leader, 1, 1, now, vote, now);
    let elected = now;
    while now < elected + 5000 {
        // Only node 1 replies.
        assert!(matches!(leader.role, Role::Leader { minority: false, .. }));
        let last = leader.deadline() - HEARTBEAT;
        step(&mut leader, 1, 1, last, Body::Pong, now);
        now = leader.deadline();
        leader.step(Event::Timer, now, &mut Vec::new());
    }
    let [one, two] = leader.members() else {
        panic!("two others expected");
    };
    assert_eq!((one.answers, one.since), (true, elected));
    assert_eq!((two.answers, two.since), (false, elected + SILENT));
    // Node 2 comes back. A stale pong does not count, but a current pong does.
    step(&mut leader, 2, 1, 1, Body::Pong, now);
    assert!(!leader.members()[1].answers);
    let last = leader.deadline() - HEARTBEAT;
    step(&mut leader, 2, 1, last, Body::Pong, now + 1);
    assert_eq!(
        (leader.members()[1].answers, leader.members()[1].since),
        (true, now + 1)
    );
}

#[test]
fn a_machine_that_cannot_lead_lets_the_others_try_first() {
    let mut machine = machine(Durable::default());
    machine.set_able(false);
    step(&mut machine, 1, 1, 7, PING, 100);
    let mut actions = Vec::new();
    let mut now = 100 + PATIENCE.1;
    machine.step(Event::Timer, now, &mut actions);
    assert_eq!((machine.deadline(), &actions[..]), (100 + RESIGNED, &[][..]));
    // An ineligible node still votes for other nodes.
    assert_eq!(step(&mut machine, 2, 2, 8, candidate(2), now).len(), 2);
    while actions.is_empty() {
        now = machine.deadline();
        machine.step(Event::Peers(&[id(1), id(2)]), now, &mut Vec::new());
        machine.step(Event::Timer, now, &mut actions);
    }
    assert_eq!(now, 100 + RESIGNED, "nobody could");
    assert!(matches!(machine.role, Role::PreCandidate { .. }));
}
