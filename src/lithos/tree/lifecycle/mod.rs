//! The supervisor's state machine, which turns configurations and container events into actions.
//!
//! This module does not access clocks, processes or files. The `supervisor` module feeds it events and
//! executes its actions. The randomized test in `model` does the same in a simulation.
//!
//! The [`lifecycle`] crate decides the life of each instance. This module adds what only lithos has: it compares the
//! containers with the configuration, and stops those that are removed or outdated, in batches. A stopped container that
//! is still configured restarts without delay.

mod adopted;
mod claims;
pub mod counters;
mod dependencies;
mod desired;
mod exit_history;
mod finished;
mod group;
mod jobs;
mod layers;
mod live;
#[cfg(test)]
mod model;
mod preview;
mod rollout;
mod slot;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub use adopted::DiscoveredContainer;
pub use claims::{ClaimedDirsAndAddress, PersistentDirectory, StartBlockingContainer};
use common::metrics::instance::{InstanceExitCause, InstanceStateMetric};
use counters::{ContainerStartExitCounters, SupervisorCounters};
pub use desired::{
    ConfigReadResult, DaemonConfigLookupResult, DaemonConfigReadResults, DesiredContainerInstance,
    DesiredDaemonConfig, HostListenSocketSpec, OutputLogFile, RestartBackoffPolicy, SandboxConfigReadResults,
    look_up_entry, split_name,
};
pub use finished::FinishedInstances;
use group::DaemonInstanceGroup;
use lifecycle::{CheckStatus, Event, LifecycleRules, Outcome, Phase, Readiness, RestartCounts};
pub use preview::ContainerReloadAction;
use serde_derive::{Deserialize, Serialize};
use slot::SupervisedContainerInstance;
use sys::fs::InodeAndBirthTime;
use sys::time::MonotonicTime;

use crate::knot::message::FailingCheck;

/// A change in a container's state, reported to the lifecycle state machine.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ContainerLifecycleEvent {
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
    /// The check that the container is failing now.
    Check(Option<FailingCheck>),
    /// The container has exited.
    Exited(ContainerExitDetails),
    /// The main process exited and was restarted inside the same container.
    Restarted(ContainerExitDetails),
}

/// Details of the exit of a container or its main process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ContainerExitDetails {
    /// Whether the exit is normal and so does not count as a failure.
    pub normal: bool,
    /// Whether the OOM killer killed a process.
    pub oom: bool,
    /// Whether the process was killed because its liveness check failed.
    pub unhealthy: bool,
    /// Whether the container had received a stop request.
    pub stop_requested: bool,
    /// The exit cause shown in status reports.
    pub cause: InstanceExitCause,
    /// The signal that killed the main process. `cause` omits it after an OOM kill.
    pub signal: Option<u8>,
    /// The run time of the process, or zero if unknown.
    pub uptime: Duration,
}

impl ContainerExitDetails {
    /// The exit of a container whose process never ran.
    const FAILURE: ContainerExitDetails = ContainerExitDetails {
        normal: false,
        oom: false,
        unhealthy: false,
        stop_requested: false,
        cause: InstanceExitCause::Setup,
        signal: None,
        uptime: Duration::ZERO,
    };
}

/// The state of a starting or running container that is saved in its on-disk record.
#[derive(Debug, Clone, Copy)]
pub struct RunningContainerRecordFields<'a> {
    /// The instance's configuration as JSON.
    pub json: &'a str,
    /// The time of the last start.
    pub started: Option<MonotonicTime>,
    pub counts: RestartCounts,
    /// The persistent directories and IP address that the container uses, if known.
    pub claims: Option<&'a ClaimedDirsAndAddress>,
}

/// An action that the state machine asks the supervisor to execute. Actions must be executed in order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ContainerSupervisorAction {
    /// Start a container with its listening sockets.
    Start(DesiredContainerInstance),
    /// Log that a container cannot start until another container exits or is ready, and keep the waiting
    /// container's listening sockets open.
    Wait {
        /// The instance whose start is deferred.
        instance: DesiredContainerInstance,
        /// The container that must exit or become ready first.
        blocker: StartBlockingContainer,
    },
    /// Send a stop signal to the container's `lithos_knot`, then call `record_stop_request`.
    Stop(String),
    /// Kill the init process of a container that did not stop in time.
    Kill(String),
    /// Make the container exit as failed if it is still unhealthy.
    RestartUnhealthy(String),
    /// Remove the record and state directory of an exited container.
    Clean {
        /// The instance name, `SANDBOX/PROCESS.N`.
        name: String,
        /// Whether the container will not be restarted, so that its cgroup is removed too.
        permanently: bool,
    },
    /// Exit the supervisor, because all containers have exited during shutdown.
    Finish,
}

