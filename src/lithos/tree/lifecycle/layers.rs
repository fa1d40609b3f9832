//! Decides which [layers](crate::knot::setup::layer) the instances still need.

use std::collections::BTreeSet;

use super::ContainerSupervisionStateMachine;
use super::desired::{DesiredContainerInstance, split_name};
use super::slot::SupervisedContainerInstance;

impl ContainerSupervisionStateMachine {
    /// Adds the instances whose layers `instance` must not take. These are all but the outdated ones.
    pub fn add_layer_siblings(&self, instance: &mut DesiredContainerInstance) {
        let group = split_name(&instance.name).and_then(|(key, _)| self.groups.get(key));
        let (Some(layer), Some(group)) = (&mut instance.layer, group) else {
            return;
        };
        for (index, slot) in &group.slots {
            let desired = group.entry().and_then(|entry| entry.instance(*index));
            if slot.json().is_none() || desired.is_some_and(|desired| slot.matches(desired)) {
                layer.siblings.insert(*index);
            }
        }
    }

    /// Returns the names of the layers of the entry `key`, once all its instances are current and ready. Until then,
    /// an instance may still inherit from the others, or a rollback may return to them. A stopped entry keeps all.
    pub fn needed_layers(&self, key: &str) -> Option<BTreeSet<String>> {
        let group = self.groups.get(key)?;
        let instances = group.configured_instances();
        let is_ready = |(index, desired): (&u32, &&DesiredContainerInstance)| {
            let is_current =
                |slot: &SupervisedContainerInstance| slot.matches(desired) && slot.life.is_serving();
            group.slots.get(index).is_some_and(is_current)
        };
        let name = |(index, desired): (&u32, &&DesiredContainerInstance)| {
            Some(desired.layer.as_ref()?.layer_name(*index))
        };
        (!instances.is_empty() && instances.iter().all(is_ready))
            .then(|| instances.iter().filter_map(name).collect())
    }
}
