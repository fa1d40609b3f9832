//! Peer discovery and failure detection by gossip.
//!
//! The protocol is a state machine that does no I/O and reads no clock. Its inputs are packets and the
//! current time. Its outputs are packets to send and warnings to log (see `GossipProtocol::take_output`).
//!
//! | event | effect |
//! |---|---|
//! | a ping arrives | a pong is sent, and the sender becomes a known peer |
//! | a pong for our ping arrives | the sender is *confirmed* at that address, and the round-trip time is recorded |
//! | a packet mentions an unknown node | that node is pinged on the next tick |
//! | a node announces its departure | the node counts as neither alive nor unreachable, and pings to it back off |
//! | a tick, once a second | peers last pinged 8 s ago are pinged again; unresponsive peers are pinged every 2 s, with backoff |
//!
//! Only confirmed peers receive the peer list, so a spoofed source address cannot be used for traffic
//! amplification. A peer's timestamps are compared only with that peer's own clock: the age of a relayed
//! report is its age when the packet was sent.

mod address_policy;
mod decode;
mod departure;
mod hosts;
mod packet;
mod peers;
#[cfg(test)]
mod simulation;
mod view;
mod whom_to_ask;

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use serde_derive::{Deserialize, Serialize};

use address_policy::AddressPolicy;
use hosts::Hosts;
use packet::{Friend, Kind, Node, Report};
use peers::{Peers, Roundtrip};

pub use packet::{Packet, LARGEST, MAX_NAME};
pub use peers::{Change, DOUBT};
pub use view::PeerView;

use crate::cluster::subnet::{is_public, Subnet};
use crate::cluster::Now;
use crate::cluster::{MachineId, Random};

/// Maximum number of pongs to send between two ticks.
const ANSWERS: u32 = 2000;
/// Maximum number of other peers that an outgoing packet describes.
const FRIENDS: usize = 10;
/// A peer counts as stale if no node has had a report from it for this long.
const STALE: u64 = 600_000;

/// The identity and addresses that this node announces to its peers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    pub id: MachineId,
    /// The cluster name. Packets from other clusters are ignored.
    pub cluster: String,
    /// The node's host name according to the kernel.
    pub host: String,
    /// The name under which browsers reach the node.
    pub name: String,
    /// The addresses at which the node accepts gossip packets.
    pub addresses: Vec<SocketAddr>,
}

/// The contents of `peers.json` in the storage directory.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedPeers {
    /// The addresses at which peers have responded.
    pub ip_addresses: Vec<SocketAddr>,
    /// The peers whose public addresses must not be used.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub pinned_to_private: BTreeSet<MachineId>,
}

/// An encoded gossip packet and its destination.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Datagram {
    /// The destination address.
    pub to: SocketAddr,
    /// The encoded packet, at most 1400 bytes long.
    pub bytes: Vec<u8>,
}

