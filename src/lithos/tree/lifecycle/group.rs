//! Decides which containers of one processes file entry to start and stop.

use std::collections::BTreeMap;

use lifecycle::Event;
use serde_derive::{Deserialize, Serialize};
use sys::fs::InodeAndBirthTime;
use sys::time::MonotonicTime;

use super::ContainerSupervisorAction;
use super::claims;
use super::dependencies::find_unready_dependency;
use super::desired::{DesiredContainerInstance, DesiredDaemonConfig};
use super::rollout;
use super::slot::SupervisedContainerInstance;
use crate::migrate::deserialize_instances;

/// The desired state of a processes file entry, according to the configurations read so far.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DesiredDaemonConfigStatus {
    /// The configuration of this processes file entry has never been read successfully. Its running
    /// containers are left alone.
    Unknown,
    /// The last valid configuration of the processes file entry.
    Is(DesiredDaemonConfig),
    /// The entry was removed from the configuration.
    Removed,
}

/// A processes file entry together with the state of each of its instances.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DaemonInstanceGroup {
    /// The entry's desired state.
    #[serde(rename = "wanted")]
    pub desired: DesiredDaemonConfigStatus,
    /// The state of each instance, keyed by index.
    #[serde(deserialize_with = "deserialize_instances")]
    pub slots: BTreeMap<u32, SupervisedContainerInstance>,
    /// The last dependencies of a removed entry, which still determine the stop order of its containers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    dependencies_before_removal: Vec<String>,
}

impl DaemonInstanceGroup {
    /// Creates the state of a processes file entry whose configuration is unknown and that has no containers.
    pub fn unknown() -> DaemonInstanceGroup {
        DaemonInstanceGroup {
            desired: DesiredDaemonConfigStatus::Unknown,
            slots: BTreeMap::new(),
            dependencies_before_removal: Vec::new(),
        }
    }

    /// Returns the last valid configuration of the processes file entry, if it has one.
    pub fn entry(&self) -> Option<&DesiredDaemonConfig> {
        match &self.desired {
            DesiredDaemonConfigStatus::Is(entry) => Some(entry),
            DesiredDaemonConfigStatus::Unknown | DesiredDaemonConfigStatus::Removed => None,
        }
    }

    /// Returns the configured instances by index. With `keep-surge`, the indexes of existing instances are preferred.
    pub fn configured_instances(&self) -> BTreeMap<u32, &DesiredContainerInstance> {
        let Some(entry) = self.entry() else {
            return BTreeMap::new();
        };
        let mut all = Vec::from_iter((0..).zip(entry.all_instances()));
        if entry.keeps_surge {
            all.sort_by_key(|(index, _)| self.slots.get(index).is_none_or(|slot| slot.life.is_stopping()));
        }
        all.into_iter().take(entry.instances.len()).collect()
    }

    /// Returns the `SANDBOX/PROCESS` keys of the daemons that the entry lists under `after`.
    pub fn dependencies(&self) -> &[String] {
        self.entry()
            .map_or(&self.dependencies_before_removal, |entry| &entry.after)
    }

    /// Returns the release of an instance. A container that a new release leaves unchanged belongs to that release.
    pub fn release(&self, index: u32) -> Option<&str> {
        let slot = self.slots.get(&index)?;
        match self.entry().and_then(|entry| entry.instance(index)) {
            Some(desired) if slot.json().is_none_or(|json| desired.matches(json, slot.image)) => {
                desired.release.as_deref()
            }
            _ => slot.release.as_deref(),
        }
    }

    /// Stores the release of each container before its configuration is replaced.
    fn save_releases(&mut self) {
        let releases = Vec::from_iter(
            self.slots
                .keys()
                .map(|index| self.release(*index).map(String::from)),
        );
        for (slot, release) in self.slots.values_mut().zip(releases) {
            slot.release = release;
        }
    }

    pub fn set_removed(&mut self) {
        self.save_releases();
        self.dependencies_before_removal = self.dependencies().to_vec();
        self.desired = DesiredDaemonConfigStatus::Removed;
    }

    /// Returns whether the entry is configured as a job.
    pub fn is_job(&self) -> bool {
        self.entry().is_some_and(|entry| entry.is_job)
    }

    /// Returns the time at which the ready container `index` starts to count as available in a rolling
    /// update. Until then it is on probation, which began at `since`. Returns `None` if no probation applies.
    ///
    /// The probation protects against a new version that crashes right after it starts.
    pub fn probation_end(&self, index: u32, since: MonotonicTime) -> Option<MonotonicTime> {
        let (entry, slot) = (self.entry()?, self.slots.get(&index)?);
        let desired = entry.instance(index).filter(|desired| slot.matches(desired))?;
        let probation = desired.probation(slot.life.counts().rapid_exits);
        (entry.max_unavailable.is_some() && !probation.is_zero()).then(|| since + probation)
    }

    /// Sets the configuration of the processes file entry, and shortens the delays of instances that are
    /// waiting to restart. Such an instance starts immediately if its configuration has changed. Otherwise it
    /// waits only for `restart-timeout`, without the exponential backoff.
    pub fn set_desired(&mut self, entry: DesiredDaemonConfig, now: MonotonicTime) {
        self.save_releases();
        for (index, slot) in &mut self.slots {
            let old = match &self.desired {
                DesiredDaemonConfigStatus::Is(old) => old.instance(*index),
                _ => None,
            };
            let same = match (old, entry.instance(*index)) {
                (Some(old), Some(new)) => new.matches(&old.json, old.image),
                (old, new) => old.is_none() && new.is_none(),
            };
            if !same {
                slot.history.forget_completed_runs();
            }
            if !same && !slot.life.is_alive() {
                slot.start_over(now);
            } else if let Some(instance) = entry.instance(*index) {
                slot.life.handle(Event::Reload, &instance.rules(), now);
            }
        }
        self.desired = DesiredDaemonConfigStatus::Is(entry);
        self.infer_missing_claims();
    }

