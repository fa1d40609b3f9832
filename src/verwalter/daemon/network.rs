//! What this machine says to the others and hears from them: election and exchange of schedules over one UDP
//! socket.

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

/// Packets read in one turn; others want theirs.
const PACKETS: usize = 1000;
/// Memory for packets that wait to be read. All machines answer a ping of the leader at once, and the shortest
/// answer takes some 800 bytes: what the system gives unasked ends with 250 machines.
const WAITING: usize = 4 << 20;

/// A cluster without a leader for less than this is electing one, ms.
pub const ELECTION: u64 = 10_000;

/// What packets of this machine say about it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Own {
    /// Its schedule is in force.
    pub applied: bool,
    /// Errors, failed roles, and daemons whose instances do not fare well.
    pub errors: u32,
    /// Changes with what there is to tell about its services.
    pub services: u64,
}

impl Own {
    /// Whether schedulers may go on: that a new schedule is not in force yet is no news.
    fn tells_more_than(self, before: Own) -> bool {
        self.errors != before.errors || (self.applied && !before.applied)
    }
}

/// Election and exchange, with their socket and their file.
pub struct Network {
    id: MachineId,
    /// In schedules.
    hostname: String,
    socket: UdpSocket,
    codec: Codec,
    gate: Gate,
    election: Election,
    exchange: Exchange,
    peers: Peers,
    /// Of this machine and, as far as they have said it, of the others.
    facts: BTreeMap<MachineId, Facts>,
    /// Where the last packet of a machine came from, for those without an address in `peers`.
    sources: BTreeMap<MachineId, SocketAddr>,
    /// Machines with a release that fetches schedules without a pass.
    older: BTreeSet<MachineId>,
    last_vote: LastVote,
    own: Own,
    /// When each machine was heard last, and since when there is no leader, ms.
    heard_at: BTreeMap<MachineId, u64>,
    lost: Option<u64>,
    /// What packets of others have said last with `services`, and those that have said something else since this was asked.
    services: BTreeMap<MachineId, u64>,
    news: BTreeSet<MachineId>,
    /// A machine has put its schedule in force, or its errors have changed.
    progressed: bool,
    actions: Vec<exchange::Action>,
    /// As it was at the last turn.
    standing: Option<Standing>,
}

/// The epoch, who else leads, whether without a majority, and what this machine reaches if it leads.
type Standing = (u64, Option<MachineId>, bool, Option<Partition>);

impl Network {
    /// Binds the socket and adds it to the poller. `last`: the schedule on the disk.
    ///
    /// Errors name the address or the file.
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

    /// The election, for display and for the scheduler.
    pub fn election(&self) -> &Election {
        &self.election
    }

    /// The exchange, likewise.
    pub fn exchange(&self) -> &Exchange {
        &self.exchange
    }

    /// All other machines.
    pub fn peers(&self) -> &BTreeMap<MachineId, Peer> {
        self.peers.all()
    }

    /// Where a machine stands, and what it has.
    pub fn facts(&self, id: MachineId) -> Facts {
        self.facts.get(&id).cloned().unwrap_or_default()
    }

    /// Whether another machine has a release that fetches schedules without a pass.
    pub fn has_older_release(&self) -> bool {
        !self.older.is_empty()
    }

    /// How many addresses of others it was told of, if it has never heard one.
    pub fn unanswered(&self) -> usize {
        self.peers.unanswered()
    }

    /// Why this machine may be alone by mistake.
    pub fn alone(&self) -> Option<String> {
        self.peers.alone(|| self.status().is_leader)
    }

    /// Whether the agent has a key; `None`: it does not say.
    pub fn agent_has_key(&self) -> Option<bool> {
        self.peers.agent_has_key
    }

    /// Why this machine cannot vote.
    pub fn error(&self) -> Option<&str> {
        self.last_vote.error()
    }

    /// The machines that have a copy, with what to say about that.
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

    /// From now on the cluster has these keys.
    pub fn set_keys(&mut self, keys: &Keys) {
        self.codec.keys = keys.clone();
        self.gate.set_keys(keys.clone());
    }

    /// What to say of this machine from now on.
    pub fn set_own(&mut self, own: Own) {
        self.progressed |= own.tells_more_than(self.own);
        self.own = own;
    }

    /// Whether a machine has put its schedule in force, or has other errors, since this was asked last.
    pub fn has_progressed(&mut self) -> bool {
        std::mem::take(&mut self.progressed)
    }

