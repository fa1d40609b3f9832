//! The leader election as a pure state machine that consumes events and produces actions.

use serde_derive::{Deserialize, Serialize};

use super::members::{majority, Members};
use super::message::{Body, Message};
use super::role::{Heard, Role};
use super::timing::{
    ALONE, ATTEMPT, HEARTBEAT, LATER_ATTEMPT, MINORITY, PATIENCE, PEERS_VALID, PROMISE, QUICK_ATTEMPTS,
    RESIGNED, STEP_DOWN,
};
use crate::cluster::{MachineId, Random};

/// The operator's leader election settings for this node.
#[derive(Debug, Clone, Copy)]
pub struct Settings {
    /// The machine ID of this node.
    pub id: MachineId,
    /// Whether a partition without a quorum may elect a leader (`--allow-minority-cluster`).
    pub allow_minority: bool,
    /// Whether to become the leader without a vote as soon as the peers are known (`--debug-force-leader`).
    pub force_leader: bool,
}

/// The election state that must survive a restart, so that a node cannot vote twice in one epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct Durable {
    /// The last epoch in which this node voted, or 0 if it has never voted.
    pub epoch: u64,
    /// The node that received the vote in `epoch`.
    pub vote: Option<MachineId>,
    /// The last known cluster size, including this node. It prevents a node that boots during a network
    /// partition from acting as a cluster of one.
    pub known: u32,
}

/// An input of the leader election state machine.
#[derive(Debug, Clone, Copy)]
pub enum Event<'a> {
    /// A timer tick. It must be sent once `LeaderElection::deadline` is reached, and is ignored before that.
    Timer,
    /// A peer list has arrived from cantal. It may be unchanged.
    Peers(&'a [MachineId]),
    /// A message has arrived from another node.
    Message(MachineId, Message),
    /// There is a new schedule, which the leader announces with an immediate ping.
    Announce,
    /// This node cannot perform the leader's duties. It steps down if another node is up.
    Resign,
}

/// A side effect that the election state machine requests. The caller must perform the actions in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Write the state to disk and fsync it. If that fails, the following actions must be skipped.
    Persist(Durable),
    /// Send the message to one node.
    Send(MachineId, Message),
    /// Send the message to every known peer.
    Broadcast(Message),
}

/// The leader election state machine of one node.
#[derive(Debug, Clone)]
pub struct Election {
    pub(super) settings: Settings,
    pub(super) random: Random,
    pub(super) members: Members,
    pub(super) durable: Durable,
    pub(super) epoch: u64,
    pub(super) role: Role,
    pub(super) deadline: u64,
    /// The time until which this node votes only for its current leader.
    pub(super) promise: u64,
    pub(super) heard: Option<Heard>,
    /// The last time at which this node was the leader or received a leader's ping.
    pub(super) stable: Option<u64>,
    /// The previous leader, if it has timed out.
    pub(super) lost: Option<MachineId>,
    /// The number of election attempts since there was last a leader.
    pub(super) attempts: u32,
    pub(super) started: u64,
    /// Whether this node can perform the leader's duties.
    pub(super) able: bool,
}

impl Election {
    /// Creates the state machine for a node that has just started. `durable` is the last persisted state, or
    /// the default.
    pub fn new(settings: Settings, durable: Durable, mut random: Random, now: u64) -> Election {
        Election {
            settings,
            members: Members::new(durable.known, now),
            durable,
            epoch: durable.epoch,
            role: Role::Waiting,
            deadline: now + random.between(PATIENCE.0, PATIENCE.1),
            promise: now + PROMISE,
            heard: None,
            stable: None,
            lost: None,
            attempts: 0,
            started: now,
            able: true,
            random,
        }
    }

    /// Processes `event` and appends the resulting actions to `actions`.
    pub fn step(&mut self, event: Event<'_>, now: u64, actions: &mut Vec<Action>) {
        match event {
            Event::Timer if now >= self.deadline => self.timer(now, actions),
            Event::Timer => {}
            Event::Peers(ids) => self.peers(ids, now, actions),
            Event::Message(from, _) if from == self.settings.id => {}
            Event::Message(from, message) => self.message(from, message, now, actions),
            Event::Announce => self.ping(now, actions),
            Event::Resign => self.resign(now),
        }
    }

