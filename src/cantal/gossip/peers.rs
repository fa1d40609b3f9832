//! The peer table and failure detector of the gossip protocol. Unless noted otherwise, all times are
//! monotonic milliseconds.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::packet::{Friend, Report, MAX_ADDRESSES};
use crate::cluster::subnet::is_public;
use crate::cluster::MachineId;

/// Maximum number of entries in the peer table.
pub const MAX_PEERS: usize = 5000;
/// Time without a direct packet after which a peer no longer counts as alive and its other addresses are
/// tried.
pub const DOUBT: u64 = 20_000;
/// Time without a direct packet after which a peer that other nodes still reach counts as partitioned from
/// this node.
const CUT: u64 = 60_000;
/// Time without any report after which a peer is no longer shared with other nodes.
const FAILED: u64 = 3_600_000;
/// Time without any report after which a peer is removed from the table.
const FORGOTTEN: u64 = 48 * 3_600_000;
/// Interval between pings to a responsive peer. It leaves a margin below the guaranteed interval of 10 s.
const PROBE_INTERVAL: u64 = 8_000;
/// Minimum and maximum interval between pings to an unresponsive peer.
const SILENT_INTERVAL: (u64, u64) = (2_000, 60_000);
/// Minimum and maximum interval between pings to a peer that has left. A returning peer is rediscovered
/// within half the time that it was away.
const LEFT_INTERVAL: (u64, u64) = (2_000, 600_000);
/// While a peer is reached at a public address, one probe in this many tries its private route instead.
const PRIVATE_ROUTE_PERIOD: u64 = 8;
/// A relayed report replaces the stored report only if it is newer by this margin. Otherwise, network latency
/// would make an old report look newer with each hop.
const NEWS: u64 = 2_000;

/// A ping that this node has sent to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Probe {
    /// Monotonic time at which the ping was sent.
    pub at: u64,
    /// The value that the pong must echo: the Unix time of the ping in milliseconds.
    pub token: u64,
    /// The address to which the ping was sent.
    pub to: SocketAddr,
}

/// A measurement of the round-trip time to a peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Roundtrip {
    /// The address that sent the pong or, for a relayed measurement, the address of the reporting node.
    pub address: SocketAddr,
    /// Monotonic time of the measurement.
    pub at: u64,
    pub took: u64,
}

/// The addresses, liveness and probe statistics that this node tracks for one peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// Monotonic time at which this node first learned of the peer.
    pub known_since: u64,
    /// All known addresses of the peer.
    pub addresses: Vec<SocketAddr>,
    /// The address that this node currently uses for the peer.
    pub primary: Option<SocketAddr>,
    /// True if the peer has responded to a ping at `primary`. A spoofed packet cannot change a confirmed
    /// address.
    pub is_confirmed: bool,
    /// True if this node or another node communicates with the peer at a public address. Merely announcing
    /// such an address does not count.
    pub uses_public_address: bool,
    /// A private address at which another node communicates with the peer.
    pub private_route: Option<SocketAddr>,
    /// The peer's host name according to its kernel.
    pub host: String,
    /// The name under which browsers reach the peer.
    pub name: String,
    /// The time and contents of the peer's latest status report, whether received directly or relayed.
    pub report: Option<(u64, Report)>,
    /// Monotonic time of the last packet received directly from the peer.
    pub heard: Option<u64>,
    /// The most recent ping to the peer.
    pub probe: Option<Probe>,
    pub probes: u64,
    pub pings: u64,
    pub pongs: u64,
    /// The latest round-trip time that this node measured to the peer.
    pub roundtrip: Option<Roundtrip>,
    /// The latest round-trip time that another node measured to the peer.
    pub friends_roundtrip: Option<Roundtrip>,
    /// The smallest offset of the peer's clock that is consistent with its last pong. A positive value means
    /// that the peer is ahead.
    pub ahead: Option<i64>,
    /// True if the peer's last packet announced its departure.
    pub has_left: bool,
    /// The status that `take_status_changes` last returned for the peer.
    pub told: Option<Change>,
}

/// The new status of a peer after a change in its reachability or membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// The peer has responded for the first time or has recovered.
    Answers,
    /// Neither this node nor any other node receives packets from the peer.
    Silent,
    /// This node cannot reach the peer, but other nodes can.
    Cut,
    /// The peer has announced its departure.
    Left,
    /// An operator has removed the peer.
    Removed,
}

