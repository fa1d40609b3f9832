//! The supervisor as a state machine: configuration and events in, actions out. No clock, no process, no
//! file: the shell (`supervisor`) tells what happened and does what is asked, the model test does the same in
//! a simulated world.
//!
//! | state    | started | failed  | ready | ended   | time      | not wanted | other configuration | terminate |
//! |----------|---------|---------|-------|---------|-----------|------------|---------------------|-----------|
//! | waiting  | –       | –       | –     | –       | starting  | gone       | starting, at once   | gone      |
//! | starting | running | waiting | –     | waiting | –         | stop       | stop                | stop      |
//! | running  | –       | waiting | ready | waiting | –         | stop       | stop (a few)        | stop      |
//!
//! `stop` is said once; what was told to stop starts again without delay if it is still wanted. It is killed
//! when it is still there `GRACE` after the time in which it should have ended. Times are milliseconds of a
//! clock that never goes back.

mod adopted;
mod backoff;
mod claims;
mod desired;
pub mod figures;
mod group;
#[cfg(test)]
mod model;
mod overdue;
mod past;
mod preview;
mod rollout;
mod slot;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use serde_derive::{Deserialize, Serialize};

use crate::metrics::instance::{Cause, Instance as Fares};
use crate::sys::fs::Identity;
pub use adopted::Found;
pub use claims::{Behind, Claims, Place};
pub use desired::{
    split_name, word_about, Backoff, Entries, Entry, Instance, OutputLogFile, Port, Reading, Readings, Word,
};
use figures::{Counts, Figures};
use group::{Group, Wanted};
pub use preview::Verdict;
use slot::{Slot, State};

/// Pause between two starts that fail before anything runs, whatever `restart-timeout` says: nothing slows
/// them down otherwise, milliseconds.
const LEAST_AFTER_FAILURE: u64 = 1000;

/// Something that happened to a container, by its name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The container exists; its init.
    Started(i32),
    /// There is none, or none any more: it could not be set up.
    Failed {
        /// A knot was started for it; otherwise something it needs was not to be had.
        counted: bool,
    },
    /// The service says whether it is ready.
    Ready(bool),
    /// The container is gone.
    Ended(End),
    /// The process ended and was started again inside of the container.
    Restarted(End),
}

/// How something ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct End {
    /// It does not count as a failure.
    pub normal: bool,
    /// For want of memory.
    pub oom: bool,
    /// For want of health.
    pub unhealthy: bool,
    /// The container had been asked to stop.
    pub asked: bool,
    /// Why, for those who look.
    pub cause: Cause,
    /// Run time of the process in milliseconds, or 0 if unknown.
    pub uptime: u64,
}

impl End {
    /// Of what never ran.
    const FAILURE: End = End {
        normal: false,
        oom: false,
        unhealthy: false,
        asked: false,
        cause: Cause::Setup,
        uptime: 0,
    };
}

/// A container that is alive.
#[derive(Debug, Clone, Copy)]
pub struct Alive<'a> {
    /// Its configuration.
    pub json: &'a str,
    /// Its last start, milliseconds of the monotonic clock.
    pub started: Option<u64>,
    /// The ends in quick succession before.
    pub ends: u32,
    /// What it has.
    pub claims: Option<&'a Claims>,
}

/// What the shell has to do, in this order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Start a container, with its sockets.
    Start(Instance),
    /// Say that a container is not started before the end of another, and keep its sockets.
    Wait {
        /// The one that waits.
        instance: Instance,
        /// For whom.
        behind: Behind,
    },
    /// Tell the knot of a container to stop, and say here that it was [`told`](Lifecycle::told).
    Stop(String),
    /// Kill the init of a container: it does not answer.
    Kill(String),
    /// Remove what is left of a container that ended.
    Clean {
        /// `SB/PROC.N`.
        name: String,
        /// Its control group too: it will not start again.
        for_good: bool,
    },
    /// Everything has ended: leave.
    Finish,
}

