//! A model checker for the leader election. It visits every state that a small cluster can reach, and checks
//! that no epoch (election term) has two leaders that were both elected by a quorum.
//!
//! The network is the set of all messages ever sent. Any message may arrive at any time, never, or
//! repeatedly, which models loss, delay, reordering and duplication. Each node has its own clock, which only
//! advances when the node's timer fires, so clocks can drift arbitrarily. A node may crash between any two
//! actions, and it restarts from its persisted state.
//!
//! The model omits pre-votes, which can only prevent a node from becoming a candidate. Instead, a node
//! becomes a candidate whenever its timer fires. This covers every real behaviour and avoids most messages.
//! Pongs that only acknowledge the current leader are omitted too.
//!
//! Node states and messages are interned as integers, and the effect of an event on a node state is computed
//! only once. A cluster state is therefore a few integers, and millions of states can be visited in seconds.
//! `ModelCheckBounds` limits the epochs, timers and restarts.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::time::Duration;

use cluster::SeededRng;
use sys::time::MonotonicTime;

use super::super::role::ElectionRole;
use super::super::timing::MINORITY_LEADER_DELAY;
use super::super::{
    ElectionAction, ElectionEvent, ElectionMessage, ElectionMessageBody, ElectionSettings,
    LeaderElectionStateMachine, PersistedElectionVote,
};
use super::cluster::id;

const MAX_NODES: usize = 4;
const MAX_EPOCHS: usize = 6;
/// Size of the bit set of sent messages, in 64-bit words.
const MESSAGE_BITSET_WORDS: usize = 8;
/// The initial value of every node's clock.
const START_TIME: MonotonicTime = MonotonicTime::from_millis(1_000_000);

/// The limits of the state space that the model checker explores.
#[derive(Clone, Copy)]
struct ModelCheckBounds {
    nodes: usize,
    /// The highest epoch (election term) that the model checker explores.
    epochs: u64,
    /// The maximum number of times that each node's timer fires.
    timers: u8,
    /// The maximum number of restarts in the whole cluster.
    restarts: u8,
    /// Whether a network partition without a quorum may elect a leader. If so, each timer in the model
    /// advances the node's clock far enough for such a leader to be elected.
    minority: bool,
    fault: InjectedPersistenceFault,
}

/// A deliberate bug that the model checker must detect.
#[derive(Clone, Copy, PartialEq)]
enum InjectedPersistenceFault {
    None,
    /// Votes are never written to disk.
    SkipsWrite,
    /// Votes are written to disk only after the reply has been sent.
    WritesLate,
}

/// One node of the model, with its persisted state and its clock.
#[derive(Clone, Debug)]
struct ElectionModelNode {
    election: LeaderElectionStateMachine,
    disk: PersistedElectionVote,
    now: MonotonicTime,
    timers: u8,
}

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum ElectionModelEvent {
    Timer,
    Restart,
    Message(u16),
}

/// One possible outcome of an event on a node. The fields are the ID of the node's new state, the IDs of the
/// messages that it sent, and whether it crashed. An event has several outcomes if the node can crash while
/// handling it.
type ElectionModelTransition = (u32, Vec<u16>, bool);

#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct ElectionModelClusterState {
    nodes: [u32; MAX_NODES],
    sent: [u64; MESSAGE_BITSET_WORDS],
    /// For each epoch (election term), the node that a quorum elected as the leader, stored as the node's
    /// index plus 1. The value 0 means that the epoch has had no such leader.
    leaders: [u8; MAX_EPOCHS],
    restarts: u8,
}

struct ElectionModelChecker {
    bounds: ModelCheckBounds,
    nodes: Vec<ElectionModelNode>,
    numbers: HashMap<String, u32>,
    messages: Vec<(usize, usize, ElectionMessage)>,
    effects: HashMap<(u32, ElectionModelEvent), Vec<ElectionModelTransition>>,
}

/// The result of a model check. `Ok` holds the number of visited states. `Err` holds the number of an epoch
/// (election term) that has two leaders.
type ModelCheckResult = Result<usize, u64>;

