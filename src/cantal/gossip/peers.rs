//! What is known about each machine of the cluster. Moments are milliseconds of the clock that never goes
//! back.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::packet::{Friend, Report, MAX_ADDRESSES};
use crate::cluster::subnet::is_public;
use crate::cluster::MachineId;

/// Most machines that are remembered.
pub const MAX_PEERS: usize = 5000;
/// Without a packet of its own for this long, other addresses are tried, and the machine counts as silent.
pub const DOUBT: u64 = 20_000;
/// Without a packet of its own for this long, though others hear it, the way to it counts as cut.
const CUT: u64 = 60_000;
/// Packets do not mention machines without any report for this long.
const FAILED: u64 = 3_600_000;
/// … and are forgotten after this long.
const FORGOTTEN: u64 = 48 * 3_600_000;
/// Time between questions to a machine that answers. The promise is 10 s.
const PROBE_INTERVAL: u64 = 8_000;
/// Shortest and longest time between questions to one that does not.
const SILENT_INTERVAL: (u64, u64) = (2_000, 60_000);
/// The same for one that has left: it is found again after at most half as long as it was away.
const LEFT_INTERVAL: (u64, u64) = (2_000, 600_000);
/// While a peer is reached at a public address, one probe in this many tries its private route instead.
const PRIVATE_ROUTE_PERIOD: u64 = 8;
/// Reports of others are news if they are newer by this much: time on the way must not make an old report
/// younger.
const NEWS: u64 = 2_000;

/// A question that was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Probe {
    /// When.
    pub at: u64,
    /// What the answer must repeat: the time of day then, milliseconds since the epoch.
    pub token: u64,
    /// Where to.
    pub to: SocketAddr,
}

/// A time to a machine and back.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Roundtrip {
    /// The machine that answered, or that told.
    pub address: SocketAddr,
    /// When.
    pub at: u64,
    /// Milliseconds.
    pub took: u64,
}

/// One machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Peer {
    /// When it was first heard of.
    pub known_since: u64,
    /// Where it can be reached.
    pub addresses: Vec<SocketAddr>,
    /// Where it is reached.
    pub primary: Option<SocketAddr>,
    /// It has answered from there: no forged packet can change that.
    pub is_confirmed: bool,
    /// This node or another one communicates with the peer at a public address. Merely announcing such an address does not count.
    pub uses_public_address: bool,
    /// A private address at which another node communicates with the peer.
    pub private_route: Option<SocketAddr>,
    /// Name of the kernel.
    pub host: String,
    /// Name by which browsers reach it.
    pub name: String,
    /// The newest report, its own or told by others.
    pub report: Option<(u64, Report)>,
    /// When it last sent a packet itself.
    pub heard: Option<u64>,
    /// The last question.
    pub probe: Option<Probe>,
    /// Questions sent.
    pub probes: u64,
    /// Questions received.
    pub pings: u64,
    /// Answers received.
    pub pongs: u64,
    /// Measured here.
    pub roundtrip: Option<Roundtrip>,
    /// Measured by another machine.
    pub friends_roundtrip: Option<Roundtrip>,
    /// How far its clock was ahead of ours at its last answer, at least, milliseconds; less than 0: behind.
    pub ahead: Option<i64>,
    /// It has said that it leaves, and nothing since.
    pub has_left: bool,
    /// What [`Peers::changes`] has last said of it.
    pub told: Option<Change>,
}

/// What became of a machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    /// It answers, for the first time or again.
    Answers,
    /// It does not answer any more, and no other machine hears it either.
    Silent,
    /// It does not answer here, but others hear it.
    Cut,
    /// It has said that it leaves.
    Left,
    /// An operator had it removed.
    Removed,
}

impl Peer {
    /// A machine that has just been heard of.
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

    /// It has sent a packet in the last 20 seconds, and not to say that it leaves.
    pub fn is_alive(&self, now: u64) -> bool {
        self.heard.is_some() && !self.has_left && self.silence(now) < DOUBT
    }

    /// How long ago it sent a packet itself, or else was first heard of.
    pub fn silence(&self, now: u64) -> u64 {
        now.saturating_sub(self.heard.unwrap_or(self.known_since))
    }

