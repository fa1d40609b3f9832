//! Peer discovery and failure detection by gossip.
//!
//! The protocol is a state machine that does no I/O and reads no clock. Its inputs are packets and the
//! current time. Its outputs are packets to send and warnings to log (see `GossipStateMachine::take_output`).
//!
//! | event | effect |
//! |---|---|
//! | a ping arrives | a pong is sent, and the sender becomes a known peer |
//! | a pong for our ping arrives | the sender is *confirmed* at that address, and the round-trip time is recorded |
//! | a packet mentions an unknown node | that node is pinged on the next tick |
//! | a node announces its departure | the node counts as neither alive nor unreachable, and pings to it back off |
//! | a tick, once a second | peers last pinged 8 s ago are pinged again; unresponsive peers are pinged every 2 s, with backoff |
//!
//! A node sends its peer list only to peers that have responded to one of its pings. An attacker therefore
//! cannot use a spoofed source address for traffic amplification.
//!
//! Clocks may differ between nodes, so timestamps from a peer are compared only with other timestamps from
//! that peer. When a peer relays another node's status report, the age of the report is the packet's send
//! time minus the report's time.

mod address_policy;
mod decode;
mod departure;
mod packet;
mod peers;
mod pending_addresses;
mod probing;
mod saved_peers;
#[cfg(test)]
mod simulation;
mod view;

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use address_policy::PeerAddressPolicy;
use packet::{GossipPacketKind, GossipSenderDescription, GossipStatusReport, RelayedPeerDescription};
use peers::{GossipPeerTable, RoundTripSample};
use pending_addresses::PendingPeerAddresses;

pub use packet::{GossipPacket, MAX_NAME_BYTES, MAX_PACKET_BYTES};
pub use peers::{LIVENESS_TIMEOUT, PeerStatusChange};
pub use saved_peers::SavedGossipPeers;

use cluster::ClockReading;
use cluster::subnet::{IpSubnet, is_public};
use cluster::{MachineId, SeededRng};
use sys::time::{MonotonicTime, UnixTime};

/// Maximum number of pongs to send between two ticks.
const MAX_PONGS_PER_TICK: u32 = 2000;
/// Maximum number of other peers that an outgoing packet describes.
const MAX_SHARED_PEERS: usize = 10;
/// A peer counts as stale if no node has had a report from it for this long.
const STALE_AFTER: Duration = Duration::from_secs(600);

/// The identity and addresses that this node announces to its peers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GossipNodeIdentity {
    pub id: MachineId,
    /// The cluster name. Packets from other clusters are ignored.
    pub cluster: String,
    /// The node's host name according to the kernel.
    pub host: String,
    /// The host name under which web browsers can reach the node.
    pub name: String,
    /// The addresses at which the node accepts gossip packets.
    pub addresses: Vec<SocketAddr>,
}

/// An encoded gossip packet and its destination.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GossipDatagram {
    /// The destination address.
    pub to: SocketAddr,
    /// The encoded packet, at most 1400 bytes long.
    pub bytes: Vec<u8>,
}

