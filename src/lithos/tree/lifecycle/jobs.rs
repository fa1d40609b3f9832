//! The lifecycle of jobs. A job starts once for each configuration of its entry, or whenever its timer is due, and
//! is never restarted.
//!
//! A changed entry waits for a run in progress. Only a shutdown, a timeout, the removal of the entry or a change of its
//! kind stops a run. Jobs appear neither in the counters nor in the instance statuses, because a failed job is
//! not a fault of the node.

use std::collections::{BTreeMap, BTreeSet};

use common::lithos_config::processes::JobTimerConfig;
use lifecycle::Event;
use sys::time::MonotonicTime;

use super::desired::{DaemonConfigLookupResult, SandboxConfigReadResults, look_up_entry, split_name};
use super::group::DaemonInstanceGroup;
use super::slot::SupervisedContainerInstance;
use super::{ContainerLifecycleEvent, ContainerSupervisionStateMachine, ContainerSupervisorAction};

impl ContainerSupervisionStateMachine {
    /// Sets the JSON description with which each job was last started, keyed by `SANDBOX/PROCESS`. A running
    /// job counts as started even if `started` lacks it.
    pub fn restore_started_jobs(&mut self, started: BTreeMap<String, String>) {
        self.started_jobs = started;
        for (key, group) in &self.groups {
            let job = group.slots.get(&0).filter(|slot| slot.is_job);
            if let Some(json) = job.and_then(SupervisedContainerInstance::json) {
                self.started_jobs.insert(key.clone(), json.to_string());
            }
        }
    }

    /// Returns whether the job `key` has been started and has not been removed from the configuration since.
    pub fn has_started_job(&self, key: &str) -> bool {
        self.started_jobs.contains_key(key)
    }

    /// Returns whether the container `name` has been asked to stop and has not exited yet.
    pub fn is_stop_requested(&self, name: &str) -> bool {
        let slot = split_name(name).and_then(|(key, index)| self.slot(key, index));
        slot.is_some_and(|slot| slot.life.is_stopping())
    }

    /// Returns the timer of each job that may run, with its `SANDBOX/PROCESS` key.
    pub fn job_timers(&self) -> impl Iterator<Item = (&String, &JobTimerConfig)> {
        let groups = self.groups.iter();
        groups.filter_map(|(key, group)| Some((key, group.entry()?.timer.as_ref()?)))
    }

    /// Starts the jobs in `due`, each as soon as its previous run has ended.
    pub fn set_due_jobs(
        &mut self,
        due: BTreeSet<String>,
        now: MonotonicTime,
    ) -> Vec<ContainerSupervisorAction> {
        self.due_jobs.clone_from(&due);
        Vec::from_iter(due.iter().flat_map(|key| self.reconcile(key, now)))
    }

    /// Makes the next `tick` stop the run of the job `key`.
    pub fn stop_job(&mut self, key: &str, now: MonotonicTime) {
        if let Some(slot) = self.groups.get_mut(key).and_then(|group| group.slots.get_mut(&0)) {
            slot.stop(now);
        }
    }

    /// Returns whether the entry `key` is a job that has no reason to start.
    pub(super) fn is_job_up_to_date(&self, key: &str, group: &DaemonInstanceGroup) -> bool {
        let job = group.entry().filter(|entry| entry.is_job);
        if job.is_some_and(|job| job.timer.is_some()) {
            return !self.due_jobs.contains(key);
        }
        job.and_then(|job| job.instance(0))
            .is_some_and(|job| self.started_jobs.get(key) == Some(&job.json))
    }

    /// Forgets the runs of jobs that are no longer configured. An unreadable entry keeps its run.
    pub(super) fn forget_removed_jobs(&mut self, readings: &SandboxConfigReadResults) {
        self.started_jobs
            .retain(|key, _| match look_up_entry(readings, key) {
                DaemonConfigLookupResult::Unreadable => true,
                DaemonConfigLookupResult::Removed => false,
                DaemonConfigLookupResult::Configured(entry) => entry.is_job,
            });
    }

