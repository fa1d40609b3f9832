//! Checks the previous release after a rollback or a failed job, before the failure is reported.
//!
//! The abandoned release may have migrated the data, so the restored one has to prove itself. If it does worse, the
//! abandoned release returns. Nothing watches that release again, so it returns at most once.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;
use verwalter_model::application::status::ApplicationReleaseOutcome::JobFailed;
use verwalter_model::application::status::STABILITY_PERIOD;

use super::judge::{Cause, Failure, REPAIR_TIMEOUT};
use super::rollback::STAYS_BECAUSE;
use super::stability::ClusterReadiness;
use super::state::Phase;
use super::verdict::WATCH_PERIOD;
use super::{period_start, ReleaseMachine};

/// A release that fails this share of the requests serves nobody, so the restored one cannot do worse.
const OUTAGE_PERCENT: u64 = 90;
/// Ends the wait for a node that never finishes applying the restored release.
const MAX_ROLLBACK_DURATION: Duration = Duration::from_secs(1800);

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AutomaticRollback {
    pub abandoned: String,
    pub restored: String,
    /// The services that the rollback restarts, unless they were already failing before the release.
    pub changed: BTreeSet<String>,
    /// The services that have failed with the abandoned release.
    pub failed: BTreeSet<String>,
    /// Whether the abandoned release could serve visitors.
    pub was_serving: bool,
    /// Whether it has responded with errors, so that some of its pages may have worked.
    was_responding: bool,
    /// The share of the requests that failed with the abandoned release.
    pub failure_percent: u64,
    /// The start of the rollback, or its end once it is complete.
    since: UnixTime,
    pub failing_since: Option<UnixTime>,
    pub is_complete: bool,
}

impl AutomaticRollback {
    /// Returns whether the abandoned release has served visitors better than the restored one does with `failure`.
    fn is_undone_by(&self, failure: &Failure) -> bool {
        let may_be_starting = matches!(failure.cause, Cause::SlowStart | Cause::UnresponsiveRoot);
        // What looks like a worker may be a backend that declares neither its port nor its clients.
        !may_be_starting && (self.was_serving || self.was_responding && failure.affects_visitors)
    }
}

