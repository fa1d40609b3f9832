//! The UDP socket on which this node runs the leader election and announces schedules to its peers.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, UdpSocket};
use std::rc::Rc;

use nix::sys::socket::{setsockopt, sockopt};

use super::flags::Options;
use super::last_vote::LastVote;
use super::peers::{List, Peer, Peers};
use crate::cluster::{Keys, MachineId, Random};
use crate::sys::poller::{Interest, Poller};
use crate::sys::random;
use crate::verwalter::election::{
    Action, Codec, Durable, Election, Event, Gate, Packet, Partition, Settings, Status, LONGEST,
};
use crate::verwalter::exchange::{self, Exchange};
use crate::verwalter::facts::Facts;
use crate::verwalter::instances::{Kind, Trouble};
use crate::verwalter::schedule::Schedule;

/// Maximum number of packets to read per event loop iteration, so that other work is not starved.
const PACKETS: usize = 1000;
/// Size of the socket's receive buffer. All nodes reply to the leader's ping at once, and even the shortest
/// reply occupies about 800 bytes, so the kernel's default buffer overflows at about 250 nodes.
const WAITING: usize = 4 << 20;

/// Time for which a cluster may be without a leader before that is reported as an error.
pub const ELECTION: u64 = 10_000;

/// The status that a node includes in each of its election packets.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Own {
    /// Whether the node has applied its schedule.
    pub applied: bool,
    /// Total number of errors, failed roles and daemons with unhealthy instances.
    pub errors: u32,
    /// Revision number that changes whenever the node's service report changes.
    pub services: u64,
}

impl Own {
    /// Returns whether the scheduler should run again: the error count has changed, or the schedule has just
    /// been applied. A new schedule that is not yet applied does not count.
    fn tells_more_than(self, before: Own) -> bool {
        self.errors != before.errors || (self.applied && !before.applied)
    }
}

/// Runs the leader election and the schedule exchange. Owns their UDP socket and the saved election vote.
pub struct Network {
    id: MachineId,
    /// The name of this node in schedules.
    hostname: String,
    socket: UdpSocket,
    codec: Codec,
    gate: Gate,
    election: Election,
    exchange: Exchange,
    peers: Peers,
    /// The facts of this node, and of each peer that has reported its facts.
    facts: BTreeMap<MachineId, Facts>,
    /// The source address of each peer's latest packet. Used for peers that have no address in `peers`.
    sources: BTreeMap<MachineId, SocketAddr>,
    /// Peers that run an older release, which fetches schedules without authentication.
    older: BTreeSet<MachineId>,
    last_vote: LastVote,
    own: Own,
    /// Monotonic time of each peer's latest packet, in milliseconds.
    heard_at: BTreeMap<MachineId, u64>,
    /// Monotonic time since which the cluster has had no leader, in milliseconds.
    lost: Option<u64>,
    /// The latest service report revision that each peer has announced.
    services: BTreeMap<MachineId, u64>,
    /// Peers whose service report revision has changed since the last call of `take_changed_peers`.
    news: BTreeSet<MachineId>,
    /// Whether a node has applied its schedule or changed its error count since the last call of
    /// `take_progress`.
    progressed: bool,
    actions: Vec<exchange::Action>,
    /// The election state at the last call of `poll`.
    standing: Option<Standing>,
}

/// The epoch, the leader if that is another node, whether the leader lacks a quorum, and the partition that
/// this node can reach if it is the leader.
type Standing = (u64, Option<MachineId>, bool, Option<Partition>);