    /// Starts the job `key` if it is due. `group` has been taken out of `self.groups`.
    pub(super) fn reconcile_job(
        &mut self,
        key: &str,
        group: &mut DaemonInstanceGroup,
        now: MonotonicTime,
        actions: &mut Vec<ContainerSupervisorAction>,
    ) {
        let is_enabled = group.entry().is_some_and(|entry| !entry.instances.is_empty());
        if is_enabled
            && group
                .slots
                .get(&0)
                .is_some_and(|slot| slot.is_job && slot.json().is_some())
        {
            return;
        }
        // Any remaining container belongs to a daemon of the same name or to a job with `instances: 0`.
        let is_idle = group.slots.values().all(|slot| slot.json().is_none());
        if !is_enabled || !is_idle || self.is_job_up_to_date(key, group) {
            return group.retire(|_| true, key, now, actions);
        }
        group.retire(|index| index > 0, key, now, actions);
        group.slots.entry(0).or_default();
        group.start_due(key, &self.groups, now, actions);
        if let Some(json) = group.slots.get(&0).and_then(SupervisedContainerInstance::json) {
            self.started_jobs.insert(key.to_string(), json.to_string());
            self.due_jobs.remove(key);
        }
    }
}

impl SupervisedContainerInstance {
    /// Applies `event` to the container of a job. Returns `true` if the container has ceased to exist.
    pub(super) fn apply_job_event(&mut self, event: &ContainerLifecycleEvent, now: MonotonicTime) -> bool {
        match event {
            ContainerLifecycleEvent::Started(pid) if self.json.is_some() && self.pid.is_none() => {
                self.apply(Event::Started, now);
                self.pid = Some(*pid);
                false
            }
            ContainerLifecycleEvent::Exited(_) | ContainerLifecycleEvent::Failed { .. }
                if self.json().is_some() =>
            {
                *self = SupervisedContainerInstance::default();
                true
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{
        action_strings, at, config_with, discovered_container, entry, running_lifecycle,
    };
    use super::super::{ConfigReadResult, ContainerExitDetails, ContainerReloadAction, DesiredDaemonConfig};
    use super::*;

    const NAME: &str = "app/web.0";
    const EXITED: ContainerLifecycleEvent = ContainerLifecycleEvent::Exited(ContainerExitDetails::FAILURE);

    fn job(json: &str) -> SandboxConfigReadResults {
        config_with(Some(ConfigReadResult::Good(DesiredDaemonConfig {
            is_job: true,
            ..entry(json, 1)
        })))
    }

    fn running_job() -> ContainerSupervisionStateMachine {
        let mut lifecycle = ContainerSupervisionStateMachine::default();
        assert_eq!(
            action_strings(&lifecycle.configure(&job("a"), at(0))),
            ["start app/web.0 a"]
        );
        assert_eq!(
            lifecycle.handle(NAME, ContainerLifecycleEvent::Started(7), at(0)),
            []
        );
        lifecycle
    }

    #[test]
    fn job_runs_once_and_is_not_reported_as_an_instance() {
        for event in [EXITED, ContainerLifecycleEvent::Failed { counted: true }] {
            let mut lifecycle = running_job();
            assert_eq!(lifecycle.instance_statuses().count(), 0);
            assert_eq!(
                action_strings(&lifecycle.handle(NAME, event, at(1))),
                ["clean app/web.0 for good"]
            );
            assert_eq!(lifecycle.configure(&job("a"), at(9000)), []);
            assert_eq!((lifecycle.deadline(), lifecycle.preview().len()), (None, 0));
            assert_eq!(lifecycle.counters, Default::default());
        }
    }

    #[test]
    fn changed_job_waits_for_the_run_in_progress() {
        let mut lifecycle = running_job();
        assert_eq!(lifecycle.configure(&job("b"), at(1)), []);
        assert_eq!(lifecycle.configure(&job("c"), at(2)), []);
        assert_eq!(lifecycle.preview()[NAME], ContainerReloadAction::Keep);
        assert_eq!(
            action_strings(&lifecycle.handle(NAME, EXITED, at(3))),
            ["clean app/web.0", "start app/web.0 c"]
        );
    }

    #[test]
    fn job_with_a_timer_starts_only_when_it_is_due_and_never_overlaps() {
        let timed = |json: &str| {
            let timer = JobTimerConfig {
                schedule: "every 1m".into(),
                time_zone: None,
                since: 1,
                timeout: None,
            };
            config_with(Some(ConfigReadResult::Good(DesiredDaemonConfig {
                is_job: true,
                timer: Some(timer),
                ..entry(json, 1)
            })))
        };
        let due = || BTreeSet::from(["app/web".to_string()]);
        let mut lifecycle = ContainerSupervisionStateMachine::default();
        assert_eq!(lifecycle.configure(&timed("a"), at(0)), []);
        assert_eq!(
            action_strings(&lifecycle.set_due_jobs(due(), at(1))),
            ["start app/web.0 a"]
        );
        lifecycle.handle(NAME, ContainerLifecycleEvent::Started(7), at(1));
        assert_eq!(lifecycle.set_due_jobs(due(), at(2)), []);
        lifecycle.stop_job("app/web", at(3));
        assert_eq!(action_strings(&lifecycle.tick(at(3))), ["stop app/web.0"]);
        assert_eq!(
            action_strings(&lifecycle.handle(NAME, EXITED, at(4))),
            ["clean app/web.0", "start app/web.0 a"]
        );
        assert_eq!(
            action_strings(&lifecycle.handle(NAME, EXITED, at(5))),
            ["clean app/web.0 for good"]
        );
        assert_eq!(lifecycle.configure(&timed("b"), at(6)), []);
    }

    #[test]
    fn restored_run_survives_an_unreadable_configuration_but_not_a_removal() {
        let mut lifecycle = ContainerSupervisionStateMachine::default();
        lifecycle.restore_started_jobs([("app/web".into(), "a".into())].into());
        lifecycle.configure(&ConfigReadResult::Broken("typo".into()), at(0));
        assert_eq!(lifecycle.configure(&job("a"), at(1)), []);
        lifecycle.configure(&config_with(None), at(2));
        assert_eq!(
            action_strings(&lifecycle.configure(&job("a"), at(3))),
            ["start app/web.0 a"]
        );
    }

    #[test]
    fn running_job_without_a_recorded_run_is_not_started_again() {
        let mut lifecycle = running_job();
        lifecycle.restore_started_jobs(BTreeMap::new());
        assert_eq!(
            action_strings(&lifecycle.handle(NAME, EXITED, at(1))),
            ["clean app/web.0 for good"]
        );
    }

    #[test]
    fn removal_and_shutdown_stop_a_job() {
        assert_eq!(
            action_strings(&running_job().configure(&config_with(None), at(1))),
            ["stop app/web.0"]
        );
        let mut lifecycle = running_job();
        assert_eq!(action_strings(&lifecycle.terminate(at(1))), ["stop app/web.0"]);
        assert_eq!(
            action_strings(&lifecycle.handle(NAME, EXITED, at(2))),
            ["clean app/web.0 for good", "finish"]
        );
    }

    #[test]
    fn job_starts_after_all_instances_of_a_daemon_with_the_same_name() {
        let mut lifecycle = running_lifecycle(entry("daemon", 2));
        assert_eq!(
            action_strings(&lifecycle.configure(&job("a"), at(1))),
            ["stop app/web.0", "stop app/web.1"]
        );
        assert_eq!(
            action_strings(&lifecycle.handle(NAME, EXITED, at(2))),
            ["clean app/web.0 for good"]
        );
        let actions = lifecycle.handle("app/web.1", EXITED, at(3));
        assert_eq!(
            action_strings(&actions),
            ["clean app/web.1 for good", "start app/web.0 a"]
        );
    }

    #[test]
    fn adopted_job_is_not_started_again() {
        let json = r#"{"instances":1,"image":"a","config":"/c","kind":"Job"}"#;
        let mut lifecycle = ContainerSupervisionStateMachine::default();
        assert!(lifecycle.adopt(discovered_container(0, json), at(0)));
        assert_eq!(lifecycle.configure(&job(json), at(1)), []);
        assert_eq!(
            action_strings(&lifecycle.handle(NAME, EXITED, at(2))),
            ["clean app/web.0 for good"]
        );
    }
}
