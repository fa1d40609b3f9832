//! Computes the effect of a reload on each container without applying it.

use std::collections::BTreeMap;

use super::ContainerSupervisionStateMachine;
use super::group::DesiredDaemonConfigStatus;

/// The action that a configuration reload takes for one container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ContainerReloadAction {
    /// The container is configured but not running, and will be started.
    Start,
    /// The container is running but no longer configured, and will be stopped.
    Stop,
    /// The container runs with an outdated configuration or image, and will be replaced.
    Replace,
    /// The container keeps running.
    Keep,
}

impl ContainerSupervisionStateMachine {
    /// Returns the action that the current desired state implies for each container, keyed by name.
    pub fn preview(&self) -> BTreeMap<String, ContainerReloadAction> {
        let mut actions = BTreeMap::new();
        for (key, group) in &self.groups {
            let configured = group.configured_instances();
            for (index, slot) in &group.slots {
                let desired = configured.get(index);
                let action = match (&group.desired, slot.json(), desired) {
                    (DesiredDaemonConfigStatus::Unknown, _, _) => ContainerReloadAction::Keep,
                    (_, None, Some(_)) => ContainerReloadAction::Start,
                    (_, None, None) => continue,
                    (_, Some(_), None) => ContainerReloadAction::Stop,
                    (_, Some(_), Some(desired)) if slot.matches(desired) => ContainerReloadAction::Keep,
                    _ if slot.is_job && group.is_job() => ContainerReloadAction::Keep,
                    _ => ContainerReloadAction::Replace,
                };
                actions.insert(format!("{key}.{index}"), action);
            }
            if self.is_job_up_to_date(key, group) {
                continue;
            }
            for instance in configured.values() {
                actions
                    .entry(instance.name.clone())
                    .or_insert(ContainerReloadAction::Start);
            }
        }
        actions
    }
}
