//! Decides whether a failing release is rolled back. `trial` defines "worked".
//!
//! | The new release | By default | With `rollback-on-errors: always` |
//! |---|---|---|
//! | crashes, never responds, or fails its own check beside the old instances | The old one stays or returns | The same |
//! | fails its home page, which works with the old instances now | The old one stays | The same |
//! | fails its home page, and so do the old instances | It continues after a minute; see `evidence` | Rollback |
//! | has responded after the old instance had to stop | It stays, and is unstable | Rollback |
//! | changes no service that visitors need, runs no job, and a changed service never becomes ready | Rollback | The same |
//! | has worked, and then anything fails | It stays, and is unstable | Rollback, for three minutes |
//!
//! lithos keeps an old instance until its replacement is ready, so the first two rows usually restart nothing. The
//! restored release is then judged like any running release.

use std::collections::BTreeSet;

use common::daemon::page_request::is_response;
use verwalter_model::application::status::ApplicationJobState;
use verwalter_model::application::status::ApplicationReleaseOutcome::{JobFailed, RolledBack};
use verwalter_model::application::verdict::{FailureCause, ReleaseVerdict, RollbackVeto};

use super::RolloutStep;
use super::judge::Failure;
use super::stability::Stabilization;
use crate::releases::process::{ScheduledProcess, volume_names};

/// A release that has restarted the `changed` services of `previous`.
pub struct ReleaseChange {
    pub version: String,
    pub previous: String,
    pub changed: BTreeSet<String>,
}

