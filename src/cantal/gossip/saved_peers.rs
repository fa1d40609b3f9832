//! The peers that an agent remembers across a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use cluster::subnet::is_public;
use cluster::{ClockReading, MachineId};
use serde_derive::{Deserialize, Serialize};

use super::{GossipStateMachine, is_remote_address};

/// The contents of `peers.json` in the storage directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedGossipPeers {
    /// The addresses at which peers have responded.
    pub ip_addresses: Vec<SocketAddr>,
    /// The peers that may only be contacted at private IP addresses.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub pinned_to_private: BTreeSet<MachineId>,
    /// A node that stays off after a power cut can be reported and removed only if its identity is known.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub nodes: BTreeMap<MachineId, SavedGossipNode>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedGossipNode {
    cluster: String,
    hostname: String,
    name: String,
    address: SocketAddr,
    has_left: bool,
}

impl GossipStateMachine {
    /// Returns the peers that have ever responded to a ping, and the address restrictions.
    pub fn saved_peers(&self) -> SavedGossipPeers {
        let responded = self.peers.iter().filter(|(_, peer)| peer.has_responded());
        let nodes = BTreeMap::from_iter(responded.filter_map(|(id, peer)| {
            let node = SavedGossipNode {
                cluster: self.identity.cluster.clone(),
                hostname: peer.host.clone(),
                name: peer.name.clone(),
                address: peer.primary?,
                has_left: peer.has_left,
            };
            Some((*id, node))
        }));
        SavedGossipPeers {
            ip_addresses: nodes.values().map(|node| node.address).collect(),
            pinned_to_private: self.policy.pinned.clone(),
            nodes,
        }
    }

    /// Lists and contacts the peers that were known before a restart.
    pub fn restore(&mut self, saved: &SavedGossipPeers, now: ClockReading) {
        self.policy.pinned.extend(&saved.pinned_to_private);
        for address in &saved.ip_addresses {
            self.join(*address, now);
        }
        for (id, node) in &saved.nodes {
            // The agent's options may have changed, or the file may come from a cloned disk.
            if *id == self.identity.id
                || node.cluster != self.identity.cluster
                || !self.policy.allows(id, &node.address)
                || !is_remote_address(&node.address, &self.identity.addresses)
            {
                continue;
            }
            if let Some(peer) = self.peers.get_or_insert(*id, false, now.monotonic) {
                peer.host.clone_from(&node.hostname);
                peer.name.clone_from(&node.name);
                (peer.primary, peer.addresses) = (Some(node.address), vec![node.address]);
                peer.uses_public_address = is_public(node.address.ip());
                (peer.has_left, peer.is_restored) = (node.has_left, true);
            }
        }
    }
}
