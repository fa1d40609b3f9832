//! The public view of the election state, used by the scheduler, `/v1/election` and the web UI.

use cluster::MachineId;
use serde_derive::Serialize;
use sys::time::MonotonicTime;
use verwalter_model::api::LeaderReachableClusterShare;

use super::members::{ElectionMember, majority};
use super::message::{ElectionMessage, ElectionMessageBody};
use super::role::ElectionRole;
use super::state_machine::LeaderElectionStateMachine;

/// A snapshot of the election state on this node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ElectionStatus {
    /// Whether this node is the leader.
    pub is_leader: bool,
    /// Whether the cluster has a leader.
    pub is_stable: bool,
    /// The leader, if that is another node.
    pub leader: Option<MachineId>,
    /// The candidate that this node has voted for, while the result is pending.
    pub promoting: Option<MachineId>,
    /// The number of votes that this node has received as a candidate.
    pub num_votes_for_me: Option<u32>,
    /// The number of votes that this node needs as a candidate.
    pub needed_votes: Option<u32>,
    /// The newest known epoch (election term), or 0 before the first election.
    pub epoch: u64,
    /// The time at which the election timer fires next.
    pub deadline: MonotonicTime,
    /// The last time at which the cluster had a leader.
    pub last_stable_timestamp: Option<MonotonicTime>,
    /// Whether the leader lacks a quorum.
    pub minority: bool,
    /// The number of nodes that this node can reach, and the total number of nodes. Set only if this node is
    /// the leader.
    pub partition: Option<LeaderReachableClusterShare>,
    /// The previous leader, whose timeout triggered the last election.
    #[serde(skip)]
    pub lost: Option<MachineId>,
}

impl LeaderElectionStateMachine {
    /// Returns a snapshot of the election state, for status output and for the scheduler.
    pub fn status(&self) -> ElectionStatus {
        let mut status = ElectionStatus {
            is_leader: false,
            is_stable: false,
            leader: None,
            promoting: None,
            num_votes_for_me: None,
            needed_votes: None,
            epoch: self.epoch,
            deadline: self.deadline,
            last_stable_timestamp: self.last_stable_at,
            minority: false,
            partition: None,
            lost: self.lost_leader,
        };
        match &self.role {
            ElectionRole::Waiting => {
                let voted = self.durable.epoch == self.epoch && self.attempts > 0;
                status.promoting = self.durable.vote.filter(|id| voted && *id != self.settings.id);
            }
            ElectionRole::Follower { leader, minority } => {
                (status.is_stable, status.leader) = (true, Some(*leader));
                status.minority = *minority;
            }
            ElectionRole::PreCandidate {
                votes,
                cluster_size: known,
                ..
            }
            | ElectionRole::Candidate {
                votes,
                cluster_size: known,
            } => {
                status.num_votes_for_me = Some(votes.len() as u32);
                status.needed_votes = Some(majority(*known));
            }
            ElectionRole::Leader { minority, .. } => {
                (status.is_leader, status.is_stable) = (true, true);
                status.minority = *minority;
                status.partition = Some(LeaderReachableClusterShare {
                    reachable: self.members.reachable(),
                    known: self.members.cluster_size(),
                });
            }
        }
        status
    }

    /// Returns the cluster size, including this node. After a restart, this also counts nodes that cantal has
    /// not rediscovered yet.
    pub fn cluster_size(&self) -> u32 {
        self.members.cluster_size()
    }

    /// Returns the peers. Their up/down status is tracked only on the leader, where it lags by about 2 s.
    pub fn members(&self) -> &[ElectionMember] {
        self.members.list()
    }

    /// Returns whether `message` is current, in which case the status fields in its packet can be trusted.
    /// Call this right after passing the message to `step`.
    ///
    /// A replayed packet is not current. Neither is a ping from a leader that this node does not follow.
    pub fn is_fresh_message(&self, from: MachineId, message: &ElectionMessage) -> bool {
        match message.body {
            ElectionMessageBody::Ping { .. } => self
                .last_ping
                .is_some_and(|h| (h.leader, h.epoch, h.sent) == (from, message.epoch, message.sent)),
            ElectionMessageBody::Pong => {
                let is_leader = matches!(self.role, ElectionRole::Leader { .. });
                is_leader
                    && self
                        .members
                        .get(from)
                        .is_some_and(|m| m.last_acked_ping == message.sent)
            }
            _ => message.epoch >= self.epoch,
        }
    }
}