    /// Sets whether this node can perform the leader's duties. An ineligible node only becomes a candidate
    /// after the other nodes have had time to elect a leader.
    pub fn set_able(&mut self, able: bool) {
        self.able = able;
    }

    /// Returns the monotonic time in milliseconds at which the next `ElectionEvent::Timer` is due.
    pub fn deadline(&self) -> u64 {
        self.deadline
    }

    fn peers(&mut self, ids: &[MachineId], now: u64, actions: &mut Vec<Action>) {
        self.members.replace(ids, self.settings.id, now);
        if self.durable.known != self.members.known() {
            self.durable.known = self.members.known();
            actions.push(Action::Persist(self.durable));
        }
    }

    fn timer(&mut self, now: u64, actions: &mut Vec<Action>) {
        if now >= self.deadline + HEARTBEAT {
            // This process was suspended, or its clock jumped. The lack of packets during that time does not
            // mean that the peers are down.
            self.members.forgive(now);
        }
        if !self.members.heard_within(PEERS_VALID, now) {
            return self.wait(now);
        }
        match &self.role {
            Role::Leader { elected, .. } => return self.lead_on(*elected, now, actions),
            Role::Follower { leader, .. } => self.lost = Some(*leader),
            Role::PreCandidate { refused: false, .. } if self.may_lead_minority(now) => {
                return self.lead_minority(now, actions)
            }
            Role::Waiting if self.settings.force_leader => return self.lead_minority(now, actions),
            Role::Waiting if self.members.known() == 1 && now < self.started + ALONE => {
                self.deadline = self.started + ALONE;
                return;
            }
            _ => {}
        }
        let later = self.stable.unwrap_or(self.started) + RESIGNED;
        if !self.able && self.members.known() > 1 && now < later {
            self.role = Role::Waiting;
            self.deadline = later;
            return;
        }
        self.ask(now, actions);
    }

    fn may_lead_minority(&self, now: u64) -> bool {
        self.settings.allow_minority && now >= self.stable.unwrap_or(self.started) + MINORITY
    }

    /// Enters the waiting role, without a leader, and sets a randomized election timeout.
    fn wait(&mut self, now: u64) {
        self.role = Role::Waiting;
        self.deadline = now + self.random.between(PATIENCE.0, PATIENCE.1);
    }

    fn resign(&mut self, now: u64) {
        if matches!(self.role, Role::Leader { .. }) && self.members.reachable() > 1 {
            self.role = Role::Waiting;
            self.deadline = now + RESIGNED;
        }
    }

    fn attempt(&mut self) -> u64 {
        self.attempts = self.attempts.saturating_add(1);
        let (low, high) = match self.attempts {
            0..=QUICK_ATTEMPTS => ATTEMPT,
            _ => LATER_ATTEMPT,
        };
        self.random.between(low, high)
    }

    /// Starts a pre-vote to find out whether this node could win the next epoch. An isolated node never gets
    /// past this stage.
    fn ask(&mut self, now: u64, actions: &mut Vec<Action>) {
        let known = self.members.known();
        self.role = Role::PreCandidate {
            asked: now,
            votes: vec![self.settings.id],
            known,
            refused: false,
        };
        self.deadline = now + self.attempt();
        if majority(known) == 1 {
            return self.stand(now, actions);
        }
        actions.push(Action::Broadcast(Message {
            epoch: self.epoch + 1,
            sent: now,
            body: Body::PreVote { known },
        }));
    }

    /// Opens a new epoch, votes for this node and requests the votes of the peers.
    fn stand(&mut self, now: u64, actions: &mut Vec<Action>) {
        let known = self.members.known();
        self.vote(self.epoch + 1, self.settings.id, actions);
        self.role = Role::Candidate {
            votes: vec![self.settings.id],
            known,
        };
        if majority(known) == 1 {
            return self.lead(true, |_| true, now, actions);
        }
        actions.push(Action::Broadcast(Message {
            epoch: self.epoch,
            sent: now,
            body: Body::Vote {
                target: self.settings.id,
                known,
            },
        }));
    }

    fn vote(&mut self, epoch: u64, target: MachineId, actions: &mut Vec<Action>) {
        self.epoch = epoch;
        (self.durable.epoch, self.durable.vote) = (epoch, Some(target));
        // Persist a repeated vote too, because the first write may have failed on a full disk.
        actions.push(Action::Persist(self.durable));
    }