impl ReleaseMachine<'_> {
    /// Returns the rollback whose restored release has yet to prove itself.
    pub(super) fn rolling_back(&self) -> Option<&AutomaticRollback> {
        self.records
            .rollback
            .as_ref()
            .filter(|rollback| !rollback.is_complete)
    }

    /// Summarizes the evidence about the release that `failure` has ended.
    pub(super) fn describe_rollback(
        &self,
        version: &str,
        restored: &str,
        changed: &BTreeSet<String>,
        failure: &Failure,
    ) -> AutomaticRollback {
        let failing = self.failing_services(changed);
        let failure_percent = match failure.cause {
            _ if self.records.roots.is_failing() => 100,
            Cause::Requests => self.failure_percent(),
            _ => 0,
        };
        let is_unavailable = |name: &String| match failure.cause {
            Cause::Instances | Cause::LostNode => failing.contains(name),
            Cause::SlowStart => self.cluster_counts(name).starting_secs > 0,
            Cause::FailingRoot | Cause::UnresponsiveRoot | Cause::Requests => false,
        };
        let mut servers = changed.iter().filter(|name| self.gets_requests(version, name));
        let was_serving = failure_percent < OUTAGE_PERCENT && !servers.any(is_unavailable);
        let was_responding = match failure.cause {
            Cause::FailingRoot | Cause::Requests => true,
            Cause::SlowStart | Cause::UnresponsiveRoot => false,
            Cause::Instances | Cause::LostNode => failing.iter().all(|name| {
                let counts = self.cluster_counts(name);
                counts.failing == counts.unready
            }),
        };
        AutomaticRollback {
            abandoned: version.into(),
            restored: restored.into(),
            failed: failing,
            was_serving,
            was_responding,
            failure_percent,
            ..AutomaticRollback::default()
        }
    }

    /// Returns the `changed` services that fail on a node on which they did not before the release.
    pub(super) fn failing_services(&self, changed: &BTreeSet<String>) -> BTreeSet<String> {
        let is_failing = |name: &&String| {
            let mut hosts = self.input.previous.roles.keys();
            hosts.any(|host| self.is_failing_on(host, name) && !self.has_failed_before(host, name))
        };
        changed.iter().filter(is_failing).cloned().collect()
    }

    pub(super) fn start_rollback_check(&mut self, mut rollback: AutomaticRollback) {
        let (records, restored) = (&mut self.records, &rollback.restored);
        if records
            .results
            .get(&rollback.abandoned)
            .is_none_or(|result| result.result != JobFailed)
        {
            rollback.changed = records.changed_services(&rollback.abandoned, restored);
        }
        for before in records.failures_before.values() {
            rollback.changed.retain(|name| !before.services.contains(name));
        }
        records.roots.forget_verdict();
        (records.starts_since, rollback.since) = (self.now, self.now);
        self.observe_restored_requests(restored, rollback.was_serving);
        self.records.rollback = Some(rollback);
    }

    /// Ends a candidate before its rollout. If a job has run, the result also covers the pages of the running release.
    pub(super) fn fail_preparation(&mut self, reason: String) {
        let (abandoned, restored) = (self.state.candidate.clone(), self.state.running.clone());
        self.end_rollback_check();
        if self.records.data_change.is_none() || self.state.rollout.is_some() || !self.has_checkable_roots() {
            return self.fail(&abandoned, JobFailed, reason + &self.data_warning());
        }
        self.fail(&abandoned, JobFailed, reason);
        self.start_rollback_check(AutomaticRollback {
            abandoned,
            restored,
            ..AutomaticRollback::default()
        });
    }

    /// Ends the check early, because another release or a retry needs the nodes.
    pub(super) fn end_rollback_check(&mut self) {
        if let Some(rollback) = self.rolling_back().cloned() {
            self.complete_rollback(rollback, Ok(false));
        }
        self.records.rollback = None;
    }

    /// Completes the rollback once the restored release runs, or undoes it.
    pub(super) fn verify_rollback(&mut self) {
        let Some(mut rollback) = self.records.rollback.clone() else {
            return;
        };
        let has_successor = self.has_successor(&rollback.restored);
        if rollback.is_complete && has_successor {
            return self.end_rollback_check();
        }
        rollback.since = rollback.since.min(self.now);
        let judgement = self.judge_restored(&rollback);
        let mut regressions = judgement.regressions().filter(|_| !has_successor);
        if let Some(failure) = regressions.find(|failure| rollback.is_undone_by(failure)) {
            return self.undo_rollback(&rollback, &failure.reason);
        }
        if rollback.is_complete {
            let has_ended = self.has_elapsed(rollback.since, WATCH_PERIOD);
            self.records.rollback = (!has_ended).then_some(rollback);
            return;
        }

        let has_outage = self.records.outage.is_some();
        let failure = judgement.repairable_failure();
        rollback.failing_since =
            (has_outage || failure.is_some()).then(|| period_start(rollback.failing_since, self.now));
        let limit = if rollback.changed.is_empty() {
            REPAIR_TIMEOUT
        } else {
            MAX_ROLLBACK_DURATION
        };
        let is_final = self.age(rollback.failing_since, REPAIR_TIMEOUT) >= REPAIR_TIMEOUT
            || self.has_elapsed(rollback.since, limit);
        let has_passed = judgement.has_passed()
            && self.cluster_readiness(&rollback.changed, &BTreeSet::new()) == ClusterReadiness::Settled
            // The visitors' requests need this time to show whether the old code fits the data.
            && (self.records.data_change.is_none() || self.has_elapsed(rollback.since, STABILITY_PERIOD));
        let result = match judgement
            .overdue_failure()
            .or(failure.filter(|_| is_final && !has_outage))
        {
            Some(failure) => Err(failure.reason.clone()),
            None if has_passed || is_final => Ok(has_passed && self.records.roots.has_passed),
            None => return self.records.rollback = Some(rollback),
        };
        self.complete_rollback(rollback, result);
    }

    /// `check` has a failure of the restored release, or else whether its roots have passed.
    fn complete_rollback(&mut self, rollback: AutomaticRollback, check: Result<bool, String>) {
        let (abandoned, restored) = (&rollback.abandoned, &rollback.restored);
        let warning = self.data_warning();
        let addition = match check {
            Err(problem) => format!(
                ". {restored} fails too: {problem}{}",
                self.migration_warning(abandoned)
            ),
            Ok(_) if warning.is_empty() || self.served_routes(restored).is_empty() => warning,
            // Errors from before the release would hide new ones.
            Ok(true) if self.records.had_errors => {
                format!(". The home page of {restored} still works{warning}")
            }
            Ok(true) => {
                format!(". The home page of {restored} still works, and visitors get no new errors{warning}")
            }
            Ok(false) => format!(". The pages of {restored} were not checked{warning}"),
        };
        if let Some(result) = self.records.results.get_mut(abandoned) {
            let reason = result.reason.get_or_insert_default();
            *reason += &addition;
            if let Some(failure) = self
                .state
                .last_failure
                .as_mut()
                .filter(|failure| failure.version == *abandoned)
            {
                failure.reason.clone_from(reason);
            }
            if *abandoned == self.state.candidate {
                self.state.phase = Phase::Failed {
                    reason: reason.clone(),
                };
            }
            if result.result != JobFailed {
                let change = format!("{abandoned} is rolled back to {restored}: {reason}");
                self.effects.changes.push(change);
                self.records.rolled_back_at.insert(abandoned.clone(), self.now);
            }
        }
        self.records.roots.forget_verdict();
        self.records.rollback = Some(AutomaticRollback {
            since: self.now,
            is_complete: true,
            ..rollback
        });
    }

    fn undo_rollback(&mut self, rollback: &AutomaticRollback, problem: &str) {
        let (abandoned, restored) = (&rollback.abandoned, &rollback.restored);
        let result = self.records.results.get(abandoned);
        let reason = format!(
            "{}{STAYS_BECAUSE}a rollback to {restored} did not help: {problem}{}",
            // After a complete rollback, the later sentences describe the restored release.
            result
                .and_then(|result| result.reason.as_ref()?.split(". ").next())
                .unwrap_or("it has failed"),
            self.migration_warning(abandoned)
        );
        self.return_to(abandoned.clone());
        self.keep_data_stores_in_use();
        self.records.rollback = None;
        self.records.rolled_back_at.remove(abandoned);
        self.records.roots.forget_verdict();
        if *abandoned == self.state.candidate {
            self.records.early_services.clear();
        }
        self.withhold_rollback(abandoned, &BTreeSet::new(), reason);
        // A new verdict would hide that both releases have failed.
        self.records.stabilization = None;
    }
}
