//! Keeps a finished instance of an entry with `restart-on-success: false` from running again after a reboot.

use std::collections::BTreeMap;

use common::metrics::instance::InstanceExitCause;
use lifecycle::{FinalState, Outcome, Phase, RestartCounts, ServiceLifecycle};
use sys::time::MonotonicTime;

use super::ContainerSupervisionStateMachine;
use super::desired::{DaemonConfigLookupResult, SandboxConfigReadResults, look_up_entry, split_name};
use super::group::DaemonInstanceGroup;
use super::slot::SupervisedContainerInstance;

const FINISHED: Phase = Phase::Exited(FinalState::Finished);

/// The JSON configuration with which each instance has finished, by instance name.
pub type FinishedInstances = BTreeMap<String, String>;

impl ContainerSupervisionStateMachine {
    /// Takes over the result of [`Self::finished_instances`] from an earlier supervisor.
    pub fn restore_finished_instances(&mut self, finished: FinishedInstances) {
        self.finished_earlier = finished;
    }

    pub fn finished_instances(&self) -> FinishedInstances {
        let mut all = self.finished_earlier.clone();
        for (key, index, slot) in self.slots() {
            if slot.life.phase() == FINISHED {
                let name = format!("{key}.{index}");
                let json = self.desired_instance(&name).map(|desired| desired.json.clone());
                all.extend(json.map(|json| (name, json)));
            }
        }
        all
    }

    pub(super) fn forget_removed_finished_instances(&mut self, readings: &SandboxConfigReadResults) {
        self.finished_earlier.retain(|name, _| {
            split_name(name).is_some_and(|(key, _)| {
                !matches!(look_up_entry(readings, key), DaemonConfigLookupResult::Removed)
            })
        });
    }

    /// Marks the instances of `group` as finished if an earlier supervisor has run their current configuration.
    pub(super) fn apply_earlier_runs(
        &mut self,
        key: &str,
        group: &mut DaemonInstanceGroup,
        now: MonotonicTime,
    ) {
        // An entry has no instances during a boot delay.
        if self.stopping || group.entry().is_none_or(|entry| entry.instances.is_empty()) {
            return;
        }
        self.finished_earlier.retain(|name, json| {
            let Some((_, index)) = split_name(name).filter(|(other, _)| *other == key) else {
                return true;
            };
            let desired = group.entry().and_then(|entry| entry.instance(index));
            if desired.is_some_and(|desired| desired.stays_exited && desired.json == *json) {
                group.slots.entry(index).or_insert_with(|| finished_slot(now));
            }
            false
        });
    }
}

fn finished_slot(now: MonotonicTime) -> SupervisedContainerInstance {
    let mut slot = SupervisedContainerInstance {
        life: ServiceLifecycle::resume(FINISHED, Some(now), RestartCounts::default()),
        ..SupervisedContainerInstance::default()
    };
    slot.record_exit(InstanceExitCause::Code(0), Outcome::Success, now);
    slot
}
