//! Decides which IP addresses this node may use to communicate with its peers.
//!
//! verwalter reaches each peer at the address that cantal's gossip protocol has chosen. This policy therefore
//! also applies to verwalter's traffic: leader elections, schedules and container images. None of this
//! traffic is encrypted, so it must not move to the internet when a private network link fails.
//!
//! With `--network`, only addresses in the given subnets are used.
//!
//! Without `--network`, a peer that has responded at a private address is *pinned*: its public addresses are
//! no longer probed or accepted. Each peer is pinned separately, because a cluster that spans sites uses
//! private addresses within a site and public addresses between sites. Pins are keyed by machine ID, because
//! two sites may use the same private range.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use cluster::MachineId;
use cluster::subnet::{IpSubnet, is_public};

use super::peers::MAX_PEERS;

/// Decides which peer addresses may be used. Holds the subnets given with `--network`, and the peers that may
/// only be reached at private addresses.
#[derive(Debug, Default)]
pub struct PeerAddressPolicy {
    pub networks: Vec<IpSubnet>,
    pub pinned: BTreeSet<MachineId>,
}

impl PeerAddressPolicy {
    pub fn is_in_networks(&self, address: &SocketAddr) -> bool {
        IpSubnet::allow(&self.networks, address.ip())
    }

    /// Returns true if packets may be exchanged with `peer` at `address`.
    pub fn allows(&self, peer: &MachineId, address: &SocketAddr) -> bool {
        if self.networks.is_empty() {
            !(is_public(address.ip()) && self.pinned.contains(peer))
        } else {
            self.is_in_networks(address)
        }
    }

    /// Records that `peer` has responded to a ping at `address`.
    pub fn record_response(&mut self, peer: MachineId, address: SocketAddr) {
        // A peer that responds at a private address is pinned to private addresses. If the set of pinned
        // peers is full, evict one. If the evicted peer is still alive, its next response pins it again.
        if !is_public(address.ip()) && self.pinned.insert(peer) && self.pinned.len() > MAX_PEERS {
            self.pinned.pop_first();
        }
    }

    /// Returns an explanation of why this policy rejects an address, for use in error and log messages.
    pub fn rejection_reason(&self) -> String {
        if self.networks.is_empty() {
            "this node has reached that peer at a private address, and does not fall back to a public one unless --network includes it".into()
        } else {
            format!(
                "the address is outside the cluster network {}",
                IpSubnet::list(&self.networks)
            )
        }
    }
}