/// A log message from the gossip protocol, as `(subject, text)`. Messages are rate-limited per subject.
pub type GossipWarning = (&'static str, String);

/// The state of the gossip protocol on one node, including its peer table and outgoing packets.
#[derive(Debug)]
pub struct GossipStateMachine {
    identity: GossipNodeIdentity,
    peers: GossipPeerTable,
    pending_addresses: PendingPeerAddresses,
    policy: PeerAddressPolicy,
    random: SeededRng,
    next_tick: MonotonicTime,
    ticks: u64,
    pong_budget: u32,
    /// Peers that an operator removed through this node. Each is paired with the monotonic time until which
    /// this node announces the removal to other nodes.
    removed: Vec<(MachineId, MonotonicTime)>,
    outbox: Vec<GossipDatagram>,
    warnings: Vec<GossipWarning>,
}

impl GossipStateMachine {
    /// Creates the protocol state with no known peers. `seed` initializes the random choice of the peers that
    /// each outgoing packet describes.
    pub fn new(identity: GossipNodeIdentity, seed: u64, now: ClockReading) -> GossipStateMachine {
        GossipStateMachine {
            identity,
            peers: GossipPeerTable::default(),
            pending_addresses: PendingPeerAddresses::default(),
            policy: PeerAddressPolicy::default(),
            random: SeededRng::new(seed),
            next_tick: now.monotonic,
            ticks: 0,
            pong_budget: MAX_PONGS_PER_TICK,
            removed: Vec::new(),
            outbox: Vec::new(),
            warnings: Vec::new(),
        }
    }

    /// Restricts all gossip to `networks`. An empty list means no restriction.
    pub fn with_networks(mut self, networks: Vec<IpSubnet>) -> GossipStateMachine {
        self.policy.networks = networks;
        self.identity
            .addresses
            .retain(|address| self.policy.is_in_networks(address));
        self
    }

    /// Returns the subnets given with `--network`.
    pub fn networks(&self) -> &[IpSubnet] {
        &self.policy.networks
    }

    /// Removes and returns the queued outgoing packets and warnings.
    pub fn take_output(&mut self) -> (Vec<GossipDatagram>, Vec<GossipWarning>) {
        (
            std::mem::take(&mut self.outbox),
            std::mem::take(&mut self.warnings),
        )
    }

    /// Returns the name and new status of each peer whose status has changed since the last call.
    pub fn take_status_changes(&mut self, now: ClockReading) -> Vec<(String, PeerStatusChange)> {
        self.peers.take_status_changes(now.monotonic)
    }

    /// Returns true if this node is responsible for sending notifications about cluster-wide problems. The
    /// live node with the smallest machine ID has this responsibility.
    pub fn is_notifier(&self, now: ClockReading) -> bool {
        let mut others = self.peers.iter().filter(|(_, peer)| peer.is_alive(now.monotonic));
        others.all(|(id, _)| self.identity.id < *id)
    }

    /// Returns the offset of this node's clock from the majority of live peers, in milliseconds. A positive
    /// offset means that this node is ahead.
    ///
    /// Returns `None` if no live peer has reported its time.
    pub fn clock_offset(&self, now: ClockReading) -> Option<i64> {
        let alive = self.peers.iter().filter(|(_, peer)| peer.is_alive(now.monotonic));
        let mut offsets: Vec<i64> = alive.filter_map(|(_, peer)| peer.clock_offset_ms).collect();
        offsets.sort_unstable();
        let middle =
            [offsets.len().checked_sub(1)? / 2, offsets.len() / 2].map(|at| offsets.get(at).copied());
        Some(0.clamp(middle[0]?, middle[1]?).saturating_neg())
    }

    /// Returns the monotonic time at which `tick` must be called next.
    pub fn deadline(&self) -> MonotonicTime {
        self.next_tick
    }

    /// Returns the identity that this node announces.
    pub fn identity(&self) -> &GossipNodeIdentity {
        &self.identity
    }

    /// Replaces the addresses that this node announces, omitting any outside the configured subnets.
    pub fn set_addresses(&mut self, addresses: Vec<SocketAddr>) {
        self.identity.addresses = addresses;
        self.identity
            .addresses
            .retain(|address| self.policy.is_in_networks(address));
    }

    /// Returns the number of known peers and the number of stale peers. A peer is stale if no node has
    /// received a status report from it for ten minutes.
    pub fn peer_counts(&self, now: ClockReading) -> (usize, usize) {
        let is_stale = |at: MonotonicTime| now.monotonic.duration_since(at) > STALE_AFTER;
        let last_report_time = |peer: &peers::GossipPeer| peer.report.map_or(peer.known_since, |(at, _)| at);
        let members = self.peers.iter().filter(|(_, peer)| !peer.has_left);
        let stale = members.filter(|(_, peer)| is_stale(last_report_time(peer)));
        (self.peers.count(), stale.count())
    }

    /// Handles a packet received from `from`.
    pub fn receive(&mut self, from: SocketAddr, bytes: &[u8], now: ClockReading) {
        let packet = match GossipPacket::decode(bytes) {
            Ok(packet) => packet,
            Err(reason) => {
                let text = format!(
                    "ignoring a malformed gossip packet from {from}: {reason}; check that the sender is \
                     a cantal agent of a compatible version"
                );
                return self.warnings.push(("malformed packets", text));
            }
        };
        if packet.cluster != self.identity.cluster {
            let text = format!(
                "ignoring {from}: it belongs to another cluster, {:?}; check --cluster-name",
                packet.cluster
            );
            return self.warnings.push(("nodes of other clusters", text));
        }
        if packet.sender.id == self.identity.id {
            return self.handle_own_id(from, &packet.sender);
        }
        let was_requested = self.pending_addresses.remove(&from);
        if !self.policy.allows(&packet.sender.id, &from) {
            let reason = self.policy.rejection_reason();
            let text = format!(
                "ignoring packets from {:?} at {from}: {reason}",
                packet.sender.name
            );
            return self
                .warnings
                .push(("packets from outside the cluster network", text));
        }
        if was_requested && matches!(packet.kind, GossipPacketKind::Pong { .. }) {
            self.policy.record_response(packet.sender.id, from);
        }
        let is_confirmed = self.update_sender(from, &packet, now);
        // Stop pinging any address of the sender that the address policy rejects. The saved peers
        // may include a public address for a peer that is now restricted to private addresses. That public
        // address would otherwise be retried forever.
        for address in &packet.sender.addresses {
            if !self.policy.allows(&packet.sender.id, address) {
                self.pending_addresses.remove(address);
            }
        }
        if packet.departed.contains(&packet.sender.id) {
            // The sender is leaving the cluster and would not read a pong.
            return;
        }
        if is_confirmed {
            for id in packet.departed.iter() {
                self.remove_peer(id, now);
            }
        }
        for relayed in &packet.shared_peers {
            self.merge_relayed_peer(relayed, from, packet.sent_at(), now);
        }
        if let GossipPacketKind::Ping { now: ping_time } = packet.kind
            && let Some(remaining) = self.pong_budget.checked_sub(1)
        {
            self.pong_budget = remaining;
            let pong = GossipPacketKind::Pong {
                ping_time,
                peer_time: now.wall,
            };
            self.send(from, pong, is_confirmed, now);
        }
    }

    /// Handles a packet that carries this node's machine ID. Either the node has pinged itself, or another
    /// node has a duplicate ID.
    fn handle_own_id(&mut self, from: SocketAddr, node: &GossipSenderDescription) {
        self.pending_addresses.remove(&from);
        if (&node.host, &node.name) != (&self.identity.host, &self.identity.name)
            || node.addresses != self.identity.addresses
        {
            let text = format!(
                "{:?} at {from} has the same machine ID as this node, {}; regenerate {} on one of them",
                node.name,
                self.identity.id,
                cluster::MACHINE_ID
            );
            self.warnings.push(("duplicate machine IDs", text));
        }
    }

    /// Updates the peer table with the sender of `packet`. Returns true if the sender is confirmed, which
    /// means that it has responded to a ping at the address `from`.
    fn update_sender(&mut self, from: SocketAddr, packet: &GossipPacket, now: ClockReading) -> bool {
        let Some(peer) = self.peers.get_or_insert(packet.sender.id, true, now.monotonic) else {
            let text = format!(
                "ignoring {from}: the limit of {} known nodes has been reached; remove nodes that \
                     no longer exist with cantal remove-host",
                peers::MAX_PEERS
            );
            self.warnings.push(("the node limit", text));
            return false;
        };
        match packet.kind {
            GossipPacketKind::Ping { .. } => peer.pings_received += 1,
            GossipPacketKind::Pong { ping_time, peer_time } => {
                peer.pongs_received += 1;
                let probe = peer
                    .last_probe
                    .filter(|probe| probe.to == from && probe.token == ping_time);
                if let Some(probe) = probe {
                    let rtt = now.monotonic.duration_since(probe.at);
                    peer.roundtrip = Some(RoundTripSample {
                        address: from,
                        at: now.monotonic,
                        rtt,
                    });
                    // The peer read its clock at an unknown moment between the sending of the ping and the
                    // arrival of the pong. Assume the moment in that range that gives the smallest clock
                    // offset.
                    let local_time = peer_time.clamp(now.wall - rtt, now.wall);
                    peer.clock_offset_ms =
                        i64::try_from(i128::from(peer_time.as_millis()) - i128::from(local_time.as_millis()))
                            .ok();
                    (peer.primary, peer.is_confirmed) = (Some(from), true);
                    self.policy.record_response(packet.sender.id, from);
                }
            }
        }
        if !peer.name.is_empty() && (&peer.name, &peer.host) != (&packet.sender.name, &packet.sender.host) {
            let text = format!(
                "node {} changed its name from {:?} to {:?} at {from}; if these are two running nodes, give one of them a new machine ID",
                packet.sender.id, peer.name, packet.sender.name
            );
            self.warnings.push(("renamed nodes", text));
        }
        if peer.is_confirmed && peer.primary != Some(from) {
            // Once a peer has responded to a ping at an address, keep using that address until the peer stops
            // responding there.
            let is_allowed = |primary| self.policy.allows(&packet.sender.id, &primary);
            if peer.time_since_seen(now.monotonic) < LIVENESS_TIMEOUT && peer.primary.is_some_and(is_allowed)
            {
                return false;
            }
            peer.is_confirmed = false;
        }
        peer.host.clone_from(&packet.sender.host);
        peer.name.clone_from(&packet.sender.name);
        peer.addresses = filter_remote_addresses(&packet.sender.addresses, &self.identity.addresses);
        peer.addresses
            .retain(|address| self.policy.is_in_networks(address));
        peer.uses_public_address |= is_public(from.ip());
        if !peer.addresses.contains(&from) {
            peer.addresses.insert(0, from);
        }
        peer.primary = Some(from);
        peer.last_seen = Some(now.monotonic);
        peer.has_left = packet.departed.contains(&packet.sender.id);
        peer.report = Some((now.monotonic, packet.sender.report));
        peer.is_confirmed
    }

    /// Updates the peer table with the information that the node `reporter` sent about a third node.
    /// `sent_at` is the time at which the packet was sent, according to the reporter's clock.
    fn merge_relayed_peer(
        &mut self,
        relayed: &RelayedPeerDescription,
        reporter: SocketAddr,
        sent_at: UnixTime,
        now: ClockReading,
    ) {
        let local_addresses = &self.identity.addresses;
        let is_allowed = |address: &SocketAddr| self.policy.allows(&relayed.id, address);
        let mut addresses = filter_remote_addresses(&relayed.addresses, local_addresses);
        addresses.retain(is_allowed);
        let primary = match relayed
            .primary
            .filter(|address| is_remote_address(address, local_addresses))
        {
            // If the address policy forbids the peer's primary (currently used) address, pick an allowed
            // address instead of leaving the primary address unset. Without a primary address, verwalter
            // would reply to whichever address the peer sends from.
            Some(primary) if !is_allowed(&primary) => addresses.first().copied(),
            primary => primary,
        };
        let relayed = RelayedPeerDescription {
            addresses,
            primary,
            ..relayed.clone()
        };
        if relayed.id == self.identity.id || (relayed.addresses.is_empty() && relayed.primary.is_none()) {
            return;
        }
        if let Some(peer) = self.peers.get_or_insert(relayed.id, false, now.monotonic) {
            peer.merge_relayed(&relayed, reporter, now.monotonic, |time| {
                (time <= sent_at).then(|| sent_at.duration_since(time))
            });
        }
    }

    fn send(&mut self, to: SocketAddr, kind: GossipPacketKind, share_peers: bool, now: ClockReading) {
        let (mut shared_peers, mut departed) = (Vec::new(), Vec::new());
        if share_peers {
            shared_peers = self.select_shared_peers(to, now);
            departed = self.recent_removals(now);
        }
        self.enqueue_packet(to, kind, departed, shared_peers);
    }

    fn enqueue_packet(
        &mut self,
        to: SocketAddr,
        kind: GossipPacketKind,
        departed: Vec<MachineId>,
        shared_peers: Vec<RelayedPeerDescription>,
    ) {
        let peers = u32::try_from(self.peers.count()).unwrap_or(u32::MAX);
        let packet = GossipPacket {
            cluster: self.identity.cluster.clone(),
            sender: GossipSenderDescription {
                id: self.identity.id,
                addresses: self.identity.addresses.clone(),
                host: self.identity.host.clone(),
                name: self.identity.name.clone(),
                report: GossipStatusReport { peers },
            },
            kind,
            departed,
            shared_peers,
        };
        let bytes = packet.encode();
        self.outbox.push(GossipDatagram { to, bytes });
    }

    /// Selects the peers to describe in a packet to `to`. They are consecutive entries of the peer table,
    /// starting at a random position.
    fn select_shared_peers(&mut self, to: SocketAddr, now: ClockReading) -> Vec<RelayedPeerDescription> {
        let start = self.random.between(0, self.peers.count() as u64) as usize;
        let is_shareable = |(_, peer): &(&MachineId, &peers::GossipPeer)| {
            peer.is_shareable(now.monotonic) && peer.primary != Some(to) && !peer.addresses.contains(&to)
        };
        let rotated = self.peers.iter().skip(start).chain(self.peers.iter().take(start));
        let chosen = rotated.filter(is_shareable).take(MAX_SHARED_PEERS);
        let to_relayed = |(id, peer): (&MachineId, &peers::GossipPeer)| RelayedPeerDescription {
            id: *id,
            primary: peer.primary,
            addresses: peer.addresses.clone(),
            host: Some(peer.host.clone()).filter(|name| !name.is_empty()),
            name: Some(peer.name.clone()).filter(|name| !name.is_empty()),
            report: peer.report.map(|(at, report)| (now.to_wall_time(at), report)),
            roundtrip: peer.roundtrip.map(|r| (now.to_wall_time(r.at), r.rtt)),
        };
        chosen.map(to_relayed).collect()
    }
}

fn filter_remote_addresses(addresses: &[SocketAddr], local_addresses: &[SocketAddr]) -> Vec<SocketAddr> {
    let usable = addresses
        .iter()
        .filter(|address| is_remote_address(address, local_addresses));
    usable.copied().collect()
}

/// Returns true if `address`, which a gossip packet lists for another node, can be used to reach that node.
/// Returns false for the local node's own addresses.
fn is_remote_address(address: &SocketAddr, local_addresses: &[SocketAddr]) -> bool {
    // A loopback address listed for another node would lead back to the local node. Accept it only if the
    // whole cluster runs on this host.
    let is_local = local_addresses.iter().any(|address| address.ip().is_loopback());
    is_usable(address) && (is_local || !address.ip().is_loopback()) && !local_addresses.contains(address)
}

fn is_usable(address: &SocketAddr) -> bool {
    let is_broadcast = matches!(address.ip(), IpAddr::V4(ip) if ip.is_broadcast());
    let ip = address.ip();
    address.port() != 0 && !ip.is_unspecified() && !ip.is_multicast() && !is_broadcast
}
