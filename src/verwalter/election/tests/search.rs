//! A model checker that visits every state a small cluster can reach, and looks for two quorum leaders in one
//! epoch.
//!
//! The network is the set of all messages ever sent. Any message may arrive at any time, never, or
//! repeatedly, which models loss, delay, reordering and duplication. Each node has its own clock, which only
//! advances when the node's timer fires, so clocks can drift arbitrarily. A node may crash between any two
//! actions, and it restarts from its persisted state.
//!
//! A pre-vote can only prevent a node from becoming a candidate. The model lets a node become a candidate
//! whenever its timer fires, which over-approximates the real behaviour and avoids most messages. Pongs that
//! only acknowledge the current leader are omitted too.
//!
//! Node states and messages are interned as integers, and the effect of an event on a node state is computed
//! only once. A cluster state is therefore a few integers, and millions of states can be visited in seconds.
//! `ModelCheckBounds` limits the epochs, timers and restarts.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};

use super::super::role::Role;
use super::super::timing::MINORITY;
use super::super::{Action, Body, Durable, Election, Event, Message, Settings};
use super::cluster::id;
use crate::cluster::Random;

const MOST: usize = 4;
const EPOCHS: usize = 6;
/// Size of the bit set of sent messages, in 64-bit words.
const WORDS: usize = 8;
/// The initial value of every node's clock.
const START: u64 = 1_000_000;

/// The limits of the state space that the model checker explores.
#[derive(Clone, Copy)]
struct Bounds {
    machines: usize,
    /// The last epoch that is explored.
    epochs: u64,
    /// The maximum number of times that each node's timer fires.
    timers: u8,
    /// The maximum number of restarts in the whole cluster.
    restarts: u8,
    /// Whether minority leaders are allowed. Timers then fire late enough for such leaders to appear.
    minority: bool,
    fault: Fault,
}

/// A deliberate bug that the model checker must detect.
#[derive(Clone, Copy, PartialEq)]
enum Fault {
    None,
    /// Votes are never written to disk.
    Forgets,
    /// Votes are written to disk only after the reply has been sent.
    WritesLate,
}

/// One node of the model, with its persisted state and its clock.
#[derive(Clone, Debug)]
struct Machine {
    election: Election,
    disk: Durable,
    now: u64,
    timers: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Cause {
    Timer,
    Restart,
    Message(u16),
}

/// One possible outcome of an event: the node's new state, the messages it sent, and whether it crashed. An
/// event has several outcomes if the node can crash while handling it.
type Effect = (u32, Vec<u16>, bool);

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct State {
    machines: [u32; MOST],
    sent: [u64; WORDS],
    /// The quorum leader of each epoch, as the node index plus 1. 0 means that the epoch has had no such
    /// leader.
    leaders: [u8; EPOCHS],
    restarts: u8,
}

struct Search {
    bounds: Bounds,
    machines: Vec<Machine>,
    numbers: HashMap<String, u32>,
    messages: Vec<(usize, usize, Message)>,
    effects: HashMap<(u32, Cause), Vec<Effect>>,
}

/// The number of visited states, or as the error an epoch that has two leaders.
type Outcome = Result<usize, u64>;

fn search(bounds: Bounds) -> Outcome {
    search_after(bounds, [None; MOST])
}

/// Like `search`, but starts after an earlier epoch in which the nodes cast `votes`.
fn search_after(bounds: Bounds, votes: [Option<usize>; MOST]) -> Outcome {
    let mut search = Search {
        bounds,
        machines: Vec::new(),
        numbers: HashMap::new(),
        messages: Vec::new(),
        effects: HashMap::new(),
    };
    let mut state = State {
        machines: [0; MOST],
        sent: [0; WORDS],
        leaders: [0; EPOCHS],
        restarts: 0,
    };
    for (n, vote) in votes.into_iter().enumerate().take(bounds.machines) {
        let disk = Durable {
            epoch: u64::from(vote.is_some()),
            vote: vote.map(id),
            known: bounds.machines as u32,
        };
        let mut machine = search.start(n, disk, START);
        machine.election.promise = 0;
        state.machines[n] = search.number(machine);
        // Replies from the earlier epoch may still be in flight.
        if let (Some(target), Some(vote)) = (vote.filter(|to| *to != n), disk.vote) {
            let known = disk.known;
            let body = Body::Vote { target: vote, known };
            let late = search.message(
                n,
                target,
                Message {
                    epoch: 1,
                    sent: START,
                    body,
                },
            );
            state.sent[usize::from(late) / 64] |= 1 << (late % 64);
        }
    }
    let hasher = RandomState::new();
    let mut seen = HashSet::from([hasher.hash_one(state)]);
    let mut open = vec![state];
    while let Some(state) = open.pop() {
        for next in search.successors(&state)? {
            if seen.insert(hasher.hash_one(next)) {
                open.push(next);
            }
        }
    }
    Ok(seen.len())
}

impl Search {
    fn start(&self, n: usize, disk: Durable, now: u64) -> Machine {
        let settings = Settings {
            id: id(n),
            allow_minority: self.bounds.minority,
            force_leader: false,
        };
        let mut election = Election::new(settings, disk, Random::new(0), now);
        let all: Vec<_> = (0..self.bounds.machines).map(id).collect();
        election.step(Event::Peers(&all), now, &mut Vec::new());
        Machine {
            election,
            disk,
            now,
            timers: 0,
        }
    }

