//! The roles that a node can have in the leader election.

use cluster::MachineId;
use sys::time::MonotonicTime;

/// The role of this node in the leader election.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum ElectionRole {
    /// The node has no leader. It is waiting for its first peer list, for a leader's ping, or for the
    /// candidate that it voted for to win.
    Waiting,
    /// The node is receiving pings from a leader.
    Follower {
        /// The machine ID of the leader.
        leader: MachineId,
        /// Whether the leader reports that it lacks a quorum.
        minority: bool,
    },
    /// The node is running a pre-vote, a non-binding poll that shows whether it could win an election.
    PreCandidate {
        /// The time at which the pre-vote request was sent.
        requested_at: MonotonicTime,
        /// The nodes that would vote for this node.
        votes: Vec<MachineId>,
        /// The largest cluster size that any responding node has reported.
        cluster_size: u32,
        /// Whether a peer has rejected the pre-vote because it still has a leader.
        refused: bool,
    },
    /// The node is requesting votes.
    Candidate {
        /// The nodes that have voted for this node.
        votes: Vec<MachineId>,
        /// The largest cluster size that any voter has reported.
        cluster_size: u32,
    },
    /// The node is the leader.
    Leader {
        /// Whether a quorum voted for this node.
        elected: bool,
        /// Whether this node currently lacks a quorum.
        minority: bool,
        /// The time at which this node became the leader.
        since: MonotonicTime,
    },
}

/// The newest ping that this node has accepted from a leader. Any older ping is treated as a replayed packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct LastAcceptedPing {
    pub leader: MachineId,
    pub epoch: u64,
    pub sent: MonotonicTime,
}