    /// Becomes the leader of a minority partition in a new epoch. This lasts until a quorum responds or a
    /// leader with a quorum appears.
    fn lead_minority(&mut self, now: u64, actions: &mut Vec<Action>) {
        let alive = match &mut self.role {
            Role::PreCandidate { votes, .. } => std::mem::take(votes),
            _ => Vec::new(),
        };
        self.vote(self.epoch + 1, self.settings.id, actions);
        self.lead(false, |id| alive.contains(&id), now, actions);
    }

    fn lead(
        &mut self,
        elected: bool,
        alive: impl Fn(MachineId) -> bool,
        now: u64,
        actions: &mut Vec<Action>,
    ) {
        self.members.begin(alive, now);
        self.role = Role::Leader {
            elected,
            minority: !elected,
            since: now,
        };
        self.attempts = 0;
        self.beat(now, actions);
    }

    fn beat(&mut self, now: u64, actions: &mut Vec<Action>) {
        self.deadline = now + HEARTBEAT;
        self.stable = Some(now);
        self.ping(now, actions);
    }

    fn ping(&self, now: u64, actions: &mut Vec<Action>) {
        if let Role::Leader { minority, .. } = self.role {
            actions.push(Action::Broadcast(Message {
                epoch: self.epoch,
                sent: now,
                body: Body::Ping { minority },
            }));
        }
    }

    /// Checks the leader's quorum, then either sends the next heartbeat or steps down.
    fn lead_on(&mut self, elected: bool, now: u64, actions: &mut Vec<Action>) {
        self.members.expire(now);
        let answered = self.members.reached_within(STEP_DOWN, now) >= majority(self.members.known());
        let may_stay = self.settings.allow_minority || self.settings.force_leader;
        match (elected, answered) {
            (false, true) => return self.ask(now, actions),
            (true, false) if !may_stay => return self.wait(now),
            _ => {}
        }
        if let Role::Leader { minority, .. } = &mut self.role {
            *minority = !answered;
        }
        self.beat(now, actions);
    }

    fn message(&mut self, from: MachineId, message: Message, now: u64, actions: &mut Vec<Action>) {
        let Message { epoch, sent, body } = message;
        match body {
            Body::Ping { minority } => {
                let heard = Heard {
                    leader: from,
                    epoch,
                    sent,
                };
                self.heard_ping(heard, minority, now, actions);
            }
            Body::Pong => self.heard_pong(from, epoch, sent, now, actions),
            Body::PreVote { .. } => self.answer_pre_vote(from, epoch, sent, now, actions),
            Body::PreVoteReply { granted, known } => {
                self.count_pre_vote(from, (epoch, sent), granted.then_some(known), now, actions);
            }
            Body::Vote { target, .. } if target == from => self.answer_vote(from, epoch, sent, now, actions),
            Body::Vote { target, known } if target == self.settings.id => {
                self.count_vote(from, epoch, known, now, actions);
            }
            Body::Vote { .. } => {}
        }
    }

    fn heard_ping(&mut self, ping: Heard, minority: bool, now: u64, actions: &mut Vec<Action>) {
        let answer = |epoch| {
            let (sent, body) = (ping.sent, Body::Pong);
            Action::Send(ping.leader, Message { epoch, sent, body })
        };
        if ping.epoch < self.epoch {
            // The newer epoch in the reply forces the sender to be re-elected before this node follows it.
            return actions.push(answer(self.epoch));
        }
        let repeated = self
            .heard
            .is_some_and(|h| (h.leader, h.epoch) == (ping.leader, ping.epoch) && ping.sent <= h.sent);
        if repeated || !self.prefers(&ping, minority, now) {
            return;
        }
        self.heard = Some(ping);
        self.epoch = ping.epoch;
        self.role = Role::Follower {
            leader: ping.leader,
            minority,
        };
        self.deadline = now + self.random.between(PATIENCE.0, PATIENCE.1);
        if !minority {
            self.promise = now + PROMISE;
        }
        (self.stable, self.lost, self.attempts) = (Some(now), None, 0);
        actions.push(answer(self.epoch));
    }

