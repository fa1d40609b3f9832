//! Tracks changed sandboxes until their containers have restarted. lithos reads a sandbox only when it starts a container.

use std::collections::BTreeMap;
use std::path::PathBuf;

use common::metrics::instance::ServiceInstancePhase;
use sys::time::UnixTime;
use verwalter_model::instances::state::ReportedInstancePhase;
use verwalter_model::instances::{InstancesByRole, ServiceInstanceStatus};

use crate::distribution::store::{load_state, save_state};

#[derive(Debug)]
pub struct PendingSandboxChanges {
    file: PathBuf,
    /// The time of each sandbox's change, by this node's clock.
    changed_at: BTreeMap<String, UnixTime>,
}

impl PendingSandboxChanges {
    pub fn open(file: PathBuf) -> PendingSandboxChanges {
        PendingSandboxChanges {
            changed_at: load_state(&file),
            file,
        }
    }

    pub fn contains(&self, sandbox: &str) -> bool {
        self.changed_at.contains_key(sandbox)
    }

    /// Records the sandboxes whose fingerprint differs between `before` and `after`.
    pub fn record(&mut self, before: &BTreeMap<String, u64>, after: &BTreeMap<String, u64>, now: UnixTime) {
        let mut changed_at = self.changed_at.clone();
        changed_at.retain(|name, _| after.contains_key(name));
        let changed = after
            .iter()
            .filter(|(name, new)| before.get(*name).is_some_and(|old| old != *new));
        changed_at.extend(changed.map(|(name, _)| (name.clone(), now)));
        self.set(changed_at);
    }

    /// Drops the changes that no running instance predates.
    pub fn drop_applied(&mut self, instances: &InstancesByRole) {
        let mut changed_at = self.changed_at.clone();
        changed_at.retain(|name, at| {
            let mut instances = instances
                .get(name)
                .into_iter()
                .flat_map(BTreeMap::values)
                .flatten();
            instances.any(|instance| is_running(instance) && instance.since < *at)
        });
        self.set(changed_at);
    }

    fn set(&mut self, changed_at: BTreeMap<String, UnixTime>) {
        if changed_at != self.changed_at {
            save_state(&self.file, &changed_at).unwrap_or_else(|error| log::error!("{error}"));
            self.changed_at = changed_at;
        }
    }
}

fn is_running(instance: &ServiceInstanceStatus) -> bool {
    use ServiceInstancePhase::{Ready, Starting, Unhealthy, Unready};
    matches!(
        instance.state,
        ReportedInstancePhase::Reported(Starting | Ready | Unready | Unhealthy)
    )
}
