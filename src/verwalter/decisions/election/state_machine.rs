//! The leader election as a pure state machine that consumes events and produces actions.

use std::time::Duration;

use cluster::{MachineId, SeededRng};
use serde_derive::{Deserialize, Serialize};
use sys::time::MonotonicTime;

use super::members::{ElectionMembership, majority};
use super::message::{ElectionMessage, ElectionMessageBody};
use super::role::{ElectionRole, LastAcceptedPing};
use super::timing::{
    ATTEMPT_TIMEOUT_RANGE, ELECTION_TIMEOUT_RANGE, HEARTBEAT_INTERVAL, MAX_FAST_ATTEMPTS,
    MINORITY_LEADER_DELAY, PEER_LIST_MAX_AGE, RESIGN_BACKOFF, SINGLE_NODE_DELAY, SLOW_ATTEMPT_TIMEOUT_RANGE,
    STEP_DOWN_TIMEOUT, VOTE_LOCK, random_duration,
};

/// The operator's leader election settings for this node.
#[derive(Debug, Clone, Copy)]
pub struct ElectionSettings {
    /// The machine ID of this node.
    pub id: MachineId,
    /// Whether a partition without a quorum may elect a leader (`--allow-minority-cluster`).
    pub allow_minority: bool,
    /// Whether to become the leader without a vote as soon as the peers are known (`--debug-force-leader`).
    pub force_leader: bool,
}

/// The election state that must survive a restart, so that a node cannot vote twice in one epoch (election
/// term).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
pub struct PersistedElectionVote {
    /// The last epoch (election term) in which this node voted, or 0 if it has never voted.
    pub epoch: u64,
    /// The node that received the vote in `epoch`.
    pub vote: Option<MachineId>,
    /// The last known cluster size, including this node. If this node boots during a network partition, the
    /// saved size prevents it from acting as a single-node cluster.
    pub known: u32,
}

/// An input of the leader election state machine.
#[derive(Debug, Clone, Copy)]
pub enum ElectionEvent<'a> {
    /// A timer tick. It must be sent once `LeaderElectionStateMachine::deadline` is reached, and is ignored before that.
    Timer,
    /// A peer list has arrived from cantal. It may be unchanged.
    Peers(&'a [MachineId]),
    /// A message has arrived from another node.
    Message(MachineId, ElectionMessage),
    /// There is a new schedule, which the leader announces with an immediate ping.
    Announce,
    /// The status of this node has changed, which a follower reports by repeating its last pong.
    Report,
    /// This node cannot perform the leader's duties, such as running the scheduler. If it is the leader and
    /// another node is up, it steps down.
    Resign,
}

/// A side effect that the election state machine requests. The caller must perform the actions in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ElectionAction {
    /// Write the state to disk and fsync it. If that fails, the following actions must be skipped.
    Persist(PersistedElectionVote),
    /// Send the message to one node.
    Send(MachineId, ElectionMessage),
    /// Send the message to every known peer.
    Broadcast(ElectionMessage),
}

/// The leader election state machine of one node.
#[derive(Debug, Clone)]
pub struct LeaderElectionStateMachine {
    pub(super) settings: ElectionSettings,
    pub(super) random: SeededRng,
    pub(super) members: ElectionMembership,
    pub(super) durable: PersistedElectionVote,
    pub(super) epoch: u64,
    pub(super) role: ElectionRole,
    pub(super) deadline: MonotonicTime,
    /// The time until which this node votes only for its current leader.
    pub(super) vote_locked_until: MonotonicTime,
    pub(super) last_ping: Option<LastAcceptedPing>,
    /// The last time at which this node was the leader or received a leader's ping.
    pub(super) last_stable_at: Option<MonotonicTime>,
    /// The previous leader, if it has timed out.
    pub(super) lost_leader: Option<MachineId>,
    /// The number of election attempts that this node has made since the cluster last had a leader.
    pub(super) attempts: u32,
    pub(super) started_at: MonotonicTime,
    /// Whether this node could perform the leader's duties, such as running the scheduler.
    pub(super) eligible: bool,
}

impl LeaderElectionStateMachine {
    /// Creates the state machine for a node that has just started. `durable` is the last persisted state, or
    /// the default.
    pub fn new(
        settings: ElectionSettings,
        durable: PersistedElectionVote,
        mut random: SeededRng,
        now: MonotonicTime,
    ) -> LeaderElectionStateMachine {
        LeaderElectionStateMachine {
            settings,
            members: ElectionMembership::new(durable.known, now),
            durable,
            epoch: durable.epoch,
            role: ElectionRole::Waiting,
            deadline: now + random_duration(&mut random, ELECTION_TIMEOUT_RANGE),
            vote_locked_until: now + VOTE_LOCK,
            last_ping: None,
            last_stable_at: None,
            lost_leader: None,
            attempts: 0,
            started_at: now,
            eligible: true,
            random,
        }
    }