fn search(bounds: ModelCheckBounds) -> ModelCheckResult {
    search_after(bounds, [None; MAX_NODES])
}

/// Explores all reachable cluster states, starting from a cluster that has already held one election. `votes`
/// holds the vote that each node cast in that election.
fn search_after(bounds: ModelCheckBounds, votes: [Option<usize>; MAX_NODES]) -> ModelCheckResult {
    let mut search = ElectionModelChecker {
        bounds,
        nodes: Vec::new(),
        numbers: HashMap::new(),
        messages: Vec::new(),
        effects: HashMap::new(),
    };
    let mut state = ElectionModelClusterState {
        nodes: [0; MAX_NODES],
        sent: [0; MESSAGE_BITSET_WORDS],
        leaders: [0; MAX_EPOCHS],
        restarts: 0,
    };
    for (n, vote) in votes.into_iter().enumerate().take(bounds.nodes) {
        let disk = PersistedElectionVote {
            epoch: u64::from(vote.is_some()),
            vote: vote.map(id),
            known: bounds.nodes as u32,
        };
        let mut node = search.start(n, disk, START_TIME);
        node.election.vote_locked_until = MonotonicTime::ZERO;
        state.nodes[n] = search.intern_node(node);
        // Votes that were sent in the previous election may still be in flight.
        if let (Some(target), Some(vote)) = (vote.filter(|to| *to != n), disk.vote) {
            let known = disk.known;
            let body = ElectionMessageBody::Vote {
                target: vote,
                cluster_size: known,
            };
            let late = search.intern_message(
                n,
                target,
                ElectionMessage {
                    epoch: 1,
                    sent: START_TIME,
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

impl ElectionModelChecker {
    fn start(&self, n: usize, disk: PersistedElectionVote, now: MonotonicTime) -> ElectionModelNode {
        let settings = ElectionSettings {
            id: id(n),
            allow_minority: self.bounds.minority,
            force_leader: false,
        };
        let mut election = LeaderElectionStateMachine::new(settings, disk, SeededRng::new(0), now);
        let all: Vec<_> = (0..self.bounds.nodes).map(id).collect();
        election.step(ElectionEvent::Peers(&all), now, &mut Vec::new());
        ElectionModelNode {
            election,
            disk,
            now,
            timers: 0,
        }
    }

    /// Returns the integer that represents the state of `node`, so that equal states share one integer.
    /// Fields that cannot affect votes are normalized first.
    fn intern_node(&mut self, mut node: ElectionModelNode) -> u32 {
        node.election.random = SeededRng::new(0);
        node.election.attempts = 1;
        node.election.lost_leader = None;
        let next = self.nodes.len() as u32;
        let number = *self.numbers.entry(format!("{node:?}")).or_insert(next);
        if number == next {
            self.nodes.push(node);
        }
        number
    }

    fn successors(
        &mut self,
        state: &ElectionModelClusterState,
    ) -> Result<Vec<ElectionModelClusterState>, u64> {
        let mut next = Vec::new();
        for n in 0..self.bounds.nodes {
            self.apply(state, n, ElectionModelEvent::Timer, &mut next)?;
            if state.restarts < self.bounds.restarts {
                self.apply(state, n, ElectionModelEvent::Restart, &mut next)?;
            }
        }
        for at in 0..self.messages.len() {
            if state.sent[at / 64] >> (at % 64) & 1 == 1 {
                let to = self.messages[at].1;
                self.apply(state, to, ElectionModelEvent::Message(at as u16), &mut next)?;
            }
        }
        Ok(next)
    }

    /// Appends to `next` all cluster states that can result when node `n` handles the event `cause`. If an
    /// epoch (election term) gets two leaders, fails with the number of that epoch.
    fn apply(
        &mut self,
        state: &ElectionModelClusterState,
        n: usize,
        cause: ElectionModelEvent,
        next: &mut Vec<ElectionModelClusterState>,
    ) -> Result<(), u64> {
        let key = (state.nodes[n], cause);
        if !self.effects.contains_key(&key) {
            let effects = self.effects(n, key.0, cause);
            self.effects.insert(key, effects);
        }
        for (node, sent, died) in &self.effects[&key] {
            let restarts = state.restarts + u8::from(*died);
            let after = &self.nodes[*node as usize].election;
            if restarts > self.bounds.restarts || after.epoch > self.bounds.epochs {
                continue;
            }
            let mut state = ElectionModelClusterState { restarts, ..*state };
            state.nodes[n] = *node;
            for at in sent {
                state.sent[usize::from(*at) / 64] |= 1 << (at % 64);
            }
            if let ElectionRole::Leader { elected: true, .. } = after.role {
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

    fn effects(&mut self, n: usize, number: u32, cause: ElectionModelEvent) -> Vec<ElectionModelTransition> {
        let mut node = self.nodes[number as usize].clone();
        let mut actions = Vec::new();
        match cause {
            ElectionModelEvent::Timer if node.timers == self.bounds.timers => return Vec::new(),
            ElectionModelEvent::Timer => {
                node.timers += 1;
                let late = if self.bounds.minority {
                    MINORITY_LEADER_DELAY
                } else {
                    Duration::ZERO
                };
                node.now = node.election.deadline().max(node.now + late);
                let all: Vec<_> = (0..self.bounds.nodes).map(id).collect();
                node.election
                    .step(ElectionEvent::Peers(&all), node.now, &mut Vec::new());
                node.election.step(ElectionEvent::Timer, node.now, &mut actions);
                if let ElectionRole::PreCandidate {
                    requested_at: asked, ..
                } = node.election.role
                {
                    let mut effects = self.perform(n, node.clone(), Vec::new());
                    let actions = self.grant_pre_votes(&mut node, asked);
                    effects.extend(self.perform(n, node, actions));
                    return effects;
                }
            }
            ElectionModelEvent::Restart => {
                let fresh = self.start(n, node.disk, node.now + Duration::from_millis(1));
                let timers = node.timers;
                return vec![(
                    self.intern_node(ElectionModelNode { timers, ..fresh }),
                    Vec::new(),
                    true,
                )];
            }
            ElectionModelEvent::Message(at) => {
                let (from, _, message) = self.messages[usize::from(at)];
                let event = ElectionEvent::Message(id(from), message);
                node.election.step(event, node.now, &mut actions);
            }
        }
        self.perform(n, node, actions)
    }

    /// Simulates that all peers answer the node's pre-vote (the non-binding poll before an election) with
    /// yes.
    fn grant_pre_votes(
        &self,
        node: &mut ElectionModelNode,
        requested_at: MonotonicTime,
    ) -> Vec<ElectionAction> {
        let mut actions = Vec::new();
        let yes = ElectionMessage {
            epoch: node.election.epoch + 1,
            sent: requested_at,
            body: ElectionMessageBody::PreVoteReply {
                granted: true,
                cluster_size: 0,
            },
        };
        for voter in (0..self.bounds.nodes).map(id) {
            node.election
                .step(ElectionEvent::Message(voter, yes), node.now, &mut actions);
        }
        actions
    }

    /// Performs the election `actions` of node `n` in order, and returns all possible outcomes. The node may
    /// crash after each action, and each such crash is a separate outcome.
    fn perform(
        &mut self,
        n: usize,
        mut node: ElectionModelNode,
        mut actions: Vec<ElectionAction>,
    ) -> Vec<ElectionModelTransition> {
        if self.bounds.fault == InjectedPersistenceFault::WritesLate {
            actions.sort_by_key(|action| matches!(action, ElectionAction::Persist(_)));
        }
        let writes = actions
            .iter()
            .any(|action| matches!(action, ElectionAction::Persist(_)));
        let mut effects = Vec::new();
        let mut sent = Vec::new();
        let leader = node.election.status().leader;
        for action in actions {
            match action {
                ElectionAction::Send(to, message)
                    if message.body == ElectionMessageBody::Pong && Some(to) == leader => {}
                ElectionAction::Persist(_) if self.bounds.fault == InjectedPersistenceFault::SkipsWrite => {}
                ElectionAction::Persist(durable) => node.disk = durable,
                ElectionAction::Send(to, message) => {
                    let to = (0..self.bounds.nodes).find(|n| id(*n) == to);
                    sent.extend(to.map(|to| self.intern_message(n, to, message)));
                }
                ElectionAction::Broadcast(message) => {
                    let others = (0..self.bounds.nodes).filter(|to| *to != n);
                    sent.extend(others.map(|to| self.intern_message(n, to, message)));
                }
            }
            if writes {
                let fresh = self.start(n, node.disk, node.now + Duration::from_millis(1));
                let timers = node.timers;
                effects.push((
                    self.intern_node(ElectionModelNode { timers, ..fresh }),
                    sent.clone(),
                    true,
                ));
            }
        }
        effects.push((self.intern_node(node), sent, false));
        effects
    }

    fn intern_message(&mut self, from: usize, to: usize, intern_message: ElectionMessage) -> u16 {
        let new = (from, to, intern_message);
        let at = self.messages.iter().position(|m| *m == new).unwrap_or_else(|| {
            self.messages.push(new);
            self.messages.len() - 1
        });
        assert!(at < MESSAGE_BITSET_WORDS * 64, "more messages than expected");
        at as u16
    }
}

const SMALL: ModelCheckBounds = ModelCheckBounds {
    nodes: 3,
    epochs: 1,
    timers: 2,
    restarts: 1,
    minority: false,
    fault: InjectedPersistenceFault::None,
};

#[test]
fn no_epoch_has_two_leaders() {
    let states = search(SMALL).unwrap();
    assert!(states > 100_000, "only {states} states");
}

/// Checks that an epoch (election term) has at most one leader, whatever the votes in the previous epoch
/// were. This is the induction step that extends the result for one epoch to all epochs.
#[test]
fn no_epoch_has_two_leaders_after_any_previous_epoch() {
    let (a, b, c) = (Some(0), Some(1), Some(2));
    let second = |timers, fault| ModelCheckBounds {
        epochs: 2,
        timers,
        fault,
        ..SMALL
    };
    for votes in [[a, a, a, None], [a, b, c, None]] {
        let states = search_after(second(2, InjectedPersistenceFault::None), votes).unwrap();
        assert!(states > 100_000, "{votes:?}: only {states} states");
        assert_eq!(
            search_after(second(2, InjectedPersistenceFault::SkipsWrite), votes),
            Err(2)
        );
    }
    for votes in [[a, a, None, None], [a, b, None, None]] {
        let states = search_after(second(1, InjectedPersistenceFault::None), votes).unwrap();
        assert!(states > 5000, "{votes:?}: only {states} states");
    }
}

#[test]
fn detects_votes_that_are_not_persisted() {
    let fault = InjectedPersistenceFault::SkipsWrite;
    assert_eq!(search(ModelCheckBounds { fault, ..SMALL }), Err(1));
}

#[test]
fn detects_votes_that_are_persisted_too_late() {
    let fault = InjectedPersistenceFault::WritesLate;
    assert_eq!(search(ModelCheckBounds { fault, ..SMALL }), Err(1));
}

/// Takes about 30 s in a release build. Run it with `cargo test --release larger -- --ignored --nocapture`.
#[test]
#[ignore = "takes half a minute in a release build"]
fn no_epoch_has_two_leaders_with_larger_bounds() {
    let minority = ModelCheckBounds {
        minority: true,
        ..SMALL
    };
    let restarts = ModelCheckBounds { restarts: 3, ..SMALL };
    let four = ModelCheckBounds {
        nodes: 4,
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
    let second = ModelCheckBounds {
        epochs: 2,
        timers: 1,
        ..SMALL
    };
    let states = search_after(second, [Some(0), None, None, None]).unwrap();
    println!("a second epoch after one vote: {states} states");
}