/// The state machine that decides when to start and stop each container. When `lithos_tree` re-executes
/// itself, it passes this state to the new program as JSON.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct ContainerSupervisionStateMachine {
    /// The configuration and instances of each processes file entry, keyed by `SANDBOX/PROCESS`.
    groups: BTreeMap<String, DaemonInstanceGroup>,
    /// The JSON description with which each job was last started, keyed by `SANDBOX/PROCESS`. It is restored
    /// from the recorded runs and the running jobs after `exec`.
    #[serde(skip)]
    started_jobs: BTreeMap<String, String>,
    /// The jobs whose timer is due.
    #[serde(skip)]
    due_jobs: BTreeSet<String>,
    /// The instances that finished under an earlier supervisor, until their entries are configured.
    #[serde(skip)]
    finished_earlier: FinishedInstances,
    stopping: bool,
    /// The counters that are published as metrics.
    #[serde(default)]
    #[serde(rename = "figures")]
    pub counters: SupervisorCounters,
}

impl ContainerSupervisionStateMachine {
    /// Applies a new configuration and returns the resulting actions.
    ///
    /// A valid processes file entry replaces its previous version. An invalid entry keeps its last valid
    /// version. The containers of entries that are no longer listed are stopped.
    pub fn configure(
        &mut self,
        readings: &SandboxConfigReadResults,
        now: MonotonicTime,
    ) -> Vec<ContainerSupervisorAction> {
        if self.stopping {
            return Vec::new();
        }
        self.update_desired_state(readings, now);
        self.repeat_stop_requests(now);
        self.reconcile_all(now)
    }

    /// Updates the desired state from `readings` without starting or stopping anything.
    pub fn update_desired_state(&mut self, readings: &SandboxConfigReadResults, now: MonotonicTime) {
        for key in desired::valid_entry_keys(readings) {
            self.groups
                .entry(key)
                .or_insert_with(DaemonInstanceGroup::unknown);
        }
        for (key, group) in &mut self.groups {
            match look_up_entry(readings, key) {
                DaemonConfigLookupResult::Unreadable => {}
                DaemonConfigLookupResult::Removed => group.set_removed(),
                DaemonConfigLookupResult::Configured(entry) => group.set_desired(entry, now),
            }
        }
        self.forget_removed_jobs(readings);
        self.forget_removed_finished_instances(readings);
        let entries = self
            .groups
            .values()
            .filter_map(DaemonInstanceGroup::entry)
            .filter(|entry| !entry.is_job);
        self.counters.containers = entries.map(|entry| entry.instances.len() as u64).sum();
        self.init_entry_counters();
    }

    /// Creates metric counters for every configured processes file entry that has none yet.
    pub fn init_entry_counters(&mut self) {
        for (key, group) in &self.groups {
            let configured = group.entry().is_some_and(|entry| !entry.instances.is_empty());
            if configured && !group.is_job() && !self.counters.entries.contains_key(key) {
                self.counters
                    .entries
                    .insert(key.clone(), ContainerStartExitCounters::default());
            }
        }
    }

    /// Handles an event of the container `name` and returns the resulting actions. Stale events and events
    /// for unknown containers are ignored.
    pub fn handle(
        &mut self,
        name: &str,
        event: ContainerLifecycleEvent,
        now: MonotonicTime,
    ) -> Vec<ContainerSupervisorAction> {
        let Some((key, index)) = split_name(name) else {
            return Vec::new();
        };
        let exited = self.apply_event(key, index, event, now);
        let starts = self.reconcile(key, now);
        let mut actions = self.poll_live_containers(now);
        actions.extend(starts);
        if exited {
            let slots = self.groups.get(key).map(|group| &group.slots);
            let permanently = slots.is_none_or(|slots| !slots.contains_key(&index));
            let name = name.to_string();
            let clean = ContainerSupervisorAction::Clean { name, permanently };
            // The cleanup of the exited container must be the first action, and must appear only once.
            actions.retain(|action| *action != clean);
            actions.insert(0, clean);
        }
        self.finish_if_shut_down(actions)
    }