    /// Fills in the persistent directories and IP address of containers that were adopted
    /// without them. The values are copied from the current configuration, if the container matches
    /// it.
    pub fn infer_missing_claims(&mut self) {
        let DesiredDaemonConfigStatus::Is(entry) = &self.desired else {
            return;
        };
        for (index, slot) in self.slots.iter_mut().filter(|(_, slot)| slot.claims.is_none()) {
            let desired = entry.instance(*index).filter(|desired| slot.matches(desired));
            slot.claims = desired.and_then(DesiredContainerInstance::claims);
        }
    }

    /// Records the image from which the container `index` was started.
    ///
    /// The image name may be a symlink whose target has changed since the configuration was read. In that
    /// case the new target becomes the desired image, so that the container is not replaced needlessly.
    pub fn record_image(&mut self, index: u32, image: Option<InodeAndBirthTime>) {
        let Some(slot) = self.slots.get_mut(&index) else {
            return;
        };
        let expected = std::mem::replace(&mut slot.image, image);
        let DesiredDaemonConfigStatus::Is(entry) = &mut self.desired else {
            return;
        };
        let mut all = entry.instances.iter_mut().chain(&mut entry.surge_instances);
        match all.nth(index as usize) {
            // Update the desired image only if no reload has changed it since the container started.
            Some(desired) if desired.image == expected && image.is_some() => desired.image = image,
            _ => {}
        }
    }

    /// Stops the surplus and outdated containers of this processes file entry, and appends the due starts.
    pub fn reconcile(
        &mut self,
        key: &str,
        others: &BTreeMap<String, DaemonInstanceGroup>,
        now: MonotonicTime,
        actions: &mut Vec<ContainerSupervisorAction>,
    ) {
        let plan = match &self.desired {
            DesiredDaemonConfigStatus::Unknown => return self.slots.retain(|_, slot| slot.json().is_some()),
            DesiredDaemonConfigStatus::Removed => rollout::RollingUpdateStep::default(),
            DesiredDaemonConfigStatus::Is(entry) => rollout::plan(entry, &self.slots),
        };
        // Check only the range of instance indexes instead of iterating over all instances. This code runs
        // for every event, and there may be thousands of containers.
        if self.slots.range(plan.target_count..).next().is_some() || !plan.vacant.is_empty() {
            self.retire(
                |index| index >= plan.target_count || plan.vacant.contains(&index),
                key,
                now,
                actions,
            );
        }
        for index in plan.replace {
            if let Some(slot) = self.slots.get_mut(&index) {
                slot.stop(now);
            }
        }
        if self.slots.range(..plan.target_count).count() < plan.target_count as usize {
            for index in (0..plan.target_count).filter(|index| !plan.vacant.contains(index)) {
                self.slots.entry(index).or_default();
            }
        }
        self.start_due(key, others, now, actions);
    }

    /// Stops each container whose instance index `should_retire` selects. If a selected instance has no
    /// running container, forgets the instance and cleans up the resources that were kept for its restart.
    pub fn retire(
        &mut self,
        should_retire: impl Fn(u32) -> bool,
        key: &str,
        now: MonotonicTime,
        actions: &mut Vec<ContainerSupervisorAction>,
    ) {
        let needs_cleanup = |(index, slot): &(&u32, &SupervisedContainerInstance)| {
            should_retire(**index) && slot.json().is_none() && slot.life.started().is_some()
        };
        let waiting = self.slots.iter().filter(needs_cleanup);
        actions.extend(waiting.map(|(index, _)| ContainerSupervisorAction::Clean {
            name: format!("{key}.{index}"),
            permanently: true,
        }));
        self.slots
            .retain(|index, slot| !should_retire(*index) || slot.json().is_some());
        for (index, slot) in &mut self.slots {
            if should_retire(*index) {
                slot.stop(now);
            }
        }
    }

    /// Starts the waiting containers whose time has come, unless another container blocks them.
    pub fn start_due(
        &mut self,
        key: &str,
        others: &BTreeMap<String, DaemonInstanceGroup>,
        now: MonotonicTime,
        actions: &mut Vec<ContainerSupervisorAction>,
    ) {
        let DesiredDaemonConfigStatus::Is(entry) = &self.desired else {
            return;
        };
        for (index, slot) in &mut self.slots {
            let Some(instance) = entry.instance(*index).filter(|_| slot.is_start_due(now)) else {
                continue;
            };
            let blocker = find_unready_dependency(others, key, entry)
                .or_else(|| claims::find_blocker(others, key, instance, Some(slot)));
            let blocker_changed = blocker != slot.blocked_by;
            slot.blocked_by.clone_from(&blocker);
            slot.life.poll(&instance.rules(), blocker.is_some(), now);
            if let Some(blocker) = blocker {
                let instance = instance.clone();
                actions
                    .extend(blocker_changed.then_some(ContainerSupervisorAction::Wait { instance, blocker }));
                continue;
            }
            slot.claims = instance.claims();
            slot.image = instance.image;
            slot.is_job = entry.is_job;
            slot.json = Some(instance.json.clone());
            actions.push(ContainerSupervisorAction::Start(instance.clone()));
        }
    }
}
