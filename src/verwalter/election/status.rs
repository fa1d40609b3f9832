//! What others may know about the election: the scheduler, `/v1/election`, the pages.

use serde_derive::Serialize;

use super::members::{majority, Member};
use super::message::{Body, Message};
use super::role::Role;
use super::rules::Election;
use crate::cluster::MachineId;

/// How much of the cluster a leader reaches; the scheduler's `partition`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub struct Partition {
    /// Machines that answer, the leader included.
    pub reachable: u32,
    /// Machines that are known, the leader included.
    pub known: u32,
}

/// State of the election on this machine. Times are ms of the monotonic clock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Status {
    /// This machine leads.
    pub is_leader: bool,
    /// There is a leader.
    pub is_stable: bool,
    /// The leader, when that is another machine.
    pub leader: Option<MachineId>,
    /// The candidate this machine voted for and waits for.
    pub promoting: Option<MachineId>,
    /// Votes a candidate has.
    pub num_votes_for_me: Option<u32>,
    /// Votes a candidate needs.
    pub needed_votes: Option<u32>,
    /// The newest epoch known; 0 before the first.
    pub epoch: u64,
    /// Next thing to happen by itself.
    pub deadline: u64,
    /// When there was a leader for the last time.
    pub last_stable_timestamp: Option<u64>,
    /// The leader has no majority behind it.
    pub minority: bool,
    /// What a leader reaches.
    pub partition: Option<Partition>,
    /// The leader whose silence led to the last election.
    #[serde(skip)]
    pub lost: Option<MachineId>,
}

impl Election {
    /// For display and for the scheduler.
    pub fn status(&self) -> Status {
        let mut status = Status {
            is_leader: false,
            is_stable: false,
            leader: None,
            promoting: None,
            num_votes_for_me: None,
            needed_votes: None,
            epoch: self.epoch,
            deadline: self.deadline,
            last_stable_timestamp: self.stable,
            minority: false,
            partition: None,
            lost: self.lost,
        };
        match &self.role {
            Role::Waiting => {
                let voted = self.durable.epoch == self.epoch && self.attempts > 0;
                status.promoting = self.durable.vote.filter(|id| voted && *id != self.settings.id);
            }
            Role::Follower { leader, minority } => {
                (status.is_stable, status.leader) = (true, Some(*leader));
                status.minority = *minority;
            }
            Role::PreCandidate { votes, known, .. } | Role::Candidate { votes, known } => {
                status.num_votes_for_me = Some(votes.len() as u32);
                status.needed_votes = Some(majority(*known));
            }
            Role::Leader { minority, .. } => {
                (status.is_leader, status.is_stable) = (true, true);
                status.minority = *minority;
                status.partition = Some(Partition {
                    reachable: self.members.reachable(),
                    known: self.members.known(),
                });
            }
        }
        status
    }

    /// Machines that count, this one included: after a start also those that cantal has not found again.
    pub fn known(&self) -> u32 {
        self.members.known()
    }

    /// The other machines. Whether they answer is known to a leader only, within about 2 s.
    pub fn members(&self) -> &[Member] {
        self.members.list()
    }

    /// Whether a message that was just given to the machine is news: what else its packet says may be
    /// believed. Not so for repeated packets and for leaders that are not followed.
    pub fn vouches_for(&self, from: MachineId, message: &Message) -> bool {
        match message.body {
            Body::Ping { .. } => self
                .heard
                .is_some_and(|h| (h.leader, h.epoch, h.sent) == (from, message.epoch, message.sent)),
            Body::Pong => {
                let leads = matches!(self.role, Role::Leader { .. });
                leads && self.members.get(from).is_some_and(|m| m.answered == message.sent)
            }
            _ => message.epoch >= self.epoch,
        }
    }
}