/// The state of everything supervised. It goes through an exec as JSON.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Lifecycle {
    /// By `SB/PROC`.
    groups: BTreeMap<String, Group>,
    stopping: bool,
    random: u64,
    /// Counters.
    #[serde(default)]
    pub figures: Figures,
}

impl Lifecycle {
    /// Nothing configured, nothing running. The seed makes the jitter of delays.
    pub fn new(seed: u64) -> Lifecycle {
        Lifecycle {
            groups: BTreeMap::new(),
            stopping: false,
            random: seed,
            figures: Figures::default(),
        }
    }

    /// Takes a new configuration: what could be read replaces what was, what is not in it is retired, and
    /// what could not be read stays as it was.
    pub fn configure(&mut self, readings: &Readings, now: u64) -> Vec<Action> {
        if self.stopping {
            return Vec::new();
        }
        self.know(readings, now);
        let mut actions = self.forgotten();
        actions.extend(self.settle_all(now));
        actions
    }

    /// The part of [`configure`](Lifecycle::configure) before anything is done.
    pub fn know(&mut self, readings: &Readings, now: u64) {
        for key in desired::good_keys(readings) {
            self.groups.entry(key).or_insert_with(Group::unknown);
        }
        for (key, group) in &mut self.groups {
            match word_about(readings, key) {
                Word::Nothing => {}
                Word::Removed => group.wanted = Wanted::Removed,
                Word::Is(entry) => group.want(entry, now),
            }
        }
        let entries = self.groups.values().filter_map(Group::entry);
        self.figures.containers = entries.map(|entry| entry.instances.len() as u64).sum();
        self.count_configured();
    }

    /// Gives every configured entry its counters.
    pub fn count_configured(&mut self) {
        for (key, group) in &self.groups {
            let configured = group.entry().is_some_and(|entry| !entry.instances.is_empty());
            if configured && !self.figures.entries.contains_key(key) {
                self.figures.entries.insert(key.clone(), Counts::default());
            }
        }
    }

    /// Tells what happened to a container. What comes too late, or about something unknown, has no effect.
    pub fn handle(&mut self, name: &str, event: Event, now: u64) -> Vec<Action> {
        let Some((key, index)) = split_name(name) else {
            return Vec::new();
        };
        let started = matches!(event, Event::Started(_));
        let gone = self.take_event(key, index, event, now);
        let mut actions = self.settle(key, now);
        if started && self.slot(key, index).is_some_and(Slot::is_stopping) {
            // The first request went to the process that set it up; the container itself may not have
            // received it.
            actions.push(Action::Stop(name.to_string()));
        }
        if gone {
            let slots = self.groups.get(key).map(|group| &group.slots);
            let for_good = slots.is_none_or(|slots| !slots.contains_key(&index));
            let name = name.to_string();
            let clean = Action::Clean { name, for_good };
            // First, and once.
            actions.retain(|action| *action != clean);
            actions.insert(0, clean);
        }
        self.finish(actions)
    }

    /// Starts what is due, and has killed what should have ended long ago.
    pub fn tick(&mut self, now: u64) -> Vec<Action> {
        let mut actions = self.overdue(now);
        let mut due = Vec::new();
        for (key, group) in &mut self.groups {
            let mut is_due = false;
            for slot in group.slots.values_mut() {
                is_due |= matches!(slot.state, State::Waiting { until } if until <= now);
                is_due |= slot.proves.take_if(|at| *at <= now).is_some();
            }
            due.extend(is_due.then(|| key.clone()));
        }
        actions.extend(due.iter().flat_map(|key| self.settle(key, now)));
        if self.slots().any(|(_, _, slot)| slot.behind.is_some()) {
            actions.extend(self.untangle());
        }
        actions
    }

    /// Stops everything, for good: nothing takes it back. Said again, what is still there is told again.
    pub fn terminate(&mut self, now: u64) -> Vec<Action> {
        let mut actions = match std::mem::replace(&mut self.stopping, true) {
            true => self.alive().map(|(name, _)| Action::Stop(name)).collect(),
            false => self.forgotten(),
        };
        actions.extend(self.settle_all(now));
        self.finish(actions)
    }