    /// Processes `event` and appends the resulting actions to `actions`.
    pub fn step(&mut self, event: ElectionEvent<'_>, now: MonotonicTime, actions: &mut Vec<ElectionAction>) {
        match event {
            ElectionEvent::Timer if now >= self.deadline => self.on_timer(now, actions),
            ElectionEvent::Timer => {}
            ElectionEvent::Peers(ids) => self.on_peers(ids, now, actions),
            ElectionEvent::Message(from, _) if from == self.settings.id => {}
            ElectionEvent::Message(from, message) => self.on_message(from, message, now, actions),
            ElectionEvent::Announce => self.ping(now, actions),
            ElectionEvent::Report => self.repeat_pong(actions),
            ElectionEvent::Resign => self.resign(now),
        }
    }

    /// Sets whether this node can perform the leader's duties. An ineligible node only becomes a candidate
    /// after the other nodes have had time to elect a leader.
    pub fn set_eligible(&mut self, eligible: bool) {
        self.eligible = eligible;
    }

    /// Records that the cluster has at most `size` nodes, whatever its size was before the daemon restarted.
    pub fn limit_cluster_size(&mut self, size: usize) {
        self.members
            .limit_previous_size(u32::try_from(size).unwrap_or(u32::MAX));
    }

    /// Returns the time at which the next `ElectionEvent::Timer` is due.
    pub fn deadline(&self) -> MonotonicTime {
        self.deadline
    }

    fn on_peers(&mut self, ids: &[MachineId], now: MonotonicTime, actions: &mut Vec<ElectionAction>) {
        self.members.replace(ids, self.settings.id, now);
        if self.durable.known != self.members.cluster_size() {
            self.durable.known = self.members.cluster_size();
            actions.push(ElectionAction::Persist(self.durable));
        }
    }

    fn on_timer(&mut self, now: MonotonicTime, actions: &mut Vec<ElectionAction>) {
        if now >= self.deadline + HEARTBEAT_INTERVAL {
            // This process was suspended, or its clock jumped. The lack of packets during that time does not
            // mean that the peers are down.
            self.members.reset_timeouts(now);
        }
        if !self.members.updated_within(PEER_LIST_MAX_AGE, now) {
            return self.start_waiting(now);
        }
        match &self.role {
            ElectionRole::Leader { elected, .. } => return self.on_leader_timer(*elected, now, actions),
            ElectionRole::Follower { leader, .. } => self.lost_leader = Some(*leader),
            ElectionRole::PreCandidate { refused: false, .. } if self.may_lead_minority(now) => {
                return self.become_minority_leader(now, actions);
            }
            ElectionRole::Waiting if self.settings.force_leader => {
                return self.become_minority_leader(now, actions);
            }
            ElectionRole::Waiting
                if self.members.cluster_size() == 1 && now < self.started_at + SINGLE_NODE_DELAY =>
            {
                self.deadline = self.started_at + SINGLE_NODE_DELAY;
                return;
            }
            _ => {}
        }
        let defer_until = self.last_stable_at.unwrap_or(self.started_at) + RESIGN_BACKOFF;
        if !self.eligible && self.members.cluster_size() > 1 && now < defer_until {
            self.role = ElectionRole::Waiting;
            self.deadline = defer_until;
            return;
        }
        self.start_pre_vote(now, actions);
    }

    fn may_lead_minority(&self, now: MonotonicTime) -> bool {
        self.settings.allow_minority
            && now >= self.last_stable_at.unwrap_or(self.started_at) + MINORITY_LEADER_DELAY
    }

    /// Puts this node into the `Waiting` state, in which it has no leader, and sets a randomized election
    /// timeout.
    fn start_waiting(&mut self, now: MonotonicTime) {
        self.role = ElectionRole::Waiting;
        self.deadline = now + random_duration(&mut self.random, ELECTION_TIMEOUT_RANGE);
    }

    fn resign(&mut self, now: MonotonicTime) {
        if matches!(self.role, ElectionRole::Leader { .. }) && self.members.reachable() > 1 {
            self.role = ElectionRole::Waiting;
            self.deadline = now + RESIGN_BACKOFF;
        }
    }

