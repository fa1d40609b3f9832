//! Enables the backups of an application, and reports failed and stale ones.
//!
//! The data node takes the backups without a leader. The leader judges their age, so a dead timer is noticed.

use std::collections::{BTreeMap, BTreeSet};

use common::cli::units;
use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;
use verwalter_model::application::data::{BACKUP_SUBJECT, DataRelease, OFF_SITE, SnapshotRequest};

use super::DataStep;
use crate::releases::rollout::Phase;
use crate::releases::{ApplicationView, period_start};

const STALE_AFTER_INTERVALS: u32 = 3;

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct BackupRecords {
    pub enabled_since: Option<UnixTime>,
    /// The last report of the data node, which outlasts that node.
    copies: BTreeMap<String, UnixTime>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub off_site_release: Option<DataRelease>,
    /// Whether the candidate was deployed with `--no-backup`.
    pub skips_snapshot: bool,
    pub request: Option<SnapshotRequest>,
    pub requested_at: Option<UnixTime>,
    /// The ID of the backup from before each release in use.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub before_releases: BTreeMap<String, String>,
    /// The release of the data that was restored without it, until the jobs of a deployment have migrated that data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unmigrated_release: Option<DataRelease>,
    /// The release that had failed before the last restore, until the next release or retry.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failed_before_restore: Option<String>,
}

impl BackupRecords {
    pub fn newest_time(&self) -> Option<UnixTime> {
        self.copies.values().copied().max()
    }

    pub fn newest_copies(&self) -> BTreeSet<String> {
        let newest = self
            .copies
            .iter()
            .filter(|(_, time)| Some(**time) == self.newest_time());
        newest.map(|(destination, _)| destination.clone()).collect()
    }
}

impl ApplicationView<'_, '_> {
    /// Returns the release that the current data fits. The running data stores have opened the files in any case.
    pub(super) fn data_release(&self) -> DataRelease {
        let running = self.running_code();
        match self.data.backups.unmigrated_release.clone() {
            Some(restored) if self.jobs.are_needed() && !restored.has_same_code(&running) => DataRelease {
                data_stores: running.data_stores,
                ..restored
            },
            _ => running,
        }
    }
}

impl DataStep<'_> {
    pub(super) fn observe_backups(&mut self) {
        if matches!(self.state.phase(), Phase::Preparing { .. }) {
            self.data.backups.failed_before_restore = None;
        }
        if !self.jobs.are_needed() {
            self.data.backups.unmigrated_release = None;
        }
        let (config, report) = (
            self.settings.backup.clone().unwrap_or_default(),
            self.data.report(self.input),
        );
        let has_volume = self
            .rollout
            .release(self.state.running())
            .values()
            .any(|process| process.spec.has_volume);
        let has_volume =
            has_volume || self.state.running().is_empty() && !self.data.existing_volumes.names.is_empty();
        // A first backup of a database that is still creating its files would be useless.
        let is_initializing = self.data.backups.enabled_since.is_none()
            && matches!(self.state.phase(), Phase::RollingOut | Phase::Stabilizing)
            && self
                .rollout
                .services(self.state.running())
                .any(|(name, service)| service.spec.has_volume && self.input.cluster_counts(name).ready == 0);
        let records = &mut self.data.backups;
        let is_possible = report.map_or(records.enabled_since.is_some(), |report| report.has_backups);
        if config.is_off()
            || self.settings.copy_of.is_some()
            || !has_volume
            || !is_possible
            || is_initializing
        {
            records.enabled_since = None;
            return;
        }
        let since = *records
            .enabled_since
            .insert(period_start(records.enabled_since, self.now));
        if let Some(report) = report.filter(|report| !report.copies.is_empty()) {
            records.copies.clone_from(&report.copies);
            records.off_site_release.clone_from(&report.off_site_release);
        }
        let mut copies = records.copies.clone();
        let limit = config.interval() * STALE_AFTER_INTERVALS;
        if copies.is_empty() {
            copies.insert("any destination".into(), since);
        }
        let off_site_limit = config.off_site_interval() * STALE_AFTER_INTERVALS;
        copies.retain(|name, time| {
            self.clock.has_elapsed(
                since.max(*time),
                if name == OFF_SITE { off_site_limit } else { limit },
            )
        });
        let stale = (!copies.is_empty()).then(|| {
            format!(
                "no backup has reached {} for more than {}; run `vagga backup --on {}` to see the reason",
                Vec::from_iter(copies.into_keys()).join(" or "),
                units::duration(limit),
                self.input.name
            )
        });
        for problem in report
            .into_iter()
            .flat_map(|report| report.backup_errors.clone())
            .chain(stale)
        {
            self.effects.warn(Some(BACKUP_SUBJECT), problem);
        }
    }
}
