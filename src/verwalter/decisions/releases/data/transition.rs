//! Switches the data and the code together, in a restore or a recovery.
//!
//! The driving process first reserves the application, so that no release begins while it unpacks the backup. If the
//! owner has asked for the backup's release, that release becomes the running one in the step that activates the
//! data. The services are stopped at that point, so no other code starts on the data, and no job runs.

use std::time::Duration;

use common::application::process::ReleaseProcessKind;
use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;
use verwalter_model::application::data::{DataOperation, OPERATION_LEASE, RestoreRecord};
use verwalter_model::application::status::ApplicationReleaseOutcome;

use super::DataStep;
use crate::releases::Changes;
use crate::releases::jobs::JobChange;
use crate::releases::process::VariableSets;
use crate::releases::rollout::{PendingRelease, RolloutChange, keep_data_store};

const MAX_RESTORE_RECORDS: usize = 20;
const DAY_SECS: u64 = 86_400;
const BACKUP_RELEASE_RETENTION: Duration = Duration::from_secs(7 * DAY_SECS);
/// The manifest of each retained release is part of the scheduler's input.
const MAX_BACKUP_RELEASES: usize = 100;

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct DataReservation {
    pub operation: DataOperation,
    pub renewed_at: UnixTime,
    /// The newest release at the start of the operation.
    #[serde(default)]
    candidate: String,
}