    fn next_attempt_timeout(&mut self) -> Duration {
        self.attempts = self.attempts.saturating_add(1);
        let range = match self.attempts {
            0..=MAX_FAST_ATTEMPTS => ATTEMPT_TIMEOUT_RANGE,
            _ => SLOW_ATTEMPT_TIMEOUT_RANGE,
        };
        random_duration(&mut self.random, range)
    }

    /// Starts a pre-vote, a non-binding poll that shows whether this node could win the next election. An
    /// isolated node never wins the pre-vote, so it never starts a real election.
    fn start_pre_vote(&mut self, now: MonotonicTime, actions: &mut Vec<ElectionAction>) {
        let cluster_size = self.members.cluster_size();
        self.role = ElectionRole::PreCandidate {
            requested_at: now,
            votes: vec![self.settings.id],
            cluster_size,
            refused: false,
        };
        self.deadline = now + self.next_attempt_timeout();
        if majority(cluster_size) == 1 {
            return self.become_candidate(now, actions);
        }
        actions.push(ElectionAction::Broadcast(ElectionMessage {
            epoch: self.epoch + 1,
            sent: now,
            body: ElectionMessageBody::PreVote { cluster_size },
        }));
    }

    /// Starts a new epoch (election term), votes for this node and requests the votes of the peers.
    fn become_candidate(&mut self, now: MonotonicTime, actions: &mut Vec<ElectionAction>) {
        let cluster_size = self.members.cluster_size();
        self.vote(self.epoch + 1, self.settings.id, actions);
        self.role = ElectionRole::Candidate {
            votes: vec![self.settings.id],
            cluster_size,
        };
        if majority(cluster_size) == 1 {
            return self.become_leader(true, |_| true, now, actions);
        }
        actions.push(ElectionAction::Broadcast(ElectionMessage {
            epoch: self.epoch,
            sent: now,
            body: ElectionMessageBody::Vote {
                target: self.settings.id,
                cluster_size,
            },
        }));
    }

    fn vote(&mut self, epoch: u64, target: MachineId, actions: &mut Vec<ElectionAction>) {
        self.epoch = epoch;
        (self.durable.epoch, self.durable.vote) = (epoch, Some(target));
        // Write the vote to disk even if it repeats an earlier vote, because the first write may have failed
        // on a full disk.
        actions.push(ElectionAction::Persist(self.durable));
    }

    /// Makes this node the leader of a network partition that has no quorum, in a new epoch (election term).
    /// The node remains such a minority leader until a quorum responds to it or a leader with a quorum
    /// appears.
    fn become_minority_leader(&mut self, now: MonotonicTime, actions: &mut Vec<ElectionAction>) {
        let alive = match &mut self.role {
            ElectionRole::PreCandidate { votes, .. } => std::mem::take(votes),
            _ => Vec::new(),
        };
        self.vote(self.epoch + 1, self.settings.id, actions);
        self.become_leader(false, |id| alive.contains(&id), now, actions);
    }

    fn become_leader(
        &mut self,
        elected: bool,
        alive: impl Fn(MachineId) -> bool,
        now: MonotonicTime,
        actions: &mut Vec<ElectionAction>,
    ) {
        self.members.begin_leadership(alive, now);
        self.role = ElectionRole::Leader {
            elected,
            minority: !elected,
            since: now,
        };
        self.attempts = 0;
        self.send_heartbeat(now, actions);
    }

    fn send_heartbeat(&mut self, now: MonotonicTime, actions: &mut Vec<ElectionAction>) {
        self.deadline = now + HEARTBEAT_INTERVAL;
        self.last_stable_at = Some(now);
        self.ping(now, actions);
    }

    fn ping(&self, now: MonotonicTime, actions: &mut Vec<ElectionAction>) {
        if let ElectionRole::Leader { minority, .. } = self.role {
            actions.push(ElectionAction::Broadcast(ElectionMessage {
                epoch: self.epoch,
                sent: now,
                body: ElectionMessageBody::Ping { minority },
            }));
        }
    }

    /// The pong echoes the time of the old ping, so it does not extend the leader's lease.
    fn repeat_pong(&self, actions: &mut Vec<ElectionAction>) {
        if let (ElectionRole::Follower { .. }, Some(LastAcceptedPing { leader, epoch, sent })) =
            (&self.role, self.last_ping)
            && epoch == self.epoch
        {
            let body = ElectionMessageBody::Pong;
            actions.push(ElectionAction::Send(
                leader,
                ElectionMessage { epoch, sent, body },
            ));
        }
    }

