//! Records the results of releases, and watches a release until three minutes after its verdict.

use std::time::Duration;

use verwalter_model::application::status::ApplicationReleaseOutcome::{self, Deployed, RolledBack, Unstable};
use verwalter_model::application::status::ApplicationReleaseResult;

use super::judge::REPAIR_TIMEOUT;
use super::rollback::{RollbackDecision, STAYS_BECAUSE};
use super::state::{CrashWatch, FailedRelease, Phase};
use super::ReleaseMachine;

/// A failure that starts within this time after the verdict still counts against the release.
pub const WATCH_PERIOD: Duration = Duration::from_secs(180);

impl ReleaseMachine<'_> {
    pub(super) fn record_result(
        &mut self,
        version: &str,
        result: ApplicationReleaseOutcome,
        reason: Option<String>,
    ) {
        let had_verdict = self.has_verdict(version);
        let earlier = self.records.results.remove(version);
        if let Some(watch) = self
            .state
            .watch
            .as_mut()
            .filter(|watch| watch.version == version && !had_verdict)
        {
            watch.since = self.now;
        }
        // The advice that follows the failure does not apply after a recovery.
        let unstable_reason = earlier
            .filter(|earlier| earlier.result == Unstable && result == Deployed)
            .and_then(|earlier| Some(earlier.reason?.split(STAYS_BECAUSE).next()?.into()));
        let result = ApplicationReleaseResult {
            result,
            reason,
            unstable_reason,
        };
        self.records.results.insert(version.into(), result);
    }

    /// Returns whether `version` has reached all nodes, and has its result. A result is provisional if only a running
    /// migration has prevented a rollback.
    pub(super) fn has_verdict(&self, version: &str) -> bool {
        let is_provisional = self.state.watch.is_some()
            && self.records.withheld_rollback.as_deref() == Some(version)
            && self.outcome(version) == Some(Unstable);
        version == self.state.running && self.outcome(version).is_some() && !is_provisional
    }

    /// Returns whether a release that has reached a node has yet to get its verdict.
    pub(super) fn has_open_verdict(&self) -> bool {
        self.state.rollout.is_some()
            || !self.has_verdict(&self.state.running)
            || self.rolling_back().is_some()
    }

    /// Returns whether a newer release has begun. Its jobs can lock or change the data, so `version` is not judged.
    pub(super) fn has_successor(&self, version: &str) -> bool {
        self.state.candidate != version
            && matches!(self.state.phase, Phase::Preparing { .. } | Phase::RollingOut)
    }

    pub(super) fn outcome(&self, version: &str) -> Option<ApplicationReleaseOutcome> {
        self.records.results.get(version).map(|result| result.result)
    }

    /// Returns whether `version` has a result that ends its rollout.
    pub(super) fn is_abandoned(&self, version: &str) -> bool {
        self.outcome(version).is_some_and(|outcome| outcome != Unstable)
    }

    /// Ends a release without success. Its services return to the running release, except for the data stores.
    pub(super) fn fail(&mut self, version: &str, outcome: ApplicationReleaseOutcome, reason: String) {
        let running = self.state.running.clone();
        if outcome == RolledBack {
            self.effects.changes.push(format!(
                "{version} has failed, and {running} is being restored: {reason}"
            ));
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
            // A renamed service gives its volume back.
            early.retain(|name, _| {
                let new = self.records.service(version, name);
                self.records.services(&running).all(|(other, old)| {
                    other != name && !new.is_some_and(|new| new.spec.writes_same_volume(&old.spec))
                })
            });
            self.records.early_services = early;
        }
        self.record_result(version, outcome, Some(reason.clone()));
        self.state.last_failure = Some(FailedRelease {
            version: version.into(),
            reason,
        });
    }

    /// Makes `version` the running release again.
    pub(super) fn return_to(&mut self, version: String) {
        let records = &mut self.records;
        let changed = records.changed_services(&version, &self.state.running);
        for failures in records.running_failures.values_mut() {
            failures.services.retain(|name| !changed.contains(name));
        }
        for (host, before) in &records.failures_before {
            let failures = records.running_failures.entry(host.clone()).or_default();
            failures.services.extend(&before.services & &changed);
        }
        (self.state.running, records.stabilization) = (version, None);
    }

    pub(super) fn judge_running_release(&mut self) {
        // The instances of a successor do not count against the running release.
        if self.state.rollout.is_some() {
            return;
        }
        self.verify_rollback();
        let mut watch = self.open_watch();
        if self.rolling_back().is_some() || watch.is_none() && self.records.stabilization.is_none() {
            return self.state.watch = watch;
        }
        let judgement = self.judge_running(watch.as_mut());
        self.state.watch.clone_from(&watch);
        if let Some(watch) = watch {
            let changed = self.records.changed_services(&watch.previous, &watch.version);
            let decision = self.decide_rollback(&judgement, &watch.version, &watch.previous, &changed);
            match decision {
                RollbackDecision::Continue => {}
                RollbackDecision::Withheld => return,
                RollbackDecision::RolledBack => return self.state.watch = None,
            }
        }
        self.stabilize(&judgement);
    }

    /// Takes the watch of the running release, unless it has ended. A failure that has begun in time extends it.
    fn open_watch(&mut self) -> Option<CrashWatch> {
        let watch = self.state.watch.take();
        let mut watch = watch.filter(|watch| self.records.releases.contains_key(&watch.previous))?;
        watch.since = watch.since.min(self.now);
        let period = match watch.crashing.is_empty() {
            true => WATCH_PERIOD,
            false => WATCH_PERIOD + REPAIR_TIMEOUT,
        };
        let is_open = !self.has_verdict(&watch.version)
            || !self.has_successor(&watch.version) && !self.has_elapsed(watch.since, period);
        is_open.then_some(watch)
    }
}