    /// It has answered a question of ours, whenever that was: it exists.
    pub fn has_answered(&self) -> bool {
        self.roundtrip.is_some()
    }

    /// What has become of it; `None`: it never answered, or is silent only here and not for long. Packets get
    /// lost; that all of the others lose them, too, says more than a question that they were asked would.
    fn becomes(&self, now: u64) -> Option<Change> {
        match self.heard {
            None => None,
            _ if self.has_left => Some(Change::Left),
            _ if self.is_alive(now) => Some(Change::Answers),
            _ if self.age(now) >= DOUBT => Some(Change::Silent),
            _ => (self.silence(now) >= CUT).then_some(Change::Cut),
        }
    }

    /// How long ago any machine had a report of it.
    fn age(&self, now: u64) -> u64 {
        now.saturating_sub(self.report.map_or(self.known_since, |(at, _)| at))
    }

    /// Worth telling others about.
    pub fn is_known_alive(&self, now: u64) -> bool {
        self.age(now) < FAILED && !self.has_left
    }

    /// True when it is time for another question.
    pub fn is_due(&self, now: u64) -> bool {
        let Some(probe) = self.probe else { return true };
        let silence = self.silence(now);
        let interval = match silence < DOUBT / 2 {
            _ if self.has_left => (silence / 2).clamp(LEFT_INTERVAL.0, LEFT_INTERVAL.1),
            true => PROBE_INTERVAL,
            // A forged sender address makes us ask a stranger: machines that never answered are soon asked
            // only rarely.
            false => (silence / if self.has_answered() { 8 } else { 2 })
                .clamp(SILENT_INTERVAL.0, SILENT_INTERVAL.1),
        };
        now.saturating_sub(probe.at) >= interval
    }

    /// Where to ask: where it answered, unless that is in doubt; then its other addresses in turn.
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

    /// Takes over what another machine says. `report` is when that machine had it, by our clock.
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

/// All machines but this one.
#[derive(Debug, Default)]
pub struct Peers {
    all: BTreeMap<MachineId, Peer>,
    /// Removed machines, with the moment. What others tell of them counts for nothing until they speak
    /// themselves.
    removed: BTreeMap<MachineId, u64>,
    /// Names of those removed since the last time.
    news: Vec<String>,
}

impl Peers {
    /// All machines, by identity.
    pub fn iter(&self) -> impl Iterator<Item = (&MachineId, &Peer)> {
        self.all.iter()
    }

    /// How many.
    pub fn count(&self) -> usize {
        self.all.len()
    }

    /// One that is known.
    pub fn get_mut(&mut self, id: &MachineId) -> Option<&mut Peer> {
        self.all.get_mut(id)
    }

    /// One, known or new. `None`: there is no room for another. One that speaks itself (`is_here`) takes the
    /// place of one that never answered.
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

    /// Forgets a machine until it speaks itself. One that is alive stays: it would be back at once.
    pub fn remove(&mut self, id: &MachineId, now: u64) {
        if self.all.get(id).is_some_and(|peer| peer.is_alive(now)) {
            return;
        }
        if self.removed.len() < MAX_PEERS {
            self.removed.insert(*id, now);
        }
        self.news.extend(self.all.remove(id).map(|peer| peer.name));
    }

    /// Names of the machines of which something has become since the last time.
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

    /// Machines that should be asked now, those asked longest ago first.
    pub fn due(&self, now: u64, most: usize) -> Vec<MachineId> {
        let due = self.all.iter().filter(|(_, peer)| peer.is_due(now));
        let mut due: Vec<_> = due.map(|(id, peer)| (peer.probe.map(|p| p.at), *id)).collect();
        due.sort_unstable();
        due.into_iter().take(most).map(|(_, id)| id).collect()
    }

    /// Forgets machines without any report for long; those that never answered sooner.
    pub fn forget(&mut self, now: u64) {
        self.removed.retain(|_, at| now.saturating_sub(*at) < FORGOTTEN);
        self.all.retain(|_, peer| {
            let most = if peer.has_answered() { FORGOTTEN } else { FAILED };
            peer.age(now) < most
        });
    }
}
