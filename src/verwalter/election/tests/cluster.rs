//! A cluster simulator: nodes with their own clocks and disks, and a network that drops, delays and
//! duplicates packets.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::rc::Rc;

use serde_json::{Map, Value};

use super::super::gate::Gate;
use super::super::role::Role;
use super::super::{Action, Durable, Election, Event, Message, Packet, Settings};
use crate::cluster::{MachineId, Random};
use crate::verwalter::exchange::{self, Exchange};
use crate::verwalter::schedule::Schedule;

/// Interval at which each node receives its peer list.
const GOSSIP: u64 = 1000;
/// Duration of one scheduler run.
const RUN: u64 = 100;
/// Timeout of a request to an unreachable node.
const TIMEOUT: u64 = 3000;

/// The packet loss, duplication and latency of the simulated network.
#[derive(Clone, Copy)]
pub struct Network {
    /// The number of packets per 1000 that are dropped.
    pub loss: u64,
    /// The number of packets per 1000 that are delivered twice.
    pub repeated: u64,
    /// The minimum and maximum latency, in milliseconds.
    pub delay: (u64, u64),
}

pub struct Node {
    pub id: MachineId,
    pub election: Election,
    pub exchange: Exchange,
    pub up: bool,
    pub hears: bool,
    pub speaks: bool,
    /// Whether the node's cantal agent delivers peer lists.
    pub gossips: bool,
    /// The node's network partition. Nodes in different partitions cannot reach each other.
    pub part: usize,
    /// The nodes in this node's peer list.
    pub view: Vec<MachineId>,
    /// The offset of the node's clock from the simulation clock, in milliseconds.
    pub ahead: u64,
    /// The rate at which the node's clock runs fast, in parts per thousand.
    pub drift: u64,
    durable: Durable,
    disk: Option<Rc<Schedule>>,
    settings: Settings,
    gate: Gate,
    gossip: u64,
    wakes: u64,
    /// The last state that was written to the log for this node.
    said: String,
}

enum Happening {
    Packet(usize, usize, Rc<Packet>),
    /// The first node requests the schedule of the second node.
    Request(usize, usize),
    Response(usize, usize, Option<Rc<Schedule>>),
    /// The scheduler run of a leader finishes. The fields are the node, its epoch and the schedule.
    Computed(usize, u64, Rc<Schedule>),
}

pub struct Cluster {
    pub now: u64,
    pub nodes: Vec<Node>,
    pub network: Network,
    pub random: Random,
    /// The number of packets sent so far.
    pub sent: u64,
    /// The event log. It is only written for clusters of up to 26 nodes.
    pub log: Vec<String>,
    /// Whether the state has changed in a way that could affect the condition of `run_until`.
    changed: bool,
    queue: BTreeMap<(u64, u64), Happening>,
    timers: BTreeSet<(u64, usize)>,
    order: u64,
}

/// Returns the machine ID of node `n`.
pub fn id(n: usize) -> MachineId {
    let mut bytes = [0x11; 16];
    bytes[..8].copy_from_slice(&(n as u64 + 1).to_be_bytes());
    MachineId::from_bytes(&bytes).unwrap()
}

/// Returns the letter that names node `n` in scenarios.
pub fn letter(n: usize) -> char {
    char::from(b'a' + n as u8)
}

fn name(id: MachineId) -> char {
    letter(usize::from(id.as_bytes()[7]) - 1)
}

impl Node {
    fn new(settings: Settings, view: Vec<MachineId>, random: &mut Random) -> Node {
        let ahead = random.between(1, 1_000_000);
        let durable = Durable::default();
        Node {
            id: settings.id,
            election: Election::new(settings, durable, Random::new(random.number()), ahead),
            exchange: Exchange::new(None, Random::new(random.number())),
            up: true,
            hears: true,
            speaks: true,
            gossips: true,
            part: 0,
            view,
            ahead,
            drift: 0,
            durable,
            disk: None,
            settings,
            gate: Gate::default(),
            gossip: random.between(0, GOSSIP),
            wakes: 0,
            said: String::new(),
        }
    }

    pub fn clock(&self, now: u64) -> u64 {
        self.ahead + now + now * self.drift / 1000
    }

