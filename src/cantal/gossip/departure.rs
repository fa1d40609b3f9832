//! Handles nodes that leave the cluster and nodes that an operator removes.

use std::net::SocketAddr;

use super::packet::Kind;
use super::peers::{Peer, DOUBT};
use super::Gossip;
use crate::cli::units;
use crate::cluster::{MachineId, Now};

/// Maximum number of removed peers that one packet announces.
const MOST: usize = 10;

impl Gossip {
    /// Announces this node's departure to all live peers. Call this twice, because a packet may be lost.
    pub fn leave(&mut self, now: Now) {
        let alive = self.peers.iter().filter(|(_, peer)| peer.is_alive(now.steady));
        let all: Vec<SocketAddr> = alive.filter_map(|(_, peer)| peer.primary).collect();
        let me = self.me.id;
        for to in all {
            self.push(to, Kind::Ping { now: now.wall }, vec![me], Vec::new());
        }
    }

    /// Removes the peer with the name, machine ID or address `host`, and asks the other nodes to do the same.
    /// The peer stays removed until it sends a packet itself.
    ///
    /// Returns the peer's name. The error is a message for the user.
    pub fn remove_host(&mut self, host: &str, now: Now) -> Result<String, String> {
        let address = host.parse::<SocketAddr>().ok();
        let is_it = |id: &MachineId, peer: &Peer| {
            let names = [&*id.to_string(), &peer.name, &peer.host];
            names.contains(&host) || address.is_some_and(|address| peer.addresses.contains(&address))
        };
        let mut found: Vec<_> = self.peers.iter().filter(|(id, peer)| is_it(id, peer)).collect();
        // A reinstalled node has the same name and address as its old entry, so prefer entries that are not
        // alive.
        if found.iter().any(|(_, peer)| !peer.is_alive(now.steady)) {
            found.retain(|(_, peer)| !peer.is_alive(now.steady));
        }
        match found[..] {
            [] if address.is_some_and(|address| self.hosts.remove(&address)) => Ok(host.into()),
            [] => Err(format!("no node has the name, machine ID or address {host:?}; list the nodes with cantal peers")),
            [(_, peer)] if peer.is_alive(now.steady) => Err(format!(
                "cannot remove {:?}: the node is alive (last seen {} ago); stop its cantal agent, or wait until it has been unreachable for {}",
                peer.name,
                units::seconds(peer.silence(now.steady) / 1000),
                units::seconds(DOUBT / 1000)
            )),
            [(id, peer)] => {
                let (id, name) = (*id, peer.name.clone());
                for address in &peer.addresses {
                    self.hosts.remove(address);
                }
                self.remove_peer(&id, now);
                self.removed.push((id, now.steady + DOUBT));
                Ok(name)
            }
            _ => {
                let ids: Vec<_> = found.iter().map(|(id, _)| id.to_string()).collect();
                Err(format!(
                    "{host:?} matches {} nodes; use one of their machine IDs: {}",
                    ids.len(),
                    ids.join(", ")
                ))
            }
        }
    }

    /// Removes a peer that is down and clears its private-address pin, because the peer may rejoin from
    /// another site.
    pub(super) fn remove_peer(&mut self, id: &MachineId, now: Now) {
        self.peers.remove(id, now.steady);
        if self.peers.get_mut(id).is_none() {
            self.policy.pinned.remove(id);
        }
    }

    /// Returns the recently removed peers to announce in a packet. A removal is announced long enough for
    /// every live peer to receive more than one packet.
    pub(super) fn removed_lately(&mut self, now: Now) -> Vec<MachineId> {
        let peers = &mut self.peers;
        self.removed
            .retain(|(id, until)| now.steady < *until && peers.get_mut(id).is_none());
        self.removed.iter().rev().take(MOST).map(|(id, _)| *id).collect()
    }
}