    /// Returns whether to follow the sender of `ping` instead of the current leader.
    ///
    /// A leader with a quorum outranks a minority leader regardless of the epochs. After that, the newer
    /// epoch wins. If two separate clusters merge with equal epochs, the lower machine ID wins.
    fn prefers(&self, ping: &Heard, minority: bool, now: u64) -> bool {
        let (present, present_minority) = match self.role {
            Role::Leader { minority, .. } => (self.settings.id, minority),
            Role::Follower { leader, .. } if leader == ping.leader => return true,
            Role::Follower { leader, minority } => (leader, minority),
            _ => return !minority || now >= self.promise,
        };
        (!minority, ping.epoch, present) > (!present_minority, self.epoch, ping.leader)
    }

    fn heard_pong(&mut self, from: MachineId, epoch: u64, sent: u64, now: u64, actions: &mut Vec<Action>) {
        let Role::Leader { since, .. } = self.role else {
            return;
        };
        if !(since..=now).contains(&sent) || !self.members.contains(from) {
            return;
        }
        if epoch > self.epoch {
            self.epoch = epoch;
            self.ask(now, actions);
        } else if epoch == self.epoch {
            self.members.answered(from, sent, now);
            self.lost = self.lost.filter(|lost| *lost != from);
        }
    }

    /// Returns whether this node may vote for `candidate` in `epoch`.
    fn would_vote(&self, candidate: MachineId, epoch: u64, now: u64) -> bool {
        let vote = self.durable.vote.filter(|_| self.durable.epoch == epoch);
        let bound = match self.role {
            Role::Leader { minority, .. } => !minority,
            Role::Follower { leader, .. } if leader == candidate => false,
            _ => now < self.promise,
        };
        epoch >= self.epoch && !bound && vote.is_none_or(|target| target == candidate)
    }

    fn answer_pre_vote(
        &mut self,
        from: MachineId,
        epoch: u64,
        sent: u64,
        now: u64,
        actions: &mut Vec<Action>,
    ) {
        let granted = self.would_vote(from, epoch, now);
        let answer = Message {
            epoch: if granted { epoch } else { self.epoch },
            sent,
            body: Body::PreVoteReply {
                granted,
                known: self.members.known(),
            },
        };
        actions.push(Action::Send(from, answer));
    }

    /// Counts a pre-vote reply. If the pre-vote was granted, `granted` is the cluster size that the voter
    /// knows.
    fn count_pre_vote(
        &mut self,
        from: MachineId,
        (epoch, sent): (u64, u64),
        granted: Option<u32>,
        now: u64,
        actions: &mut Vec<Action>,
    ) {
        let next = self.epoch + 1;
        let Role::PreCandidate {
            asked,
            votes,
            known,
            refused,
        } = &mut self.role
        else {
            return;
        };
        if *asked != sent || !self.members.contains(from) {
            return;
        }
        match granted {
            Some(theirs) if epoch == next => {
                *known = theirs.max(*known);
                if !votes.contains(&from) {
                    votes.push(from);
                }
                if votes.len() as u32 >= majority(*known) {
                    self.stand(now, actions);
                }
            }
            Some(_) => {}
            None if epoch > self.epoch => self.epoch = epoch,
            None => *refused = true,
        }
    }

    fn answer_vote(&mut self, from: MachineId, epoch: u64, sent: u64, now: u64, actions: &mut Vec<Action>) {
        if !self.would_vote(from, epoch, now) {
            return;
        }
        self.vote(epoch, from, actions);
        self.role = Role::Waiting;
        self.deadline = now + self.attempt();
        let body = Body::Vote {
            target: from,
            known: self.members.known(),
        };
        actions.push(Action::Send(from, Message { epoch, sent, body }));
    }

    fn count_vote(&mut self, from: MachineId, epoch: u64, theirs: u32, now: u64, actions: &mut Vec<Action>) {
        let Role::Candidate { votes, known } = &mut self.role else {
            return;
        };
        if epoch != self.epoch || !self.members.contains(from) {
            return;
        }
        *known = theirs.max(*known);
        if !votes.contains(&from) {
            votes.push(from);
        }
        if votes.len() as u32 >= majority(*known) {
            let lost = self.lost;
            self.lead(true, |id| Some(id) != lost, now, actions);
        }
    }
}