    /// Returns the index of a node state. Fields that cannot affect votes are normalized first.
    fn number(&mut self, mut machine: Machine) -> u32 {
        machine.election.random = Random::new(0);
        machine.election.attempts = 1;
        machine.election.lost = None;
        let next = self.machines.len() as u32;
        let number = *self.numbers.entry(format!("{machine:?}")).or_insert(next);
        if number == next {
            self.machines.push(machine);
        }
        number
    }

    fn successors(&mut self, state: &State) -> Result<Vec<State>, u64> {
        let mut next = Vec::new();
        for n in 0..self.bounds.machines {
            self.apply(state, n, Cause::Timer, &mut next)?;
            if state.restarts < self.bounds.restarts {
                self.apply(state, n, Cause::Restart, &mut next)?;
            }
        }
        for at in 0..self.messages.len() {
            if state.sent[at / 64] >> (at % 64) & 1 == 1 {
                let to = self.messages[at].1;
                self.apply(state, to, Cause::Message(at as u16), &mut next)?;
            }
        }
        Ok(next)
    }

    /// Appends to `next` all states that can result from `cause` on node `n`. Fails with the epoch number if
    /// an epoch gets two leaders.
    fn apply(&mut self, state: &State, n: usize, cause: Cause, next: &mut Vec<State>) -> Result<(), u64> {
        let key = (state.machines[n], cause);
        if !self.effects.contains_key(&key) {
            let effects = self.effects(n, key.0, cause);
            self.effects.insert(key, effects);
        }
        for (machine, sent, died) in &self.effects[&key] {
            let restarts = state.restarts + u8::from(*died);
            let after = &self.machines[*machine as usize].election;
            if restarts > self.bounds.restarts || after.epoch > self.bounds.epochs {
                continue;
            }
            let mut state = State { restarts, ..*state };
            state.machines[n] = *machine;
            for at in sent {
                state.sent[usize::from(*at) / 64] |= 1 << (at % 64);
            }
            if let Role::Leader { elected: true, .. } = after.role {
                let leader = &mut state.leaders[after.epoch as usize];
                if *leader != 0 && *leader != n as u8 + 1 {
                    return Err(after.epoch);
                }
                *leader = n as u8 + 1;
            }
            next.push(state);
        }
        Ok(())
    }

    fn effects(&mut self, n: usize, number: u32, cause: Cause) -> Vec<Effect> {
        let mut machine = self.machines[number as usize].clone();
        let mut actions = Vec::new();
        match cause {
            Cause::Timer if machine.timers == self.bounds.timers => return Vec::new(),
            Cause::Timer => {
                machine.timers += 1;
                let late = if self.bounds.minority { MINORITY } else { 0 };
                machine.now = machine.election.deadline().max(machine.now + late);
                let all: Vec<_> = (0..self.bounds.machines).map(id).collect();
                machine
                    .election
                    .step(Event::Peers(&all), machine.now, &mut Vec::new());
                machine.election.step(Event::Timer, machine.now, &mut actions);
                if let Role::PreCandidate { asked, .. } = machine.election.role {
                    let mut effects = self.perform(n, machine.clone(), Vec::new());
                    let actions = self.promote(&mut machine, asked);
                    effects.extend(self.perform(n, machine, actions));
                    return effects;
                }
            }
            Cause::Restart => {
                let fresh = self.start(n, machine.disk, machine.now + 1);
                let timers = machine.timers;
                return vec![(self.number(Machine { timers, ..fresh }), Vec::new(), true)];
            }
            Cause::Message(at) => {
                let (from, _, message) = self.messages[usize::from(at)];
                let event = Event::Message(id(from), message);
                machine.election.step(event, machine.now, &mut actions);
            }
        }
        self.perform(n, machine, actions)
    }

