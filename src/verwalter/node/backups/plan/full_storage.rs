//! The plan's exceptions for full storage: off-site storage stands in for a full node, and is pruned when it is full itself.

use sys::time::UnixTime;

use super::{CopyPlan, PRUNE_INTERVAL};
use crate::backups::catalog::VolumeBackup;
use crate::backups::settings::OFF_SITE;
use crate::backups::state::has_elapsed;

impl CopyPlan<'_> {
    fn has_intact_off_site(&self) -> bool {
        self.is_destination(OFF_SITE) && !self.is_damaged(OFF_SITE)
    }

    pub fn is_off_site_working(&self) -> bool {
        self.has_intact_off_site()
            && !self.is_write_protected(OFF_SITE)
            && self.state.destinations.get(OFF_SITE).is_some_and(|record| {
                record.list_failures.error.is_none() && record.upload_failures.error.is_none()
            })
    }

    /// A time in the future comes from a clock jump, and must not suspend the node's copies.
    fn was_node_full_since(&self, name: &str, time: UnixTime) -> bool {
        let full_at = self
            .state
            .destinations
            .get(name)
            .and_then(|record| record.full_at);
        name != OFF_SITE && full_at.is_some_and(|full_at| (time..=self.now).contains(&full_at))
    }

    /// Returns whether the node `name` had no space for the backup `id`, and the off-site storage has it or is about to.
    /// The node does not get that backup later, because each attempt would download it.
    pub fn is_skipped(&self, name: &str, id: &str) -> bool {
        let Some(backup) = self.backups.iter().find(|backup| backup.id == id) else {
            return false;
        };
        let is_off_site = self.has_intact_off_site() && backup.copies.contains_key(OFF_SITE);
        let is_pending = self.is_snapshot(backup) && self.is_off_site_working();
        (is_off_site || is_pending)
            && !backup.copies.contains_key(name)
            && self.was_node_full_since(name, backup.time)
    }

    /// Returns whether the off-site storage stands in for the node `name`, which has stored no backup since it was full.
    pub fn is_skipping(&self, name: &str) -> bool {
        let newest = self.stored_on(name).first().map(|backup| backup.time);
        self.has_intact_off_site() && self.was_node_full_since(name, newest.unwrap_or_default())
    }

    /// Returns whether `backup` must go off-site regardless of `off-site-every`.
    pub(super) fn replaces_node_copy(&self, backup: &VolumeBackup) -> bool {
        self.is_snapshot(backup)
            && self
                .destinations
                .iter()
                .any(|name| !backup.copies.contains_key(name) && self.was_node_full_since(name, backup.time))
    }

    /// Returns whether pruning must precede the next write, which would otherwise fail forever on full storage.
    /// Any failure counts, because providers report full storage in many ways. A node is pruned by its free space.
    pub(super) fn must_prune_first(&self, name: &str) -> bool {
        let Some(record) = self.state.destinations.get(name) else {
            return false;
        };
        if name != OFF_SITE || !record.has_failed_write() || !self.needs_prune(name) {
            return false;
        }
        let frees_backups = record.prune_error.is_none() && !self.expired(name).is_empty();
        (frees_backups || has_elapsed(record.pruned_at, PRUNE_INTERVAL, self.now))
            && record
                .maintenance_failures
                .allows_attempt(UnixTime::default(), self.now)
    }

    pub fn skip_warning(&self, name: &str, application: &str) -> Option<String> {
        self.is_skipping(name).then(|| {
            format!(
                "the backups of {application} do not fit on {name}, so they are stored off-site instead; \
                 for faster restores, free some space on {name}"
            )
        })
    }
}
