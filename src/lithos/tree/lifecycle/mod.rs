//! The supervisor's state machine, which turns configurations and container events into actions.
//!
//! This module does not access clocks, processes or files. The `supervisor` module feeds it events and
//! executes its actions. The model test does the same in a simulation.
//!
//! | state | started | failed | ready | exited | timer | removed | configuration changed | shutdown |
//! |---|---|---|---|---|---|---|---|---|
//! | waiting | – | – | – | – | starting | dropped | starting, immediately | dropped |
//! | starting | running | waiting | – | waiting | – | stop | stop | stop |
//! | running | – | waiting | ready | waiting | – | stop | stop (in batches) | stop |
//!
//! The `stop` action is issued once. A stopped container that is still configured restarts without delay. A
//! container that is still running `KILL_GRACE_PERIOD_MS` after its kill timeout is killed. All times are
//! milliseconds of a monotonic clock.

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

/// The minimum interval between start attempts that fail during setup, regardless of `restart-timeout`.
/// Without it, such attempts could repeat in a tight loop.
const LEAST_AFTER_FAILURE: u64 = 1000;

/// A change in a container's state, reported to the lifecycle state machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    /// The container was created. The value is the PID of its init process.
    Started(i32),
    /// The container's setup failed.
    Failed {
        /// Whether the failure counts in the metrics. This is `false` if a required resource, such as a
        /// socket, was unavailable before `lithos_knot` was spawned.
        counted: bool,
    },
    /// The result of the container's readiness check.
    Ready(bool),
    /// The container has exited.
    Ended(End),
    /// The main process exited and was restarted inside the same container.
    Restarted(End),
}

/// Details of the exit of a container or its main process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct End {
    /// Whether the exit is normal and so does not count as a failure.
    pub normal: bool,
    /// Whether the OOM killer killed a process.
    pub oom: bool,
    /// Whether the process was killed because its liveness check failed.
    pub unhealthy: bool,
    /// Whether the container had received a stop request.
    pub asked: bool,
    /// The exit cause shown in status reports.
    pub cause: Cause,
    /// The run time of the process in milliseconds, or 0 if unknown.
    pub uptime: u64,
}

impl End {
    /// The exit of a container whose process never ran.
    const FAILURE: End = End {
        normal: false,
        oom: false,
        unhealthy: false,
        asked: false,
        cause: Cause::Setup,
        uptime: 0,
    };
}

/// The state of a starting or running container that is saved in its on-disk record.
#[derive(Debug, Clone, Copy)]
pub struct Alive<'a> {
    /// The instance's JSON description.
    pub json: &'a str,
    /// The time of the last start, in milliseconds of the monotonic clock.
    pub started: Option<u64>,
    /// The number of consecutive rapid exits before the last start.
    pub ends: u32,
    /// The persistent directories and IP address that the container uses, if known.
    pub claims: Option<&'a Claims>,
}

/// An action that the state machine asks the supervisor to execute. Actions must be executed in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    /// Start a container with its listening sockets.
    Start(Instance),
    /// Log that a container cannot start until another one exits, and keep its sockets open.
    Wait {
        /// The instance whose start is deferred.
        instance: Instance,
        /// The container that must exit first.
        behind: Behind,
    },
    /// Send a stop signal to the container's `lithos_knot`, then call `record_stop_request`.
    Stop(String),
    /// Kill the init process of a container that did not stop in time.
    Kill(String),
    /// Remove the record and state directory of an exited container.
    Clean {
        /// The instance name, `SANDBOX/PROCESS.N`.
        name: String,
        /// Whether the container will not be restarted, so that its cgroup is removed too.
        for_good: bool,
    },
    /// Exit the supervisor, because all containers have exited during shutdown.
    Finish,
}

/// The state machine that decides when to start and stop each container. Its state is passed across `exec` as
/// JSON.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Lifecycle {
    /// The instance groups, keyed by `SANDBOX/PROCESS`.
    groups: BTreeMap<String, Group>,
    stopping: bool,
    random: u64,
    /// The counters that are published as metrics.
    #[serde(default)]
    pub figures: Figures,
}

impl Lifecycle {
    /// Creates a state machine without configuration or containers. `seed` initializes the random jitter of
    /// restart delays.
    pub fn new(seed: u64) -> Lifecycle {
        Lifecycle {
            groups: BTreeMap::new(),
            stopping: false,
            random: seed,
            figures: Figures::default(),
        }
    }

    /// Applies a new configuration and returns the resulting actions.
    ///
    /// Valid entries replace their previous version, absent entries are stopped, and invalid entries keep
    /// their last good version.
    pub fn configure(&mut self, readings: &Readings, now: u64) -> Vec<Action> {
        if self.stopping {
            return Vec::new();
        }
        self.know(readings, now);
        let mut actions = self.forgotten();
        actions.extend(self.settle_all(now));
        actions
    }

    /// Updates the desired state from `readings` without starting or stopping anything.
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

    /// Creates counters for every configured entry that has none yet.
    pub fn count_configured(&mut self) {
        for (key, group) in &self.groups {
            let configured = group.entry().is_some_and(|entry| !entry.instances.is_empty());
            if configured && !self.figures.entries.contains_key(key) {
                self.figures.entries.insert(key.clone(), Counts::default());
            }
        }
    }

