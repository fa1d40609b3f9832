//! A cluster simulator: nodes with their own clocks and disks, and a network that drops, delays and
//! duplicates packets.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::rc::Rc;
use std::time::Duration;

use cluster::{MachineId, SeededRng};
use serde_json::{Map, Value};
use sys::time::{MonotonicTime, UnixTime};
use verwalter_model::schedule::ClusterSchedule;

use super::super::packet_filter::ElectionPacketFilter;
use super::super::role::ElectionRole;
use super::super::timing::random_duration;
use super::super::{
    ElectionAction, ElectionEvent, ElectionMessage, ElectionPacket, ElectionSettings,
    LeaderElectionStateMachine, PersistedElectionVote,
};
use crate::schedule_exchange::{self, ScheduleReplicationStateMachine};

/// Interval at which each node receives its peer list.
const PEER_LIST_INTERVAL: Duration = Duration::from_secs(1);
/// Duration of one scheduler run.
const SCHEDULER_RUN: Duration = Duration::from_millis(100);
/// Timeout of a request to an unreachable node.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// The packet loss, duplication and latency of the simulated network.
#[derive(Clone, Copy)]
pub struct SimulatedNetworkConditions {
    /// The number of packets per 1000 that are dropped.
    pub loss: u64,
    /// The number of packets per 1000 that are delivered twice.
    pub duplication: u64,
    /// The minimum and maximum latency.
    pub delay: (Duration, Duration),
}

pub struct SimulatedElectionNode {
    pub id: MachineId,
    pub election: LeaderElectionStateMachine,
    pub exchange: ScheduleReplicationStateMachine,
    pub up: bool,
    pub can_receive: bool,
    pub can_send: bool,
    /// Whether the node's cantal agent delivers peer lists.
    pub cantal_up: bool,
    /// The node's network partition. Nodes in different partitions cannot reach each other.
    pub partition: usize,
    /// The nodes in this node's peer list.
    pub peer_list: Vec<MachineId>,
    /// The offset of the node's clock from the simulation clock.
    pub clock_offset: Duration,
    /// The rate at which the node's clock runs fast, in parts per thousand.
    pub drift: u64,
    pub wall_clock_offset_millis: u64,
    /// Whether the node's requests for a schedule succeed.
    pub can_fetch: bool,
    durable: PersistedElectionVote,
    disk: Option<Rc<ClusterSchedule>>,
    settings: ElectionSettings,
    filter: ElectionPacketFilter,
    next_peer_list_at: MonotonicTime,
    wakes_at: MonotonicTime,
    /// The description of this node's election state that was last written to the simulation log.
    logged_state: String,
}

enum ElectionSimulationEvent {
    Packet(usize, usize, Rc<ElectionPacket>),
    /// The first node requests the schedule of the second node.
    Request(usize, usize),
    Response(usize, usize, Option<Rc<ClusterSchedule>>),
    /// The scheduler run of a leader finishes. The fields are the node, its epoch and the schedule.
    Computed(usize, u64, Rc<ClusterSchedule>),
}

pub struct SimulatedElectionCluster {
    pub now: MonotonicTime,
    pub nodes: Vec<SimulatedElectionNode>,
    pub network: SimulatedNetworkConditions,
    pub random: SeededRng,
    /// The number of packets sent so far.
    pub sent: u64,
    /// The number of parents from which the scheduler copies keys. The toolbox mostly reads only the newest.
    pub merged_parents: usize,
    /// The event log. It is only written for clusters of up to 26 nodes.
    pub log: Vec<String>,
    /// Whether any node's state has changed, so that `run_until` must evaluate its stop condition again.
    changed: bool,
    queue: BTreeMap<(MonotonicTime, u64), ElectionSimulationEvent>,
    timers: BTreeSet<(MonotonicTime, usize)>,
    sequence: u64,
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

impl SimulatedElectionNode {
    fn new(
        settings: ElectionSettings,
        view: Vec<MachineId>,
        random: &mut SeededRng,
    ) -> SimulatedElectionNode {
        let clock_offset = Duration::from_millis(random.between(1, 1_000_000));
        let durable = PersistedElectionVote::default();
        SimulatedElectionNode {
            id: settings.id,
            election: LeaderElectionStateMachine::new(
                settings,
                durable,
                SeededRng::new(random.next_u64()),
                MonotonicTime::ZERO + clock_offset,
            ),
            exchange: ScheduleReplicationStateMachine::new(None, SeededRng::new(random.next_u64())),
            up: true,
            can_receive: true,
            can_send: true,
            cantal_up: true,
            partition: 0,
            peer_list: view,
            clock_offset,
            drift: 0,
            wall_clock_offset_millis: 0,
            can_fetch: true,
            durable,
            disk: None,
            settings,
            filter: ElectionPacketFilter::default(),
            next_peer_list_at: MonotonicTime::ZERO
                + random_duration(random, (Duration::ZERO, PEER_LIST_INTERVAL)),
            wakes_at: MonotonicTime::ZERO,
            logged_state: String::new(),
        }
    }

