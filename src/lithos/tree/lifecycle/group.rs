//! Decides which containers of one processes file entry to start and stop.

use std::collections::BTreeMap;

use serde_derive::{Deserialize, Serialize};

use super::claims;
use super::desired::{Entry, Instance};
use super::rollout;
use super::slot::{Slot, State};
use super::Action;
use crate::sys::fs::Identity;

/// The desired state of a processes file entry, according to the configurations read so far.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Wanted {
    /// The entry has never been read successfully. Its running containers are left alone.
    Unknown,
    /// The entry's last good configuration.
    Is(Entry),
    /// The entry was removed from the configuration.
    Removed,
}

/// A processes file entry together with the state of each of its instances.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// The entry's desired state.
    pub wanted: Wanted,
    /// The state of each instance, keyed by index.
    pub slots: BTreeMap<u32, Slot>,
}

impl Group {
    /// Creates a group with an unknown configuration and no containers.
    pub fn unknown() -> Group {
        Group {
            wanted: Wanted::Unknown,
            slots: BTreeMap::new(),
        }
    }

    /// Returns the entry's last good configuration, if it has one.
    pub fn entry(&self) -> Option<&Entry> {
        match &self.wanted {
            Wanted::Is(entry) => Some(entry),
            Wanted::Unknown | Wanted::Removed => None,
        }
    }

    /// Returns the time until which a ready container must keep running before a rolling update counts it as
    /// available, or `None` if no probation applies.
    ///
    /// The probation protects against a new version that crashes right after it starts.
    pub fn proves(&self, index: u32, since: u64) -> Option<u64> {
        let (entry, slot) = (self.entry()?, self.slots.get(&index)?);
        let wanted = entry.instance(index).filter(|wanted| slot.is(wanted))?;
        let least = wanted.probation(slot.ends);
        (entry.max_unavailable.is_some() && least > 0).then(|| since.saturating_add(least))
    }

    /// Sets the entry's configuration. A changed instance skips its pending restart delay. An unchanged
    /// instance is retried without its backoff.
    pub fn want(&mut self, entry: Entry, now: u64) {
        for (index, slot) in &mut self.slots {
            let old = match &self.wanted {
                Wanted::Is(old) => old.instance(*index),
                _ => None,
            };
            let same = match (old, entry.instance(*index)) {
                (Some(old), Some(new)) => new.is(&old.json, old.image),
                (old, new) => old.is_none() && new.is_none(),
            };
            if !same {
                slot.past.forget_completed_runs();
            }
            if matches!(slot.state, State::Waiting { .. }) && !same {
                slot.state = State::Waiting { until: now };
                slot.forget();
            } else if let Some(instance) = entry.instance(*index) {
                slot.skip_backoff(instance);
            }
        }
        self.wanted = Wanted::Is(entry);
        self.learn();
    }

    /// Fills in the unknown claims of containers that an older version started, if they match the current
    /// configuration.
    pub fn learn(&mut self) {
        let Wanted::Is(entry) = &self.wanted else { return };
        for (index, slot) in self.slots.iter_mut().filter(|(_, slot)| slot.claims.is_none()) {
            let wanted = entry.instance(*index).filter(|wanted| slot.is(wanted));
            slot.claims = wanted.and_then(Instance::claims);
        }
    }

    /// Records the image from which the container `index` was started.
    ///
    /// The image's symlink may have changed since the configuration was read. In that case the new target
    /// becomes the desired image, so that the container is not replaced needlessly.
    pub fn made_from(&mut self, index: u32, image: Option<Identity>) {
        let Some(slot) = self.slots.get_mut(&index) else {
            return;
        };
        let expected = std::mem::replace(&mut slot.image, image);
        let Wanted::Is(entry) = &mut self.wanted else {
            return;
        };
        let mut all = entry.instances.iter_mut().chain(&mut entry.spares);
        match all.nth(index as usize) {
            // Update the desired image only if no reload has changed it since the container started.
            Some(wanted) if wanted.image == expected && image.is_some() => wanted.image = image,
            _ => {}
        }
    }

    /// Appends the start and stop actions that move the group towards its desired state.
    pub fn settle(
        &mut self,
        key: &str,
        others: &BTreeMap<String, Group>,
        now: u64,
        actions: &mut Vec<Action>,
    ) {
        let plan = match &self.wanted {
            Wanted::Unknown => return self.slots.retain(|_, slot| slot.json().is_some()),
            Wanted::Removed => rollout::Plan::default(),
            Wanted::Is(entry) => rollout::plan(entry, &self.slots),
        };
        // Use cheap range checks, because this code runs for every event of possibly thousands of containers.
        if self.slots.range(plan.exist..).next().is_some() {
            self.retire(|index| index >= plan.exist, key, actions);
        }
        for index in plan.replace {
            if self.slots.get_mut(&index).is_some_and(Slot::stop) {
                actions.push(Action::Stop(format!("{key}.{index}")));
            }
        }
        if self.slots.range(..plan.exist).count() < plan.exist as usize {
            for index in 0..plan.exist {
                self.slots.entry(index).or_insert_with(|| Slot::waiting(now));
            }
        }
        self.start_due(key, others, now, actions);
    }

    /// Stops the containers whose index matches `should_retire`. Matching slots without a container are
    /// dropped, and the resources kept for their restart are cleaned up.
    pub fn retire(&mut self, which: impl Fn(u32) -> bool, key: &str, actions: &mut Vec<Action>) {
        let waits =
            |(index, slot): &(&u32, &Slot)| which(**index) && slot.json().is_none() && slot.started.is_some();
        let waiting = self.slots.iter().filter(waits);
        actions.extend(waiting.map(|(index, _)| Action::Clean {
            name: format!("{key}.{index}"),
            for_good: true,
        }));
        self.slots
            .retain(|index, slot| !which(*index) || slot.json().is_some());
        for (index, slot) in &mut self.slots {
            if which(*index) && slot.stop() {
                actions.push(Action::Stop(format!("{key}.{index}")));
            }
        }
    }

    fn start_due(
        &mut self,
        key: &str,
        others: &BTreeMap<String, Group>,
        now: u64,
        actions: &mut Vec<Action>,
    ) {
        let Wanted::Is(entry) = &self.wanted else { return };
        for (index, slot) in &mut self.slots {
            let due = matches!(slot.state, State::Waiting { until } if until <= now);
            let Some(instance) = entry.instance(*index).filter(|_| due) else {
                continue;
            };
            let behind = claims::behind(others, key, instance, Some(slot));
            let is_news = behind != slot.behind;
            slot.behind.clone_from(&behind);
            if let Some(behind) = behind {
                let instance = instance.clone();
                actions.extend(is_news.then_some(Action::Wait { instance, behind }));
                continue;
            }
            slot.started = Some(now);
            slot.past.late = false;
            slot.claims = instance.claims();
            slot.image = instance.image;
            slot.state = State::Starting {
                json: instance.json.clone(),
                stop: false,
            };
            actions.push(Action::Start(instance.clone()));
        }
    }
}
