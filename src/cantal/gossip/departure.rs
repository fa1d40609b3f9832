//! Handles nodes that leave the cluster and nodes that an operator removes.

use std::net::SocketAddr;

use cluster::{ClockReading, MachineId};
use common::cli::units;

use super::GossipStateMachine;
use super::packet::GossipPacketKind;
use super::peers::{GossipPeer, LIVENESS_TIMEOUT};

/// Maximum number of removed peers that one packet announces.
const MAX_REMOVALS_PER_PACKET: usize = 10;

impl GossipStateMachine {
    /// Announces this node's departure to all live peers. Call this twice, because a packet may be lost.
    pub fn leave(&mut self, now: ClockReading) {
        let alive = self.peers.iter().filter(|(_, peer)| peer.is_alive(now.monotonic));
        let destinations: Vec<SocketAddr> = alive.filter_map(|(_, peer)| peer.primary).collect();
        let own_id = self.identity.id;
        for to in destinations {
            self.enqueue_packet(
                to,
                GossipPacketKind::Ping { now: now.wall },
                vec![own_id],
                Vec::new(),
            );
        }
    }

    /// Removes the peer whose name, machine ID or address is `host`, and asks the other nodes to remove it
    /// too. The peer is added again only if it sends a packet itself.
    ///
    /// Returns the peer's name. The error is a message for the user.
    pub fn remove_host(&mut self, host: &str, now: ClockReading) -> Result<String, String> {
        let address = host.parse::<SocketAddr>().ok();
        let is_match = |id: &MachineId, peer: &GossipPeer| {
            let names = [&*id.to_string(), &peer.name, &peer.host];
            names.contains(&host) || address.is_some_and(|address| peer.addresses.contains(&address))
        };
        let mut candidates: Vec<_> = self
            .peers
            .iter()
            .filter(|(id, peer)| is_match(id, peer))
            .collect();
        // A reinstalled node appears twice in the peer table, with the same name and address. Prefer peers
        // that are not alive, so that the old entry is removed.
        if candidates.iter().any(|(_, peer)| !peer.is_alive(now.monotonic)) {
            candidates.retain(|(_, peer)| !peer.is_alive(now.monotonic));
        }
        match candidates[..] {
            [] if address.is_some_and(|address| self.pending_addresses.remove(&address)) => Ok(host.into()),
            [] => Err(format!(
                "no node has the name, machine ID or address {host:?}; list the nodes with cantal peers"
            )),
            [(_, peer)] if peer.is_alive(now.monotonic) => Err(format!(
                "cannot remove {:?}: the node is alive (last seen {} ago); stop its cantal agent, or wait until it has been unreachable for {}",
                peer.name,
                units::seconds(peer.time_since_seen(now.monotonic).as_secs()),
                units::seconds(LIVENESS_TIMEOUT.as_secs())
            )),
            [(id, peer)] => {
                let (id, name) = (*id, peer.name.clone());
                for address in &peer.addresses {
                    self.pending_addresses.remove(address);
                }
                self.remove_peer(&id, now);
                self.removed.push((id, now.monotonic + LIVENESS_TIMEOUT));
                Ok(name)
            }
            _ => {
                let ids: Vec<_> = candidates.iter().map(|(id, _)| id.to_string()).collect();
                Err(format!(
                    "{host:?} matches {} nodes; use one of their machine IDs: {}",
                    ids.len(),
                    ids.join(", ")
                ))
            }
        }
    }

    /// Removes a peer that is down. If the peer was restricted to private addresses, also lifts that
    /// restriction, because the peer may rejoin from another site.
    pub(super) fn remove_peer(&mut self, id: &MachineId, now: ClockReading) {
        self.peers.remove(id, now.monotonic);
        if self.peers.get_mut(id).is_none() {
            self.policy.pinned.remove(id);
        }
    }

    /// Returns the IDs of the recently removed peers, to be announced in an outgoing packet. Each removal is
    /// announced for long enough that every live peer receives it more than once.
    pub(super) fn recent_removals(&mut self, now: ClockReading) -> Vec<MachineId> {
        let peers = &mut self.peers;
        self.removed
            .retain(|(id, until)| now.monotonic < *until && peers.get_mut(id).is_none());
        self.removed
            .iter()
            .rev()
            .take(MAX_REMOVALS_PER_PACKET)
            .map(|(id, _)| *id)
            .collect()
    }
}