impl Peer {
    /// Creates the entry for a newly discovered peer.
    pub fn new(now: u64) -> Peer {
        Peer {
            known_since: now,
            addresses: Vec::new(),
            primary: None,
            is_confirmed: false,
            uses_public_address: false,
            private_route: None,
            host: String::new(),
            name: String::new(),
            report: None,
            heard: None,
            probe: None,
            probes: 0,
            pings: 0,
            pongs: 0,
            roundtrip: None,
            friends_roundtrip: None,
            ahead: None,
            has_left: false,
            told: None,
        }
    }

    /// Returns true if the peer has sent a packet in the last 20 seconds and has not left.
    pub fn is_alive(&self, now: u64) -> bool {
        self.heard.is_some() && !self.has_left && self.silence(now) < DOUBT
    }

    /// Returns the time since the last direct packet from the peer, or since its discovery if it has never
    /// sent one.
    pub fn silence(&self, now: u64) -> u64 {
        now.saturating_sub(self.heard.unwrap_or(self.known_since))
    }

    /// Returns true if the peer has ever responded to a ping, which proves that it exists.
    pub fn has_answered(&self) -> bool {
        self.roundtrip.is_some()
    }

    /// Returns the peer's status, or `None` if it has never sent a packet or only this node has briefly lost
    /// contact.
    ///
    /// Packets can be lost, so a peer counts as unreachable only if no other node reports it either. That is
    /// stronger evidence than an indirect probe.
    fn becomes(&self, now: u64) -> Option<Change> {
        match self.heard {
            None => None,
            _ if self.has_left => Some(Change::Left),
            _ if self.is_alive(now) => Some(Change::Answers),
            _ if self.age(now) >= DOUBT => Some(Change::Silent),
            _ => (self.silence(now) >= CUT).then_some(Change::Cut),
        }
    }

    /// Returns the time since any node last received a report from the peer.
    fn age(&self, now: u64) -> u64 {
        now.saturating_sub(self.report.map_or(self.known_since, |(at, _)| at))
    }

    /// Returns true if the peer has a recent report and has not left, so that it should be shared with other
    /// nodes.
    pub fn is_known_alive(&self, now: u64) -> bool {
        self.age(now) < FAILED && !self.has_left
    }

    /// Returns true if the next ping to the peer is due.
    pub fn is_due(&self, now: u64) -> bool {
        let Some(probe) = self.probe else { return true };
        let silence = self.silence(now);
        let interval = match silence < DOUBT / 2 {
            _ if self.has_left => (silence / 2).clamp(LEFT_INTERVAL.0, LEFT_INTERVAL.1),
            true => PROBE_INTERVAL,
            // A spoofed source address makes this node ping a third party, so back off faster for peers that
            // have never responded.
            false => (silence / if self.has_answered() { 8 } else { 2 })
                .clamp(SILENT_INTERVAL.0, SILENT_INTERVAL.1),
        };
        now.saturating_sub(probe.at) >= interval
    }

    /// Returns the address for the next ping. This is normally the primary address. After the liveness
    /// timeout, the peer's candidate addresses are tried in rotation.
    pub fn next_address(&self, now: u64, is_candidate: impl Fn(&SocketAddr) -> bool) -> Option<SocketAddr> {
        let others = || {
            let last = self.probe.map(|probe| probe.to);
            let at = self.addresses.iter().position(|a| Some(*a) == last);
            let following = self.addresses.iter().skip(at.map_or(0, |at| at + 1));
            following.chain(&self.addresses).copied().find(is_candidate)
        };
        let is_public_route = self.primary.is_some_and(|primary| is_public(primary.ip()));
        if is_public_route && self.private_route.is_some() && self.probes % PRIVATE_ROUTE_PERIOD == 2 {
            return self.private_route;
        }
        match self.primary {
            Some(primary) if self.silence(now) < DOUBT || self.addresses.is_empty() => Some(primary),
            primary => others().or(primary),
        }
    }