    /// Simulates that all peers grant the node's pre-vote.
    fn promote(&self, machine: &mut Machine, asked: u64) -> Vec<Action> {
        let mut actions = Vec::new();
        let yes = Message {
            epoch: machine.election.epoch + 1,
            sent: asked,
            body: Body::PreVoteReply {
                granted: true,
                known: 0,
            },
        };
        for voter in (0..self.bounds.machines).map(id) {
            machine
                .election
                .step(Event::Message(voter, yes), machine.now, &mut actions);
        }
        actions
    }

    /// Performs `actions` in order. The node may crash after each action.
    fn perform(&mut self, n: usize, mut machine: Machine, mut actions: Vec<Action>) -> Vec<Effect> {
        if self.bounds.fault == Fault::WritesLate {
            actions.sort_by_key(|action| matches!(action, Action::Persist(_)));
        }
        let writes = actions.iter().any(|action| matches!(action, Action::Persist(_)));
        let mut effects = Vec::new();
        let mut sent = Vec::new();
        let leader = machine.election.status().leader;
        for action in actions {
            match action {
                Action::Send(to, message) if message.body == Body::Pong && Some(to) == leader => {}
                Action::Persist(_) if self.bounds.fault == Fault::Forgets => {}
                Action::Persist(durable) => machine.disk = durable,
                Action::Send(to, message) => {
                    let to = (0..self.bounds.machines).find(|n| id(*n) == to);
                    sent.extend(to.map(|to| self.message(n, to, message)));
                }
                Action::Broadcast(message) => {
                    let others = (0..self.bounds.machines).filter(|to| *to != n);
                    sent.extend(others.map(|to| self.message(n, to, message)));
                }
            }
            if writes {
                let fresh = self.start(n, machine.disk, machine.now + 1);
                let timers = machine.timers;
                effects.push((self.number(Machine { timers, ..fresh }), sent.clone(), true));
            }
        }
        effects.push((self.number(machine), sent, false));
        effects
    }

    fn message(&mut self, from: usize, to: usize, message: Message) -> u16 {
        let new = (from, to, message);
        let at = self.messages.iter().position(|m| *m == new).unwrap_or_else(|| {
            self.messages.push(new);
            self.messages.len() - 1
        });
        assert!(at < WORDS * 64, "more messages than expected");
        at as u16
    }
}

const SMALL: Bounds = Bounds {
    machines: 3,
    epochs: 1,
    timers: 2,
    restarts: 1,
    minority: false,
    fault: Fault::None,
};

#[test]
fn no_epoch_has_two_leaders() {
    let states = search(SMALL).unwrap();
    assert!(states > 100_000, "only {states} states");
}

/// The induction step: if the invariant holds for one epoch, it also holds for the next epoch.
#[test]
fn no_epoch_has_two_leaders_whatever_the_one_before_has_left() {
    let (a, b, c) = (Some(0), Some(1), Some(2));
    let second = |timers, fault| Bounds {
        epochs: 2,
        timers,
        fault,
        ..SMALL
    };
    for votes in [[a, a, a, None], [a, b, c, None]] {
        let states = search_after(second(2, Fault::None), votes).unwrap();
        assert!(states > 100_000, "{votes:?}: only {states} states");
        assert_eq!(search_after(second(2, Fault::Forgets), votes), Err(2));
    }
    for votes in [[a, a, None, None], [a, b, None, None]] {
        let states = search_after(second(1, Fault::None), votes).unwrap();
        assert!(states > 5000, "{votes:?}: only {states} states");
    }
}

#[test]
fn the_search_finds_votes_that_are_not_persisted() {
    let fault = Fault::Forgets;
    assert_eq!(search(Bounds { fault, ..SMALL }), Err(1));
}

#[test]
fn the_search_finds_votes_that_are_persisted_too_late() {
    let fault = Fault::WritesLate;
    assert_eq!(search(Bounds { fault, ..SMALL }), Err(1));
}

/// Takes about 30 s in a release build. Run it with `cargo test --release larger -- --ignored --nocapture`.
#[test]
#[ignore = "takes half a minute in a release build"]
fn no_epoch_of_larger_bounds_has_two_leaders() {
    let minority = Bounds {
        minority: true,
        ..SMALL
    };
    let restarts = Bounds { restarts: 3, ..SMALL };
    let four = Bounds {
        machines: 4,
        timers: 1,
        ..SMALL
    };
    let all = [
        ("minority leaders", minority),
        ("three restarts", restarts),
        ("four machines, one timer each", four),
    ];
    for (name, bounds) in all {
        println!("{name}: {} states", search(bounds).unwrap());
    }
    let second = Bounds {
        epochs: 2,
        timers: 1,
        ..SMALL
    };
    let states = search_after(second, [Some(0), None, None, None]).unwrap();
    println!("a second epoch after one vote: {states} states");
}
