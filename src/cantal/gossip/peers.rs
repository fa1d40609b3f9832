//! The peer table and failure detector of the gossip protocol.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use cluster::MachineId;
use cluster::subnet::is_public;
use sys::time::{MonotonicTime, UnixTime};

use super::packet::{GossipStatusReport, MAX_ADDRESSES, RelayedPeerDescription};

/// Maximum number of entries in the peer table.
pub const MAX_PEERS: usize = 5000;
/// Time without a direct packet after which a peer no longer counts as alive and its other addresses are
/// tried.
pub const LIVENESS_TIMEOUT: Duration = Duration::from_secs(20);
/// A peer counts as partitioned from this node if it has sent no direct packet for this long while other
/// nodes still reach it.
const PARTITION_TIMEOUT: Duration = Duration::from_secs(60);
/// A peer is no longer included in packets to other nodes if there has been no report from it for this long.
const SHARE_EXPIRY: Duration = Duration::from_secs(3600);
/// Time without any report after which a peer is removed from the table.
const PEER_EXPIRY: Duration = Duration::from_secs(48 * 3600);
/// Interval between pings to a responsive peer. Each peer is guaranteed a ping every 10 s, and this shorter
/// interval leaves a safety margin.
const PROBE_INTERVAL: Duration = Duration::from_secs(8);
/// Minimum and maximum interval between pings to an unresponsive peer.
const UNRESPONSIVE_PROBE_INTERVAL: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(60));
/// Minimum and maximum interval between pings to a peer that has left the cluster. Within these limits, the
/// interval is half the time for which the peer has been away.
const DEPARTED_PROBE_INTERVAL: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(600));
/// If this node currently reaches a peer at a public address, it still tests the peer's private address: one
/// in this many pings is sent there.
const PRIVATE_ROUTE_PERIOD: u64 = 8;
/// A status report that another node relays replaces the stored report only if it is newer by this margin.
/// Otherwise, network latency would make an old report look newer with each hop.
const RELAYED_REPORT_MARGIN: Duration = Duration::from_secs(2);

/// A ping that this node has sent to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SentGossipPing {
    /// Time at which the ping was sent.
    pub at: MonotonicTime,
    /// The value that the pong must echo: the wall-clock time of the ping.
    pub token: UnixTime,
    /// The address to which the ping was sent.
    pub to: SocketAddr,
}

/// A measurement of the round-trip time to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RoundTripSample {
    /// The address that sent the pong. If another node made the measurement and relayed it, the address of
    /// that node.
    pub address: SocketAddr,
    /// Time of the measurement.
    pub at: MonotonicTime,
    pub rtt: Duration,
}

/// The addresses, liveness and probe statistics that this node tracks for one peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GossipPeer {
    /// Time at which this node first learned of the peer.
    pub known_since: MonotonicTime,
    /// All known addresses of the peer.
    pub addresses: Vec<SocketAddr>,
    /// The address that this node currently uses for the peer.
    pub primary: Option<SocketAddr>,
    /// True if the peer has responded to a ping at the address `primary`. Once this is true, a packet with a
    /// spoofed source address cannot change `primary`.
    pub is_confirmed: bool,
    /// True if this node or another node actually exchanges packets with the peer at a public address. It is
    /// not enough that the peer lists a public address as one of its own.
    pub uses_public_address: bool,
    /// A private address at which another node communicates with the peer.
    pub private_route: Option<SocketAddr>,
    /// The peer's host name according to its kernel.
    pub host: String,
    /// The host name under which web browsers can reach the peer.
    pub name: String,
    /// The time and contents of the peer's latest status report. The report came either from the peer itself
    /// or through another node.
    pub report: Option<(MonotonicTime, GossipStatusReport)>,
    /// Time of the last packet received directly from the peer.
    pub last_seen: Option<MonotonicTime>,
    /// The most recent ping to the peer.
    pub last_probe: Option<SentGossipPing>,
    pub probes_sent: u64,
    pub pings_received: u64,
    pub pongs_received: u64,
    /// The latest round-trip time that this node measured to the peer.
    pub roundtrip: Option<RoundTripSample>,
    /// The latest round-trip time that another node measured to the peer.
    pub relayed_roundtrip: Option<RoundTripSample>,
    /// The offset of the peer's clock from this node's clock. Network latency makes the offset uncertain, so
    /// this is the smallest offset that is consistent with the peer's last pong. A positive value means that
    /// the peer is ahead.
    pub clock_offset_ms: Option<i64>,
    /// True if the peer's last packet announced its departure.
    pub has_left: bool,
    /// True if the peer had responded before this agent restarted.
    pub is_restored: bool,
    /// The peer's status as last returned by `take_status_changes`. Used to detect the next status change.
    pub reported_status: Option<PeerStatusChange>,
}

