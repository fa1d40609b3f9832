//! The condition that accounts for all copies: every retained backup is stored on every destination.
//!
//! The workers, the status and `nodes remove` all use [`CopyPlan::missing`]. This module performs no I/O.
//!
//! The destinations are the next two nodes in alphabetical order, and the off-site storage. A single server uses its
//! own disk, as does a data node whose backup no other node accepts.
//!
//! A destination gets the newest backup from the snapshot, so a damaged repository cannot affect that backup
//! elsewhere. It gets an older one with `restic copy`, for example after an outage or a move. A repository that fails
//! its check is not pruned.

mod full_storage;

use std::collections::BTreeSet;
use std::time::Duration;

use sys::time::UnixTime;
use verwalter_model::application::data::{DataReport, DataStatus};

use super::catalog::VolumeBackup;
use super::generations::place;
use super::reason::BackupReason;
use super::records::{DestinationState, StepFailures};
use super::retention;
use super::settings::OFF_SITE;
use super::state::{BackupState, FAILURES_BEFORE_ALERT, has_elapsed};

/// This is shorter than an hour, so that every hourly backup is followed by pruning.
const PRUNE_INTERVAL: Duration = Duration::from_secs(50 * 60);
/// The interval of listings and checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(24 * 3600);
const MAX_BACKUPS_PER_COPY: usize = 100;

/// The times are the start of a command, which repeats earlier failures at once.
#[derive(Clone, Copy)]
pub enum CopyGoal<'a> {
    /// Everything that is due.
    Routine,
    /// The destination has the backup with this ID.
    Store(&'a str, UnixTime),
    /// The destination has every retained backup.
    Fill(UnixTime),
}

#[derive(Debug, Clone, PartialEq)]
pub enum CopyStep {
    List,
    /// Stores the snapshot directory.
    Upload,
    /// Copies the backups with these IDs from another repository.
    Copy {
        source: String,
        ids: Vec<String>,
    },
    Check {
        reads_everything: bool,
    },
    Prune,
}

pub struct CopyPlan<'a> {
    state: &'a BackupState,
    status: &'a DataStatus,
    destinations: &'a [String],
    /// The stored backups and the snapshot, newest first.
    backups: Vec<&'a VolumeBackup>,
    now: UnixTime,
}