impl Network {
    /// Binds the UDP socket and registers it with `poller`. `saved_schedule` is the schedule that was loaded
    /// from disk.
    ///
    /// The error message names the address or file that caused the failure.
    pub fn new(
        options: &Options,
        last: Option<Rc<Schedule>>,
        poller: &Poller,
        token: u64,
        now: u64,
    ) -> Result<Network, String> {
        let taken = |e: io::Error| format!("{} (UDP): {e}", options.address);
        let socket = listen(options.address).map_err(taken)?;
        poller.add(&socket, token, Interest::Read).map_err(taken)?;
        let last_vote = LastVote::new(&options.storage);
        let durable = last_vote.load().unwrap_or_else(|e| {
            log::error!(
                "{e}; starting without the saved election vote; the next vote replaces the file, so no \
                 action is needed unless this repeats"
            );
            Durable::default()
        });
        let seed = random::bytes().map_err(|e| {
            format!(
                "cannot generate random numbers: {e}; verwalter cannot start, so check that no seccomp \
             filter blocks getrandom(2)"
            )
        })?;
        let mut random = Random::new(u64::from_ne_bytes(seed));
        let codec = Codec {
            cluster: options.cluster.clone(),
            keys: options.keys.clone(),
        };
        let settings = Settings {
            id: options.id,
            allow_minority: options.minority,
            force_leader: options.force_leader,
        };
        Ok(Network {
            id: options.id,
            hostname: options.hostname.clone(),
            socket,
            gate: Gate::new(codec.clone()),
            codec,
            exchange: Exchange::new(last, Random::new(random.number())).named(&options.hostname),
            election: Election::new(settings, durable, random, now),
            peers: Peers::default(),
            facts: BTreeMap::from([(options.id, Facts::own(options.zone.clone()))]),
            sources: BTreeMap::new(),
            older: BTreeSet::new(),
            last_vote,
            own: Own::default(),
            heard_at: BTreeMap::new(),
            lost: Some(now),
            services: BTreeMap::new(),
            news: BTreeSet::new(),
            progressed: false,
            actions: Vec::new(),
            standing: None,
        })
    }

    /// Returns the election state machine, for status output and for the scheduler.
    pub fn election(&self) -> &Election {
        &self.election
    }

    /// Returns the schedule exchange state machine, for status output and for the scheduler.
    pub fn exchange(&self) -> &Exchange {
        &self.exchange
    }

    /// Returns all nodes other than this one.
    pub fn peers(&self) -> &BTreeMap<MachineId, Peer> {
        self.peers.all()
    }

    /// Returns the zone and resources that node `id` has reported.
    pub fn facts(&self, id: MachineId) -> Facts {
        self.facts.get(&id).cloned().unwrap_or_default()
    }

    /// Returns whether any peer runs an older release that fetches schedules without authentication.
    pub fn has_older_release(&self) -> bool {
        !self.older.is_empty()
    }

    /// Returns the number of join addresses that have not responded, or 0 if any peer is known.
    pub fn unanswered(&self) -> usize {
        self.peers.unanswered()
    }

    /// Returns a message if this node has join addresses but has never reached a peer.
    pub fn alone(&self) -> Option<String> {
        self.peers.alone(|| self.status().is_leader)
    }

    /// Returns whether the local cantal agent has a cluster key, or `None` if the agent does not report that.
    pub fn agent_has_key(&self) -> Option<bool> {
        self.peers.agent_has_key
    }

    /// Returns the error that prevents this node from saving its vote, and therefore from voting.
    pub fn error(&self) -> Option<&str> {
        self.last_vote.error()
    }

    /// Returns a problem report for each peer that has a clone with the same machine ID.
    pub fn twins(&self, now: u64) -> Vec<Trouble> {
        let twins = self.gate.twins(now).filter_map(|twins| {
            let (copy, resident) = (twins.copy, twins.resident);
            let text = format!(
                "has a clone at {copy}, which has the same machine ID and is excluded while {resident} is \
                 up; give the clone its own /etc/machine-id"
            );
            Some(Trouble {
                node: self.peers().get(&twins.id)?.hostname.clone(),
                text,
                kind: Kind::Copy,
                address: Some(copy),
                ..Trouble::default()
            })
        });
        twins.collect()
    }

    /// Replaces the cluster keys that authenticate packets.
    pub fn set_keys(&mut self, keys: &Keys) {
        self.codec.keys = keys.clone();
        self.gate.set_keys(keys.clone());
    }

