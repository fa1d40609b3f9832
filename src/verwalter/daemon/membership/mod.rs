//! Cluster membership: discovers the other nodes, runs the leader election and replicates schedules.

pub mod isolation;
mod last_vote;
pub mod network;
pub mod peers;