    /// Handles an event of the container `name` and returns the resulting actions. Stale events and events
    /// for unknown containers are ignored.
    pub fn handle(&mut self, name: &str, event: Event, now: u64) -> Vec<Action> {
        let Some((key, index)) = split_name(name) else {
            return Vec::new();
        };
        let started = matches!(event, Event::Started(_));
        let gone = self.take_event(key, index, event, now);
        let mut actions = self.settle(key, now);
        if started && self.slot(key, index).is_some_and(Slot::is_stopping) {
            // The first stop request went to the setup process, so the container itself may not have received
            // it.
            actions.push(Action::Stop(name.to_string()));
        }
        if gone {
            let slots = self.groups.get(key).map(|group| &group.slots);
            let for_good = slots.is_none_or(|slots| !slots.contains_key(&index));
            let name = name.to_string();
            let clean = Action::Clean { name, for_good };
            // The cleanup must run first, and only once.
            actions.retain(|action| *action != clean);
            actions.insert(0, clean);
        }
        self.finish(actions)
    }

    /// Processes expired timers. Returns the actions that start due containers and kill overdue ones.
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

    /// Begins the shutdown, which stops all containers and cannot be cancelled. A repeated call sends another
    /// stop request to the remaining containers.
    pub fn terminate(&mut self, now: u64) -> Vec<Action> {
        let mut actions = match std::mem::replace(&mut self.stopping, true) {
            true => self.alive().map(|(name, _)| Action::Stop(name)).collect(),
            false => self.forgotten(),
        };
        actions.extend(self.settle_all(now));
        self.finish(actions)
    }

    /// Returns whether the shutdown has begun.
    pub fn is_stopping(&self) -> bool {
        self.stopping
    }

    /// Returns whether no container is starting and all running containers are ready.
    pub fn is_settled(&self) -> bool {
        self.slots().all(|(_, _, slot)| {
            !matches!(
                slot.state,
                State::Starting { .. } | State::Running { ready: false, .. }
            )
        })
    }

    /// Returns the time at which to call `tick`, or `None` if no timer is pending.
    pub fn deadline(&self) -> Option<u64> {
        let known = |(_, _, slot): (_, _, &Slot)| slot.kill_at.into_iter().chain(slot.proves);
        self.waiting().chain(self.slots().flat_map(known)).min()
    }

    /// Returns the number of containers that are waiting for their restart delay to expire.
    pub fn queue(&self) -> usize {
        self.waiting().count()
    }

    /// Returns the scheduled times of delayed starts, excluding starts that are blocked by another container.
    fn waiting(&self) -> impl Iterator<Item = u64> + '_ {
        self.slots().filter_map(|(_, _, slot)| match slot.state {
            State::Waiting { until } if slot.behind.is_none() => Some(until),
            _ => None,
        })
    }

    /// Returns the name of each starting or running container, with its init PID if known.
    pub fn alive(&self) -> impl Iterator<Item = (String, Option<i32>)> + '_ {
        self.slots().filter_map(|(key, index, slot)| match slot.state {
            State::Waiting { .. } => None,
            State::Starting { .. } => Some((format!("{key}.{index}"), None)),
            State::Running { pid, .. } => Some((format!("{key}.{index}"), Some(pid))),
        })
    }

    /// Returns every slot with its `SANDBOX/PROCESS` key and instance index.
    fn slots(&self) -> impl Iterator<Item = (&str, u32, &Slot)> + Clone {
        let groups = self.groups.iter();
        groups.flat_map(|(key, group)| {
            group
                .slots
                .iter()
                .map(|(index, slot)| (key.as_str(), *index, slot))
        })
    }

    /// Returns each instance's `SANDBOX/PROCESS` key, index and status, with the time of its last start or
    /// exit.
    pub fn fares(&self) -> impl Iterator<Item = (&str, u32, (Fares, u64))> + Clone {
        self.slots().map(|(key, index, slot)| (key, index, slot.fares()))
    }

    fn slot(&self, key: &str, index: u32) -> Option<&Slot> {
        self.groups.get(key)?.slots.get(&index)
    }

    /// Returns the desired configuration of the container `name`.
    pub fn wanted(&self, name: &str) -> Option<&Instance> {
        let (key, index) = split_name(name)?;
        self.groups.get(key)?.entry()?.instance(index)
    }

    /// Returns the state of the container `name` if it is starting or running.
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

    /// Returns the instances whose listening sockets must stay open.
    ///
    /// These are the configured instances that are alive, plus those blocked by another container, which may
    /// be using the same sockets.
    pub fn in_use(&self) -> impl Iterator<Item = &Instance> {
        self.groups.values().filter(|_| !self.stopping).flat_map(|group| {
            let is_used = |slot: &Slot| slot.json().is_some() || slot.behind.is_some();
            let used = group.slots.iter().filter(move |(_, slot)| is_used(slot));
            used.filter_map(|(index, _)| group.entry()?.instance(*index))
        })
    }

    /// Returns the last good configuration of each entry, keyed by `SANDBOX/PROCESS`.
    pub fn last_good(&self) -> BTreeMap<&str, &Entry> {
        let known = self
            .groups
            .iter()
            .filter_map(|(key, group)| Some((key.as_str(), group.entry()?)));
        known.collect()
    }

    /// Records the image from which the container `name` was started.
    pub fn made_from(&mut self, name: &str, image: Option<Identity>) {
        let group = split_name(name).and_then(|(key, index)| Some((self.groups.get_mut(key)?, index)));
        if let Some((group, index)) = group {
            group.made_from(index, image);
        }
    }

    /// Applies `event` to one container's state. Returns `true` if the container has ceased to exist.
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

    /// Moves the entry `key` towards its desired state. Drops the entry once it has no configuration and no
    /// containers.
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

    /// Appends the `Finish` action if the shutdown is complete.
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
