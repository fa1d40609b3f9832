//! The definitions of the releases in use.

use std::collections::{BTreeMap, BTreeSet};

use common::application::process::ReleaseProcessKind;

use super::{ReleaseState, RolloutRecords, RolloutStep};
use crate::releases::output::NodeRole;
use crate::releases::process::{ScheduledProcess, ScheduledRelease, VariableSets};

impl RolloutRecords {
    pub fn releases(&self) -> &BTreeMap<String, ScheduledRelease> {
        &self.releases
    }

    pub fn has_process(&self, name: &str) -> bool {
        self.releases.values().any(|release| release.contains_key(name))
    }

    /// Identifies all that `job` of the release `version` depends on. The job runs again if this text changes.
    pub fn job_fingerprint(&self, version: &str, job: &ScheduledProcess) -> String {
        let (sets, release) = (self.variable_sets(), self.release(version).iter());
        let related = release.filter(|(name, other)| job.spec.repeats_with(name, &other.spec));
        let mut text = job.fingerprint(sets);
        for (_, other) in related {
            text += &other.fingerprint(sets);
            text.extend(other.spec.recreation.as_deref());
        }
        text
    }

    pub fn variable_sets(&self) -> Option<&VariableSets> {
        self.variable_sets.as_ref()
    }

    #[cfg(test)]
    pub fn results(&self) -> &BTreeMap<String, super::ApplicationReleaseResult> {
        &self.results
    }

    /// Returns whether a service runs from the candidate before its rollout.
    pub fn starts_early(&self, name: &str) -> bool {
        self.early_services.contains_key(name)
    }

    /// Returns whether any service has run, or is about to.
    pub fn has_started(&self, state: &ReleaseState) -> bool {
        !state.running.is_empty() || !self.early_services.is_empty()
    }

    /// Returns no processes for an unknown version.
    pub fn release(&self, version: &str) -> &ScheduledRelease {
        static EMPTY: ScheduledRelease = ScheduledRelease::new();
        self.releases.get(version).unwrap_or(&EMPTY)
    }

    pub fn services(&self, version: &str) -> impl Iterator<Item = (&String, &ScheduledProcess)> + use<'_> {
        self.release(version)
            .iter()
            .filter(|(_, process)| process.is_active_service())
    }

    pub fn service(&self, version: &str, name: &str) -> Option<&ScheduledProcess> {
        self.release(version)
            .get(name)
            .filter(|process| process.is_active_service())
    }

    pub fn images(&self, version: &str) -> impl Iterator<Item = &String> + use<'_> {
        self.release(version)
            .values()
            .flat_map(|process| process.spec.base_image.iter().chain([&process.spec.image]))
    }

    pub fn scheduled_commands(
        &self,
        version: &str,
    ) -> impl Iterator<Item = (&String, &ScheduledProcess)> + use<'_> {
        let processes = self.release(version).iter();
        processes.filter(|(_, process)| {
            process.spec.kind == ReleaseProcessKind::Command && process.spec.schedule.is_some()
        })
    }

    /// Returns the services that start or restart when a node changes from one release to another.
    pub fn changed_services(&self, from: &str, to: &str) -> BTreeSet<String> {
        let sets = self.variable_sets.as_ref();
        let changed = self.services(to).filter(|(name, new)| {
            self.service(from, name)
                .is_none_or(|old| old != *new && old.expanded_entry(sets) != new.expanded_entry(sets))
        });
        changed.map(|(name, _)| name.clone()).collect()
    }

    /// Returns the sets that are still in use. The schedule has each of them once, in the role.
    pub fn take_variable_sets(&mut self, roles: &BTreeMap<String, NodeRole>) -> VariableSets {
        let mut sets = self.variable_sets.take().unwrap_or_default();
        let stores = self.stable_data_stores.values().map(|store| &store.processes);
        let processes = self.releases.values().chain(stores).flat_map(BTreeMap::values);
        let entries = roles.values().flat_map(|role| role.entries.values());
        let mut used = BTreeSet::from_iter(processes.flat_map(|process| &process.variable_sets));
        used.extend(entries.flat_map(|entry| &entry.variable_sets));
        sets.retain(|digest, _| used.contains(digest));
        sets
    }
}

impl RolloutStep<'_> {
    pub(super) fn forget_unused_releases(&mut self, roles: &BTreeMap<String, NodeRole>) {
        let (state, records) = (&self.state, &mut self.rollout);
        let mut used = BTreeSet::from_iter(roles.values().filter_map(|role| role.version.as_deref()));
        used.extend([&*state.candidate, &state.running, state.target()]);
        used.extend(state.watch.iter().map(|watch| &*watch.previous));
        used.extend(records.rolling_back.as_deref());
        if let Some(rollout) = &state.rollout {
            used.extend(rollout.superseded_nodes.values().map(|node| &*node.version));
        }
        let busy = self.jobs.runs().values().filter(|run| run.is_busy());
        used.extend(busy.map(|run| &*run.version));
        records.releases.retain(|version, _| used.contains(&**version));
        let mut stores = std::mem::take(&mut records.stable_data_stores);
        stores.retain(|name, _| records.has_process(name));
        records.stable_data_stores = stores;
    }
}