    /// Returns the number of nodes that must store a release before it is acknowledged.
    pub fn write_quorum(&self) -> usize {
        if self.settings.allow_minority || self.settings.force_leader {
            1
        } else {
            majority(self.members.cluster_size()) as usize
        }
    }

    /// Checks the leader's quorum, then either sends the next heartbeat or steps down.
    fn on_leader_timer(&mut self, elected: bool, now: MonotonicTime, actions: &mut Vec<ElectionAction>) {
        self.members.expire(now);
        let has_quorum =
            self.members.reached_within(STEP_DOWN_TIMEOUT, now) >= majority(self.members.cluster_size());
        let may_stay = self.settings.allow_minority || self.settings.force_leader;
        match (elected, has_quorum) {
            (false, true) => return self.start_pre_vote(now, actions),
            (true, false) if !may_stay => return self.start_waiting(now),
            _ => {}
        }
        if let ElectionRole::Leader { minority, .. } = &mut self.role {
            *minority = !has_quorum;
        }
        self.send_heartbeat(now, actions);
    }

    fn on_message(
        &mut self,
        from: MachineId,
        on_message: ElectionMessage,
        now: MonotonicTime,
        actions: &mut Vec<ElectionAction>,
    ) {
        let ElectionMessage { epoch, sent, body } = on_message;
        match body {
            ElectionMessageBody::Ping { minority } => {
                let ping = LastAcceptedPing {
                    leader: from,
                    epoch,
                    sent,
                };
                self.on_ping(ping, minority, now, actions);
            }
            ElectionMessageBody::Pong => self.on_pong(from, epoch, sent, now, actions),
            ElectionMessageBody::PreVote { .. } => self.reply_to_pre_vote(from, epoch, sent, now, actions),
            ElectionMessageBody::PreVoteReply {
                granted,
                cluster_size: known,
            } => {
                self.count_pre_vote(from, (epoch, sent), granted.then_some(known), now, actions);
            }
            ElectionMessageBody::Vote { target, .. } if target == from => {
                self.reply_to_vote_request(from, epoch, sent, now, actions)
            }
            ElectionMessageBody::Vote {
                target,
                cluster_size: known,
            } if target == self.settings.id => {
                self.count_vote(from, epoch, known, now, actions);
            }
            ElectionMessageBody::Vote { .. } => {}
        }
    }

    fn on_ping(
        &mut self,
        ping: LastAcceptedPing,
        minority: bool,
        now: MonotonicTime,
        actions: &mut Vec<ElectionAction>,
    ) {
        let reply = |epoch| {
            let (sent, body) = (ping.sent, ElectionMessageBody::Pong);
            ElectionAction::Send(ping.leader, ElectionMessage { epoch, sent, body })
        };
        if ping.epoch < self.epoch {
            // The ping is from an older epoch (election term). Reply with this node's newer epoch. The sender
            // must then win a new election before this node follows it.
            return actions.push(reply(self.epoch));
        }
        let repeated = self
            .last_ping
            .is_some_and(|h| (h.leader, h.epoch) == (ping.leader, ping.epoch) && ping.sent <= h.sent);
        if repeated || !self.prefers(&ping, minority, now) {
            return;
        }
        self.last_ping = Some(ping);
        self.epoch = ping.epoch;
        self.role = ElectionRole::Follower {
            leader: ping.leader,
            minority,
        };
        self.deadline = now + random_duration(&mut self.random, ELECTION_TIMEOUT_RANGE);
        if !minority {
            self.vote_locked_until = now + VOTE_LOCK;
        }
        (self.last_stable_at, self.lost_leader, self.attempts) = (Some(now), None, 0);
        actions.push(reply(self.epoch));
    }

    /// Returns whether this node should follow the sender of `ping` instead of its current leader.
    ///
    /// A leader with a quorum always wins over a leader without one. Otherwise, the leader with the newer
    /// epoch (election term) wins. If the epochs are equal, which can happen when two separate clusters
    /// merge, the lower machine ID wins.
    fn prefers(&self, ping: &LastAcceptedPing, minority: bool, now: MonotonicTime) -> bool {
        let (current, current_minority) = match self.role {
            ElectionRole::Leader { minority, .. } => (self.settings.id, minority),
            ElectionRole::Follower { leader, .. } if leader == ping.leader => return true,
            ElectionRole::Follower { leader, minority } => (leader, minority),
            _ => return !minority || now >= self.vote_locked_until,
        };
        (!minority, ping.epoch, current) > (!current_minority, self.epoch, ping.leader)
    }