impl DataStep<'_> {
    pub(super) fn reserve(&mut self, operation: &DataOperation) -> Result<(), String> {
        self.check_data_is_unchanged(operation)?;
        self.check_release_is_unchanged(operation)?;
        self.release_of_data(operation)?;
        self.clock.wake_at(self.now + OPERATION_LEASE);
        self.data.reservation = Some(DataReservation {
            operation: operation.clone(),
            renewed_at: self.now,
            candidate: self.state.candidate().clone(),
        });
        Ok(())
    }

    pub(super) fn expire_reservation(&mut self) {
        let Some(mut reservation) = self.data.reservation.take() else {
            return;
        };
        reservation.renewed_at = reservation.renewed_at.min(self.now);
        if !self.clock.has_elapsed(reservation.renewed_at, OPERATION_LEASE)
            && self.input.node_if_up(&reservation.operation.target).is_some()
        {
            self.data.reservation = Some(reservation);
        }
    }

    /// Ends the reservation of an operation that stops the services. Returns the release that it will install.
    pub(super) fn redeem_reservation(
        &mut self,
        operation: &DataOperation,
    ) -> Result<Option<PendingRelease>, String> {
        let mut release = self.release_of_data(operation)?;
        let reservation = self.data.reservation.take();
        match reservation.filter(|reservation| reservation.operation.id == operation.id) {
            Some(reservation) => release
                .iter_mut()
                .for_each(|release| release.candidate.clone_from(&reservation.candidate)),
            // The reservation can expire while the cluster has no leader.
            None => self.check_release_is_unchanged(operation)?,
        }
        Ok(release)
    }

    fn check_release_is_unchanged(&self, operation: &DataOperation) -> Result<(), String> {
        let (seen, current) = (&operation.restore.choice.seen_release, self.state.target());
        match seen.as_ref().filter(|seen| *seen != current) {
            Some(seen) => Err(format!(
                "nothing was changed, because release {current} has replaced {seen} in the meantime; review it, and \
                 run the command again"
            )),
            None => Ok(()),
        }
    }

    /// Returns `None` if the operation keeps the running release.
    fn release_of_data(&self, operation: &DataOperation) -> Result<Option<PendingRelease>, String> {
        let wanted = &operation.restore.release;
        let choice = &operation.restore.choice;
        if !choice.with_release && choice.substitute.is_none() {
            return Ok(None);
        }
        let mut variable_sets = VariableSets::new();
        let mut load = |version: &String| {
            let uploaded = self.input.uploaded.get(version);
            let uploaded = uploaded.filter(|_| self.input.versions.contains(version));
            let uploaded = uploaded.ok_or_else(|| {
                let release = if *version == wanted.version {
                    wanted.describe()
                } else {
                    version.clone()
                };
                format!("cannot return to release {release}, because its images are gone; to restore the data alone, pass --data-only")
            })?;
            variable_sets.extend(uploaded.variable_sets.clone());
            Ok::<_, String>((uploaded.scheduled_processes(&self.input.previous), uploaded))
        };
        let (mut processes, uploaded) = load(choice.substitute.as_ref().unwrap_or(&wanted.version))?;
        for (name, version) in wanted.data_stores.iter().filter(|_| choice.with_release) {
            keep_data_store(&mut processes, name, &load(version)?.0, version);
        }
        // If the data stores are unknown, a rollback may have kept a newer image, which may have upgraded the data.
        let are_stores_unknown =
            wanted.data_stores.is_empty() && uploaded.request.kind.repeated_version().is_some();
        if !choice.with_release || are_stores_unknown {
            self.view().keep_data_stores(&mut processes, false);
            variable_sets.extend(self.rollout.variable_sets().cloned().unwrap_or_default());
        }
        Ok(Some(PendingRelease {
            processes,
            variable_sets,
            candidate: self.state.candidate().clone(),
            restores_secrets: choice.restores_secrets,
            original: (choice.with_release && choice.substitute.is_some()).then(|| wanted.version.clone()),
        }))
    }

    /// Chooses the code for the data that a restore or a recovery activates in this step.
    pub(super) fn switch_code(
        &mut self,
        operation: &DataOperation,
        release: Option<PendingRelease>,
        changes: &mut Changes,
    ) {
        let record = RestoreRecord {
            generation: operation.generation,
            details: operation.restore.clone(),
            replaced: self.view().data_release(),
        };
        let restores = &mut self.data.restores;
        restores.push(record);
        restores.drain(..restores.len().saturating_sub(MAX_RESTORE_RECORDS));
        let outcome = self.rollout.outcome(self.state.candidate());
        let has_failed = outcome.is_some_and(|outcome| outcome != ApplicationReleaseOutcome::Deployed);
        self.data.backups.failed_before_restore = has_failed.then(|| self.state.candidate().clone());
        self.data.backups.before_releases.clear();
        changes.rollout.push(RolloutChange::WithdrawRestoreAdvice);
        self.require_jobs(changes);
        let choice = &operation.restore.choice;
        if operation.restore.has_all_volumes || choice.with_release {
            // Without a job, the running release either migrates the data at startup or needs no migration.
            let mut processes = self.rollout.release(self.state.running()).values();
            let has_job = processes
                .any(|process| process.spec.kind == ReleaseProcessKind::Job && !process.spec.is_setup);
            let restored = &operation.restore.release;
            let awaits_job = !choice.with_release && has_job && !restored.version.is_empty();
            self.data.backups.unmigrated_release = awaits_job.then(|| restored.clone());
        }
        match release {
            Some(release) => {
                let version = operation.restore.release.version.clone();
                let version = choice.substitute.clone().unwrap_or(version);
                changes.rollout.push(RolloutChange::Install(version, release));
                changes.jobs.push(JobChange::RequireDeployment);
            }
            None => changes
                .rollout
                .push(RolloutChange::KeepDataStoresOn(operation.target.clone())),
        }
    }

    /// Records the releases whose images the nodes keep for a restore. Each of them has a backup, at least the one
    /// from before its successor.
    pub(super) fn record_backup_releases(&mut self) {
        // Rounding to days keeps the schedule from changing in every step.
        let end_of_day = UnixTime::from_secs((self.now.as_secs() / DAY_SECS + 1) * DAY_SECS);
        let (current, releases) = (self.view().data_release(), &mut self.data.backup_releases);
        releases.retain(|_, until| *until > self.now);
        while releases.len() > MAX_BACKUP_RELEASES {
            let oldest = releases.iter().min_by_key(|(_, until)| **until);
            let oldest = oldest.map(|(version, _)| version.clone()).unwrap_or_default();
            releases.remove(&oldest);
        }
        if self.data.backups.enabled_since.is_some() {
            let until = end_of_day + BACKUP_RELEASE_RETENTION;
            releases.extend(current.versions().map(|version| (version.clone(), until)));
        }
    }
}
