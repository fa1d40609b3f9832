//! Decides at which addresses this node communicates with its peers.
//!
//! verwalter uses the address that gossip has chosen, so the policy also covers elections, schedules and
//! images. None of this traffic is encrypted, and an outage of a private link must not move it to the
//! internet.
//!
//! With `--network`, only addresses in the given subnets are used.
//!
//! Without `--network`, a peer that has responded at a private address is *pinned*: its public addresses are
//! no longer probed or accepted. Each peer is pinned separately, because a cluster that spans sites uses
//! private addresses within a site and public addresses between sites. Pins are keyed by machine ID, because
//! two sites may use the same private range.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use super::peers::MAX_PEERS;
use crate::cluster::subnet::{is_public, IpSubnet};
use crate::cluster::MachineId;

/// The configured subnets and the peers that are pinned to private addresses.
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
        // If the set of pinned peers is full, evict one. An evicted peer that still exists is pinned again by
        // its next response.
        if !is_public(address.ip()) && self.pinned.insert(peer) && self.pinned.len() > MAX_PEERS {
            self.pinned.pop_first();
        }
    }

    /// Returns the reason for which `allows` rejects addresses, for use in messages.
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