impl RolloutStep<'_> {
    /// Returns whether `failure` ends the release if it becomes conclusive, and no veto applies.
    pub(super) fn calls_for_rollback(&self, change: &ReleaseChange, failure: &Failure) -> bool {
        let trial = &self.rollout.trial;
        match failure.verdict.cause {
            _ if !failure.is_regression => false,
            // A release that has worked is not replaced with one that never has.
            _ if trial.always_rolls_back && (!trial.has_worked || self.is_deployed(&change.previous)) => true,
            FailureCause::HomePage { status, .. } => !trial.has_worked && !is_response(status),
            FailureCause::BrokenPage { .. } | FailureCause::FailureRate { .. } => false,
            // A backend that is ready on another node may be serving visitors before its home page is checked.
            _ if failure.affects_visitors => !trial.has_worked && trial.serving_since.is_none(),
            _ => {
                let is_serving = failure
                    .service()
                    .is_some_and(|name| self.is_ready_with(&change.version, name));
                !is_serving && !self.has_verdict(&change.version) && self.changes_only_workers(change)
            }
        }
    }

    fn changes_only_workers(&self, change: &ReleaseChange) -> bool {
        let (version, changed) = (&change.version, &change.changed);
        let has_job = self.jobs.runs().iter().any(|(name, run)| {
            run.is_release_job(name)
                && run.version != change.previous
                && run.state != ApplicationJobState::Skipped
        });
        let may_be_backend = |name: &String| {
            self.may_serve_visitors(version, name, changed) && self.input.cluster_counts(name).failing == 0
        };
        !has_job && self.needed_services(version, changed).is_empty() && !changed.iter().any(may_be_backend)
    }

    /// Returns the failure that ends the release now.
    pub(super) fn fatal_failure<'f>(
        &self,
        change: &ReleaseChange,
        failures: &'f [Failure],
    ) -> Option<&'f Failure> {
        let mut conclusive = failures.iter().filter(|failure| failure.is_conclusive);
        conclusive.find(|failure| self.calls_for_rollback(change, failure))
    }

    /// Returns `false` if the release stays, because a rollback would endanger the data.
    pub(super) fn roll_back(&mut self, change: &ReleaseChange, failure: &Failure) -> bool {
        let mut verdict = failure.verdict.clone();
        let migration = self.running_migration(change, &verdict.cause);
        // A migration ends, so the release is judged again afterwards.
        let is_final = migration.is_none();
        verdict.veto = migration
            .or(self.settings.copy_of.is_some().then_some(RollbackVeto::Copy))
            .or_else(|| self.kept_data_store(change))
            .or_else(|| self.detached_volume(&change.version, &change.previous));
        self.state.watch.take_if(|_| is_final);
        if verdict.veto.is_some() {
            self.keep_unstable_release(&change.version, &change.changed, verdict);
            return false;
        }
        if self.state.running != change.previous {
            self.return_to(change.previous.clone());
        }
        self.fail(&change.version, RolledBack, verdict);
        self.rollout
            .rolled_back_at
            .insert(change.version.clone(), self.now);
        let restarted = self.rollout.changed_services(&change.version, &change.previous);
        self.check_restored_release(&change.version, restarted);
        true
    }

    /// Ends a candidate before its rollout. A job may have broken the running release, which is therefore checked.
    pub(super) fn fail_preparation(&mut self, cause: FailureCause) {
        let candidate = self.state.candidate.clone();
        self.fail(&candidate, JobFailed, ReleaseVerdict::from(cause));
        if self.state.rollout.is_none()
            && self.view().has_checkable_roots()
            && self.settings.copy_of.is_none()
        {
            self.check_restored_release(&candidate, BTreeSet::new());
        }
    }

    /// Judges the running release again, before the status reports the failure of `abandoned`.
    fn check_restored_release(&mut self, abandoned: &str, restarted: BTreeSet<String>) {
        self.complete_rollback();
        let running = self.state.running.clone();
        // The instances that have kept running need no further period of stability.
        let mut progress = Stabilization::new(&running, restarted, Some(Default::default()));
        if !self.is_deployed(&running) {
            progress = progress.with_unproven(&self.rollout.changed_services("", &running));
        }
        let records = &mut self.rollout;
        records.stabilization = Some(progress);
        (records.rolling_back, records.starts_since) = (Some(abandoned.into()), self.now);
        records.roots.forget_verdict();
        records.failing_since.clear();
        self.excuse_failing_requests();
    }

    pub(super) fn complete_rollback(&mut self) {
        let abandoned = self.rollout.rolling_back.take().unwrap_or_default();
        let result = self.rollout.results.get(&abandoned);
        if let Some(result) = result.filter(|result| result.result == RolledBack) {
            let reason = result.reason.as_deref().unwrap_or_default();
            let change = format!("{abandoned} is rolled back to {}: {reason}", self.state.running);
            self.effects.changes.push(change);
        }
    }

    fn running_migration(&self, change: &ReleaseChange, cause: &FailureCause) -> Option<RollbackVeto> {
        let (version, changed) = (&change.version, &change.changed);
        // Without a readiness check, only an unresponsive root shows that a service is still starting.
        let may_migrate = |name: &&String| {
            let service = self.rollout.service(version, name);
            // The readiness check of a data store shows the end of its upgrade, and a rollback keeps its image.
            let is_checked_store = self.view().is_data_store(self.rollout.release(version), name)
                && service.is_some_and(ScheduledProcess::has_readiness_check);
            matches!(cause, FailureCause::HomePage { .. })
                && self.rollout.roots.is_starting()
                && service.is_some_and(ScheduledProcess::may_migrate_volume)
                && self.input.cluster_counts(name).failing == 0
                && !is_checked_store
        };
        let writer = self.starting_writer(version, changed);
        let service = writer.or(changed.iter().find(may_migrate))?.clone();
        Some(RollbackVeto::Migration { service })
    }

    /// A rollback does not downgrade a data store, so it cannot help if the failure comes from one.
    fn kept_data_store(&self, change: &ReleaseChange) -> Option<RollbackVeto> {
        let (version, restored, changed) = (&change.version, &change.previous, &change.changed);
        let mut result = self.rollout.release(restored).clone();
        self.view().keep_data_stores(&mut result, false);
        let is_kept = |name: &String| {
            let Some(service) = self.rollout.service(version, name) else {
                return false;
            };
            let mut others = result.values().filter(|other| other.kept_from.is_some());
            others.any(|other| other.spec.image == service.spec.image && other.spec.kind == service.spec.kind)
        };
        let is_only_change = !changed.is_empty()
            && changed.iter().all(is_kept)
            && self
                .rollout
                .changed_services(version, restored)
                .is_subset(changed);
        let is_failing = |name: &String| {
            let mut hosts = self.input.previous.roles.keys();
            hosts.any(|host| {
                self.input.is_failing_on(host, name) && !self.rollout.has_failed_before(host, name)
            })
        };
        let failing = changed.iter().find(|name| is_kept(name) && is_failing(name));
        let service = failing.or(changed.first().filter(|_| is_only_change))?.clone();
        Some(RollbackVeto::DataStore { service })
    }

    /// Finds a volume of `restored` that no scheduled service uses any more.
    fn detached_volume(&self, version: &str, restored: &str) -> Option<RollbackVeto> {
        let kept = volume_names(self.rollout.release(version).values())?;
        let replaced = self.rollout.services(restored).filter(|(name, service)| {
            let mut entries = self
                .input
                .previous
                .roles
                .values()
                .filter_map(|role| role.entries.get(*name));
            !entries.any(|entry| entry.image == service.spec.image)
        });
        let mut volumes = replaced.flat_map(|(_, service)| service.spec.volume_names());
        let volume = volumes.find(|volume| !kept.contains(*volume))?.into();
        Some(RollbackVeto::DetachedVolume { volume })
    }
}
