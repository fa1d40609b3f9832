//! Tests of the leader election in simulated clusters.

pub mod cluster;
mod durability;
mod failover;
mod loopback;
mod packets;
mod rules;
mod scenarios;
mod search;