/// The new status of a peer after a change in its reachability or membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PeerStatusChange {
    /// The peer has responded for the first time or has recovered.
    Up,
    /// Neither this node nor any other node receives packets from the peer.
    Unreachable,
    /// This node cannot reach the peer, but other nodes can.
    Partitioned,
    /// The peer has announced that it is leaving the cluster.
    Left,
    /// An operator has removed the peer.
    Removed,
}

impl GossipPeer {
    /// Creates the entry for a newly discovered peer.
    pub fn new(now: MonotonicTime) -> GossipPeer {
        GossipPeer {
            known_since: now,
            addresses: Vec::new(),
            primary: None,
            is_confirmed: false,
            uses_public_address: false,
            private_route: None,
            host: String::new(),
            name: String::new(),
            report: None,
            last_seen: None,
            last_probe: None,
            probes_sent: 0,
            pings_received: 0,
            pongs_received: 0,
            roundtrip: None,
            relayed_roundtrip: None,
            clock_offset_ms: None,
            has_left: false,
            is_restored: false,
            reported_status: None,
        }
    }

    /// Returns true if the peer has sent a packet in the last 20 seconds and has not left.
    pub fn is_alive(&self, now: MonotonicTime) -> bool {
        self.last_seen.is_some() && !self.has_left && self.time_since_seen(now) < LIVENESS_TIMEOUT
    }

    /// Returns the time since the last direct packet from the peer, or since its discovery if it has never
    /// sent one.
    pub fn time_since_seen(&self, now: MonotonicTime) -> Duration {
        now.duration_since(self.last_seen.unwrap_or(self.known_since))
    }

    /// Returns true if the peer has ever responded to a ping, which proves that it exists.
    pub fn has_responded(&self) -> bool {
        self.roundtrip.is_some() || self.is_restored
    }

    /// Returns the peer's status. Returns `None` if the peer has never sent a packet, or if this node has
    /// briefly lost contact while other nodes still reach the peer.
    ///
    /// Packets can be lost, so a peer counts as unreachable only if no other node has received a recent
    /// status report from it either. This evidence is stronger than an indirect probe, in which one other
    /// node is asked to ping the peer.
    fn status(&self, now: MonotonicTime) -> Option<PeerStatusChange> {
        match self.last_seen {
            None if !self.is_restored || self.has_left => None,
            _ if self.has_left => Some(PeerStatusChange::Left),
            _ if self.is_alive(now) => Some(PeerStatusChange::Up),
            _ if self.report_age(now) >= LIVENESS_TIMEOUT => Some(PeerStatusChange::Unreachable),
            _ => (self.time_since_seen(now) >= PARTITION_TIMEOUT).then_some(PeerStatusChange::Partitioned),
        }
    }

    /// Returns the time since any node last received a report from the peer.
    fn report_age(&self, now: MonotonicTime) -> Duration {
        now.duration_since(self.report.map_or(self.known_since, |(at, _)| at))
    }

    /// Returns true if this peer should be described in packets to other nodes. This requires that the peer
    /// has a recent status report and has not left the cluster.
    pub fn is_shareable(&self, now: MonotonicTime) -> bool {
        // The other nodes may have removed a restored peer while this node was off.
        let is_only_remembered = self.is_restored && self.report.is_none();
        self.report_age(now) < SHARE_EXPIRY && !self.has_left && !is_only_remembered
    }