    /// Processes expired timers. Returns the actions that start due containers and kill overdue ones, and the
    /// starts and stops that were waiting for another container. The caller must call this after every event.
    pub fn tick(&mut self, now: MonotonicTime) -> Vec<ContainerSupervisorAction> {
        let mut due = Vec::new();
        for (key, group) in &mut self.groups {
            let mut is_due = false;
            for slot in group.slots.values_mut() {
                is_due |= slot.is_start_due(now);
                is_due |= slot.probation_end.take_if(|at| *at <= now).is_some();
            }
            due.extend(is_due.then(|| key.clone()));
        }
        let starts = Vec::from_iter(due.iter().flat_map(|key| self.reconcile(key, now)));
        if self.slots().any(|(_, _, slot)| slot.blocked_by.is_some()) {
            self.break_deadlocks(now);
        }
        let mut actions = self.poll_live_containers(now);
        actions.extend(starts);
        actions
    }

    /// Replaces the daemon containers `names` in the same way as after a configuration change.
    pub fn restart(&mut self, names: &[String], now: MonotonicTime) -> Vec<ContainerSupervisorAction> {
        for (key, index) in names.iter().filter_map(|name| split_name(name)) {
            let group = self.groups.get_mut(key).filter(|group| !group.is_job());
            if let Some(slot) = group.and_then(|group| group.slots.get_mut(&index)) {
                slot.request_restart(now);
            }
        }
        self.reconcile_all(now)
    }

    /// Begins the shutdown, which stops all containers and cannot be cancelled.
    pub fn terminate(&mut self, now: MonotonicTime) -> Vec<ContainerSupervisorAction> {
        // The shutdown drops the instances that have no container.
        self.finished_earlier = self.finished_instances();
        self.stopping = true;
        self.repeat_stop_requests(now);
        let actions = self.reconcile_all(now);
        self.finish_if_shut_down(actions)
    }

    /// Returns whether the shutdown has begun.
    pub fn is_stopping(&self) -> bool {
        self.stopping
    }

    /// Returns whether no container is starting and all running containers are ready.
    pub fn is_settled(&self) -> bool {
        self.slots().all(|(_, _, slot)| {
            !matches!(
                slot.life.phase(),
                Phase::Starting | Phase::Running(Readiness::Pending(_) | Readiness::TimedOut)
            )
        })
    }

    /// Returns the time at which to call `tick`, or `None` if no timer is pending.
    pub fn deadline(&self) -> Option<MonotonicTime> {
        let timers = self
            .slots()
            .flat_map(|(_, _, slot)| [slot.life.deadline(), slot.probation_end]);
        timers.flatten().min()
    }

    /// Returns the number of containers that are waiting for their restart delay to expire.
    pub fn delayed_start_count(&self) -> usize {
        self.slots()
            .filter(|(_, _, slot)| matches!(slot.life.phase(), Phase::Backoff(_)))
            .count()
    }

