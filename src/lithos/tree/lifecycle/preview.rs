//! Computes the effect of a reload on each container without applying it.

use std::collections::BTreeMap;

use super::group::Wanted;
use super::Lifecycle;

/// The action that a configuration reload takes for one container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// The container is configured but not running, and will be started.
    Start,
    /// The container is running but no longer configured, and will be stopped.
    Stop,
    /// The container runs with an outdated configuration or image, and will be replaced.
    Replace,
    /// The container keeps running.
    Keep,
}

impl Lifecycle {
    /// Returns the action that the current desired state implies for each container, keyed by name.
    pub fn preview(&self) -> BTreeMap<String, Verdict> {
        let mut verdicts = BTreeMap::new();
        for (key, group) in &self.groups {
            for (index, slot) in &group.slots {
                let wanted = group
                    .entry()
                    .and_then(|entry| entry.instances.get(*index as usize));
                let verdict = match (&group.wanted, slot.json(), wanted) {
                    (Wanted::Unknown, _, _) => Verdict::Keep,
                    (_, None, Some(_)) => Verdict::Start,
                    (_, None, None) => continue,
                    (_, Some(_), None) => Verdict::Stop,
                    (_, Some(_), Some(wanted)) if slot.is(wanted) => Verdict::Keep,
                    _ => Verdict::Replace,
                };
                verdicts.insert(format!("{key}.{index}"), verdict);
            }
            for instance in group.entry().iter().flat_map(|entry| &entry.instances) {
                verdicts.entry(instance.name.clone()).or_insert(Verdict::Start);
            }
        }
        verdicts
    }
}