    /// Sets the status that this node reports in its packets.
    pub fn set_own(&mut self, own: Own) {
        self.progressed |= own.tells_more_than(self.own);
        self.own = own;
    }

    /// Returns whether any node has applied its schedule or changed its error count since the last call.
    pub fn has_progressed(&mut self) -> bool {
        std::mem::take(&mut self.progressed)
    }

    /// Returns the hostnames of unreachable peers, but only if the cluster has had no leader for longer than
    /// `ELECTION_GRACE_PERIOD_MS`.
    pub fn unheard(&self, now: u64) -> Option<Vec<&str>> {
        self.lost.filter(|since| now >= since + ELECTION)?;
        let is_silent = |id: &MachineId| self.heard_at.get(id).is_none_or(|at| now >= at + ELECTION);
        let silent = self.peers().iter().filter(|(id, _)| is_silent(id));
        Some(silent.map(|(_, peer)| &*peer.hostname).collect())
    }

    /// Describes the election while it is too recent for `no_leader_error` to report an error.
    pub fn election_progress(&self, now: u64) -> Option<String> {
        let since = self.lost.filter(|since| now < since + ELECTION)?;
        let known = self.election.known();
        let quorum = known / 2 + 1;
        let mut text = format!("no leader has been elected yet; the quorum is {quorum} of {known} nodes");
        let is_silent = |id: &MachineId| self.heard_at.get(id).is_none_or(|at| *at < since);
        let silent = self.peers().iter().filter(|(id, _)| is_silent(id));
        let silent: Vec<&str> = silent.map(|(_, peer)| &*peer.hostname).collect();
        if !silent.is_empty() {
            text += &format!(", and there is no response from {}", silent.join(", "));
        }
        Some(text)
    }

    /// Explains why there is no leader, if the cluster has had none for longer than
    /// `ELECTION_GRACE_PERIOD_MS`.
    pub fn lacks_leader(&self, now: u64) -> Option<String> {
        let silent = self.unheard(now)?;
        let known = self.peers().len() + 1;
        let answer = known - silent.len();
        let before = self.election.known() as usize;
        if before > known && 2 * answer <= before {
            return Some(format!(
                "no quorum: {answer} of the {before} nodes known before verwalter started are up, and \
                 electing a leader needs more than half. If the others are permanently gone and not just \
                 partitioned, delete {} and restart verwalter",
                self.last_vote.file().display()
            ));
        }
        Some(match 2 * answer > known {
            true => "no leader has been elected, so scheduling is paused while running instances continue; \
                check `verwalter status` on each node for voting errors"
                .into(),
            false => format!(
                "no quorum: {answer} of {known} nodes are up, and electing a leader needs more than half. \
                 Unreachable: {}. If a node is permanently gone and not just partitioned, remove it with \
                 \"cantal remove-host NAME\"",
                silent.join(", ")
            ),
        })
    }

    /// Returns the latest service report revision that each peer has announced.
    pub fn services(&self) -> &BTreeMap<MachineId, u64> {
        &self.services
    }

    /// Returns the peers whose service report revision has changed since the last call.
    pub fn take_news(&mut self) -> BTreeSet<MachineId> {
        std::mem::take(&mut self.news)
    }

    /// Returns the status that this node reports in its packets.
    pub fn own(&self) -> Own {
        self.own
    }

    /// Returns the address of the verwalter daemon on node `id`.
    pub fn address(&self, id: MachineId) -> Option<SocketAddr> {
        let known = self.peers().get(&id).and_then(|peer| peer.address);
        known.or_else(|| self.sources.get(&id).copied())
    }

    /// Returns the time at which `poll` must be called even if no packet arrives.
    pub fn deadline(&self) -> u64 {
        self.election.deadline().min(self.exchange.deadline())
    }