    /// Returns true if the next ping to the peer is due.
    pub fn is_probe_due(&self, now: MonotonicTime) -> bool {
        let Some(probe) = self.last_probe else { return true };
        let idle = self.time_since_seen(now);
        let interval = match idle < LIVENESS_TIMEOUT / 2 {
            _ if self.has_left => (idle / 2).clamp(DEPARTED_PROBE_INTERVAL.0, DEPARTED_PROBE_INTERVAL.1),
            true => PROBE_INTERVAL,
            // A packet with a spoofed source address creates a fake peer and makes this node ping an
            // uninvolved host. To limit that traffic, increase the ping interval faster for peers that have
            // never responded.
            false => (idle / if self.has_responded() { 8 } else { 2 })
                .clamp(UNRESPONSIVE_PROBE_INTERVAL.0, UNRESPONSIVE_PROBE_INTERVAL.1),
        };
        now.duration_since(probe.at) >= interval
    }

    /// Returns the address for the next ping to the peer. This is normally `primary`, the address currently
    /// in use. If the peer has been silent for longer than the liveness timeout, the peer's addresses that
    /// satisfy `is_candidate` are tried in rotation.
    pub fn next_address(
        &self,
        now: MonotonicTime,
        is_candidate: impl Fn(&SocketAddr) -> bool,
    ) -> Option<SocketAddr> {
        let next_in_rotation = || {
            let last = self.last_probe.map(|probe| probe.to);
            let at = self.addresses.iter().position(|a| Some(*a) == last);
            let following = self.addresses.iter().skip(at.map_or(0, |at| at + 1));
            following.chain(&self.addresses).copied().find(is_candidate)
        };
        let is_public_route = self.primary.is_some_and(|primary| is_public(primary.ip()));
        if is_public_route && self.private_route.is_some() && self.probes_sent % PRIVATE_ROUTE_PERIOD == 2 {
            return self.private_route;
        }
        match self.primary {
            Some(primary) if self.time_since_seen(now) < LIVENESS_TIMEOUT || self.addresses.is_empty() => {
                Some(primary)
            }
            primary => next_in_rotation().or(primary),
        }
    }

    /// Merges the information that `reporter` relayed about this peer. `age` converts a timestamp of the
    /// reporter's clock to an age.
    pub fn merge_relayed(
        &mut self,
        relayed: &RelayedPeerDescription,
        reporter: SocketAddr,
        now: MonotonicTime,
        age: impl Fn(UnixTime) -> Option<Duration>,
    ) {
        for address in &relayed.addresses {
            if self.addresses.len() < MAX_ADDRESSES && !self.addresses.contains(address) {
                self.addresses.push(*address);
            }
        }
        let to_local_time = |time| age(time).map(|age| now - age);
        let report = relayed
            .report
            .and_then(|(time, report)| Some((to_local_time(time)?, report)));
        if let Some((at, report)) = report
            && self
                .report
                .is_none_or(|(stored_at, _)| at > stored_at + RELAYED_REPORT_MARGIN)
        {
            self.report = Some((at, report));
        }
        let fill = |name: &mut String, relayed_name: &Option<String>| {
            if name.is_empty() {
                relayed_name.iter().for_each(|value| name.clone_from(value));
            }
        };
        fill(&mut self.host, &relayed.host);
        fill(&mut self.name, &relayed.name);
        let roundtrip = relayed
            .roundtrip
            .and_then(|(time, rtt)| Some((to_local_time(time)?, rtt)));
        if let Some((at, rtt)) = roundtrip
            && self.relayed_roundtrip.is_none_or(|stored| at > stored.at)
        {
            self.relayed_roundtrip = Some(RoundTripSample {
                address: reporter,
                at,
                rtt,
            });
        }
        match relayed.primary {
            Some(address) if is_public(address.ip()) => self.uses_public_address = true,
            Some(address) => self.private_route = Some(address),
            None => {}
        }
        self.primary = self.primary.or(relayed.primary);
    }
}

