//! Records the results of releases, and rolls back a release that fails soon after its rollout.
//!
//! After the rollout, the failure must be a crash loop, or a failing service without a ready instance. A crash of an
//! unchanged service neither causes nor prevents a rollback. Failures do not count while an unchanged dependency or
//! data store is down, or shortly afterwards.

use std::time::Duration;

use verwalter_model::application::status::{ApplicationReleaseOutcome, ApplicationReleaseResult};

use super::judge::REPAIR_TIMEOUT;
use super::state::{CrashWatch, FailedRelease, Phase};
use super::ReleaseMachine;

/// A failure that starts within this time after the rollout still causes a rollback.
pub const WATCH_PERIOD: Duration = Duration::from_secs(180);

impl ReleaseMachine<'_> {
    pub(super) fn record_result(
        &mut self,
        version: &str,
        result: ApplicationReleaseOutcome,
        reason: Option<String>,
    ) {
        self.records.results.insert(
            version.into(),
            ApplicationReleaseResult {
                result,
                reason,
                unstable_reason: None,
            },
        );
    }

    pub(super) fn outcome(&self, version: &str) -> Option<ApplicationReleaseOutcome> {
        self.records.results.get(version).map(|result| result.result)
    }

    /// Returns whether `version` has a result that ends its rollout.
    pub(super) fn is_abandoned(&self, version: &str) -> bool {
        self.outcome(version)
            .is_some_and(|outcome| outcome != ApplicationReleaseOutcome::Unstable)
    }

    /// Ends a release without success. Its services return to the running release, except for the data stores.
    pub(super) fn fail(&mut self, version: &str, outcome: ApplicationReleaseOutcome, reason: String) {
        let running = self.state.running.clone();
        if outcome == ApplicationReleaseOutcome::RolledBack {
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
        if let Some(mut watch) = watch {
            // Neither an outage nor a slow start may use up the period of a release that has never worked.
            let is_waiting = self.records.outage.is_some()
                || self.records.roots.is_failing()
                || self.awaits_slow_start(&watch.version);
            if self.records.stabilization.is_some()
                && is_waiting
                && self.has_elapsed(watch.since, REPAIR_TIMEOUT)
            {
                watch.since = self.now;
            }
            let changed = self.records.changed_services(&watch.previous, &watch.version);
            let failure = judgement.regressions().next();
            if failure
                .is_some_and(|failure| self.roll_back(&watch.version, &watch.previous, &changed, failure))
            {
                return;
            }
            self.state.watch = Some(watch);
        }
        self.stabilize(&judgement);
    }

    /// Takes the watch of the running release, unless it has ended. A failure that has begun in time keeps it open.
    fn open_watch(&mut self) -> Option<CrashWatch> {
        let watch = self.state.watch.take();
        let mut watch = watch.filter(|watch| self.records.releases.contains_key(&watch.previous))?;
        watch.since = watch.since.min(self.now);
        (!self.has_elapsed(watch.since, WATCH_PERIOD) || !watch.crashing.is_empty()).then_some(watch)
    }
}
