//! Keeps data stores on their newer image in a rollback, because that image may have upgraded the files.
//!
//! The restored release gets a copy of the newer definition, so each of its services has a version of its own.
//!
//! The nodes also refuse a deployment that moves a data store to an older image. An image is older if its tag has a
//! lower version, or the same version and an earlier build date. If neither decides, it is older if the data store had
//! it before its current image.

use common::application::data_store;
use common::application::process::ReleaseProcessKind;
use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;
use verwalter_model::application::data::DataRelease;
use verwalter_model::application::status::STABILITY_PERIOD;

use super::RolloutStep;
use crate::releases::process::{ScheduledProcess, ScheduledRelease};
use crate::releases::{ApplicationView, period_start};

/// The image with which a service on the data node is ready, or has been stable.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ReadyImage {
    image: String,
    since: UnixTime,
    #[serde(default)]
    was_stable: bool,
}

/// The definition with which a data store was last stable. Its files may have the format of that image.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct StableDataStore {
    version: String,
    /// The service and the commands that open its files.
    pub processes: ScheduledRelease,
}

/// Returns whether `process` is a command such as a backup, which opens the files of `store` with the same programs.
fn is_companion(process: &ScheduledProcess, store: &ScheduledProcess) -> bool {
    let has_same_base = store.spec.base_image.is_some() && process.spec.base_image == store.spec.base_image;
    process.spec.kind == ReleaseProcessKind::Command
        && process.spec.has_volume
        && (process.spec.image == store.spec.image
            || has_same_base && data_store::shares_volume(&process.spec, &store.spec))
}

/// Gives the data store `name` and its companions their definitions from `current`, the release `version`.
pub fn keep_data_store(
    restored: &mut ScheduledRelease,
    name: &str,
    current: &ScheduledRelease,
    version: &str,
) {
    let Some(old) = restored.get(name).cloned() else {
        return;
    };
    let specs = current.iter().map(|(name, process)| (name, &process.spec));
    let Some(store_name) = data_store::counterpart(name, &old.spec, specs) else {
        return;
    };
    let store = &current[store_name];
    // A rename changes only the upper image, which has the container file.
    let is_only_renamed =
        store_name != name && old.spec.base_image.is_some() && old.spec.base_image == store.spec.base_image;
    if is_only_renamed || !data_store::is_image_change(&store.spec, &old.spec) {
        return;
    }
    for (other, process) in restored.iter_mut() {
        if other == name {
            process.keep(store, version);
            if store_name != name {
                process.kept_name.get_or_insert_with(|| store_name.clone());
            }
        } else if let Some(newer) = current
            .get(other)
            .filter(|newer| newer.spec.kind == process.spec.kind)
            && is_companion(process, &old)
        {
            process.keep(newer, version);
        }
    }
}

impl<'r> ApplicationView<'_, 'r> {
    /// Returns whether a service is in a crash loop, and has never been stable with its image. One that runs without
    /// becoming ready may have upgraded its files.
    fn has_broken_image(&self, name: &str) -> bool {
        let counts = self.input.cluster_counts(name);
        counts.ready == 0 && counts.failing > counts.unready && !self.rollout.ready_images.contains_key(name)
    }

    pub fn is_data_store(&self, release: &ScheduledRelease, name: &str) -> bool {
        let processes = release.iter().map(|(name, process)| (&**name, &process.spec));
        data_store::is_data_store(name, &processes.collect(), &self.settings.domains)
    }

    /// Returns the release whose definition of a data store was scheduled last.
    fn scheduled_version(&self, name: &str) -> &'r str {
        let running = self.rollout.service(&self.state.running, name);
        if running.is_some_and(|service| self.has_replica_with_image(name, &service.spec.image)) {
            return &self.state.running;
        }
        let mut roles = self.input.previous.roles.values();
        let scheduled = roles.find_map(|role| {
            let image = &role.entries.get(name)?.image;
            let mut versions = role
                .version
                .iter()
                .chain([&self.state.candidate])
                .chain(self.rollout.releases.keys());
            versions.find(|version| {
                self.rollout
                    .release(version)
                    .get(name)
                    .is_some_and(|process| process.spec.image == *image)
            })
        });
        scheduled.unwrap_or(&self.state.running)
    }

    /// Returns the running release, with the data stores that have written the current data.
    pub fn running_code(&self) -> DataRelease {
        let (running, release) = (&*self.state.running, self.rollout.release(&self.state.running));
        let stores = release
            .iter()
            .filter(|(name, _)| self.is_data_store(release, name));
        let versions = stores.map(|(name, own)| {
            let stable = self.rollout.stable_data_stores.get(name);
            let (version, current) = match stable.filter(|_| self.has_broken_image(name)) {
                Some(stable) => (&*stable.version, &stable.processes),
                None => {
                    let version = self.scheduled_version(name);
                    (version, self.rollout.release(version))
                }
            };
            let other = current
                .get(name)
                .filter(|store| store.spec.image != own.spec.image);
            let (version, store) = other.map_or((running, own), |store| (version, store));
            (name.clone(), store.kept_from.clone().unwrap_or(version.into()))
        });
        DataRelease {
            version: running.into(),
            commit: self.input.commits.get(running).cloned(),
            data_stores: versions.collect(),
            is_migrating: false,
        }
    }

    /// Returns the name under which the service `name` of an earlier release is scheduled now.
    fn scheduled_name<'n>(&'n self, name: &'n str, service: &ScheduledProcess) -> &'n str {
        let is_scheduled = |name: &String| {
            self.input
                .previous
                .roles
                .values()
                .any(|role| role.entries.contains_key(name))
        };
        let known = self.rollout.releases.values().flatten();
        let scheduled = known
            .filter(|(name, _)| is_scheduled(name))
            .map(|(name, process)| (name, &process.spec));
        data_store::counterpart(name, &service.spec, scheduled).map_or(name, String::as_str)
    }

    /// Gives the data stores of `restored` their current definitions. A broken image is replaced by the last stable
    /// one, unless `restored` only repeats the running release.
    pub fn keep_data_stores(&self, restored: &mut ScheduledRelease, is_repetition: bool) {
        for (restored_name, old) in restored
            .clone()
            .iter()
            .filter(|(_, process)| process.spec.has_volume)
        {
            let name = match old.spec.kind {
                ReleaseProcessKind::Service => self.scheduled_name(restored_name, old),
                _ => restored_name,
            };
            let (version, current) = if self.has_broken_image(name) && !is_repetition {
                let Some(stable) = self.rollout.stable_data_stores.get(name) else {
                    continue;
                };
                (&*stable.version, &stable.processes)
            } else {
                let version = match self.has_broken_image(name) {
                    true => &self.state.running,
                    false => self.scheduled_version(name),
                };
                (version, self.rollout.release(version))
            };
            if self.is_data_store(current, name) && !self.has_replica_with_image(name, &old.spec.image) {
                keep_data_store(restored, restored_name, current, version);
            }
        }
    }
}