    /// Returns the simulation time at which this node's next timer fires.
    fn due(&self) -> u64 {
        let deadline = self.election.deadline().min(self.exchange.deadline());
        let local = deadline.saturating_sub(self.ahead);
        (local * 1000).div_ceil(1000 + self.drift).min(self.gossip)
    }
}

impl Cluster {
    pub fn new(count: usize, seed: u64, allow_minority: bool, force_leader: bool) -> Cluster {
        let mut random = Random::new(seed);
        let ids: Vec<_> = (0..count).map(id).collect();
        let node = |id: &MachineId| {
            let settings = Settings {
                id: *id,
                allow_minority,
                force_leader,
            };
            Node::new(settings, ids.clone(), &mut random)
        };
        let nodes: Vec<_> = ids.iter().map(node).collect();
        Cluster {
            now: 0,
            timers: (0..count).map(|n| (0, n)).collect(),
            nodes,
            network: Network {
                loss: 0,
                repeated: 0,
                delay: (1, 3),
            },
            random,
            sent: 0,
            log: Vec::new(),
            changed: true,
            queue: BTreeMap::new(),
            order: 0,
        }
    }

    /// Advances the simulation until `done` returns `true` or the time `end` is reached. Returns whether
    /// `done` was satisfied.
    pub fn run_until(&mut self, end: u64, mut done: impl FnMut(&Cluster) -> bool) -> bool {
        self.changed = true;
        loop {
            if std::mem::take(&mut self.changed) && done(self) {
                return true;
            }
            let timer = self.timers.first().copied().unwrap_or((end, 0));
            let arrival = self.queue.first_key_value().map_or(end, |((at, _), _)| *at);
            if arrival.min(timer.0) >= end {
                self.now = end;
                return false;
            }
            self.now = self.now.max(arrival.min(timer.0));
            if arrival <= timer.0 {
                if let Some((_, happening)) = self.queue.pop_first() {
                    self.happen(happening);
                }
            } else {
                self.wake(timer.1);
            }
        }
    }

    pub fn run(&mut self, ms: u64) {
        self.run_until(self.now + ms, |_| false);
    }

    fn wake(&mut self, n: usize) {
        if self.nodes[n].gossip <= self.now {
            self.nodes[n].gossip = self.now + GOSSIP;
            if self.nodes[n].gossips {
                let view = self.nodes[n].view.clone();
                self.elect(n, Event::Peers(&view));
                let others: Vec<_> = self.nodes[n].election.members().iter().map(|m| m.id).collect();
                self.exchange(n, exchange::Event::Peers(&others));
            }
        }
        self.elect(n, Event::Timer);
        self.exchange(n, exchange::Event::Timer);
    }

    fn reaches(&self, from: usize, to: usize) -> bool {
        let (a, b) = (&self.nodes[from], &self.nodes[to]);
        a.speaks && b.up && b.hears && a.part == b.part
    }

    fn happen(&mut self, happening: Happening) {
        match happening {
            Happening::Packet(from, to, packet) if self.reaches(from, to) => self.receive(from, to, &packet),
            Happening::Packet(..) => {}
            Happening::Request(from, to) => {
                let reached = self.reaches(from, to) && self.reaches(to, from);
                let answer = self.nodes[to].exchange.last().cloned().filter(|_| reached);
                let after = if reached { self.delay() } else { TIMEOUT };
                self.later(after, Happening::Response(from, to, answer));
            }
            Happening::Response(from, to, schedule) if self.nodes[from].up => {
                let server = self.nodes[to].id;
                self.exchange(from, exchange::Event::Fetched(server, schedule));
            }
            Happening::Response(..) => {}
            Happening::Computed(n, epoch, schedule) => {
                let status = self.nodes[n].election.status();
                if self.nodes[n].up && status.is_leader && status.epoch == epoch {
                    self.nodes[n].disk = Some(schedule.clone());
                    self.note(n, &format!("decides {}", facts(&schedule)));
                    self.exchange(n, exchange::Event::Computed(schedule));
                    self.elect(n, Event::Announce);
                }
            }
        }
    }