    /// Reads and handles the packets that are waiting on the socket.
    pub fn receive(&mut self, now: u64) {
        // One extra byte, so that an oversized packet is not truncated to a valid length.
        let mut buffer = [0; LONGEST + 1];
        for _ in 0..PACKETS {
            let (size, from) = match self.socket.recv_from(&mut buffer) {
                Ok(received) => received,
                Err(e) if e.kind() == ErrorKind::WouldBlock => return,
                // An ICMP error for one of our packets: nothing is listening at its destination.
                Err(_) => continue,
            };
            let from = SocketAddr::new(from.ip().to_canonical(), from.port());
            match self
                .gate
                .open(buffer.get(..size).unwrap_or_default(), from.ip(), now)
            {
                Ok(packet) => self.heard(&packet, from, now),
                Err(complaint) => complaint.iter().for_each(|text| log::warn!("{text}")),
            }
        }
    }

    fn heard(&mut self, packet: &Packet, from: SocketAddr, now: u64) {
        if self.peers().contains_key(&packet.id) {
            self.sources.insert(packet.id, from);
            self.heard_at.insert(packet.id, now);
            self.peers.call(packet.id, &packet.hostname);
            if self.facts.get(&packet.id) != Some(&packet.facts) {
                self.facts.insert(packet.id, packet.facts.clone());
            }
            // Releases that do not send a hostname are the ones that fetch schedules without authentication.
            match packet.hostname.is_empty() {
                true => self.older.insert(packet.id),
                false => self.older.remove(&packet.id),
            };
        }
        self.vote(Event::Message(packet.id, packet.message), now);
        if self.election.vouches_for(packet.id, &packet.message) {
            let own = |applied, errors| Own {
                applied,
                errors,
                ..Own::default()
            };
            let before = self.exchange.report(packet.id).map(|r| own(r.applied, r.errors));
            self.progressed |= own(packet.applied, packet.errors).tells_more_than(before.unwrap_or_default());
            if packet.services != 0
                && self.services.insert(packet.id, packet.services) != Some(packet.services)
            {
                self.news.insert(packet.id);
            }
            self.trade(exchange::Event::Election(&self.election.status()), now);
            self.trade(exchange::Event::Packet(packet), now);
        }
    }

    /// Updates the cluster membership from cantal's peer list.
    pub fn meet(&mut self, list: List, now: u64) {
        self.last_vote.retry();
        self.peers.renew(list, now);
        let peers = self.peers.all();
        let ids: Vec<MachineId> = peers.keys().copied().collect();
        self.sources.retain(|id, _| peers.contains_key(id));
        let listed = peers
            .iter()
            .filter_map(|(id, peer)| Some((*id, peer.address?.ip())));
        self.gate.set_listed(listed.collect());
        let own = self.id;
        self.facts.retain(|id, _| *id == own || peers.contains_key(id));
        self.older.retain(|id| peers.contains_key(id));
        self.services.retain(|id, _| peers.contains_key(id));
        self.heard_at.retain(|id, _| peers.contains_key(id));
        self.vote(Event::Peers(&ids), now);
        self.trade(exchange::Event::Peers(&ids), now);
    }

    /// Handles a finished schedule download. `schedule` is `None` if the download failed.
    pub fn fetched(&mut self, from: MachineId, schedule: Option<Rc<Schedule>>, now: u64) {
        self.trade(exchange::Event::Fetched(from, schedule), now);
    }

    /// Returns the parent schedules for the next run of the scheduler.
    pub fn parents(&mut self) -> Vec<Rc<Schedule>> {
        self.exchange.parents()
    }

    /// Publishes a schedule from the local scheduler. If its hash is new, the peers are notified immediately.
    pub fn computed(&mut self, schedule: Rc<Schedule>, now: u64) {
        let hash = |stamp: &super::super::schedule::Stamp| stamp.hash.clone();
        let before = self.exchange.stamp().map(hash);
        self.trade(exchange::Event::Computed(schedule), now);
        if self.exchange.stamp().map(hash) != before {
            self.vote(Event::Announce, now);
        }
    }