/// A log message from the gossip protocol, as `(subject, text)`. Messages are rate-limited per subject.
pub type Remark = (&'static str, String);

/// The state of the gossip protocol on one node, including its peer table and outgoing packets.
#[derive(Debug)]
pub struct Gossip {
    me: Identity,
    peers: Peers,
    hosts: Hosts,
    policy: AddressPolicy,
    random: Random,
    next_tick: u64,
    ticks: u64,
    answers: u32,
    /// Peers that were removed on this node, each with the monotonic time until which the removal is
    /// announced.
    removed: Vec<(MachineId, u64)>,
    out: Vec<Datagram>,
    log: Vec<Remark>,
}

impl Gossip {
    /// Creates the protocol state with no known peers. `seed` determines which peers are shared in each
    /// packet.
    pub fn new(me: Identity, seed: u64, now: Now) -> Gossip {
        Gossip {
            me,
            peers: Peers::default(),
            hosts: Hosts::default(),
            policy: AddressPolicy::default(),
            random: Random::new(seed),
            next_tick: now.steady,
            ticks: 0,
            answers: ANSWERS,
            removed: Vec::new(),
            out: Vec::new(),
            log: Vec::new(),
        }
    }

    /// Restricts all gossip to `networks`. An empty list means no restriction.
    pub fn with_networks(mut self, networks: Vec<Subnet>) -> Gossip {
        self.policy.networks = networks;
        self.me.addresses.retain(|own| self.policy.is_in_networks(own));
        self
    }

    /// Returns the subnets given with `--network`.
    pub fn networks(&self) -> &[Subnet] {
        &self.policy.networks
    }

    /// Returns the state that must survive a restart.
    pub fn saved_peers(&self) -> SavedPeers {
        SavedPeers {
            ip_addresses: self.addresses(),
            pinned_to_private: self.policy.pinned.clone(),
        }
    }

    /// Contacts the peers that were known before a restart.
    pub fn restore(&mut self, saved: &SavedPeers, now: Now) {
        self.policy.pinned.extend(&saved.pinned_to_private);
        for address in &saved.ip_addresses {
            self.join(*address, now);
        }
    }

    /// Removes and returns the queued outgoing packets and warnings.
    pub fn take(&mut self) -> (Vec<Datagram>, Vec<Remark>) {
        (std::mem::take(&mut self.out), std::mem::take(&mut self.log))
    }

    /// Queues a warning for the log.
    pub fn remark(&mut self, subject: &'static str, text: String) {
        self.log.push((subject, text));
    }

    /// Returns the primary addresses of the peers that have ever responded to a ping.
    fn addresses(&self) -> Vec<SocketAddr> {
        let known = self.peers.iter().filter(|(_, peer)| peer.has_answered());
        known.filter_map(|(_, peer)| peer.primary).collect()
    }

    /// Returns the name and new status of each peer whose status has changed since the last call.
    pub fn changes(&mut self, now: Now) -> Vec<(String, Change)> {
        self.peers.changes(now.steady)
    }

    /// Returns true if this node is responsible for cluster-wide notifications. The live node with the
    /// smallest machine ID has this role.
    pub fn speaks_for_all(&self, now: Now) -> bool {
        let mut others = self.peers.iter().filter(|(_, peer)| peer.is_alive(now.steady));
        others.all(|(id, _)| self.me.id < *id)
    }

    /// Returns the offset of this node's clock from the majority of live peers, in milliseconds. A positive
    /// offset means that this node is ahead.
    ///
    /// Returns `None` if no live peer has reported its time.
    pub fn clock_error(&self, now: Now) -> Option<i64> {
        let alive = self.peers.iter().filter(|(_, peer)| peer.is_alive(now.steady));
        let mut ahead: Vec<i64> = alive.filter_map(|(_, peer)| peer.ahead).collect();
        ahead.sort_unstable();
        let middle = [ahead.len().checked_sub(1)? / 2, ahead.len() / 2].map(|at| ahead.get(at).copied());
        Some(0.clamp(middle[0]?, middle[1]?).saturating_neg())
    }

    /// Returns the monotonic time at which `tick` must be called next.
    pub fn deadline(&self) -> u64 {
        self.next_tick
    }

    /// Returns the identity that this node announces.
    pub fn me(&self) -> &Identity {
        &self.me
    }

    /// Replaces the addresses that this node announces, omitting any outside the configured subnets.
    pub fn set_addresses(&mut self, addresses: Vec<SocketAddr>) {
        self.me.addresses = addresses;
        self.me.addresses.retain(|own| self.policy.is_in_networks(own));
    }

    /// Returns the number of known peers and the number of stale peers. A peer is stale if no node has had a
    /// report from it for ten minutes.
    pub fn count(&self, now: Now) -> (usize, usize) {
        let is_stale = |at: u64| now.steady.saturating_sub(at) > STALE;
        let reported = |peer: &peers::Peer| peer.report.map_or(peer.known_since, |(at, _)| at);
        let missed = self.peers.iter().filter(|(_, peer)| !peer.has_left);
        let stale = missed.filter(|(_, peer)| is_stale(reported(peer)));
        (self.peers.count(), stale.count())
    }

    /// Handles a packet received from `from`.
    pub fn receive(&mut self, from: SocketAddr, bytes: &[u8], now: Now) {
        let packet = match Packet::decode(bytes) {
            Ok(packet) => packet,
            Err(why) => {
                let text = format!(
                    "ignoring a malformed gossip packet from {from}: {why}; check that the sender is \
                     a cantal agent of a compatible version"
                );
                return self.log.push(("malformed packets", text));
            }
        };
        if packet.cluster != self.me.cluster {
            let text = format!(
                "ignoring {from}: it belongs to another cluster, {:?}; check --cluster-name",
                packet.cluster
            );
            return self.log.push(("nodes of other clusters", text));
        }
        if packet.me.id == self.me.id {
            return self.hear_own_id(from, &packet.me);
        }
        let was_requested = self.hosts.remove(&from);
        if !self.policy.allows(&packet.me.id, &from) {
            let reason = self.policy.rejection_reason();
            let text = format!("ignoring packets from {:?} at {from}: {reason}", packet.me.name);
            return self.log.push(("packets from outside the cluster network", text));
        }
        if was_requested && matches!(packet.kind, Kind::Pong { .. }) {
            self.policy.record_response(packet.me.id, from);
        }
        let is_confirmed = self.hear(from, &packet, now);
        // Drop any public address that an earlier release saved for a pinned peer, because it would be
        // retried forever.
        for address in &packet.me.addresses {
            if !self.policy.allows(&packet.me.id, address) {
                self.hosts.remove(address);
            }
        }
        if packet.gone.contains(&packet.me.id) {
            // The sender is leaving the cluster and would not read a pong.
            return;
        }
        if is_confirmed {
            for id in packet.gone.iter() {
                self.remove_peer(id, now);
            }
        }
        for friend in &packet.friends {
            self.hear_of(friend, from, packet.time(), now);
        }
        if let Kind::Ping { now: ping_time } = packet.kind {
            if let Some(left) = self.answers.checked_sub(1) {
                self.answers = left;
                let pong = Kind::Pong {
                    ping_time,
                    peer_time: now.wall,
                };
                self.send(from, pong, is_confirmed, now);
            }
        }
    }

    /// Handles a packet that carries this node's machine ID. Either the node has pinged itself, or another
    /// node has a duplicate ID.
    fn hear_own_id(&mut self, from: SocketAddr, node: &Node) {
        self.hosts.remove(&from);
        if (&node.host, &node.name) != (&self.me.host, &self.me.name) || node.addresses != self.me.addresses {
            let text = format!(
                "{:?} at {from} has the same machine ID as this node, {}; regenerate {} on one of them",
                node.name,
                self.me.id,
                crate::cluster::MACHINE_ID
            );
            self.log.push(("duplicate machine IDs", text));
        }
    }

    /// Updates the peer table with the sender of `packet`. Returns true if the sender is confirmed, which
    /// means that it has responded to a ping at the address `from`.
    fn hear(&mut self, from: SocketAddr, packet: &Packet, now: Now) -> bool {
        let Some(peer) = self.peers.known_or_new(packet.me.id, true, now.steady) else {
            let text = format!(
                "ignoring {from}: the limit of {} known nodes has been reached; remove nodes that \
                     no longer exist with cantal remove-host",
                peers::MAX_PEERS
            );
            self.log.push(("the node limit", text));
            return false;
        };
        match packet.kind {
            Kind::Ping { .. } => peer.pings += 1,
            Kind::Pong { ping_time, peer_time } => {
                peer.pongs += 1;
                let probe = peer
                    .probe
                    .filter(|probe| probe.to == from && probe.token == ping_time);
                if let Some(probe) = probe {
                    let took = now.steady.saturating_sub(probe.at);
                    peer.roundtrip = Some(Roundtrip {
                        address: from,
                        at: now.steady,
                        took,
                    });
                    // The peer read its clock at some time between the ping and the pong.
                    let ours = peer_time.clamp(now.wall.saturating_sub(took), now.wall);
                    peer.ahead = i64::try_from(i128::from(peer_time) - i128::from(ours)).ok();
                    (peer.primary, peer.is_confirmed) = (Some(from), true);
                    self.policy.record_response(packet.me.id, from);
                }
            }
        }
        if !peer.name.is_empty() && (&peer.name, &peer.host) != (&packet.me.name, &packet.me.host) {
            let text = format!(
                "node {} changed its name from {:?} to {:?} at {from}; if these are two running nodes, give one of them a new machine ID",
                packet.me.id, peer.name, packet.me.name
            );
            self.log.push(("renamed nodes", text));
        }
        if peer.is_confirmed && peer.primary != Some(from) {
            // Keep the peer's confirmed address until the peer stops responding there.
            let is_allowed = |primary| self.policy.allows(&packet.me.id, &primary);
            if peer.silence(now.steady) < DOUBT && peer.primary.is_some_and(is_allowed) {
                return false;
            }
            peer.is_confirmed = false;
        }
        peer.host.clone_from(&packet.me.host);
        peer.name.clone_from(&packet.me.name);
        peer.addresses = usable(&packet.me.addresses, &self.me.addresses);
        peer.addresses
            .retain(|address| self.policy.is_in_networks(address));
        peer.uses_public_address |= is_public(from.ip());
        if !peer.addresses.contains(&from) {
            peer.addresses.insert(0, from);
        }
        peer.primary = Some(from);
        peer.heard = Some(now.steady);
        peer.has_left = packet.gone.contains(&packet.me.id);
        peer.report = Some((now.steady, packet.me.report));
        peer.is_confirmed
    }

    /// Merges the information that `reporter` sent about another peer. `sent_at` is the packet's send time by
    /// the reporter's clock.
    fn hear_of(&mut self, friend: &Friend, teller: SocketAddr, told: u64, now: Now) {
        let mine = &self.me.addresses;
        let is_allowed = |address: &SocketAddr| self.policy.allows(&friend.id, address);
        let mut addresses = usable(&friend.addresses, mine);
        addresses.retain(is_allowed);
        let primary = match friend.primary.filter(|address| can_lead(address, mine)) {
            // Without a primary address, verwalter would reply to whichever address the peer sends from.
            Some(primary) if !is_allowed(&primary) => addresses.first().copied(),
            primary => primary,
        };
        let friend = Friend {
            addresses,
            primary,
            ..friend.clone()
        };
        if friend.id == self.me.id || (friend.addresses.is_empty() && friend.primary.is_none()) {
            return;
        }
        if let Some(peer) = self.peers.known_or_new(friend.id, false, now.steady) {
            peer.hear_from(&friend, teller, now.steady, |time| told.checked_sub(time));
        }
    }

    fn send(&mut self, to: SocketAddr, kind: Kind, with_friends: bool, now: Now) {
        let (mut friends, mut gone) = (Vec::new(), Vec::new());
        if with_friends {
            friends = self.friends(to, now);
            gone = self.removed_lately(now);
        }
        self.push(to, kind, gone, friends);
    }

    fn push(&mut self, to: SocketAddr, kind: Kind, gone: Vec<MachineId>, friends: Vec<Friend>) {
        let peers = u32::try_from(self.peers.count()).unwrap_or(u32::MAX);
        let packet = Packet {
            cluster: self.me.cluster.clone(),
            me: Node {
                id: self.me.id,
                addresses: self.me.addresses.clone(),
                host: self.me.host.clone(),
                name: self.me.name.clone(),
                report: Report {
                    peers,
                    has_remote: false,
                },
            },
            kind,
            gone,
            friends,
        };
        let bytes = packet.encode();
        self.out.push(Datagram { to, bytes });
    }

    /// Selects the peers to describe in a packet to `to`. They are consecutive entries of the peer table,
    /// starting at a random position.
    fn friends(&mut self, to: SocketAddr, now: Now) -> Vec<Friend> {
        let start = self.random.between(0, self.peers.count() as u64) as usize;
        let worth = |(_, peer): &(&MachineId, &peers::Peer)| {
            peer.is_known_alive(now.steady) && peer.primary != Some(to) && !peer.addresses.contains(&to)
        };
        let round = self.peers.iter().skip(start).chain(self.peers.iter().take(start));
        let chosen = round.filter(worth).take(FRIENDS);
        let friend = |(id, peer): (&MachineId, &peers::Peer)| Friend {
            id: *id,
            primary: peer.primary,
            addresses: peer.addresses.clone(),
            host: Some(peer.host.clone()).filter(|name| !name.is_empty()),
            name: Some(peer.name.clone()).filter(|name| !name.is_empty()),
            report: peer.report.map(|(at, report)| (now.date(at), report)),
            roundtrip: peer.roundtrip.map(|r| (now.date(r.at), r.took)),
        };
        chosen.map(friend).collect()
    }
}

fn usable(addresses: &[SocketAddr], mine: &[SocketAddr]) -> Vec<SocketAddr> {
    let usable = addresses.iter().filter(|address| can_lead(address, mine));
    usable.copied().collect()
}

/// Returns true if `address`, as announced for another node, can reach that node and is not one of this
/// node's addresses.
fn can_lead(address: &SocketAddr, mine: &[SocketAddr]) -> bool {
    // Another node's loopback address would reach this node, unless the whole cluster runs on this host.
    let is_local = mine.iter().any(|address| address.ip().is_loopback());
    is_usable(address) && (is_local || !address.ip().is_loopback()) && !mine.contains(address)
}

fn is_usable(address: &SocketAddr) -> bool {
    let is_broadcast = matches!(address.ip(), IpAddr::V4(ip) if ip.is_broadcast());
    let ip = address.ip();
    address.port() != 0 && !ip.is_unspecified() && !ip.is_multicast() && !is_broadcast
}