    fn receive(&mut self, from: usize, to: usize, packet: &Packet) {
        let source = IpAddr::V4(Ipv4Addr::from(from as u32));
        if self.nodes[to].gate.know(packet.id, source, self.now).is_err() {
            return self.note(to, &format!("refuses {}, which is two machines", name(packet.id)));
        }
        self.elect(to, Event::Message(packet.id, packet.message));
        if self.nodes[to].election.vouches_for(packet.id, &packet.message) {
            self.exchange(to, exchange::Event::Packet(packet));
        }
    }

    fn elect(&mut self, n: usize, event: Event<'_>) {
        let node = &mut self.nodes[n];
        let before = node.election.role.clone();
        let mut actions = Vec::new();
        let now = node.clock(self.now);
        node.election.step(event, now, &mut actions);
        if before != node.election.role {
            self.changed = true;
            self.note_state(n);
            let status = self.nodes[n].election.status();
            self.exchange(n, exchange::Event::Election(&status));
        }
        for action in actions {
            match action {
                Action::Persist(durable) => self.nodes[n].durable = durable,
                Action::Send(to, message) => self.send(n, &[to], message),
                Action::Broadcast(message) => {
                    let members = self.nodes[n].election.members();
                    let members: Vec<_> = members.iter().map(|m| m.id).collect();
                    self.send(n, &members, message);
                }
            }
        }
        self.reschedule(n);
    }

    fn exchange(&mut self, n: usize, event: exchange::Event<'_>) {
        let mut actions = Vec::new();
        let node = &mut self.nodes[n];
        let now = node.clock(self.now);
        node.exchange.step(event, now, &mut actions);
        for action in actions {
            self.changed = true;
            match action {
                exchange::Action::Fetch(from) => {
                    if let Some(server) = self.nodes.iter().position(|node| node.id == from) {
                        let after = self.delay();
                        self.later(after, Happening::Request(n, server));
                    }
                }
                exchange::Action::Collected | exchange::Action::Joined => self.decide(n),
                exchange::Action::Confirmed(schedule) => {
                    self.note(n, &format!("has {}", facts(&schedule)));
                    self.nodes[n].disk = Some(schedule);
                }
            }
        }
        self.reschedule(n);
    }

    /// Simulates a scheduler run on node `n`. The result has all keys of its parent schedules and one new
    /// key.
    pub fn decide(&mut self, n: usize) {
        let parents = self.nodes[n].exchange.parents();
        let mut data = Map::new();
        for parent in &parents {
            data.extend(parent.data().clone());
        }
        let epoch = self.nodes[n].election.epoch;
        let mark = (1..).map(|i| format!("{}{epoch}.{i}", letter(n % 26)));
        data.extend(
            mark.take(100)
                .find(|m| !data.contains_key(m))
                .map(|m| (m, Value::Null)),
        );
        let schedule = Schedule::new(data, 1_900_000_000_000 + self.now, self.nodes[n].id);
        self.later(RUN, Happening::Computed(n, epoch, Rc::new(schedule)));
    }

    /// Simulates the daemon on node `n` detecting that its scheduler keeps failing.
    pub fn resign(&mut self, n: usize) {
        self.elect(n, Event::Resign);
    }

    fn reschedule(&mut self, n: usize) {
        let due = if self.nodes[n].up {
            self.nodes[n].due()
        } else {
            u64::MAX
        };
        self.timers.remove(&(self.nodes[n].wakes, n));
        self.timers.insert((due, n));
        self.nodes[n].wakes = due;
    }

    fn delay(&mut self) -> u64 {
        self.random.between(self.network.delay.0, self.network.delay.1)
    }

    fn later(&mut self, ms: u64, happening: Happening) {
        self.order += 1;
        self.queue.insert((self.now + ms, self.order), happening);
    }

    /// Sends `message` to the nodes `to`. If two nodes share an ID, the parity of `from` decides which of
    /// them receives it.
    fn send(&mut self, from: usize, to: &[MachineId], message: Message) {
        let packet = Rc::new(Packet {
            id: self.nodes[from].id,
            message,
            schedule: self.nodes[from].exchange.stamp().cloned(),
            applied: false,
            errors: 0,
            services: 0,
            hostname: String::new(),
            facts: Default::default(),
        });
        for to in to {
            self.sent += 1;
            let number = u64::from_be_bytes(to.as_bytes()[..8].try_into().unwrap()) as usize - 1;
            let twin = (0..self.nodes.len().min(26)).find(|n| *n != number && self.nodes[*n].id == *to);
            let to = if from % 2 == 1 {
                twin.unwrap_or(number)
            } else {
                number
            };
            if to >= self.nodes.len() || self.random.between(0, 1000) < self.network.loss {
                continue;
            }
            for _ in 0..1 + u64::from(self.random.between(0, 1000) < self.network.repeated) {
                let after = self.delay();
                self.later(after, Happening::Packet(from, to, packet.clone()));
            }
        }
    }

