//! Decides whether a release has succeeded or failed, and publishes the result.

use std::time::Duration;

use sys::time::UnixTime;
use verwalter_model::application::status::{
    ApplicationJobStatus, ApplicationReleaseOutcome, ApplicationReleaseResult, ApplicationStatus,
    NewestRelease, ReleasePhase, STABILITY_PERIOD,
};

use super::health::MIN_FAILURE_DURATION;
use super::state::{FailedRelease, Phase};
use super::{period_start, ReleaseMachine};

/// A crash loop that starts within this time after the rollout still causes a rollback.
const WATCH_PERIOD: Duration = Duration::from_secs(180);
/// An automatic rollback raises an alert for this long, even if a fix follows at once.
const ROLLBACK_ALERT_PERIOD: Duration = Duration::from_secs(300);

impl ReleaseMachine<'_> {
    pub(super) fn record_result(
        &mut self,
        version: &str,
        result: ApplicationReleaseOutcome,
        reason: Option<String>,
    ) {
        self.records
            .results
            .insert(version.into(), ApplicationReleaseResult { result, reason });
    }

    /// Ends a release without success. Its services return to the running release, except for the data stores.
    pub(super) fn fail(&mut self, version: &str, outcome: ApplicationReleaseOutcome, reason: String) {
        let running = self.state.running.clone();
        if outcome == ApplicationReleaseOutcome::RolledBack {
            self.records.rolled_back_at.insert(version.into(), self.now);
            self.effects
                .changes
                .push(format!("{version} is rolled back to {running}: {reason}"));
        } else {
            self.effects
                .changes
                .push(format!("{version} is not rolled out: {reason}"));
        }
        self.keep_data_stores_in_use();
        if version == self.state.candidate {
            self.state.phase = Phase::Failed {
                reason: reason.clone(),
            };
            let mut early = std::mem::take(&mut self.records.early_services);
            early.retain(|name, _| self.records.service(&running, name).is_none());
            self.records.early_services = early;
        }
        self.record_result(version, outcome, Some(reason.clone()));
        self.state.last_failure = Some(FailedRelease {
            version: version.into(),
            reason,
        });
    }

    pub(super) fn judge_running_release(&mut self) {
        self.watch_for_crash_loops();
        if let Phase::Stabilizing { ready_since } = self.state.phase {
            self.state.phase = self.stabilize(ready_since);
        }
    }

    fn stabilize(&mut self, ready_since: Option<UnixTime>) -> Phase {
        let mut is_settled = true;
        for (host, role) in &self.input.previous.roles {
            if let Some(node) = self.input.node_if_up(host) {
                let readiness = self.readiness(host, |_| true);
                if readiness.is_degraded {
                    return Phase::Stabilizing { ready_since: None };
                }
                is_settled &= node.is_applied && readiness.ready == readiness.total;
                // Between two steps of its rolling update, a node has only ready and stopping instances.
                is_settled &= node.services.values().all(|counts| counts.stopping == 0);
                is_settled &= role.daemons.is_empty() || role.version.as_ref() == Some(&self.state.running);
                is_settled &= !self
                    .records
                    .runs
                    .values()
                    .any(|run| run.node == *host && run.is_stopping());
            }
        }
        let since = period_start(ready_since, self.now);
        if self.has_elapsed(since, STABILITY_PERIOD) && is_settled && self.input.is_replicated {
            return Phase::Deployed;
        }
        Phase::Stabilizing {
            ready_since: Some(since),
        }
    }

    fn watch_for_crash_loops(&mut self) {
        let Some(mut watch) = self
            .state
            .watch
            .take()
            .filter(|watch| self.records.releases.contains_key(&watch.previous))
        else {
            return;
        };
        watch.since = watch.since.min(self.now);
        let is_open = self.now < watch.since + WATCH_PERIOD;
        if !is_open && watch.crashing.is_empty() {
            // The watch is dropped, so that a clock that goes back cannot reopen it.
            return;
        }
        let changed = self.records.changed_services(&watch.previous, &watch.version);
        let has_outage = self.track_outage(&watch.version, &changed).is_some();
        for (host, errors_before) in &watch.errors {
            let started_at = watch.crashing.remove(host);
            let is_crashing = self
                .input
                .node_if_up(host)
                .is_some_and(|node| node.has_crash_loop)
                && self.release_errors(host, &changed) > *errors_before;
            if is_crashing && !has_outage && (is_open || started_at.is_some()) {
                let since = period_start(started_at, self.now);
                if self.has_elapsed(since, MIN_FAILURE_DURATION) {
                    self.state.running = watch.previous;
                    let reason = self.failure_reason(host, &changed);
                    return self.fail(&watch.version, ApplicationReleaseOutcome::RolledBack, reason);
                }
                watch.crashing.insert(host.clone(), since);
            }
        }
        self.state.watch = Some(watch);
    }

    fn expire_rollback_alerts(&mut self) {
        for (version, time) in std::mem::take(&mut self.records.rolled_back_at) {
            let since = time.min(self.now);
            if !self.has_elapsed(since, ROLLBACK_ALERT_PERIOD) {
                self.records.rolled_back_at.insert(version, since);
            }
        }
    }

    /// Returns the status without its problems, to which the toolbox adds those of the placement.
    pub(super) fn status(&mut self) -> ApplicationStatus {
        self.expire_rollback_alerts();
        let (state, records) = (&self.state, &self.records);
        let phase = match state.phase {
            Phase::Empty => None,
            Phase::Preparing { .. } => Some(ReleasePhase::Preparing),
            Phase::RollingOut => Some(ReleasePhase::RollingOut),
            Phase::Stabilizing { .. } => Some(ReleasePhase::Stabilizing),
            Phase::Deployed => Some(ReleasePhase::Deployed),
            Phase::Failed { .. } => Some(ReleasePhase::Failed),
        };
        let kept = records
            .services(state.target())
            .filter_map(|(name, service)| Some((name.clone(), service.kept_from.clone()?)));
        let mut status = ApplicationStatus {
            preparing: (phase == Some(ReleasePhase::Preparing)).then(|| state.candidate.clone()),
            newest: phase.map(|phase| NewestRelease {
                version: state.candidate.clone(),
                phase,
            }),
            kept_services: kept.collect(),
            results: records
                .archived_results
                .iter()
                .cloned()
                .chain(records.results.clone())
                .collect(),
            recent_rollbacks: records.rolled_back_at.keys().cloned().collect(),
            needs_jobs: records.needs_jobs,
            data: self.data_status(),
            data_outcome: records.data_outcome.clone(),
            ..ApplicationStatus::default()
        };
        for (name, run) in records
            .runs
            .iter()
            .filter(|(_, run)| run.is_active() || !run.is_outdated)
        {
            let job = ApplicationJobStatus {
                version: run.version.clone(),
                node: run.node.clone(),
                state: run.state,
                exit_code: run.exit_code,
                since: Some(run.since),
                next_run_at: None,
            };
            status.jobs.insert(name.clone(), job);
        }
        for (name, timer) in &records.timers {
            let first = ApplicationJobStatus {
                version: state.running.clone(),
                ..ApplicationJobStatus::default()
            };
            status.jobs.entry(name.clone()).or_insert(first).next_run_at = Some(timer.next_run_at);
        }
        status
    }
}
