//! The schedule exchange as a pure state machine that consumes events and produces actions.

use std::rc::Rc;

use serde_derive::Serialize;

use super::parents::Parents;
use super::sources::{Report, Sources};
use super::{AWAY, COUNTED, FRESH, LIMIT, LOOK, SETTLE};
use crate::cluster::{MachineId, Random};
use crate::verwalter::election::{Body, Packet, Status};
use crate::verwalter::schedule::{Schedule, Stamp};

/// An input of the schedule exchange state machine.
#[derive(Debug, Clone)]
pub enum Event<'a> {
    /// A timer tick. It must be sent once `ScheduleExchange::deadline` is reached, and is ignored before
    /// that.
    Timer,
    /// A peer list has arrived. It does not include this node.
    Peers(&'a [MachineId]),
    /// The current election status. It may be unchanged.
    Election(&'a Status),
    /// A packet that the election has accepted as current.
    Packet(&'a Packet),
    /// A fetch has finished, with the schedule that the peer served, or `None` if it failed.
    Fetched(MachineId, Option<Rc<Schedule>>),
    /// The local scheduler has computed a schedule from `ScheduleExchange::parents` during the current
    /// leadership term.
    Computed(Rc<Schedule>),
}

/// A side effect that the schedule exchange requests from its caller.
#[derive(Debug, Clone, PartialEq)]
pub enum Action {
    /// Send `GET /v1/schedule` to the given peer. Exactly one `ScheduleExchangeEvent::Fetched` must follow
    /// within about 3 s.
    Fetch(MachineId),
    /// This node is the leader and has collected the parent schedules, so the scheduler may run.
    Collected,
    /// Another parent schedule has arrived after the initial collection, so the scheduler should run again
    /// soon.
    Joined,
    /// This node has the current leader's schedule. Store it, and apply it if it is not active yet.
    Confirmed(Rc<Schedule>),
}

/// The state of the schedule exchange, serialized as `fetch_state` in `/v1/status`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(tag = "state")]
pub enum State {
    /// The cluster has no leader.
    Unstable,
    /// This node is the leader and has collected the parent schedules.
    StableLeader,
    /// This node is the leader and is still collecting the parent schedules.
    Prefetching,
    /// This node is a follower.
    Replicating {
        /// The machine ID of the leader.
        leader: MachineId,
        /// The hash of the schedule that is being fetched.
        schedule: Option<String>,
    },
}

/// This node's role in the schedule exchange, which follows from the election result.
#[derive(Debug, Clone, Copy)]
enum Part {
    None,
    Leader {
        epoch: u64,
        since: u64,
        /// The previous leader, from which no report is expected.
        lost: Option<MachineId>,
        collected: bool,
        /// Whether this node has computed a schedule during this leadership term.
        computed: bool,
    },
    Follower {
        epoch: u64,
        leader: MachineId,
        /// Whether this node has the leader's schedule.
        confirmed: bool,
    },
}

/// The state machine that replicates schedules to and from this node.
#[derive(Debug, Clone)]
pub struct Exchange {
    random: Random,
    sources: Sources,
    parents: Parents,
    part: Part,
    /// The latest known schedule, regardless of which node computed it.
    last: Option<Rc<Schedule>>,
    /// The name of this node in schedules.
    hostname: String,
    /// The time of the last ping from a leader.
    led: Option<u64>,
    /// The end of the grace period after a reconnect, during which the leader's schedule may have been
    /// computed without this node.
    back_until: u64,
    /// A schedule that was computed without this node. It is held back until a newer schedule arrives or the
    /// grace period ends.
    early: Option<Rc<Schedule>>,
    deadline: u64,
}

impl Exchange {
    /// Creates the state machine for a node that has just started. `last` is the schedule that was loaded
    /// from disk.
    pub fn new(last: Option<Rc<Schedule>>, random: Random) -> Exchange {
        Exchange {
            random,
            sources: Sources::default(),
            parents: Parents::default(),
            part: Part::None,
            last,
            hostname: String::new(),
            led: None,
            back_until: 0,
            early: None,
            deadline: u64::MAX,
        }
    }

    /// Sets the name that this node has in schedules.
    pub fn named(mut self, hostname: &str) -> Exchange {
        self.hostname = hostname.into();
        self
    }

    /// Processes `event` and appends the resulting actions to `actions`.
    pub fn step(&mut self, event: Event<'_>, now: u64, actions: &mut Vec<Action>) {
        let news = match event {
            Event::Timer => now >= self.deadline,
            Event::Peers(ids) => {
                self.sources.replace(ids);
                false
            }
            Event::Election(status) => self.take_part(status, now),
            Event::Packet(packet) => self.heard(packet, now),
            Event::Fetched(from, schedule) => {
                let good = schedule.is_some_and(|schedule| self.fetched(schedule, now, actions));
                self.sources.answered(from, good, &mut self.random, now);
                true
            }
            Event::Computed(schedule) => {
                self.computed(schedule);
                false
            }
        };
        if !news {
            return;
        }
        self.deadline = u64::MAX;
        match self.part {
            Part::None => {}
            Part::Leader { .. } => self.collect(now, actions),
            Part::Follower { leader, .. } => self.replicate(leader, now, actions),
        }
    }

    /// Returns the monotonic time in milliseconds at which the next timer event is due, or `u64::MAX` if none
    /// is needed.
    pub fn deadline(&self) -> u64 {
        self.deadline
    }

    /// Returns the parents for a scheduler run that is starting, newest first. They remain parents until the
    /// run's `ScheduleExchangeEvent::Computed`.
    pub fn parents(&mut self) -> Vec<Rc<Schedule>> {
        self.parents.give()
    }

    /// Returns the latest known schedule, which `/v1/schedule` serves.
    pub fn last(&self) -> Option<&Rc<Schedule>> {
        self.last.as_ref()
    }

    /// Returns the schedule of the current leadership term, if this node has it.
    pub fn stable(&self) -> Option<&Rc<Schedule>> {
        let (Part::Leader { computed: true, .. } | Part::Follower { confirmed: true, .. }) = self.part else {
            return None;
        };
        self.last.as_ref()
    }

    /// Returns the schedule stamp for outgoing packets. A leader only announces a schedule that it has
    /// computed in its current term.
    pub fn stamp(&self) -> Option<&Stamp> {
        let schedule = match self.part {
            Part::Leader { .. } => self.stable(),
            _ => self.last(),
        };
        schedule.map(|s| s.stamp())
    }

    /// Returns the latest report of peer `id`: its schedule, whether it has applied that schedule, and its
    /// error count.
    pub fn report(&self, id: MachineId) -> Option<&Report> {
        self.sources.report(id)
    }

    /// Returns the current state, for status output.
    pub fn state(&self) -> State {
        match self.part {
            Part::None => State::Unstable,
            Part::Leader { collected: true, .. } => State::StableLeader,
            Part::Leader { .. } => State::Prefetching,
            Part::Follower {
                leader, confirmed, ..
            } => State::Replicating {
                leader,
                schedule: self
                    .told_by(leader)
                    .filter(|_| !confirmed)
                    .map(|s| s.hash.clone()),
            },
        }
    }

    fn told_by(&self, leader: MachineId) -> Option<&Stamp> {
        let report = self.sources.report(leader).filter(|r| r.leads)?;
        report.schedule.as_ref()
    }

    /// Updates this node's role from the election status. Returns whether the role has changed.
    fn take_part(&mut self, status: &Status, now: u64) -> bool {
        let same = match self.part {
            Part::None => !status.is_stable,
            Part::Leader { epoch, .. } => status.is_leader && epoch == status.epoch,
            Part::Follower { epoch, leader, .. } => (Some(leader), epoch) == (status.leader, status.epoch),
        };
        if same {
            return false;
        }
        let epoch = status.epoch;
        self.part = match status.leader {
            _ if status.is_leader => Part::Leader {
                epoch,
                since: now,
                lost: status.lost,
                collected: false,
                computed: false,
            },
            Some(leader) => Part::Follower {
                epoch,
                leader,
                confirmed: false,
            },
            None => Part::None,
        };
        self.early = None;
        self.parents
            .restart(self.last.clone().filter(|_| status.is_leader));
        true
    }

    fn heard(&mut self, packet: &Packet, now: u64) -> bool {
        let report = Report {
            schedule: packet.schedule.clone(),
            leads: matches!(packet.message.body, Body::Ping { .. }),
            applied: packet.applied,
            errors: packet.errors,
            at: now,
        };
        if report.leads {
            if self.led.is_none_or(|at| now >= at + AWAY) {
                self.back_until = now + COUNTED;
            }
            self.led = Some(now);
        }
        self.sources.heard(packet.id, report)
    }

    /// Handles a fetched schedule and returns whether it was useful.
    fn fetched(&mut self, schedule: Rc<Schedule>, now: u64, actions: &mut Vec<Action>) -> bool {
        match self.part {
            Part::None => true,
            Part::Leader { collected, .. } => {
                let news = self.parents.add(schedule);
                if news && collected {
                    actions.push(Action::Joined);
                }
                news
            }
            Part::Follower { leader, .. } => {
                let stamp = schedule.stamp();
                // The leader may have computed a newer schedule since its last ping.
                let wanted = |w: &Stamp| w.hash == stamp.hash || stamp.timestamp > w.timestamp;
                let right = stamp.origin == leader && self.told_by(leader).is_some_and(wanted);
                if right && self.is_early(&schedule, now) {
                    self.early = Some(schedule);
                } else if right {
                    self.last = Some(schedule);
                    self.confirm(actions);
                }
                right
            }
        }
    }

    /// Returns whether `schedule` removes all roles from this node just after it has reconnected. The leader
    /// then computed the schedule while it considered this node down.
    fn is_early(&self, schedule: &Schedule, now: u64) -> bool {
        let has_roles = |schedule: &Schedule| {
            let node = schedule
                .data()
                .get("nodes")
                .and_then(|nodes| nodes.get(&self.hostname));
            let roles = node.and_then(|node| node.get("roles")?.as_object());
            roles.is_some_and(|roles| !roles.is_empty())
        };
        now < self.back_until
            && self.last.as_ref().is_some_and(|last| has_roles(last))
            && !has_roles(schedule)
    }

    fn confirm(&mut self, actions: &mut Vec<Action>) {
        if let (Part::Follower { confirmed, .. }, Some(last)) = (&mut self.part, &self.last) {
            *confirmed = true;
            actions.push(Action::Confirmed(last.clone()));
        }
    }

    fn computed(&mut self, schedule: Rc<Schedule>) {
        if let Part::Leader { computed, .. } = &mut self.part {
            *computed = true;
            self.last = Some(schedule.clone());
            self.parents.merged_into(schedule);
        }
    }

    /// On the leader, fetches every schedule that the scheduler has not processed, from any node that has it.
    /// This continues after the election, which is how the other side's schedule arrives when a network
    /// partition heals.
    fn collect(&mut self, now: u64, actions: &mut Vec<Action>) {
        let mut wanted: Vec<&Stamp> = self.sources.offers(now).collect();
        wanted.retain(|stamp| self.parents.want(stamp));
        wanted.sort_by_key(|stamp| &stamp.hash);
        wanted.dedup_by_key(|stamp| &stamp.hash);
        let wanted: Vec<String> = wanted.iter().map(|stamp| stamp.hash.clone()).collect();
        for hash in &wanted {
            let from = self.sources.ask(hash, &mut self.random, now);
            actions.extend(from.map(Action::Fetch));
        }
        let Part::Leader {
            since,
            lost,
            collected,
            ..
        } = &mut self.part
        else {
            return;
        };
        let heard = now >= *since + SETTLE || self.sources.all_since(since.saturating_sub(FRESH), *lost);
        if !*collected && (heard && wanted.is_empty() || now >= *since + LIMIT) {
            *collected = true;
            actions.push(Action::Collected);
        }
        if !*collected || !wanted.is_empty() {
            self.deadline = now + LOOK;
        }
    }

    /// On a follower, fetches the leader's schedule if its hash differs from the local schedule's hash.
    fn replicate(&mut self, leader: MachineId, now: u64, actions: &mut Vec<Action>) {
        let Some(wanted) = self.told_by(leader).map(|s| s.hash.clone()) else {
            return;
        };
        if let Some(early) = self.early.take_if(|early| early.stamp().hash == wanted) {
            if self.is_early(&early, now) {
                self.early = Some(early);
                self.deadline = self.back_until;
                return;
            }
            self.last = Some(early);
        }
        let have = self.last.as_ref().is_some_and(|s| s.stamp().hash == wanted);
        let Part::Follower { confirmed, .. } = &mut self.part else {
            return;
        };
        match (have, *confirmed) {
            (true, true) => {}
            (true, false) => self.confirm(actions),
            (false, _) => {
                *confirmed = false;
                let from = self.sources.ask(&wanted, &mut self.random, now);
                actions.extend(from.map(Action::Fetch));
                self.deadline = now + LOOK;
            }
        }
    }
}
