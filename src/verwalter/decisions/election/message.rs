//! The messages of the leader election protocol.

use cluster::MachineId;
use sys::time::MonotonicTime;

/// A leader election message, without its sender.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct ElectionMessage {
    /// The election epoch (a term in Raft) that the message refers to. In a reply that rejects a request,
    /// this is the newest epoch that the sender knows.
    pub epoch: u64,
    /// In a request, the sender's monotonic time. A reply echoes that value, so that replayed
    /// packets can be ignored.
    pub sent: MonotonicTime,
    /// The message type and its fields.
    pub body: ElectionMessageBody,
}

/// The types of leader election messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ElectionMessageBody {
    /// The leader's heartbeat.
    Ping {
        /// Whether the leader lacks a quorum.
        minority: bool,
    },
    /// The reply to a `Ping`.
    Pong,
    /// Asks whether the receiver would vote for the sender in the message's epoch (election term). The reply
    /// is not binding.
    PreVote {
        /// The number of nodes that the sender knows, including itself.
        cluster_size: u32,
    },
    /// The reply to a `PreVote`.
    PreVoteReply {
        /// Whether the sender would vote for the requesting node.
        granted: bool,
        /// The number of nodes that the sender knows, including itself.
        cluster_size: u32,
    },
    /// A vote by the sender. Each node has only one vote per epoch (election term). If the sender votes for
    /// itself, the message also requests the votes of the other nodes.
    Vote {
        /// The node that receives the vote.
        target: MachineId,
        /// The number of nodes that the sender knows, including itself.
        cluster_size: u32,
    },
}