    pub fn clock(&self, now: MonotonicTime) -> MonotonicTime {
        now + self.clock_offset + Duration::from_millis(now.as_millis() * self.drift / 1000)
    }

    /// Returns the simulation time at which this node's next timer fires.
    fn due(&self) -> MonotonicTime {
        let deadline = self.election.deadline().min(self.exchange.deadline());
        let local = (deadline - self.clock_offset).as_millis();
        MonotonicTime::from_millis((local * 1000).div_ceil(1000 + self.drift)).min(self.next_peer_list_at)
    }
}

impl SimulatedElectionCluster {
    pub fn new(
        count: usize,
        seed: u64,
        allow_minority: bool,
        force_leader: bool,
    ) -> SimulatedElectionCluster {
        let mut random = SeededRng::new(seed);
        let ids: Vec<_> = (0..count).map(id).collect();
        let node = |id: &MachineId| {
            let settings = ElectionSettings {
                id: *id,
                allow_minority,
                force_leader,
            };
            SimulatedElectionNode::new(settings, ids.clone(), &mut random)
        };
        let nodes: Vec<_> = ids.iter().map(node).collect();
        SimulatedElectionCluster {
            now: MonotonicTime::ZERO,
            timers: (0..count).map(|n| (MonotonicTime::ZERO, n)).collect(),
            nodes,
            network: SimulatedNetworkConditions {
                loss: 0,
                duplication: 0,
                delay: (Duration::from_millis(1), Duration::from_millis(3)),
            },
            random,
            sent: 0,
            merged_parents: usize::MAX,
            log: Vec::new(),
            changed: true,
            queue: BTreeMap::new(),
            sequence: 0,
        }
    }

