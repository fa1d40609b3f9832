//! Finds the volumes that predate an application's first release, as those of a removed application do.
//!
//! Such a release is first only in name: its data needs a snapshot, and a setup step could erase it.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;

use super::DataStep;
use crate::releases::{Progress, period_start};

/// A node whose sandbox has no data directory never reports one.
const REPORT_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ExistingVolumes {
    requested_at: Option<UnixTime>,
    /// Set before the first container starts, because the containers create volumes too.
    is_known: bool,
    pub names: BTreeSet<String>,
    /// Whether a setup step has already had its turn. Copied uploads beside a new database do not count.
    pub are_set_up: bool,
}

impl DataStep<'_> {
    /// Records the volumes that the first release finds. That release waits for the report of its data node.
    pub fn inspect_existing_volumes(&mut self) -> Progress {
        let has_started = self.rollout.has_started(self.state) || !self.jobs.runs().is_empty();
        if self.data.existing_volumes.is_known || has_started {
            return Progress::Done;
        }
        let release = self.rollout.release(self.state.candidate());
        let mut users = release.iter().filter(|(_, process)| !process.spec.is_replicated);
        let Some((user, _)) =
            users.find(|(_, process)| process.spec.has_volume && process.spec.instances > 0)
        else {
            return Progress::Done;
        };
        let Some(node) = self
            .claim_data_node(user)
            .and_then(|_| self.data.holder(self.input))
        else {
            let has_setup = release.values().any(|process| process.spec.is_setup);
            return if has_setup {
                Progress::Waiting
            } else {
                Progress::Done
            };
        };
        let since = period_start(self.data.existing_volumes.requested_at, self.now);
        self.data.existing_volumes.requested_at = Some(since);
        if node.data.is_none() && !self.clock.has_elapsed(since, REPORT_TIMEOUT) {
            self.effects.waiting_for = Some("the data node to list its volumes".into());
            return Progress::Waiting;
        }
        let existing = |is_selected: &dyn Fn(&str) -> bool| {
            let selected = release.iter().filter(|(name, _)| is_selected(name));
            let names = selected.flat_map(|(_, process)| process.spec.volume_names());
            let names = names.filter(|name| node.data.iter().any(|data| data.volumes.contains(*name)));
            BTreeSet::from_iter(names.map(String::from))
        };
        let has_data_store = release
            .keys()
            .any(|name| self.view().is_data_store(release, name));
        self.data.existing_volumes = ExistingVolumes {
            requested_at: None,
            is_known: true,
            names: existing(&|_| true),
            are_set_up: !existing(&|name| !has_data_store || self.view().is_data_store(release, name))
                .is_empty(),
        };
        // This enables the snapshot.
        self.observe_backups();
        Progress::Done
    }
}