    /// Steps down so that another node can become the leader, if there is one. Called when the local
    /// scheduler keeps failing.
    pub fn resign(&mut self, now: u64) {
        self.vote(Event::Resign, now);
    }

    /// Sets whether this node could run the scheduler if it became the leader.
    pub fn set_able(&mut self, able: bool) {
        self.election.set_able(able);
    }

    /// Runs the timers and returns the pending actions of the schedule exchange.
    pub fn turn(&mut self, now: u64) -> Vec<exchange::Action> {
        self.standing = self.tick(now);
        std::mem::take(&mut self.actions)
    }

    /// Runs the timers between two calls of `poll`. Returns `true` if there is a leader and nothing that
    /// concerns the rest of the daemon has changed since the last `poll`.
    pub fn beat(&mut self, now: u64) -> bool {
        let is_same = self
            .tick(now)
            .is_some_and(|standing| Some(standing) == self.standing);
        is_same && self.actions.is_empty() && self.news.is_empty() && !self.progressed
    }

    /// Runs the election and exchange timers. Returns `None` if there is no leader.
    fn tick(&mut self, now: u64) -> Option<Standing> {
        self.vote(Event::Timer, now);
        let status = self.status();
        self.lost = (!status.is_stable).then(|| self.lost.unwrap_or(now));
        self.trade(exchange::Event::Election(&status), now);
        self.trade(exchange::Event::Timer, now);
        let standing = (status.epoch, status.leader, status.minority, status.partition);
        status.is_stable.then_some(standing)
    }

    /// Returns the current state of the election.
    pub fn status(&self) -> Status {
        self.election.status()
    }

    fn trade(&mut self, event: exchange::Event<'_>, now: u64) {
        self.exchange.step(event, now, &mut self.actions);
    }

    fn vote(&mut self, event: Event<'_>, now: u64) {
        let mut actions = Vec::new();
        self.election.step(event, now, &mut actions);
        for action in actions {
            match action {
                Action::Persist(durable) => {
                    self.last_vote.store(durable);
                    // The remaining messages may only be sent once the vote is safely on disk.
                    if let Some(e) = self.last_vote.error() {
                        return log::error!("{e}");
                    }
                }
                Action::Send(to, message) => self.send(&[to], message),
                Action::Broadcast(message) => {
                    let all: Vec<_> = self.election.members().iter().map(|m| m.id).collect();
                    self.send(&all, message);
                }
            }
        }
    }

    fn send(&self, to: &[MachineId], message: crate::verwalter::election::Message) {
        let bytes = self.codec.encode(&Packet {
            id: self.id,
            message,
            schedule: self.exchange.stamp().cloned(),
            applied: self.own.applied,
            errors: self.own.errors,
            services: self.own.services,
            hostname: self.hostname.clone(),
            facts: self.facts(self.id),
        });
        for address in to.iter().filter_map(|id| self.address(*id)) {
            // The election protocol tolerates packet loss.
            if let Err(e) = self.socket.send_to(&bytes, address) {
                log::debug!("{address}: {e}");
            }
        }
    }
}

/// Binds a non-blocking socket whose receive buffer can hold the replies of a large cluster.
fn listen(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind(address)?;
    socket.set_nonblocking(true)?;
    // Without `CAP_NET_ADMIN`, the size is capped at `net.core.rmem_max`.
    if setsockopt(&socket, sockopt::RcvBufForce, &WAITING).is_err() {
        setsockopt(&socket, sockopt::RcvBuf, &WAITING)?;
    }
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_of_many_machines_wait_until_they_are_read() {
        const MACHINES: usize = 400;
        let socket = listen(([127, 0, 0, 1], 0).into()).unwrap();
        let others = UdpSocket::bind("127.0.0.1:0").unwrap();
        for _ in 0..MACHINES {
            others.send_to(b"pong", socket.local_addr().unwrap()).unwrap();
        }
        let answers = std::iter::from_fn(|| socket.recv(&mut [0; 8]).ok());
        assert_eq!(answers.count(), MACHINES);
    }
}