impl RolloutStep<'_> {
    pub(super) fn record_ready_images(&mut self) {
        let data = self.data.node();
        let Some((host, role)) = data.and_then(|data| self.input.previous.roles.get_key_value(&data.host))
        else {
            return;
        };
        let is_applied = self.input.node_if_up(host).is_some_and(|node| node.is_applied);
        let mut previous = std::mem::take(&mut self.rollout.ready_images);
        for (name, entry) in role
            .entries
            .iter()
            .filter(|(name, _)| role.daemons.contains_key(*name))
        {
            let is_ready = self
                .input
                .instance_counts(host, name)
                .is_some_and(|counts| counts.ready > 0);
            let record = match previous.remove(name).filter(|record| record.image == entry.image) {
                Some(record) if record.was_stable => record,
                record if is_ready && (is_applied || record.is_some()) => {
                    let since = period_start(record.map(|record| record.since), self.now);
                    ReadyImage {
                        image: entry.image.clone(),
                        since,
                        was_stable: self.clock.has_elapsed(since, STABILITY_PERIOD),
                    }
                }
                _ => continue,
            };
            if record.was_stable {
                self.record_stable_data_store(name, &entry.image);
            }
            self.rollout.ready_images.insert(name.clone(), record);
        }
    }

    fn record_stable_data_store(&mut self, name: &str, image: &str) {
        let version = self.view().scheduled_version(name).to_owned();
        let release = self.rollout.release(&version);
        let store = release.get(name).filter(|store| store.spec.image == image);
        let Some(store) = store.filter(|_| self.view().is_data_store(release, name)) else {
            return;
        };
        let selected = release
            .iter()
            .filter(|(other, process)| *other == name || is_companion(process, store));
        let processes = selected
            .map(|(name, process)| (name.clone(), process.clone()))
            .collect();
        let stable = StableDataStore { version, processes };
        self.rollout.stable_data_stores.insert(name.into(), stable);
    }

    /// Protects the data stores on a new data node, which a rollout may have reached later than the former one.
    pub(super) fn keep_data_stores_on(&mut self, host: &str) {
        let version = self
            .view()
            .node_version(host)
            .unwrap_or(self.state.running.clone());
        let rollout = self.state.rollout.as_ref();
        if rollout.is_none_or(|rollout| rollout.to != version) {
            self.keep_data_stores_of(version);
        }
    }

    /// Protects the data stores in the releases that the nodes run after a failure.
    pub(super) fn keep_data_stores_in_use(&mut self) {
        let mut versions = vec![self.state.running.clone()];
        if let Some(rollout) = &self.state.rollout {
            if !self.rollout.early_services.is_empty() {
                versions.extend(rollout.superseded_nodes.values().map(|node| node.version.clone()));
                versions.push(rollout.to.clone());
            } else if !self.is_abandoned(&rollout.to) {
                // An earlier rollout continues, so no service returns to the running release.
                return;
            }
        }
        for version in versions {
            self.keep_data_stores_of(version);
        }
    }

    /// A data store that is failing when a rollback begins may recover before the rollback reaches its node.
    pub fn keep_recovered_data_stores(&mut self) {
        if let Some(version) = self
            .rollout
            .restored_release
            .clone()
            .filter(|version| *version != self.state.running && version == self.state.target())
        {
            self.keep_data_stores_of(version);
        }
    }

    fn keep_data_stores_of(&mut self, version: String) {
        if let Some(mut release) = self.rollout.releases.get(&version).cloned() {
            self.view().keep_data_stores(&mut release, false);
            self.rollout.releases.insert(version, release);
        }
    }
}

impl ScheduledProcess {
    /// Takes the whole container of `newer`, because its image may need its variables.
    fn keep(&mut self, newer: &ScheduledProcess, version: &str) {
        let old = std::mem::replace(self, newer.clone());
        self.kept_from.get_or_insert_with(|| version.into());
        (self.spec.instances, self.is_stopped) = (old.spec.instances, old.is_stopped);
        (self.spec.networks, self.spec.is_internal) = (old.spec.networks, old.spec.is_internal);
        (self.spec.after, self.spec.schedule, self.spec.time_zone) =
            (old.spec.after, old.spec.schedule, old.spec.time_zone);
    }
}