    /// Advances the simulation until `done` returns `true` or the time `end` is reached. Returns whether
    /// `done` was satisfied.
    pub fn run_until(
        &mut self,
        end: MonotonicTime,
        mut done: impl FnMut(&SimulatedElectionCluster) -> bool,
    ) -> bool {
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
                if let Some((_, event)) = self.queue.pop_first() {
                    self.handle_event(event);
                }
            } else {
                self.wake(timer.1);
            }
        }
    }

    pub fn run(&mut self, duration: Duration) {
        self.run_until(self.now + duration, |_| false);
    }

    fn wake(&mut self, n: usize) {
        if self.nodes[n].next_peer_list_at <= self.now {
            self.nodes[n].next_peer_list_at = self.now + PEER_LIST_INTERVAL;
            if self.nodes[n].cantal_up {
                let view = self.nodes[n].peer_list.clone();
                self.step_election(n, ElectionEvent::Peers(&view));
                let others: Vec<_> = self.nodes[n].election.members().iter().map(|m| m.id).collect();
                self.step_exchange(n, schedule_exchange::ScheduleReplicationEvent::Peers(&others));
            }
        }
        self.step_election(n, ElectionEvent::Timer);
        self.step_exchange(n, schedule_exchange::ScheduleReplicationEvent::Timer);
        if self.nodes[n]
            .exchange
            .should_resign(self.nodes[n].clock(self.now))
        {
            self.resign(n);
        }
    }

    fn reaches(&self, from: usize, to: usize) -> bool {
        let (a, b) = (&self.nodes[from], &self.nodes[to]);
        a.can_send && b.up && b.can_receive && a.partition == b.partition
    }

    fn handle_event(&mut self, event: ElectionSimulationEvent) {
        match event {
            ElectionSimulationEvent::Packet(from, to, packet) if self.reaches(from, to) => {
                self.receive(from, to, &packet)
            }
            ElectionSimulationEvent::Packet(..) => {}
            ElectionSimulationEvent::Request(from, to) => {
                let reached = self.nodes[from].can_fetch && self.reaches(from, to) && self.reaches(to, from);
                let response = self.nodes[to].exchange.last().cloned().filter(|_| reached);
                let after = if reached { self.delay() } else { REQUEST_TIMEOUT };
                self.enqueue(after, ElectionSimulationEvent::Response(from, to, response));
            }
            ElectionSimulationEvent::Response(from, to, schedule) if self.nodes[from].up => {
                let server = self.nodes[to].id;
                self.step_exchange(
                    from,
                    schedule_exchange::ScheduleReplicationEvent::Fetched(server, schedule),
                );
            }
            ElectionSimulationEvent::Response(..) => {}
            ElectionSimulationEvent::Computed(n, epoch, schedule) => {
                let status = self.nodes[n].election.status();
                if self.nodes[n].up && status.is_leader && status.epoch == epoch {
                    self.note(n, &format!("decides {}", schedule_keys(&schedule)));
                    self.step_exchange(n, schedule_exchange::ScheduleReplicationEvent::Computed(schedule));
                    self.nodes[n].disk = self.nodes[n].exchange.last().cloned();
                    self.step_election(n, ElectionEvent::Announce);
                }
            }
        }
    }

    fn receive(&mut self, from: usize, to: usize, packet: &ElectionPacket) {
        let source = IpAddr::V4(Ipv4Addr::from(from as u32));
        if self.nodes[to]
            .filter
            .check_sender(packet.id, source, self.now)
            .is_err()
        {
            return self.note(to, &format!("refuses {}, which is two machines", name(packet.id)));
        }
        self.step_election(to, ElectionEvent::Message(packet.id, packet.message));
        if self.nodes[to]
            .election
            .is_fresh_message(packet.id, &packet.message)
        {
            self.step_exchange(to, schedule_exchange::ScheduleReplicationEvent::Packet(packet));
        }
    }

    fn step_election(&mut self, n: usize, event: ElectionEvent<'_>) {
        let node = &mut self.nodes[n];
        let before = node.election.role.clone();
        let mut actions = Vec::new();
        let now = node.clock(self.now);
        node.election.step(event, now, &mut actions);
        if before != node.election.role {
            self.changed = true;
            self.note_state(n);
            let status = self.nodes[n].election.status();
            self.step_exchange(n, schedule_exchange::ScheduleReplicationEvent::Election(&status));
        }
        for action in actions {
            match action {
                ElectionAction::Persist(durable) => self.nodes[n].durable = durable,
                ElectionAction::Send(to, message) => self.send(n, &[to], message),
                ElectionAction::Broadcast(message) => {
                    let members = self.nodes[n].election.members();
                    let members: Vec<_> = members.iter().map(|m| m.id).collect();
                    self.send(n, &members, message);
                }
            }
        }
        self.reschedule(n);
    }

    fn step_exchange(&mut self, n: usize, event: schedule_exchange::ScheduleReplicationEvent<'_>) {
        let mut actions = Vec::new();
        let node = &mut self.nodes[n];
        let now = node.clock(self.now);
        node.exchange.step(event, now, &mut actions);
        for action in actions {
            self.changed = true;
            match action {
                schedule_exchange::ScheduleReplicationAction::Fetch(from) => {
                    if let Some(server) = self.nodes.iter().position(|node| node.id == from) {
                        let after = self.delay();
                        self.enqueue(after, ElectionSimulationEvent::Request(n, server));
                    }
                }
                schedule_exchange::ScheduleReplicationAction::ParentsCollected
                | schedule_exchange::ScheduleReplicationAction::ParentAdded => self.run_scheduler(n),
                schedule_exchange::ScheduleReplicationAction::Confirmed(schedule) => {
                    self.note(n, &format!("has {}", schedule_keys(&schedule)));
                    self.nodes[n].disk = Some(schedule);
                }
            }
        }
        self.reschedule(n);
    }

    /// Simulates a scheduler run on node `n`. The resulting schedule has all keys of the previous schedules
    /// that it is based on, and one new key.
    pub fn run_scheduler(&mut self, n: usize) {
        let parents = self.nodes[n].exchange.parents();
        let mut data = Map::new();
        for parent in parents.iter().take(self.merged_parents) {
            data.extend(parent.data().clone());
        }
        let epoch = self.nodes[n].election.epoch;
        let mark = (1..).map(|i| format!("{}{epoch}.{i}", letter(n % 26)));
        data.extend(
            mark.take(100)
                .find(|m| !data.contains_key(m))
                .map(|m| (m, Value::Null)),
        );
        let schedule = ClusterSchedule::new(
            data,
            UnixTime::from_millis(
                1_900_000_000_000 + self.now.as_millis() + self.nodes[n].wall_clock_offset_millis,
            ),
            self.nodes[n].id,
        );
        self.enqueue(
            SCHEDULER_RUN,
            ElectionSimulationEvent::Computed(n, epoch, Rc::new(schedule)),
        );
    }

    /// Simulates the daemon on node `n` detecting that its scheduler keeps failing.
    pub fn resign(&mut self, n: usize) {
        self.step_election(n, ElectionEvent::Resign);
    }

    fn reschedule(&mut self, n: usize) {
        let due = if self.nodes[n].up {
            self.nodes[n].due()
        } else {
            MonotonicTime::MAX
        };
        self.timers.remove(&(self.nodes[n].wakes_at, n));
        self.timers.insert((due, n));
        self.nodes[n].wakes_at = due;
    }

    fn delay(&mut self) -> Duration {
        random_duration(&mut self.random, self.network.delay)
    }

    fn enqueue(&mut self, duration: Duration, event: ElectionSimulationEvent) {
        self.sequence += 1;
        self.queue.insert((self.now + duration, self.sequence), event);
    }

    /// Sends `message` from node number `from` to the nodes with the IDs in `to`. If two nodes share a
    /// machine ID, only one of them receives the message. Which one depends on whether `from` is even or odd.
    fn send(&mut self, from: usize, to: &[MachineId], message: ElectionMessage) {
        let packet = Rc::new(ElectionPacket {
            id: self.nodes[from].id,
            message,
            schedule: self.nodes[from].exchange.stamp().cloned(),
            is_unsaved: false,
            applied: false,
            errors: 0,
            services_revision: 0,
            hostname: String::new(),
            facts: Default::default(),
        });
        for to in to {
            self.sent += 1;
            let number = u64::from_be_bytes(to.as_bytes()[..8].try_into().unwrap()) as usize - 1;
            let clone = (0..self.nodes.len().min(26)).find(|n| *n != number && self.nodes[*n].id == *to);
            let to = if from % 2 == 1 {
                clone.unwrap_or(number)
            } else {
                number
            };
            if to >= self.nodes.len() || self.random.between(0, 1000) < self.network.loss {
                continue;
            }
            for _ in 0..1 + u64::from(self.random.between(0, 1000) < self.network.duplication) {
                let after = self.delay();
                self.enqueue(after, ElectionSimulationEvent::Packet(from, to, packet.clone()));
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
        let random = SeededRng::new(self.random.next_u64());
        let node = &mut self.nodes[n];
        (node.up, node.next_peer_list_at) = (true, self.now);
        node.exchange = ScheduleReplicationStateMachine::new(node.disk.clone(), random.clone());
        node.election =
            LeaderElectionStateMachine::new(node.settings, node.durable, random, node.clock(self.now));
        self.note(n, "starts");
        self.reschedule(n);
    }

    /// Moves the clock of node `n` forward by `duration`.
    pub fn jump_clock(&mut self, n: usize, duration: Duration) {
        self.nodes[n].clock_offset += duration;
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
        let is_leader = |n: &SimulatedElectionNode| {
            n.up && matches!(n.election.role, ElectionRole::Leader { minority: false, .. })
        };
        (0..self.nodes.len())
            .filter(|n| is_leader(&self.nodes[*n]))
            .collect()
    }

    /// Returns the leader if all running nodes agree on it.
    pub fn agreed_leader(&self) -> Option<usize> {
        let [leader] = self.leaders()[..] else {
            return None;
        };
        let id = self.nodes[leader].id;
        let agrees =
            |n: &SimulatedElectionNode| !n.up || n.id == id || n.election.status().leader == Some(id);
        self.nodes.iter().all(agrees).then_some(leader)
    }

    /// Returns whether all running nodes have the current leader's schedule.
    pub fn has_replicated_schedule(&self) -> bool {
        let Some(leader) = self.agreed_leader() else {
            return false;
        };
        let Some(schedule) = self.nodes[leader].exchange.stable() else {
            return false;
        };
        let has = |n: &SimulatedElectionNode| {
            n.exchange
                .stable()
                .is_some_and(|s| s.stamp().hash == schedule.stamp().hash)
        };
        self.nodes.iter().all(|n| !n.up || has(n))
    }

    pub fn note(&mut self, n: usize, text: &str) {
        if self.nodes.len() <= 26 {
            self.log
                .push(format!("{:>6} {} {text}", self.now.as_millis(), letter(n)));
        }
    }

    fn note_state(&mut self, n: usize) {
        if self.nodes.len() <= 26 {
            let state = describe(&self.nodes[n].election);
            if state != self.nodes[n].logged_state {
                self.note(n, &state);
                self.nodes[n].logged_state = state;
            }
        }
    }
}

fn schedule_keys(schedule: &ClusterSchedule) -> String {
    let keys: Vec<_> = schedule.data().keys().map(String::as_str).collect();
    keys.join(" ")
}

/// Describes a node's election state for the scenario log.
pub fn describe(election: &LeaderElectionStateMachine) -> String {
    let epoch = election.epoch;
    match &election.role {
        ElectionRole::Waiting => match election.status().promoting {
            Some(id) => format!("votes for {} in epoch {epoch}", name(id)),
            None => format!("waits, epoch {epoch}"),
        },
        ElectionRole::Follower { leader, minority } => {
            let suffix = if *minority { " (minority)" } else { "" };
            format!("follows {} in epoch {epoch}{suffix}", name(*leader))
        }
        ElectionRole::PreCandidate { .. } => format!("asks about epoch {}", epoch + 1),
        ElectionRole::Candidate { .. } => format!("stands for epoch {epoch}"),
        ElectionRole::Leader { minority: false, .. } => format!("leads epoch {epoch}"),
        ElectionRole::Leader { .. } => format!("leads a minority in epoch {epoch}"),
    }
}
