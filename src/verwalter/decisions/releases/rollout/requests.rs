//! The effect of each request in each phase.
//!
//! A workstation sends every request as a signed release. A rollback, a restart and a cancellation are copies of
//! an earlier release, so they are authorized, ordered and replicated like a deployment.

use verwalter_model::application::status::ApplicationReleaseOutcome;
use verwalter_model::application::verdict::FailureCause;
use verwalter_model::distribution::release::ReleaseKind;

use super::{Phase, RolloutStep};
use crate::releases::data::DataChange;
use crate::releases::input::UploadedRelease;
use crate::releases::jobs::{JobChange, RunSelection};
use crate::releases::{ApplicationView, Changes};

const MAX_ARCHIVED_RESULTS: usize = 100;

impl ApplicationView<'_, '_> {
    /// Returns whether the candidate is a rollback, a restart or a cancellation.
    pub fn is_candidate_a_copy(&self) -> bool {
        self.rollout.restored_release.as_ref() == Some(&self.state.candidate)
    }
}

impl RolloutStep<'_> {
    /// Returns the release to which the candidate returns, if it is a manual rollback.
    pub(super) fn rollback_target(&self) -> Option<&str> {
        let candidate = self.input.uploaded.get(&self.state.candidate)?;
        candidate.request.kind.restored_version()
    }

    pub fn handle_requests(&mut self) -> Changes {
        let (input, mut changes) = (self.input, Changes::default());
        if let Some((version, release)) = input
            .versions
            .last()
            .and_then(|newest| input.uploaded.get_key_value(newest))
        {
            let awaits_refill =
                self.settings.copy_of.is_some() && matches!(release.request.kind, ReleaseKind::Inherited(_));
            // A release is accepted only once, so a leader that lacks the newest one does not return to an older one.
            if *version != self.state.candidate
                && !awaits_refill
                && !release.request.awaits_data
                && !self.rollout.releases.contains_key(version)
                && !self.rollout.results.contains_key(version)
            {
                self.record_replaced_secrets(release, release.request.kind == ReleaseKind::Deployment);
                self.end_candidate(&release.request.kind, &mut changes);
                self.accept(version, release, &mut changes);
            }
            if *version == self.state.candidate {
                self.archive_results();
            }
        }
        if input
            .actions
            .iter()
            .any(|action| action.version.as_ref() == Some(&self.state.candidate))
        {
            self.retry(&mut changes);
        }
        changes
    }

    /// Decides the result of the candidate that a request replaces.
    fn end_candidate(&mut self, kind: &ReleaseKind, changes: &mut Changes) {
        let candidate = self.state.candidate.clone();
        let cancels = matches!(kind, ReleaseKind::Rollback(_) | ReleaseKind::Cancellation(_));
        match self.state.phase {
            Phase::Empty | Phase::Stabilizing | Phase::Deployed | Phase::Failed { .. } => {}
            Phase::Preparing { .. } | Phase::RollingOut if cancels => self.record_cancellation(&candidate),
            // A running job finishes, and the jobs of the new release wait for it.
            Phase::Preparing { .. } => {
                self.record_result(&candidate, ApplicationReleaseOutcome::Superseded, None);
            }
            // The rollout continues until the new release is prepared.
            Phase::RollingOut => {}
        }
        if cancels {
            changes.jobs.push(JobChange::Cancel(RunSelection::ReleaseJobs));
            if let Some(version) = self
                .state
                .rollout
                .as_ref()
                .map(|rollout| rollout.to.clone())
                .filter(|version| *version != candidate)
            {
                self.record_cancellation(&version);
            }
        }
    }

    fn record_cancellation(&mut self, version: &str) {
        self.record_result(version, ApplicationReleaseOutcome::Cancelled, None);
        self.effects.changes.push(format!("{version} was cancelled"));
    }

    fn accept(&mut self, version: &str, release: &UploadedRelease, changes: &mut Changes) {
        let request = &release.request;
        let is_rollback = matches!(request.kind, ReleaseKind::Rollback(_));
        let is_cancellation = matches!(request.kind, ReleaseKind::Cancellation(_));
        let current = if is_cancellation {
            self.state.running.clone()
        } else {
            self.state.target().to_owned()
        };
        let mut processes = release.scheduled_processes(&self.input.previous);
        if request.kind.repeated_version().is_some() && !request.downgrades_data_stores {
            self.view().keep_data_stores(&mut processes, !is_rollback);
            self.rollout.restored_release = Some(version.into());
        }
        for (name, process) in &mut processes {
            // The token in a copy of an earlier release is outdated, and would restart an unchanged service.
            let token = release.processes[name]
                .spec
                .restart
                .clone()
                .filter(|_| !is_rollback);
            process.spec.restart =
                token.or_else(|| self.rollout.release(&current).get(name)?.spec.restart.clone());
            if process.spec.recreation.is_none() || request.kind.repeated_version().is_some() {
                let running = self.rollout.release(&current).get(name);
                process.spec.recreation = running.and_then(|running| running.spec.recreation.clone());
            }
            if request.stopped_services.contains(name) {
                (process.spec.instances, process.is_stopped) = (0, true);
            }
        }
        if let ReleaseKind::JobCancellation { job, .. } = &request.kind {
            changes
                .jobs
                .push(JobChange::Cancel(RunSelection::Named(job.clone())));
        }
        self.rollout.had_errors = self.input.has_failing_pages();

        // A copy may return to its parent's release, which does not know the copy's domain.
        let may_reject_domain = is_rollback && self.settings.copy_of.is_some();

        let records = &mut self.rollout;
        records.early_services.retain(|name, _| {
            processes
                .get(name)
                .is_some_and(|process| process.is_active_service())
        });
        records.releases.insert(version.into(), processes);
        records
            .variable_sets
            .get_or_insert_default()
            .extend(release.variable_sets.clone());
        records
            .archived_results
            .retain(|(archived, _)| archived != version);
        records.skips_jobs = !request.runs_jobs();
        // A restart runs the same code, and a stopped service is meant to fail its requests. A cancellation changes
        // services only if it repeats a release whose verdict is open.
        records.roots.is_enabled = request.stopped_services.is_empty()
            && release.rollback_on_errors != Some(false)
            && !may_reject_domain;
        let is_restart = request.kind.amended_version().is_some() && !is_cancellation;
        records.judges_requests = !is_restart && records.roots.is_enabled;
        // A person who returns to an earlier release has already decided.
        records.always_rolls_back =
            release.rollback_on_errors == Some(true) && request.kind.repeated_version().is_none();
        changes.data.push(DataChange::SkipSnapshot(request.skips_backup));
        // A rollback or its cancellation does not undo the migration of an unstable release.
        if request.kind.repeated_version().is_some()
            && self.rollout.outcome(&current) == Some(ApplicationReleaseOutcome::Unstable)
        {
            changes.data.push(DataChange::InheritBackup(current.clone()));
        }
        self.restart_dependents(&current, version);
        self.state.candidate = version.into();
        self.start_preparing(changes);
        if is_cancellation && self.state.running.is_empty() {
            // This is a copy of the first release, which must not start without its jobs, even after a retry.
            self.rollout.skips_jobs = false;
            let problem = "the first release was cancelled".into();
            self.fail(
                version,
                ApplicationReleaseOutcome::Cancelled,
                FailureCause::Preparation { problem }.into(),
            );
        }
    }

    fn start_preparing(&mut self, changes: &mut Changes) {
        changes.data.push(DataChange::ForgetSnapshot);
        self.rollout.roots.has_baseline = false;
        self.rollout.starts_since = self.now;
        self.state.phase = Phase::Preparing {
            since: self.now,
            unhealthy_since: None,
        };
    }

    fn retry(&mut self, changes: &mut Changes) {
        if !matches!(self.state.phase, Phase::Failed { .. }) {
            return;
        }
        self.complete_rollback();
        self.rollout.results.remove(&self.state.candidate);
        if self.state.candidate == self.state.running {
            // The earlier attempt must not give the new one its result.
            (self.rollout.stabilization, self.state.watch) = (None, None);
        }
        changes.jobs.push(JobChange::RetryFailed);
        self.state.last_failure = None;
        self.start_preparing(changes);
    }

    /// Gives the skipped releases a result, and archives the results of the releases whose images are gone. Only
    /// the name of an archived release can be deployed again.
    fn archive_results(&mut self) {
        let (versions, records) = (&self.input.versions, &mut self.rollout);
        let all = std::mem::take(&mut records.archived_results)
            .into_iter()
            .chain(std::mem::take(&mut records.results));
        for (version, result) in all {
            if versions.contains(&version) || records.releases.contains_key(&version) {
                records.results.insert(version, result);
            } else {
                records.archived_results.push((version, result));
            }
        }
        let excess = records
            .archived_results
            .len()
            .saturating_sub(MAX_ARCHIVED_RESULTS);
        records.archived_results.drain(..excess);
        for version in versions {
            let is_open =
                [&*self.state.candidate, self.state.target(), &self.state.running].contains(&&**version);
            if !is_open && !self.rollout.results.contains_key(version) {
                self.record_result(version, ApplicationReleaseOutcome::Superseded, None);
            }
        }
    }
}