    fn on_pong(
        &mut self,
        from: MachineId,
        epoch: u64,
        sent: MonotonicTime,
        now: MonotonicTime,
        actions: &mut Vec<ElectionAction>,
    ) {
        let ElectionRole::Leader { since, .. } = self.role else {
            return;
        };
        if !(since..=now).contains(&sent) || !self.members.contains(from) {
            return;
        }
        if epoch > self.epoch {
            self.epoch = epoch;
            self.start_pre_vote(now, actions);
        } else if epoch == self.epoch {
            self.members.record_ack(from, sent, now);
            self.lost_leader = self.lost_leader.filter(|lost| *lost != from);
        }
    }

    /// Returns whether this node may vote for `candidate` in `epoch`.
    fn would_vote(&self, candidate: MachineId, epoch: u64, now: MonotonicTime) -> bool {
        let vote = self.durable.vote.filter(|_| self.durable.epoch == epoch);
        let is_locked = match self.role {
            ElectionRole::Leader { minority, .. } => !minority,
            ElectionRole::Follower { leader, .. } if leader == candidate => false,
            _ => now < self.vote_locked_until,
        };
        epoch >= self.epoch && !is_locked && vote.is_none_or(|target| target == candidate)
    }

    fn reply_to_pre_vote(
        &mut self,
        from: MachineId,
        epoch: u64,
        sent: MonotonicTime,
        now: MonotonicTime,
        actions: &mut Vec<ElectionAction>,
    ) {
        let granted = self.would_vote(from, epoch, now);
        let reply = ElectionMessage {
            epoch: if granted { epoch } else { self.epoch },
            sent,
            body: ElectionMessageBody::PreVoteReply {
                granted,
                cluster_size: self.members.cluster_size(),
            },
        };
        actions.push(ElectionAction::Send(from, reply));
    }

    /// Counts the reply of the node `from` to this node's pre-vote request. `granted` is `None` if that node
    /// would not vote for this node. Otherwise it is the cluster size that the replying node has reported.
    fn count_pre_vote(
        &mut self,
        from: MachineId,
        (epoch, sent): (u64, MonotonicTime),
        granted: Option<u32>,
        now: MonotonicTime,
        actions: &mut Vec<ElectionAction>,
    ) {
        let next = self.epoch + 1;
        let ElectionRole::PreCandidate {
            requested_at,
            votes,
            cluster_size: known,
            refused,
        } = &mut self.role
        else {
            return;
        };
        if *requested_at != sent || !self.members.contains(from) {
            return;
        }
        match granted {
            Some(voter_cluster_size) if epoch == next => {
                *known = voter_cluster_size.max(*known);
                if !votes.contains(&from) {
                    votes.push(from);
                }
                if votes.len() as u32 >= majority(*known) {
                    self.become_candidate(now, actions);
                }
            }
            Some(_) => {}
            None if epoch > self.epoch => self.epoch = epoch,
            None => *refused = true,
        }
    }

    fn reply_to_vote_request(
        &mut self,
        from: MachineId,
        epoch: u64,
        sent: MonotonicTime,
        now: MonotonicTime,
        actions: &mut Vec<ElectionAction>,
    ) {
        if !self.would_vote(from, epoch, now) {
            return;
        }
        self.vote(epoch, from, actions);
        self.role = ElectionRole::Waiting;
        self.deadline = now + self.next_attempt_timeout();
        let body = ElectionMessageBody::Vote {
            target: from,
            cluster_size: self.members.cluster_size(),
        };
        actions.push(ElectionAction::Send(from, ElectionMessage { epoch, sent, body }));
    }

    fn count_vote(
        &mut self,
        from: MachineId,
        epoch: u64,
        voter_cluster_size: u32,
        now: MonotonicTime,
        actions: &mut Vec<ElectionAction>,
    ) {
        let ElectionRole::Candidate {
            votes,
            cluster_size: known,
        } = &mut self.role
        else {
            return;
        };
        if epoch != self.epoch || !self.members.contains(from) {
            return;
        }
        *known = voter_cluster_size.max(*known);
        if !votes.contains(&from) {
            votes.push(from);
        }
        if votes.len() as u32 >= majority(*known) {
            let lost = self.lost_leader;
            self.become_leader(true, |id| Some(id) != lost, now, actions);
        }
    }
}