    pub fn crash(&mut self, n: usize) {
        self.nodes[n].up = false;
        self.note(n, "is dead");
        self.reschedule(n);
    }

    /// Restarts node `n` from its persisted state.
    pub fn restart(&mut self, n: usize) {
        let random = Random::new(self.random.number());
        let node = &mut self.nodes[n];
        (node.up, node.gossip) = (true, self.now);
        node.exchange = Exchange::new(node.disk.clone(), random.clone());
        node.election = Election::new(node.settings, node.durable, random, node.clock(self.now));
        self.note(n, "starts");
        self.reschedule(n);
    }

    /// Moves the clock of node `n` forward by `ms` milliseconds.
    pub fn jump(&mut self, n: usize, ms: u64) {
        self.nodes[n].ahead += ms;
        self.reschedule(n);
    }

    /// Restarts node `n` with the machine ID of node `other`.
    pub fn impersonate(&mut self, n: usize, other: usize) {
        self.nodes[n].settings.id = self.nodes[other].id;
        self.nodes[n].id = self.nodes[other].id;
        self.restart(n);
    }

    /// Returns the nodes that are leaders with a quorum.
    pub fn leaders(&self) -> Vec<usize> {
        let leads = |n: &Node| n.up && matches!(n.election.role, Role::Leader { minority: false, .. });
        (0..self.nodes.len()).filter(|n| leads(&self.nodes[*n])).collect()
    }

    /// Returns the leader if all running nodes agree on it.
    pub fn agreed(&self) -> Option<usize> {
        let [leader] = self.leaders()[..] else {
            return None;
        };
        let id = self.nodes[leader].id;
        let agrees = |n: &Node| !n.up || n.id == id || n.election.status().leader == Some(id);
        self.nodes.iter().all(agrees).then_some(leader)
    }

    /// Returns whether all running nodes have the current leader's schedule.
    pub fn scheduled(&self) -> bool {
        let Some(leader) = self.agreed() else {
            return false;
        };
        let Some(schedule) = self.nodes[leader].exchange.stable() else {
            return false;
        };
        let has = |n: &Node| {
            n.exchange
                .stable()
                .is_some_and(|s| s.stamp().hash == schedule.stamp().hash)
        };
        self.nodes.iter().all(|n| !n.up || has(n))
    }

    pub fn note(&mut self, n: usize, what: &str) {
        if self.nodes.len() <= 26 {
            self.log.push(format!("{:>6} {} {what}", self.now, letter(n)));
        }
    }

    fn note_state(&mut self, n: usize) {
        if self.nodes.len() <= 26 {
            let state = describe(&self.nodes[n].election);
            if state != self.nodes[n].said {
                self.note(n, &state);
                self.nodes[n].said = state;
            }
        }
    }
}

fn facts(schedule: &Schedule) -> String {
    let facts: Vec<_> = schedule.data().keys().map(String::as_str).collect();
    facts.join(" ")
}

/// Describes a node's election state for the scenario log.
pub fn describe(election: &Election) -> String {
    let epoch = election.epoch;
    match &election.role {
        Role::Waiting => match election.status().promoting {
            Some(id) => format!("votes for {} in epoch {epoch}", name(id)),
            None => format!("waits, epoch {epoch}"),
        },
        Role::Follower { leader, minority } => {
            let of = if *minority { " (minority)" } else { "" };
            format!("follows {} in epoch {epoch}{of}", name(*leader))
        }
        Role::PreCandidate { .. } => format!("asks about epoch {}", epoch + 1),
        Role::Candidate { .. } => format!("stands for epoch {epoch}"),
        Role::Leader { minority: false, .. } => format!("leads epoch {epoch}"),
        Role::Leader { .. } => format!("leads a minority in epoch {epoch}"),
    }
}