/// The table of all known nodes except this node.
#[derive(Debug, Default)]
pub struct GossipPeerTable {
    entries: BTreeMap<MachineId, GossipPeer>,
    /// Tombstones of removed peers, with the time of removal. Information that other nodes send about a
    /// removed peer is ignored until the peer sends a packet itself.
    removed: BTreeMap<MachineId, MonotonicTime>,
    /// Names of the peers removed since the last call to `take_status_changes`.
    newly_removed: Vec<String>,
}

impl GossipPeerTable {
    /// Iterates over all peers in order of machine ID.
    pub fn iter(&self) -> impl Iterator<Item = (&MachineId, &GossipPeer)> {
        self.entries.iter()
    }

    /// Returns the number of known peers.
    pub fn count(&self) -> usize {
        self.entries.len()
    }

    pub fn get_mut(&mut self, id: &MachineId) -> Option<&mut GossipPeer> {
        self.entries.get_mut(id)
    }

    /// Returns the table entry of the peer `id`, creating it if necessary. `is_direct` is true if the peer
    /// itself has sent a packet, and false if another node has only mentioned the peer.
    ///
    /// If `is_direct` is true, an earlier removal of the peer is undone. In addition, if the table is full, a
    /// peer that has never responded is evicted to make space. Returns `None` if the peer is still marked as
    /// removed or the table is still full.
    pub fn get_or_insert(
        &mut self,
        id: MachineId,
        is_direct: bool,
        now: MonotonicTime,
    ) -> Option<&mut GossipPeer> {
        if is_direct {
            self.removed.remove(&id);
        } else if self.removed.contains_key(&id) {
            return None;
        }
        if self.entries.len() >= MAX_PEERS && !self.entries.contains_key(&id) {
            let victim = self
                .entries
                .iter()
                .find(|(_, peer)| is_direct && !peer.has_responded());
            let victim = *victim?.0;
            self.entries.remove(&victim);
        }
        Some(self.entries.entry(id).or_insert_with(|| GossipPeer::new(now)))
    }

    /// Removes a peer until it sends a packet itself. A live peer is not removed, because it would reappear
    /// immediately.
    pub fn remove(&mut self, id: &MachineId, now: MonotonicTime) {
        if self.entries.get(id).is_some_and(|peer| peer.is_alive(now)) {
            return;
        }
        if self.removed.len() < MAX_PEERS {
            self.removed.insert(*id, now);
        }
        self.newly_removed
            .extend(self.entries.remove(id).map(|peer| peer.name));
    }

    /// Returns the name and new status of each peer whose status has changed since the last call.
    pub fn take_status_changes(&mut self, now: MonotonicTime) -> Vec<(String, PeerStatusChange)> {
        let removed = std::mem::take(&mut self.newly_removed).into_iter();
        let mut changes: Vec<_> = removed.map(|name| (name, PeerStatusChange::Removed)).collect();
        for peer in self.entries.values_mut() {
            let new_status = peer
                .status(now)
                .filter(|change| peer.reported_status != Some(*change));
            peer.reported_status = new_status.or(peer.reported_status);
            changes.extend(new_status.map(|change| (peer.name.clone(), change)));
        }
        changes
    }

    /// Returns up to `max_count` peers that are due for a ping, least recently pinged first.
    pub fn due_for_probe(&self, now: MonotonicTime, max_count: usize) -> Vec<MachineId> {
        let due = self.entries.iter().filter(|(_, peer)| peer.is_probe_due(now));
        let mut due: Vec<_> = due
            .map(|(id, peer)| (peer.last_probe.map(|p| p.at), *id))
            .collect();
        due.sort_unstable();
        due.into_iter().take(max_count).map(|(_, id)| id).collect()
    }

    /// Drops the tombstones of peers that were removed long ago, and drops peers without a recent status
    /// report. Peers that have never responded to a ping expire sooner.
    pub fn remove_expired(&mut self, now: MonotonicTime) {
        self.removed.retain(|_, at| now.duration_since(*at) < PEER_EXPIRY);
        self.entries.retain(|_, peer| {
            let max_age = if peer.has_responded() {
                PEER_EXPIRY
            } else {
                SHARE_EXPIRY
            };
            peer.report_age(now) < max_age
        });
    }
}
