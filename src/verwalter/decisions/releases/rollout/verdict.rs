//! Records the results of releases, and watches a release until three minutes after its verdict.

use std::collections::BTreeSet;
use std::mem::discriminant;
use std::time::Duration;

use common::daemon::page_request::is_response;
use verwalter_model::application::status::ApplicationReleaseOutcome::{self, Deployed, RolledBack, Unstable};
use verwalter_model::application::status::ApplicationReleaseResult;
use verwalter_model::application::verdict::{FailureCause, ReleaseVerdict, RollbackVeto, describe_restore};

use super::judge::REPAIR_TIMEOUT;
use super::rollback::ReleaseChange;
use super::stability::Stabilization;
use super::{FailedRelease, Phase, RolloutRecords, RolloutStep};

/// A failure that starts within this time after the verdict still counts against the release.
const WATCH_PERIOD: Duration = Duration::from_secs(180);
/// A rollback names the backup once an instance has been starting for this long.
const SLOW_ROLLBACK_SECS: u32 = 15;

impl RolloutRecords {
    pub fn outcome(&self, version: &str) -> Option<ApplicationReleaseOutcome> {
        self.results.get(version).map(|result| result.result)
    }
}

impl RolloutStep<'_> {
    /// Returns the reason for display, which is empty without a `verdict`.
    pub(super) fn record_result(
        &mut self,
        version: &str,
        result: ApplicationReleaseOutcome,
        verdict: Option<ReleaseVerdict>,
    ) -> String {
        let (application, had_verdict) = (&self.input.name, self.has_verdict(version));
        if let Some(watch) = self
            .state
            .watch
            .as_mut()
            .filter(|watch| watch.version == version && !had_verdict)
        {
            watch.since = self.now;
        }
        let earlier = self.rollout.results.remove(version);
        // The advice that follows the failure does not apply after a recovery.
        let unstable_reason = earlier
            .filter(|earlier| earlier.result == Unstable && result == Deployed)
            .and_then(|earlier| {
                earlier
                    .verdict
                    .map(|verdict| verdict.describe_cause(application))
                    .or(earlier.reason)
            });
        let reason = verdict
            .as_ref()
            .map(|verdict| verdict.sentences(application, result).join(". "));
        let result = ApplicationReleaseResult {
            result,
            reason: reason.clone(),
            verdict,
            unstable_reason,
        };
        self.rollout.results.insert(version.into(), result);
        reason.unwrap_or_default()
    }

    /// Stops recommending the backups from before a restore, because a second restore would discard the new writes.
    pub(super) fn withdraw_restore_advice(&mut self) {
        self.withdraw_advice(|_, verdict| verdict.backup.take().is_some());
    }

    /// Stops recommending the rollback of the running release once a person has begun it.
    pub(super) fn withdraw_rollback_advice(&mut self) {
        if self.rollback_target().is_none() {
            return;
        }
        let running = self.state.running.clone();
        self.withdraw_advice(|version, verdict| {
            let is_advice =
                |veto: &mut RollbackVeto| version == running && *veto == RollbackVeto::ChangedData;
            verdict.veto.take_if(is_advice).is_some()
        });
    }

    /// `amend` returns whether it has changed the verdict of a release.
    fn withdraw_advice(&mut self, amend: impl Fn(&str, &mut ReleaseVerdict) -> bool) {
        let archived = self
            .rollout
            .archived_results
            .iter_mut()
            .map(|(version, result)| (&*version, result));
        for (version, result) in archived.chain(&mut self.rollout.results) {
            let Some(verdict) = &mut result.verdict else {
                continue;
            };
            if !amend(version, verdict) {
                continue;
            }
            let text = verdict.sentences(&self.input.name, result.result).join(". ");
            if let Phase::Failed { reason } = &mut self.state.phase
                && *version == self.state.candidate
            {
                reason.clone_from(&text);
            }
            if let Some(failure) = &mut self.state.last_failure
                && *version == failure.version
            {
                failure.reason.clone_from(&text);
            }
            result.reason = Some(text);
        }
    }

    pub(super) fn verdict(&self, version: &str) -> Option<&ReleaseVerdict> {
        self.rollout.results.get(version)?.verdict.as_ref()
    }

    /// Returns whether `version` has reached all nodes, and has its result. A result is provisional if only a running
    /// migration has prevented a rollback.
    pub(super) fn has_verdict(&self, version: &str) -> bool {
        let veto = self.verdict(version).and_then(|verdict| verdict.veto.as_ref());
        let is_provisional =
            !self.rollout.trial.has_worked && matches!(veto, Some(RollbackVeto::Migration { .. }));
        version == self.state.running && self.rollout.outcome(version).is_some() && !is_provisional
    }

    /// Returns whether a newer release has begun. Its jobs can lock or change the data, so `version` is not judged.
    pub(super) fn has_successor(&self, version: &str) -> bool {
        self.state.candidate != version
            && matches!(self.state.phase, Phase::Preparing { .. } | Phase::RollingOut)
    }

    /// Returns whether `version` has been cancelled, superseded or rolled back.
    pub(super) fn is_abandoned(&self, version: &str) -> bool {
        self.rollout
            .outcome(version)
            .is_some_and(|outcome| !matches!(outcome, Deployed | Unstable))
    }

    /// Ends a release without success. Its services return to the running release, except for the data stores.
    pub(super) fn fail(
        &mut self,
        version: &str,
        outcome: ApplicationReleaseOutcome,
        mut verdict: ReleaseVerdict,
    ) {
        let running = self.state.running.clone();
        verdict.backup = self.data.backup_before(version);
        let reason = self.record_result(version, outcome, Some(verdict));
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
            self.rollout.claimed_checkouts.clear();
            let mut early = std::mem::take(&mut self.rollout.early_services);
            // A renamed service gives its volume back.
            early.retain(|name, _| {
                let new = self.rollout.service(version, name);
                self.rollout.services(&running).all(|(other, old)| {
                    other != name && !new.is_some_and(|new| new.spec.writes_same_volume(&old.spec))
                })
            });
            self.rollout.early_services = early;
        }
        self.state.last_failure = Some(FailedRelease {
            version: version.into(),
            reason,
        });
    }

    /// Makes `version` the running release again.
    pub(super) fn return_to(&mut self, version: String) {
        let records = &mut self.rollout;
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

    /// Marks `version` as unstable. It keeps running, and counts as deployed if its `changed` services recover.
    pub(super) fn keep_unstable_release(
        &mut self,
        version: &str,
        changed: &BTreeSet<String>,
        mut verdict: ReleaseVerdict,
    ) {
        if version == self.state.running {
            self.complete_rollback();
            let stabilization = &mut self.rollout.stabilization;
            stabilization.get_or_insert_with(|| Stabilization::new(version, changed.clone(), None));
        }
        let is_newest = version == self.state.candidate;
        let mut others = self.rollout.results.keys().filter(|other| *other != version);
        // A second rollback would not undo the first one, but go further back.
        let can_roll_back = is_newest
            && self.settings.copy_of.is_none()
            && self.rollback_target().is_none()
            && others.any(|other| self.is_deployed(other));
        let has_failed_before = self.rollout.roots.had_failure()
            && matches!(verdict.cause, FailureCause::HomePage { status, worked_before: false } if is_response(status));
        let earlier = self.verdict(version);
        let identify = |cause: &FailureCause| {
            (
                discriminant(cause),
                cause.instance().map(|instance| instance.service.clone()),
            )
        };
        let has_same_cause =
            earlier.is_some_and(|earlier| identify(&earlier.cause) == identify(&verdict.cause));
        let earlier_veto = earlier
            .filter(|_| is_newest || has_same_cause)
            .and_then(|earlier| earlier.veto.clone());
        verdict.veto = (verdict.veto)
            .or((can_roll_back && has_failed_before).then_some(RollbackVeto::EarlierFailure))
            .or(earlier_veto.filter(|veto| {
                !matches!(
                    veto,
                    RollbackVeto::Migration { .. } | RollbackVeto::EarlierFailure
                )
            }))
            .or(can_roll_back.then_some(RollbackVeto::ChangedData));
        // New counts must not change the alert.
        let is_known = has_same_cause && earlier.is_some_and(|earlier| earlier.veto == verdict.veto);
        if is_known || self.is_abandoned(version) {
            return;
        }
        // A release that has failed since is the more recent change of the data.
        let latest = if self.has_successor(version) {
            version
        } else {
            &self.state.candidate
        };
        verdict.backup = self.data.backup_before(latest);
        let reason = self.record_result(version, Unstable, Some(verdict));
        self.effects
            .changes
            .push(format!("{version} is not stable: {reason}"));
        if is_newest && version == self.state.running {
            self.state.phase = Phase::Failed { reason };
        }
    }

    pub(super) fn report_unstable_releases(&mut self) {
        for version in BTreeSet::from([&*self.state.candidate, self.state.target(), &self.state.running]) {
            let result = self.rollout.results.get(version);
            if let Some(result) = result.filter(|result| result.result == Unstable) {
                let reason = match &result.verdict {
                    // The advice does not apply while the release is being replaced.
                    Some(verdict) if self.has_successor(version) => verdict.describe_cause(&self.input.name),
                    _ => result.reason.clone().unwrap_or_default(),
                };
                let newest = &self.state.candidate;
                let rollback = match self.rollback_target().and(self.rollout.outcome(newest)) {
                    Some(RolledBack) => format!(", and the rollback {newest} has failed"),
                    _ => String::new(),
                };
                self.effects
                    .warn(None, format!("{version} is unstable{rollback}: {reason}"));
            }
        }
    }

    /// The older code of a manual rollback may refuse the data that a later release has migrated.
    pub(super) fn report_slow_rollback(&mut self) {
        let Some(restored) = self
            .rollback_target()
            .filter(|_| self.state.phase == Phase::RollingOut)
        else {
            return;
        };
        let is_slow = self.rollout.services(&self.state.candidate).any(|(name, _)| {
            let counts = self.input.cluster_counts(name);
            counts.failing > 0 || counts.starting_secs >= SLOW_ROLLBACK_SECS
        });
        // The rollback's own backup has the migrated data.
        let newer = self
            .input
            .versions
            .iter()
            .skip_while(|version| *version != restored)
            .skip(1);
        let backup = newer
            .filter(|version| **version != self.state.candidate)
            .find_map(|version| self.data.backup_before(version));
        if is_slow && let Some(backup) = backup {
            let restore = describe_restore(&self.input.name, &backup);
            let text = format!(
                "a rollback does not undo migrations. If the older code does not start on the data, {restore}"
            );
            self.effects.warn(None, text);
        }
    }

    pub(super) fn judge_running_release(&mut self) {
        // The instances of a successor do not count against the running release.
        if self.state.rollout.is_some() || self.state.running.is_empty() {
            return;
        }
        let change = self.advance_watch();
        let changed = change
            .as_ref()
            .map(|change| change.changed.clone())
            .unwrap_or_default();
        let failures = self.judge_running(&changed);
        if let Some(change) = change {
            self.observe_trial(&change.version, &changed, &BTreeSet::new());
            if let Some(failure) = self.fatal_failure(&change, &failures) {
                self.roll_back(&change, failure);
                return;
            }
        }
        self.stabilize(&changed, &failures);
    }

    /// Ends the watch of the running release when its time is up. A failure that has begun in time extends it.
    fn advance_watch(&mut self) -> Option<ReleaseChange> {
        let watch = self.state.watch.take();
        let mut watch = watch.filter(|watch| self.rollout.releases.contains_key(&watch.previous))?;
        watch.since = watch.since.min(self.now);
        let period = match self.rollout.failing_since.is_empty() {
            true => WATCH_PERIOD,
            false => WATCH_PERIOD + REPAIR_TIMEOUT,
        };
        if self.has_verdict(&watch.version)
            && (self.has_successor(&watch.version) || self.clock.has_elapsed(watch.since, period))
        {
            return None;
        }
        let watch = self.state.watch.insert(watch);
        Some(ReleaseChange {
            version: watch.version.clone(),
            previous: watch.previous.clone(),
            changed: self.rollout.changed_services(&watch.previous, &watch.version),
        })
    }
}
