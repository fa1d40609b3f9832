//! Requests a snapshot of the volumes before a release changes anything, because its code may migrate the data.
//!
//! The release waits for the snapshot, but not for its upload. One snapshot serves the whole release, because only
//! the data before its first job matches the previous release.
//!
//! A deployment never continues without its snapshot. A rollback or a cancellation does, because it ends an outage.

use std::time::Duration;

use common::application::process::ReleaseProcessKind;
use verwalter_model::application::data::{BACKUP_SUBJECT, DataOutcome, SnapshotRequest, WHOLE_RELEASE};

use super::DataStep;
use crate::releases::rollout::Phase;
use crate::releases::{ApplicationView, Progress, period_start};

/// A rollback that downgrades a data store waits this long for its snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);
/// The limit for other rollbacks, and for a data node that does not report its volumes.
const SHORT_SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(10);

impl<'r> ApplicationView<'_, 'r> {
    /// Returns whether the candidate gives a service other code or variables. Restarts and scaling do not count.
    fn changes_code(&self) -> bool {
        let (running, sets) = (
            self.rollout.release(self.state.running()),
            self.rollout.variable_sets(),
        );
        self.rollout.services(self.state.candidate()).any(|(name, new)| {
            let old = running
                .get(name)
                .filter(|old| old.spec.kind == ReleaseProcessKind::Service);
            old.is_none_or(|old| old.fingerprint(sets) != new.fingerprint(sets))
        })
    }

    /// Becomes true before the snapshot, so that the data node notices it before any job or new instance starts.
    pub(super) fn may_be_migrating(&self) -> bool {
        let is_in_progress =
            matches!(self.state.phase(), Phase::Preparing { .. }) || self.state.rollout().is_some();
        let mut runs = self.jobs.runs().iter();
        runs.any(|(name, run)| run.is_busy() && run.is_release_job(name))
            || is_in_progress && (self.changes_code() || self.next_job().is_some())
    }

    fn requires_snapshot(&self) -> bool {
        let candidate = self.input.uploaded.get(self.state.candidate());
        !self.is_candidate_a_copy()
            && candidate.is_none_or(|release| release.request.kind.repeated_version().is_none())
    }

    fn snapshot_outcome(&self) -> Option<&'r DataOutcome> {
        let request = self.data.backups.request.as_ref()?;
        self.data
            .report(self.input)?
            .requested_snapshot
            .as_ref()
            .filter(|outcome| outcome.id == request.id)
    }

    pub(super) fn pending_snapshot(&self) -> Option<&'r SnapshotRequest> {
        self.data
            .backups
            .request
            .as_ref()
            .filter(|_| matches!(self.state.phase(), Phase::Preparing { .. }))
    }

    pub fn is_taking_snapshot(&self) -> bool {
        self.pending_snapshot().is_some()
            && self.data.report(self.input).is_some()
            && self.snapshot_outcome().is_none()
    }

    pub fn snapshot_failure(&self) -> Option<String> {
        let error = self.snapshot_outcome()?.error.as_ref()?;
        self.requires_snapshot().then(|| {
            format!("the backup before it failed: {error}. To deploy without a backup, pass --no-backup")
        })
    }
}

impl DataStep<'_> {
    /// Requests the snapshot if the candidate needs one.
    pub fn take_snapshot(&mut self) -> Progress {
        let (job, backups) = (self.view().next_job().cloned(), &self.data.backups);
        if backups.enabled_since.is_none()
            || backups.skips_snapshot
            || job.is_none() && !self.view().changes_code()
        {
            return Progress::Done;
        }
        if backups.request.is_none() {
            // The job of a superseded release may still be changing the data.
            let mut runs = self.jobs.runs().iter();
            if job.is_some() && runs.any(|(name, run)| run.is_busy() && run.is_release_job(name)) {
                return Progress::Waiting;
            }
            self.data.backups.requested_at = None;
            self.data.backups.request = Some(SnapshotRequest {
                id: format!("{}@{}", self.state.candidate(), self.now.as_millis()),
                job: job.unwrap_or(WHOLE_RELEASE.into()),
            });
        }
        let since = period_start(self.data.backups.requested_at, self.now);
        self.data.backups.requested_at = Some(since);
        if let Some(id) = self
            .view()
            .snapshot_outcome()
            .and_then(|outcome| outcome.backup.clone())
        {
            // After a retry, only the first backup precedes the migration.
            let backups = &mut self.data.backups.before_releases;
            backups.entry(self.state.candidate().clone()).or_insert(id);
        }
        let timeout = if self.view().is_candidate_a_copy() || self.data.report(self.input).is_none() {
            SHORT_SNAPSHOT_TIMEOUT
        } else {
            SNAPSHOT_TIMEOUT
        };
        let must_wait = self.view().snapshot_outcome().is_none()
            && (self.view().requires_snapshot()
                || self.data.holder(self.input).is_some() && !self.clock.has_elapsed(since, timeout));
        if !must_wait {
            return Progress::Done;
        }
        let subject = match self.data.holder(self.input) {
            Some(_) => "the snapshot of the volumes",
            None => "the data node to take a snapshot; to deploy without it, pass --no-backup",
        };
        self.effects.waiting_for = Some(subject.into());
        Progress::Waiting
    }

    /// Warns while a rollback continues without its snapshot.
    pub(super) fn report_skipped_snapshot(&mut self) {
        if self.data.backups.request.is_none()
            || !matches!(self.state.phase(), Phase::RollingOut | Phase::Stabilizing)
        {
            return;
        }
        let reason = match self.view().snapshot_outcome() {
            Some(outcome) => outcome.error.clone(),
            None => Some("the data node has not taken the snapshot in time".into()),
        };
        match reason {
            Some(reason) => self.effects.warn(
                Some(BACKUP_SUBJECT),
                format!("{} continues without a backup: {reason}", self.state.candidate()),
            ),
            None => self.data.backups.request = None,
        }
    }
}