    /// The machines that are not heard, while none leads and that has lasted for longer than an election.
    pub fn unheard(&self, now: u64) -> Option<Vec<&str>> {
        self.lost.filter(|since| now >= since + ELECTION)?;
        let is_silent = |id: &MachineId| self.heard_at.get(id).is_none_or(|at| now >= at + ELECTION);
        let silent = self.peers().iter().filter(|(id, _)| is_silent(id));
        Some(silent.map(|(_, peer)| &*peer.hostname).collect())
    }

    /// Describes the election while it is too recent for [`Network::lacks_leader`] to report an error.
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

    /// Why no machine leads, if that has lasted for longer than an election.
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

    /// What machines have said last with `services`.
    pub fn services(&self) -> &BTreeMap<MachineId, u64> {
        &self.services
    }

    /// Those that have said something else since this was asked last.
    pub fn take_news(&mut self) -> BTreeSet<MachineId> {
        std::mem::take(&mut self.news)
    }

    /// What packets of this machine say about it.
    pub fn own(&self) -> Own {
        self.own
    }

    /// Where the verwalter of a machine listens.
    pub fn address(&self, id: MachineId) -> Option<SocketAddr> {
        let known = self.peers().get(&id).and_then(|peer| peer.address);
        known.or_else(|| self.sources.get(&id).copied())
    }

    /// When [`Network::turn`] is to be called though nothing happened.
    pub fn deadline(&self) -> u64 {
        self.election.deadline().min(self.exchange.deadline())
    }

    /// Reads what has come.
    pub fn receive(&mut self, now: u64) {
        // A byte more than there may be, so that a longer packet is not mistaken for a whole one.
        let mut buffer = [0; LONGEST + 1];
        for _ in 0..PACKETS {
            let (size, from) = match self.socket.recv_from(&mut buffer) {
                Ok(received) => received,
                Err(e) if e.kind() == ErrorKind::WouldBlock => return,
                // An answer to one of our packets: no program listens there.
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
            // The releases that do not say their name are those that fetch without a pass.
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

    /// Takes a list of peers from cantal over.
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

    /// A download has ended.
    pub fn fetched(&mut self, from: MachineId, schedule: Option<Rc<Schedule>>, now: u64) {
        self.trade(exchange::Event::Fetched(from, schedule), now);
    }

    /// The schedules that the next run of the scheduler goes on from.
    pub fn parents(&mut self) -> Vec<Rc<Schedule>> {
        self.exchange.parents()
    }

    /// The scheduler here has made a schedule: the others hear of it at once, if it is another one.
    pub fn computed(&mut self, schedule: Rc<Schedule>, now: u64) {
        let hash = |stamp: &super::super::schedule::Stamp| stamp.hash.clone();
        let before = self.exchange.stamp().map(hash);
        self.trade(exchange::Event::Computed(schedule), now);
        if self.exchange.stamp().map(hash) != before {
            self.vote(Event::Announce, now);
        }
    }

    /// This machine's scheduler fails: another one shall lead, if there is one.
    pub fn resign(&mut self, now: u64) {
        self.vote(Event::Resign, now);
    }

    /// Whether this machine's scheduler could run if it led.
    pub fn set_able(&mut self, able: bool) {
        self.election.set_able(able);
    }

    /// Lets time pass, and returns what is to be done about schedules.
    pub fn turn(&mut self, now: u64) -> Vec<exchange::Action> {
        self.standing = self.tick(now);
        std::mem::take(&mut self.actions)
    }

    /// Lets time pass between two turns. True: there is a leader, and nothing that others would want to know has changed since the last.
    pub fn beat(&mut self, now: u64) -> bool {
        let is_same = self
            .tick(now)
            .is_some_and(|standing| Some(standing) == self.standing);
        is_same && self.actions.is_empty() && self.news.is_empty() && !self.progressed
    }

    /// `None`: no machine leads.
    fn tick(&mut self, now: u64) -> Option<Standing> {
        self.vote(Event::Timer, now);
        let status = self.status();
        self.lost = (!status.is_stable).then(|| self.lost.unwrap_or(now));
        self.trade(exchange::Event::Election(&status), now);
        self.trade(exchange::Event::Timer, now);
        let standing = (status.epoch, status.leader, status.minority, status.partition);
        status.is_stable.then_some(standing)
    }

    /// The present state of the election.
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
                    // What follows may only be said when it cannot be forgotten.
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
            // A lost packet is nothing new to the election.
            if let Err(e) = self.socket.send_to(&bytes, address) {
                log::debug!("{address}: {e}");
            }
        }
    }
}

/// A socket that does not wait, with room for the answers of a large cluster.
fn listen(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = UdpSocket::bind(address)?;
    socket.set_nonblocking(true)?;
    // Without the right to exceed it, up to `net.core.rmem_max`.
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