    /// Merges the information that `reporter` relayed about this peer. `age` converts a timestamp of the
    /// reporter's clock to an age in milliseconds.
    pub fn hear_from(
        &mut self,
        friend: &Friend,
        teller: SocketAddr,
        now: u64,
        age: impl Fn(u64) -> Option<u64>,
    ) {
        for address in &friend.addresses {
            if self.addresses.len() < MAX_ADDRESSES && !self.addresses.contains(address) {
                self.addresses.push(*address);
            }
        }
        let moment = |time| age(time).map(|age| now.saturating_sub(age));
        let report = friend
            .report
            .and_then(|(time, report)| Some((moment(time)?, report)));
        if let Some((at, report)) = report {
            if self.report.is_none_or(|(known, _)| at > known + NEWS) {
                self.report = Some((at, report));
            }
        }
        let fill = |name: &mut String, told: &Option<String>| {
            if name.is_empty() {
                told.iter().for_each(|told| name.clone_from(told));
            }
        };
        fill(&mut self.host, &friend.host);
        fill(&mut self.name, &friend.name);
        let roundtrip = friend
            .roundtrip
            .and_then(|(time, took)| Some((moment(time)?, took)));
        if let Some((at, took)) = roundtrip {
            if self.friends_roundtrip.is_none_or(|known| at > known.at) {
                self.friends_roundtrip = Some(Roundtrip {
                    address: teller,
                    at,
                    took,
                });
            }
        }
        match friend.primary {
            Some(address) if is_public(address.ip()) => self.uses_public_address = true,
            Some(address) => self.private_route = Some(address),
            None => {}
        }
        self.primary = self.primary.or(friend.primary);
    }
}

/// The table of all known nodes except this node.
#[derive(Debug, Default)]
pub struct Peers {
    all: BTreeMap<MachineId, Peer>,
    /// Tombstones of removed peers, with the time of removal. Relayed information about such a peer is
    /// ignored until the peer sends a packet itself.
    removed: BTreeMap<MachineId, u64>,
    /// Names of the peers removed since the last call to `take_status_changes`.
    news: Vec<String>,
}

impl Peers {
    /// Iterates over all peers in order of machine ID.
    pub fn iter(&self) -> impl Iterator<Item = (&MachineId, &Peer)> {
        self.all.iter()
    }

    /// Returns the number of known peers.
    pub fn count(&self) -> usize {
        self.all.len()
    }

    pub fn get_mut(&mut self, id: &MachineId) -> Option<&mut Peer> {
        self.all.get_mut(id)
    }

    /// Returns the entry for `id`, creating it if necessary. `is_direct` is true if the peer itself has sent
    /// a packet.
    ///
    /// A direct packet clears the peer's tombstone and, if the table is full, evicts a peer that has never
    /// responded. Returns `None` if the peer stays removed or the table stays full.
    pub fn known_or_new(&mut self, id: MachineId, is_here: bool, now: u64) -> Option<&mut Peer> {
        if is_here {
            self.removed.remove(&id);
        } else if self.removed.contains_key(&id) {
            return None;
        }
        if self.all.len() >= MAX_PEERS && !self.all.contains_key(&id) {
            let victim = self.all.iter().find(|(_, peer)| is_here && !peer.has_answered());
            let victim = *victim?.0;
            self.all.remove(&victim);
        }
        Some(self.all.entry(id).or_insert_with(|| Peer::new(now)))
    }

    /// Removes a peer until it sends a packet itself. A live peer is not removed, because it would reappear
    /// immediately.
    pub fn remove(&mut self, id: &MachineId, now: u64) {
        if self.all.get(id).is_some_and(|peer| peer.is_alive(now)) {
            return;
        }
        if self.removed.len() < MAX_PEERS {
            self.removed.insert(*id, now);
        }
        self.news.extend(self.all.remove(id).map(|peer| peer.name));
    }

    /// Returns the name and new status of each peer whose status has changed since the last call.
    pub fn changes(&mut self, now: u64) -> Vec<(String, Change)> {
        let removed = std::mem::take(&mut self.news).into_iter();
        let mut changes: Vec<_> = removed.map(|name| (name, Change::Removed)).collect();
        for peer in self.all.values_mut() {
            let becomes = peer.becomes(now).filter(|change| peer.told != Some(*change));
            peer.told = becomes.or(peer.told);
            changes.extend(becomes.map(|change| (peer.name.clone(), change)));
        }
        changes
    }

    /// Returns up to `max_count` peers that are due for a ping, least recently pinged first.
    pub fn due(&self, now: u64, most: usize) -> Vec<MachineId> {
        let due = self.all.iter().filter(|(_, peer)| peer.is_due(now));
        let mut due: Vec<_> = due.map(|(id, peer)| (peer.probe.map(|p| p.at), *id)).collect();
        due.sort_unstable();
        due.into_iter().take(most).map(|(_, id)| id).collect()
    }

    /// Drops old tombstones and peers without a recent report. Peers that have never responded expire sooner.
    pub fn forget(&mut self, now: u64) {
        self.removed.retain(|_, at| now.saturating_sub(*at) < FORGOTTEN);
        self.all.retain(|_, peer| {
            let most = if peer.has_answered() { FORGOTTEN } else { FAILED };
            peer.age(now) < most
        });
    }
}