    /// Returns the name of each starting or running container, with its init PID if known.
    pub fn alive(&self) -> impl Iterator<Item = (String, Option<i32>)> + '_ {
        let alive = self.slots().filter(|(_, _, slot)| slot.life.is_alive());
        alive.map(|(key, index, slot)| (format!("{key}.{index}"), slot.pid))
    }

    /// Returns the state of every instance, with the `SANDBOX/PROCESS` key of its processes file entry and
    /// its index.
    fn slots(&self) -> impl Iterator<Item = (&str, u32, &SupervisedContainerInstance)> + Clone {
        let groups = self.groups.iter();
        groups.flat_map(|(key, group)| {
            group
                .slots
                .iter()
                .map(|(index, slot)| (key.as_str(), *index, slot))
        })
    }

    /// Returns each daemon instance's `SANDBOX/PROCESS` key, index and status, with the time of its last start or
    /// exit.
    pub fn instance_statuses(
        &self,
    ) -> impl Iterator<Item = (&str, u32, (InstanceStateMetric, MonotonicTime))> + Clone {
        let is_daemon = |key: &str, slot: &SupervisedContainerInstance| match slot.json() {
            Some(_) => !slot.is_job,
            None => !self.groups.get(key).is_some_and(DaemonInstanceGroup::is_job),
        };
        self.slots()
            .filter(move |(key, _, slot)| is_daemon(key, slot))
            .map(|(key, index, slot)| (key, index, slot.status()))
    }

    /// Returns the `SANDBOX/PROCESS` key, index and release of each daemon instance that has a release.
    pub fn instance_releases(&self) -> impl Iterator<Item = (&str, u32, &str)> {
        self.instance_statuses()
            .filter_map(|(key, index, _)| Some((key, index, self.groups.get(key)?.release(index)?)))
    }

    /// Returns the status of the instance `name` if it is in a crash loop.
    pub fn crash_loop_status(&self, name: &str, now: MonotonicTime) -> Option<InstanceStateMetric> {
        let (key, index) = split_name(name)?;
        let (status, since) = self.slot(key, index)?.status();
        status
            .is_crash_looping(now.duration_since(since))
            .then_some(status)
    }

    fn slot(&self, key: &str, index: u32) -> Option<&SupervisedContainerInstance> {
        self.groups.get(key)?.slots.get(&index)
    }

    /// Returns the desired configuration of the container `name`.
    pub fn desired_instance(&self, name: &str) -> Option<&DesiredContainerInstance> {
        let (key, index) = split_name(name)?;
        self.groups.get(key)?.entry()?.instance(index)
    }

    /// Returns the state of the container `name` if it is starting or running.
    pub fn live_container(&self, name: &str) -> Option<RunningContainerRecordFields<'_>> {
        let (key, index) = split_name(name)?;
        let slot = self.slot(key, index)?;
        Some(RunningContainerRecordFields {
            json: slot.json()?,
            started: slot.life.started(),
            counts: slot.life.counts(),
            claims: slot.claims.as_ref(),
        })
    }

    /// Returns the instances whose listening sockets must stay open.
    ///
    /// These are the configured instances that are starting or running, and the instances that wait for
    /// another container to exit. That other container may be using the same sockets.
    pub fn socket_users(&self) -> impl Iterator<Item = &DesiredContainerInstance> {
        self.groups.values().filter(|_| !self.stopping).flat_map(|group| {
            let is_used =
                |slot: &SupervisedContainerInstance| slot.json().is_some() || slot.blocked_by.is_some();
            let used = group.slots.iter().filter(move |(_, slot)| is_used(slot));
            used.filter_map(|(index, _)| group.entry()?.instance(*index))
        })
    }

    /// Returns the last valid configuration of each processes file entry, keyed by `SANDBOX/PROCESS`.
    pub fn last_good(&self) -> BTreeMap<&str, &DesiredDaemonConfig> {
        let known = self
            .groups
            .iter()
            .filter_map(|(key, group)| Some((key.as_str(), group.entry()?)));
        known.collect()
    }

    /// Records the image from which the container `name` was started.
    pub fn record_image(&mut self, name: &str, image: Option<InodeAndBirthTime>) {
        let group = split_name(name).and_then(|(key, index)| Some((self.groups.get_mut(key)?, index)));
        if let Some((group, index)) = group {
            group.record_image(index, image);
        }
    }

    /// Applies `event` to one container's state. Returns `true` if the container has ceased to exist.
    fn apply_event(
        &mut self,
        key: &str,
        index: u32,
        event: ContainerLifecycleEvent,
        now: MonotonicTime,
    ) -> bool {
        let Some(group) = self.groups.get_mut(key) else {
            return false;
        };
        let desired = group.entry().and_then(|entry| entry.instance(index)).cloned();
        let probation_end = group.probation_end(index, now);
        let Some(slot) = group.slots.get_mut(&index) else {
            return false;
        };
        if slot.is_job {
            return slot.apply_job_event(&event, now);
        }
        let is_running = slot.pid.is_some();
        let (end, outcome, is_counted) = match event {
            _ if !slot.life.is_alive() => return false,
            ContainerLifecycleEvent::Started(pid) if !is_running => {
                let rules = desired.map_or_else(LifecycleRules::default, |desired| desired.rules());
                slot.life.handle(Event::Started, &rules, now);
                slot.pid = Some(pid);
                self.counters.update(key, |counts| {
                    counts.started += 1;
                    counts.running += 1;
                    counts.last_start = now;
                });
                return false;
            }
            ContainerLifecycleEvent::Failed { counted } => (
                ContainerExitDetails::FAILURE,
                Outcome::SetupFailure,
                counted || is_running,
            ),
            _ if !is_running => return false,
            ContainerLifecycleEvent::Started(_) => return false,
            ContainerLifecycleEvent::Ready(is_ready) => {
                let event = if is_ready {
                    Event::Ready
                } else {
                    Event::ReadinessTimeout
                };
                slot.apply(event, now);
                slot.probation_end = probation_end.filter(|_| is_ready);
                return false;
            }
            ContainerLifecycleEvent::Check(check) => {
                let status = match &check {
                    None => CheckStatus::Passing,
                    Some(check) if check.is_unhealthy => CheckStatus::Unhealthy,
                    Some(_) => CheckStatus::Failing,
                };
                slot.apply(Event::Check(status), now);
                slot.failing_check = check.map(Box::new);
                return false;
            }
            ContainerLifecycleEvent::Restarted(end) => {
                let outcome = slot.outcome(None, &end);
                slot.apply(Event::RestartedInPlace(outcome), now);
                slot.record_exit(end.cause, outcome, now);
                slot.probation_end = None;
                slot.failing_check = None;
                self.counters.update(key, |counts| {
                    counts.record_exit(end);
                    counts.started += 1;
                    counts.restarts += 1;
                    counts.last_start = now;
                });
                return false;
            }
            ContainerLifecycleEvent::Exited(end) => (end, slot.outcome(desired.as_ref(), &end), true),
        };
        slot.on_exit(desired.as_ref(), outcome, end.cause, now);
        let will_restart = matches!(slot.life.phase(), Phase::Backoff(_));
        if is_counted {
            self.counters.update(key, |counts| {
                counts.record_exit(end);
                counts.started += u64::from(!is_running);
                counts.restarts += u64::from(will_restart);
                counts.running = counts.running.saturating_sub(is_running.into());
            });
        }
        true
    }

    fn reconcile_all(&mut self, now: MonotonicTime) -> Vec<ContainerSupervisorAction> {
        let keys: Vec<String> = self.groups.keys().cloned().collect();
        let starts = Vec::from_iter(keys.iter().flat_map(|key| self.reconcile(key, now)));
        let mut actions = self.poll_live_containers(now);
        actions.extend(starts);
        actions
    }

    /// Returns the starts and cleanups that bring the processes file entry `key` closer to its desired state, and
    /// marks the containers that must stop. Forgets the entry once it has no configuration and no containers.
    fn reconcile(&mut self, key: &str, now: MonotonicTime) -> Vec<ContainerSupervisorAction> {
        let Some(mut group) = self.groups.remove(key) else {
            return Vec::new();
        };
        self.apply_earlier_runs(key, &mut group, now);
        let mut actions = Vec::new();
        match self.stopping {
            true => group.retire(|_| true, key, now, &mut actions),
            false if group.is_job() => self.reconcile_job(key, &mut group, now, &mut actions),
            false => group.reconcile(key, &self.groups, now, &mut actions),
        }
        let empty = group.slots.is_empty();
        if empty
            && group
                .entry()
                .is_none_or(|entry| entry.is_job || entry.instances.is_empty())
        {
            self.counters.entries.remove(key);
        }
        if !empty || group.entry().is_some() {
            self.groups.insert(key.to_string(), group);
        }
        actions
    }

    /// Appends the `Finish` action if the shutdown is complete.
    fn finish_if_shut_down(
        &self,
        mut actions: Vec<ContainerSupervisorAction>,
    ) -> Vec<ContainerSupervisorAction> {
        if self.stopping && self.alive().next().is_none() {
            actions.push(ContainerSupervisorAction::Finish);
        }
        actions
    }
}

impl ContainerStartExitCounters {
    fn record_exit(&mut self, record_exit: ContainerExitDetails) {
        self.deaths += 1;
        self.failures += u64::from(!record_exit.normal);
        self.ooms += u64::from(record_exit.oom);
        self.unhealthy += u64::from(record_exit.unhealthy);
    }
}
