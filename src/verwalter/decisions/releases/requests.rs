//! The effect of each request in each phase.
//!
//! A workstation sends every request as a signed release. A rollback, a restart and a cancellation are copies of
//! an earlier release with a marker, so they are authorized, ordered and replicated like a deployment.

use verwalter_model::application::status::{ApplicationJobState, ApplicationReleaseOutcome};

use super::input::UploadedRelease;
use super::state::Phase;
use super::ReleaseMachine;

const MAX_ARCHIVED_RESULTS: usize = 100;

#[derive(Debug, Clone, Copy, PartialEq)]
enum Request {
    Deploy,
    /// Also stops or starts services, or stops a scheduled run.
    Restart,
    Rollback,
    Cancel,
}

impl UploadedRelease {
    fn request(&self) -> Request {
        match (&self.rollback_of, &self.restart_of) {
            (Some(_), _) => Request::Rollback,
            (None, Some(_)) if self.cancel => Request::Cancel,
            (None, Some(_)) => Request::Restart,
            (None, None) => Request::Deploy,
        }
    }
}

impl ReleaseMachine<'_> {
    pub(super) fn handle_requests(&mut self) {
        let input = self.input;
        self.confirm_data_node();
        if let Some((version, release)) = input
            .versions
            .last()
            .and_then(|newest| input.uploaded.get_key_value(newest))
        {
            let awaits_refill = self.is_copy() && release.inherited_from.is_some();
            // A release is accepted only once, so a leader that lacks the newest one does not return to an older one.
            if *version != self.state.candidate
                && !awaits_refill
                && !self.records.releases.contains_key(version)
                && !self.records.results.contains_key(version)
            {
                if !self.has_open_verdict() && !matches!(self.state.phase, Phase::Preparing { .. }) {
                    self.records.data_change = None;
                }
                self.end_candidate(release.request());
                self.accept(version, release);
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
            self.retry();
        }
    }

    /// Decides the result of the candidate that a request replaces.
    fn end_candidate(&mut self, request: Request) {
        let candidate = self.state.candidate.clone();
        match (request, &self.state.phase) {
            (_, Phase::Empty | Phase::Stabilizing | Phase::Deployed | Phase::Failed { .. }) => {}
            // A running job finishes, and the jobs of the new release wait for it.
            (Request::Deploy | Request::Restart, Phase::Preparing { .. }) => {
                self.record_result(&candidate, ApplicationReleaseOutcome::Superseded, None)
            }
            // The rollout continues until the new release is prepared.
            (Request::Deploy | Request::Restart, Phase::RollingOut) => {}
            (Request::Rollback | Request::Cancel, Phase::Preparing { .. } | Phase::RollingOut) => {
                self.record_cancellation(&candidate)
            }
        }
        if matches!(request, Request::Rollback | Request::Cancel) {
            self.cancel_runs(|name, run| run.is_release_job(name));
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

    fn accept(&mut self, version: &str, release: &UploadedRelease) {
        let request = release.request();
        let current = match request {
            Request::Cancel => &self.state.running,
            Request::Deploy | Request::Restart | Request::Rollback => self.state.target(),
        };
        let mut processes = release.processes.clone();
        if request != Request::Deploy && !release.downgrade_data_stores {
            self.keep_data_stores(&mut processes, request != Request::Rollback);
            self.records.restored_release = Some(version.into());
        }
        for (name, process) in &mut processes {
            process.may_renumber = release.rules.as_ref().is_some_and(|rules| rules != "0.11");
            // The token in a copy of an earlier release is outdated, and would restart an unchanged service.
            let token = release.processes[name]
                .spec
                .restart
                .clone()
                .filter(|_| request != Request::Rollback);
            process.spec.restart =
                token.or_else(|| self.records.release(current).get(name)?.spec.restart.clone());
            if release.restart_of.is_some() && release.stopped_services.contains(name) {
                (process.spec.instances, process.is_stopped) = (0, true);
            }
        }
        self.cancel_runs(|name, _| release.cancel_job.as_deref() == Some(name));
        self.records.had_errors = self.has_errors();

        let records = &mut self.records;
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
        records.skips_jobs = request != Request::Deploy || release.skip_jobs;
        // A restart runs the same code, and a stopped service is meant to fail its requests. A cancellation changes
        // services only if it repeats a release whose verdict is open.
        records.roots.is_enabled =
            release.stopped_services.is_empty() && release.rollback_on_errors != Some(false);
        records.judges_requests = request != Request::Restart && records.roots.is_enabled;
        records.backups.skips_snapshot = release.skip_backup;
        self.state.candidate = version.into();
        self.start_preparing();
        if request == Request::Cancel && self.state.running.is_empty() {
            // This is a copy of the first release, which must not start without its jobs, even after a retry.
            self.records.skips_jobs = false;
            self.fail(
                version,
                ApplicationReleaseOutcome::Cancelled,
                "the first release was cancelled".into(),
            );
        }
    }

    fn start_preparing(&mut self) {
        self.records.backups.request = None;
        self.records.roots.has_baseline = false;
        self.records.starts_since = self.now;
        self.state.phase = Phase::Preparing {
            since: self.now,
            unhealthy_since: None,
        };
    }

    fn retry(&mut self) {
        match self.state.phase {
            Phase::Failed { .. } => {}
            Phase::Empty
            | Phase::Preparing { .. }
            | Phase::RollingOut
            | Phase::Stabilizing
            | Phase::Deployed => return,
        }
        self.end_rollback_check();
        self.records.results.remove(&self.state.candidate);
        if self.state.candidate == self.state.running {
            // The earlier attempt must not give the new one its result.
            (self.records.stabilization, self.state.watch) = (None, None);
        }
        for (name, run) in &mut self.records.runs {
            run.is_outdated |= run.is_release_job(name)
                && matches!(
                    run.state,
                    ApplicationJobState::Failed | ApplicationJobState::Interrupted
                );
        }
        self.state.last_failure = None;
        self.start_preparing();
    }

    /// Gives the skipped releases a result, and archives the results of the releases whose images are gone. Only
    /// the name of an archived release can be deployed again.
    fn archive_results(&mut self) {
        let (versions, records) = (&self.input.versions, &mut self.records);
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
            if !is_open && !self.records.results.contains_key(version) {
                self.record_result(version, ApplicationReleaseOutcome::Superseded, None);
            }
        }
    }
}