    /// Everything is being stopped.
    pub fn is_stopping(&self) -> bool {
        self.stopping
    }

    /// Nothing is being started, and what runs has said whether it is ready.
    pub fn is_settled(&self) -> bool {
        self.slots().all(|(_, _, slot)| {
            !matches!(
                slot.state,
                State::Starting { .. } | State::Running { ready: false, .. }
            )
        })
    }

    /// When to call [`tick`](Lifecycle::tick); `None`: nothing waits for a time.
    pub fn deadline(&self) -> Option<u64> {
        let known = |(_, _, slot): (_, _, &Slot)| slot.kill_at.into_iter().chain(slot.proves);
        self.waiting().chain(self.slots().flat_map(known)).min()
    }

    /// Number of starts that wait for their time.
    pub fn queue(&self) -> usize {
        self.waiting().count()
    }

    /// Times of the starts that wait.
    fn waiting(&self) -> impl Iterator<Item = u64> + '_ {
        self.slots().filter_map(|(_, _, slot)| match slot.state {
            State::Waiting { until } if slot.behind.is_none() => Some(until),
            _ => None,
        })
    }

    /// Names of the containers that run or are being started, with the ids of their inits.
    pub fn alive(&self) -> impl Iterator<Item = (String, Option<i32>)> + '_ {
        self.slots().filter_map(|(key, index, slot)| match slot.state {
            State::Waiting { .. } => None,
            State::Starting { .. } => Some((format!("{key}.{index}"), None)),
            State::Running { pid, .. } => Some((format!("{key}.{index}"), Some(pid))),
        })
    }

    /// All containers by `SB/PROC` and number.
    fn slots(&self) -> impl Iterator<Item = (&str, u32, &Slot)> + Clone {
        let groups = self.groups.iter();
        groups.flat_map(|(key, group)| {
            group
                .slots
                .iter()
                .map(|(index, slot)| (key.as_str(), *index, slot))
        })
    }

    /// All containers by `SB/PROC` and number, with how they fare, and when they started or ended last.
    pub fn fares(&self) -> impl Iterator<Item = (&str, u32, (Fares, u64))> + Clone {
        self.slots().map(|(key, index, slot)| (key, index, slot.fares()))
    }

    fn slot(&self, key: &str, index: u32) -> Option<&Slot> {
        self.groups.get(key)?.slots.get(&index)
    }

    /// The configuration that the container with this name should have.
    pub fn wanted(&self, name: &str) -> Option<&Instance> {
        let (key, index) = split_name(name)?;
        self.groups.get(key)?.entry()?.instance(index)
    }

    /// A container that is alive.
    pub fn live(&self, name: &str) -> Option<Alive<'_>> {
        let (key, index) = split_name(name)?;
        let slot = self.slot(key, index)?;
        Some(Alive {
            json: slot.json()?,
            started: slot.started,
            ends: slot.ends,
            claims: slot.claims.as_ref(),
        })
    }

    /// Instances whose sockets have to be open: those alive that the configuration knows, and those that wait
    /// for the end of another, which may have had them.
    pub fn in_use(&self) -> impl Iterator<Item = &Instance> {
        self.groups.values().filter(|_| !self.stopping).flat_map(|group| {
            let is_used = |slot: &Slot| slot.json().is_some() || slot.behind.is_some();
            let used = group.slots.iter().filter(move |(_, slot)| is_used(slot));
            used.filter_map(|(index, _)| group.entry()?.instance(*index))
        })
    }

    /// The last good configuration by `SB/PROC`.
    pub fn last_good(&self) -> BTreeMap<&str, &Entry> {
        let known = self
            .groups
            .iter()
            .filter_map(|(key, group)| Some((key.as_str(), group.entry()?)));
        known.collect()
    }

    /// Takes note of the image that a container was made from.
    pub fn made_from(&mut self, name: &str, image: Option<Identity>) {
        let group = split_name(name).and_then(|(key, index)| Some((self.groups.get_mut(key)?, index)));
        if let Some((group, index)) = group {
            group.made_from(index, image);
        }
    }

    /// Changes the state of one container. `true`: what was alive is gone.
    fn take_event(&mut self, key: &str, index: u32, event: Event, now: u64) -> bool {
        let Some(group) = self.groups.get_mut(key) else {
            return false;
        };
        let wanted = group.entry().and_then(|entry| entry.instance(index)).cloned();
        let proves = group.proves(index, now);
        let Some(slot) = group.slots.get_mut(&index) else {
            return false;
        };
        let running = matches!(slot.state, State::Running { .. });
        let starting = matches!(slot.state, State::Starting { .. });
        match event {
            Event::Started(pid) if starting => {
                slot.run(pid, wanted.is_some_and(|instance| instance.waits));
                self.figures.count(key, |counts| {
                    counts.started += 1;
                    counts.running += 1;
                    counts.last_start = now;
                });
                false
            }
            Event::Ready(is) => {
                slot.set_ready(is, proves);
                slot.past.late = !is;
                false
            }
            Event::Restarted(end) if running => {
                let completed = slot.completes_run(&end);
                slot.restart();
                slot.record_exit(end.cause, completed, now);
                self.figures.count(key, |counts| {
                    counts.end(end);
                    counts.started += 1;
                    counts.restarts += 1;
                    counts.last_start = now;
                });
                false
            }
            Event::Failed { counted } if starting => {
                let again = slot.wait(wanted.as_ref(), now, &mut self.random, LEAST_AFTER_FAILURE);
                if again {
                    slot.past.add(Cause::Setup, now);
                }
                if counted {
                    self.figures.count(key, |counts| {
                        counts.started += 1;
                        counts.end(End::FAILURE);
                        counts.restarts += u64::from(again);
                    });
                }
                true
            }
            Event::Ended(_) | Event::Failed { .. } if running => {
                let (end, least) = match event {
                    Event::Ended(end) => (end, 0),
                    _ => (End::FAILURE, LEAST_AFTER_FAILURE),
                };
                let completed = slot.completes_run(&end);
                if completed {
                    // Only failures lengthen the backoff.
                    slot.ends = 0;
                }
                let again = slot.wait(wanted.as_ref(), now, &mut self.random, least);
                if again {
                    slot.record_exit(end.cause, completed, now);
                }
                self.figures.count(key, |counts| {
                    counts.end(end);
                    counts.restarts += u64::from(again);
                    counts.running = counts.running.saturating_sub(1);
                });
                true
            }
            _ => false,
        }
    }

    fn settle_all(&mut self, now: u64) -> Vec<Action> {
        let keys: Vec<String> = self.groups.keys().cloned().collect();
        keys.iter().flat_map(|key| self.settle(key, now)).collect()
    }

    /// Brings one entry nearer to what it should be; forgets it when nothing is left of it.
    fn settle(&mut self, key: &str, now: u64) -> Vec<Action> {
        let Some(mut group) = self.groups.remove(key) else {
            return Vec::new();
        };
        let mut actions = Vec::new();
        match self.stopping {
            true => group.retire(|_| true, key, &mut actions),
            false => group.settle(key, &self.groups, now, &mut actions),
        }
        let empty = group.slots.is_empty();
        if empty && group.entry().is_none_or(|entry| entry.instances.is_empty()) {
            self.figures.entries.remove(key);
        }
        if !empty || group.entry().is_some() {
            self.groups.insert(key.to_string(), group);
        }
        actions
    }

    /// Adds the last action of all when its time has come.
    fn finish(&self, mut actions: Vec<Action>) -> Vec<Action> {
        if self.stopping && self.alive().next().is_none() {
            actions.push(Action::Finish);
        }
        actions
    }
}

impl Counts {
    fn end(&mut self, end: End) {
        self.deaths += 1;
        self.failures += u64::from(!end.normal);
        self.ooms += u64::from(end.oom);
        self.unhealthy += u64::from(end.unhealthy);
    }
}