impl<'a> CopyPlan<'a> {
    pub fn new(
        state: &'a BackupState,
        status: &'a DataStatus,
        destinations: &'a [String],
        now: UnixTime,
    ) -> CopyPlan<'a> {
        let mut backups = Vec::from_iter(state.unstored_backup().into_iter().chain(&state.backups));
        backups.sort_by_key(|backup| std::cmp::Reverse(backup.time));
        CopyPlan {
            state,
            status,
            destinations,
            backups,
            now,
        }
    }

    pub fn is_destination(&self, name: &str) -> bool {
        self.destinations.iter().any(|destination| destination == name)
    }

    /// The data node's own disk takes a snapshot that no other node has accepted.
    pub fn is_fallback(&self, name: &str) -> bool {
        let mut nodes = self.records().filter(|(name, _)| *name != OFF_SITE);
        name == self.status.node
            && !self.is_destination(name)
            && self.state.unstored_backup().is_some_and(|backup| {
                nodes.all(|(_, node)| {
                    node.list_failures.has_failed_since(backup.time)
                        || node.upload_failures.has_failed_since(backup.time)
                })
            })
    }

    /// Returns the records of the destinations.
    fn records(&self) -> impl Iterator<Item = (&'a str, &'a DestinationState)> + use<'a> {
        let state = self.state;
        self.destinations
            .iter()
            .filter_map(move |name| Some((&**name, state.destinations.get(name)?)))
    }

    /// Returns whether the record of the repository is current, which also means that its last request succeeded.
    pub fn is_listed(&self, name: &str) -> bool {
        let listing = self
            .state
            .destinations
            .get(name)
            .and_then(|record| record.listing.as_ref());
        listing.is_some_and(|listing| listing.generation == self.status.generation)
    }

    /// An old disk image must neither add its data to the off-site storage nor delete backups there.
    fn is_write_protected(&self, name: &str) -> bool {
        place(name) == OFF_SITE && self.state.newer_backup(self.status, &[]).is_some()
    }

    fn is_damaged(&self, name: &str) -> bool {
        self.state
            .destinations
            .get(name)
            .is_some_and(|record| record.check_error.is_some())
    }

    pub fn is_snapshot(&self, backup: &VolumeBackup) -> bool {
        self.state
            .snapshot
            .as_ref()
            .is_some_and(|snapshot| snapshot.id == backup.id)
    }

    fn stored_on(&self, name: &str) -> Vec<&'a VolumeBackup> {
        self.backups
            .iter()
            .copied()
            .filter(|backup| backup.copies.contains_key(name))
            .collect()
    }

    fn retained(&self, name: &str, backups: &[&'a VolumeBackup]) -> BTreeSet<&'a str> {
        let thinned_at = self.state.destinations.get(name).map(|record| record.thinned_at);
        let keep = self.status.backup.retention();
        let mut kept = retention::kept(backups, &keep, thinned_at.unwrap_or_default(), self.now);
        kept.extend(self.state.snapshot.as_ref().map(|backup| &*backup.id));
        kept
    }

    /// Returns the retained backups that the repository `name` should have but lacks, newest first.
    pub fn missing(&self, name: &str) -> Vec<&'a VolumeBackup> {
        if !self.is_destination(name) {
            return Vec::from_iter(self.state.unstored_backup().filter(|_| self.is_fallback(name)));
        }
        let (retained, mut missing) = (self.retained(name, &self.backups), self.backups.clone());
        missing.retain(|backup| retained.contains(&*backup.id) && !backup.copies.contains_key(name));
        missing.retain(|backup| !self.is_skipped(name, &backup.id));
        if let Some(interval) = self.status.backup.off_site_every.filter(|_| name == OFF_SITE) {
            let mut chosen = self.stored_on(name);
            missing.retain(|backup| {
                let is_near = |other: &&VolumeBackup| {
                    let log = &self.state.log;
                    other.generation == backup.generation
                        && (log.continues(other, name) || !log.continues(backup, name))
                        && other.time.as_millis().abs_diff(backup.time.as_millis()) < interval
                };
                let is_needed = backup.reason == BackupReason::Manual
                    || self.replaces_node_copy(backup)
                    || !chosen.iter().any(is_near);
                chosen.extend(is_needed.then_some(*backup));
                is_needed
            });
        }
        missing
    }

    pub fn lacks_snapshot(&self, name: &str) -> bool {
        self.missing(name)
            .into_iter()
            .any(|backup| self.is_snapshot(backup))
    }

    /// Returns the restic snapshots to delete. A destination also keeps what its own backups would retain, so one
    /// that has fallen behind keeps what it has. Any other repository, and a node whose copies are skipped, empties as
    /// its backups expire.
    pub fn expired(&self, name: &str) -> Vec<&'a str> {
        let (stored, mut retained) = (self.stored_on(name), self.retained(name, &self.backups));
        if self.is_destination(name) && !self.is_skipping(name) {
            retained.extend(self.retained(name, &stored));
        }
        // A retired repository keeps no second copy, except as a base of its part of PostgreSQL's log.
        let successor = place(name);
        if successor != name && self.is_listed(successor) && !self.is_damaged(successor) {
            let period = self.status.backup.retention().recent_period();
            for backup in self.stored_on(successor) {
                if backup.log.is_none() || has_elapsed(backup.time, period, self.now) {
                    retained.remove(&*backup.id);
                }
            }
        }
        // A superseded node that is cut off must not delete the backups of its successor.
        let expired = stored
            .into_iter()
            .filter(|backup| backup.generation <= self.status.generation && !retained.contains(&*backup.id));
        expired
            .filter_map(|backup| Some(&**backup.copies.get(name)?))
            .collect()
    }

    /// Returns the retained backups of which no other node than `leaving` has an intact copy.
    pub fn stranded_on(&self, leaving: &str) -> Vec<&'a VolumeBackup> {
        let retained = BTreeSet::from_iter(
            self.records()
                .flat_map(|(name, _)| self.retained(name, &self.backups)),
        );
        let is_safe = |name: &String| {
            ![leaving, OFF_SITE].contains(&place(name)) && self.is_listed(name) && !self.is_damaged(name)
        };
        let mut stranded = self.backups.clone();
        stranded.retain(|backup| backup.copies.keys().any(|name| place(name) == leaving));
        stranded.retain(|backup| retained.contains(&*backup.id) && !backup.copies.keys().any(is_safe));
        stranded
    }

    pub fn next_step(&self, name: &str, goal: CopyGoal) -> Option<CopyStep> {
        let (record, mut missing) = (self.state.destinations.get(name)?, self.missing(name));
        let snapshot_time = self.state.snapshot.as_ref().map(|backup| backup.time);
        let started_at = match goal {
            CopyGoal::Routine => UnixTime::default(),
            CopyGoal::Store(_, time) | CopyGoal::Fill(time) => time,
        };
        if let CopyGoal::Store(id, _) = goal {
            missing.retain(|backup| backup.id == id);
            if missing.is_empty() || record.upload_failures.has_failed_since(started_at) {
                return None;
            }
        }
        let lacks_snapshot = missing.iter().any(|backup| self.is_snapshot(backup));
        let since = snapshot_time
            .filter(|_| lacks_snapshot)
            .unwrap_or_default()
            .max(started_at);
        let is_outdated = record.listing.as_ref().is_some_and(|listing| {
            (listing.exists || self.is_destination(name))
                && has_elapsed(listing.time, CHECK_INTERVAL, self.now)
        });
        if !self.is_listed(name) || is_outdated {
            return record
                .list_failures
                .allows_attempt(since, self.now)
                .then_some(CopyStep::List);
        }
        if self.is_write_protected(name) {
            return None;
        }
        if !missing.is_empty() && self.must_prune_first(name) {
            return Some(CopyStep::Prune);
        }
        missing.retain(|backup| !self.is_snapshot(backup));
        let copy = self
            .copy_step(record, &missing)
            .filter(|_| record.copy_failures.allows_attempt(started_at, self.now));
        if lacks_snapshot {
            // The next snapshot does not interrupt a copy to a slow destination, which would otherwise get nothing.
            if record.is_slow && copy.is_some() && !self.has_urgent_upload(name) {
                return copy;
            }
            return record
                .upload_failures
                .allows_attempt(since, self.now)
                .then_some(CopyStep::Upload);
        }
        copy.or_else(|| {
            self.maintenance_step(name, record)
                .filter(|_| matches!(goal, CopyGoal::Routine))
        })
    }

    /// Returns whether the next snapshot would have to wait for this node.
    pub fn has_urgent_upload(&self, name: &str) -> bool {
        name != OFF_SITE
            && self
                .state
                .unstored_backup()
                .is_some_and(VolumeBackup::is_requested)
            && self.lacks_snapshot(name)
    }

    /// Returns the readable repositories that have `backup`, best first.
    pub fn sources<'b>(&self, backup: &'b VolumeBackup) -> Vec<&'b String> {
        let mut sources = Vec::from_iter(backup.copies.keys().filter(|name| self.is_listed(name)));
        sources.sort_by_key(|name| (self.is_damaged(name), place(name) == OFF_SITE));
        sources
    }

    fn copy_step(&self, record: &DestinationState, missing: &[&'a VolumeBackup]) -> Option<CopyStep> {
        let choices = Vec::from_iter(missing.iter().flat_map(|backup| {
            self.sources(backup)
                .into_iter()
                .map(move |source| (backup, source))
        }));
        // Each failure moves on to another source or backup, so that a damaged one does not block the rest.
        let failures = record.copy_failures.count as usize;
        let (first, source) = *choices.get(failures.checked_rem(choices.len())?)?;
        let count = if record.is_slow { 1 } else { MAX_BACKUPS_PER_COPY };
        let batch = missing.iter().skip_while(|backup| backup.id != first.id);
        let ids = batch
            .filter(|backup| backup.copies.contains_key(source))
            .take(count);
        Some(CopyStep::Copy {
            source: source.clone(),
            ids: ids.map(|backup| backup.id.clone()).collect(),
        })
    }

    fn maintenance_step(&self, name: &str, record: &DestinationState) -> Option<CopyStep> {
        if !record
            .maintenance_failures
            .allows_attempt(UnixTime::default(), self.now)
        {
            return None;
        }
        if self.can_check(name)
            && record
                .checked_at
                .is_none_or(|time| has_elapsed(time, CHECK_INTERVAL, self.now))
        {
            return Some(CopyStep::Check {
                reads_everything: false,
            });
        }
        (has_elapsed(record.pruned_at, PRUNE_INTERVAL, self.now) && self.needs_prune(name))
            .then_some(CopyStep::Prune)
    }

    pub fn can_check(&self, name: &str) -> bool {
        self.is_destination(name) && self.is_listed(name) && !self.stored_on(name).is_empty()
    }

    /// Pruning could make a damaged repository worse.
    pub fn needs_prune(&self, name: &str) -> bool {
        let has_failed = self.state.destinations.get(name).is_some_and(|record| {
            // An upload that has filled the off-site storage leaves its data there.
            record.prune_error.is_some() || name == OFF_SITE && record.full_at > Some(record.pruned_at)
        });
        self.is_listed(name)
            && !self.is_damaged(name)
            && !self.is_write_protected(name)
            && (has_failed || !self.expired(name).is_empty())
    }

    /// Returns the failures that explain why the repository `name` lacks a backup.
    pub fn failures(&self, name: &str) -> Vec<&'a StepFailures> {
        let Some(record) = self.state.destinations.get(name) else {
            return Vec::new();
        };
        let (snapshot, older): (Vec<_>, Vec<_>) = self
            .missing(name)
            .into_iter()
            .partition(|backup| self.is_snapshot(backup));
        let is_unreachable = record.list_failures.error.is_some();
        [
            (&record.list_failures, !snapshot.is_empty() || !older.is_empty()),
            (&record.upload_failures, !snapshot.is_empty() && !is_unreachable),
            (&record.copy_failures, !older.is_empty() && !is_unreachable),
            (
                &record.maintenance_failures,
                !snapshot.is_empty() && !is_unreachable && record.has_failed_write(),
            ),
        ]
        .into_iter()
        .filter(|(failures, is_relevant)| *is_relevant && failures.error.is_some())
        .map(|(failures, _)| failures)
        .collect()
    }

    pub fn repository_errors(&self) -> Vec<String> {
        let errors = self
            .records()
            .flat_map(|(_, record)| [&record.check_error, &record.log_check_error, &record.prune_error]);
        errors.flatten().cloned().collect()
    }

    pub fn add_to(&self, report: &mut DataReport) {
        let state = self.state;
        report.requested_snapshot.clone_from(&state.requested_snapshot);
        let snapshot_error = state
            .snapshot_error
            .clone()
            .filter(|_| state.failures >= FAILURES_BEFORE_ALERT);
        let failures = self.records().flat_map(|(name, _)| self.failures(name));
        let lasting = failures
            .filter(|failures| failures.is_lasting())
            .filter_map(|failures| failures.error.clone());
        report.backup_errors.extend(
            snapshot_error
                .into_iter()
                .chain(lasting)
                .chain(self.repository_errors()),
        );
        let fallback = state
            .stored_backup()
            .map(|(_, copies)| copies)
            .unwrap_or_default();
        for name in self.records().map(|(name, _)| name).chain(fallback) {
            // The leader would report the node's last copy as stale.
            if self.is_skipping(name) {
                continue;
            }
            let newest = self
                .stored_on(name)
                .into_iter()
                .find(|backup| backup.time <= self.now);
            report
                .copies
                .extend(newest.map(|backup| (name.to_string(), backup.time)));
            if name == OFF_SITE {
                report.off_site_release = newest.map(VolumeBackup::data_release);
            }
        }
    }

    pub fn warnings(&self, application: &str) -> Vec<String> {
        let mut warnings = Vec::new();
        for (name, record) in self.records() {
            match self
                .missing(name)
                .into_iter()
                .filter(|backup| !self.is_snapshot(backup))
                .count()
            {
                0 => {}
                1 => warnings.push(format!("1 backup of {application} is not on {name} yet")),
                count => warnings.push(format!("{count} backups of {application} are not on {name} yet")),
            }
            if let Some(warning) = self.skip_warning(name, application) {
                warnings.push(warning);
            } else if !has_elapsed(
                record.thinned_at,
                self.status.backup.retention().recent_period(),
                self.now,
            ) {
                warnings.push(format!(
                    "{name} is short of space, and keeps fewer scheduled backups of {application}; free some space, or \
                     lower `keep.recent` under `backup` in the sandbox"
                ));
            }
        }
        warnings
    }
}

#[cfg(test)]
mod tests;
