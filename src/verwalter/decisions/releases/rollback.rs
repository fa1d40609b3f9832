//! Performs an automatic rollback only if it can help, and checks its result.
//!
//! The abandoned release may have migrated the data, so the restored one has to prove itself. If it does worse, the
//! abandoned release returns. Nothing watches that release again, so it returns at most once.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;
use verwalter_model::application::status::ApplicationReleaseOutcome::{RolledBack, Unstable};

use super::judge::{Cause, Failure, REPAIR_TIMEOUT};
use super::process::ScheduledProcess;
use super::stability::{ClusterReadiness, Stabilization};
use super::state::Phase;
use super::verdict::WATCH_PERIOD;
use super::ReleaseMachine;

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
    /// Whether it has only failed a check, so that some of its pages may have worked.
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
        let may_be_starting = matches!(failure.cause, Cause::SlowStart | Cause::SilentRoot);
        // What looks like a worker may be a backend that declares neither its port nor its clients.
        !may_be_starting && (self.was_serving || self.was_responding && failure.affects_visitors)
    }
}

impl ReleaseMachine<'_> {
    /// Returns the release whose instances are still being replaced.
    pub(super) fn rolling_back(&self) -> Option<&AutomaticRollback> {
        self.records
            .rollback
            .as_ref()
            .filter(|rollback| !rollback.is_complete)
    }

    /// Replaces `version`, which has restarted the `changed` services, with `restored`. Returns `false` if `version`
    /// stays instead.
    pub(super) fn roll_back(
        &mut self,
        version: &str,
        restored: &str,
        changed: &BTreeSet<String>,
        failure: &Failure,
    ) -> bool {
        if let Some(obstacle) = self.rollback_obstacle(version, restored, changed, failure.cause) {
            if version == self.state.running && self.records.stabilization.is_none() {
                // The release counts as deployed again if it recovers.
                self.records.stabilization = Some(Stabilization::new(version, changed.clone(), None));
            }
            self.withhold_rollback(
                version,
                format!("{}; it keeps running, because {obstacle}", failure.reason),
            );
            return false;
        }
        let failing = self.failing_services(changed);
        let failure_percent = match failure.cause {
            _ if self.records.roots.is_failing() => 100,
            Cause::Requests => self.failure_percent(),
            _ => 0,
        };
        let is_unavailable = |name: &String| match failure.cause {
            Cause::Instances | Cause::LostNode => failing.contains(name),
            Cause::SlowStart => self.cluster_counts(name).starting_secs > 0,
            Cause::FailingRoot | Cause::SilentRoot | Cause::Requests => false,
        };
        let mut servers = changed.iter().filter(|name| self.gets_requests(version, name));
        let was_serving = failure_percent < OUTAGE_PERCENT && !servers.any(is_unavailable);
        let was_responding = match failure.cause {
            Cause::FailingRoot | Cause::Requests => true,
            Cause::SlowStart | Cause::SilentRoot => false,
            Cause::Instances | Cause::LostNode => failing.iter().all(|name| {
                let counts = self.cluster_counts(name);
                counts.failing == counts.unready
            }),
        };
        if self.state.running != restored {
            self.return_to(restored.into());
        }
        self.fail(version, RolledBack, failure.reason.clone());
        let mut changed = self.records.changed_services(version, restored);
        changed.retain(|name| {
            !self
                .records
                .failures_before
                .values()
                .any(|before| before.services.contains(name))
        });
        self.records.roots.forget_verdict();
        self.records.starts_since = self.now;
        self.observe_restored_requests(restored, was_serving);
        self.records.rollback = Some(AutomaticRollback {
            abandoned: version.into(),
            restored: restored.into(),
            changed,
            failed: failing,
            was_serving,
            was_responding,
            failure_percent,
            since: self.now,
            ..AutomaticRollback::default()
        });
        true
    }

    /// Returns the `changed` services that fail on a node on which they did not before the release.
    fn failing_services(&self, changed: &BTreeSet<String>) -> BTreeSet<String> {
        let is_failing = |name: &&String| {
            let mut hosts = self.input.previous.roles.keys();
            hosts.any(|host| self.is_failing_on(host, name) && !self.has_failed_before(host, name))
        };
        changed.iter().filter(is_failing).cloned().collect()
    }

    /// Completes the sentence "It keeps running, because".
    fn rollback_obstacle(
        &mut self,
        version: &str,
        restored: &str,
        changed: &BTreeSet<String>,
        cause: Cause,
    ) -> Option<String> {
        let may_migrate = |name: &&String| {
            let service = self.records.service(version, name);
            // The readiness check of a data store shows the end of its upgrade, and a rollback keeps its image.
            let is_checked_store = self.is_data_store(self.records.release(version), name)
                && service.is_some_and(ScheduledProcess::has_readiness_check);
            cause == Cause::SilentRoot
                && service.is_some_and(ScheduledProcess::may_migrate_volume)
                && !is_checked_store
        };
        if let Some(writer) = self
            .starting_writer(version, changed)
            .or(changed.iter().find(may_migrate))
        {
            return Some(format!("{writer} may be migrating the data in its volume"));
        }
        let mut result = self.records.release(restored).clone();
        self.keep_data_stores(&mut result, false);
        let is_kept = |name: &String| {
            let Some(service) = self.records.service(version, name) else {
                return false;
            };
            let mut others = result.values().filter(|other| other.kept_from.is_some());
            others.any(|other| other.spec.image == service.spec.image && other.spec.kind == service.spec.kind)
        };
        let is_only_change = !changed.is_empty()
            && changed.iter().all(is_kept)
            && self
                .records
                .changed_services(version, restored)
                .is_subset(changed);
        let failing = self.failing_services(changed);
        let store = failing
            .iter()
            .find(|name| is_kept(name))
            .or(changed.first().filter(|_| is_only_change));
        if let Some(store) = store.cloned() {
            // The store's clients get time to recover after it.
            self.record_outage(&store);
            return Some(format!(
                "a rollback would keep {store}, which counts as a data store (see `data-stores`)"
            ));
        }
        let volume = self.detached_volume(version, restored)?;
        Some(format!(
            "{restored} would return to the detached volume {volume}, whose data may be outdated"
        ))
    }

    /// Returns a volume of `restored` that no scheduled service uses any more.
    fn detached_volume(&self, version: &str, restored: &str) -> Option<String> {
        let current = self.records.release(version);
        // A release of 0.11 does not list its volumes.
        if current
            .values()
            .any(|process| process.spec.has_volume && process.spec.volumes.is_empty())
        {
            return None;
        }
        let kept = BTreeSet::from_iter(current.values().flat_map(|process| process.spec.volume_names()));
        let replaced = self.records.services(restored).filter(|(name, service)| {
            let mut entries = self
                .input
                .previous
                .roles
                .values()
                .filter_map(|role| role.entries.get(*name));
            !entries.any(|entry| entry.image == service.spec.image)
        });
        let mut volumes = replaced.flat_map(|(_, service)| service.spec.volume_names());
        volumes.find(|volume| !kept.contains(volume)).map(String::from)
    }

    /// Marks `version` as unstable. An unfinished preparation or rollout continues if the release recovers.
    pub(super) fn withhold_rollback(&mut self, version: &str, reason: String) {
        if self.records.withheld_rollback.as_deref() == Some(version)
            && self.outcome(version) == Some(Unstable)
        {
            return;
        }
        self.effects
            .changes
            .push(format!("{version} is not stable: {reason}"));
        self.records.withheld_rollback = Some(version.into());
        self.record_result(version, Unstable, Some(reason.clone()));
        if version == self.state.candidate && version == self.state.running {
            self.state.phase = Phase::Failed { reason };
        }
    }

    pub(super) fn report_withheld_rollback(&mut self) {
        let version = self.records.withheld_rollback.take().unwrap_or_default();
        let is_in_use = [&*self.state.candidate, self.state.target()].contains(&&*version);
        let result = self.records.results.get(&version);
        if let Some(result) = result.filter(|result| result.result == Unstable && is_in_use) {
            let reason = result.reason.as_deref().unwrap_or_default();
            self.effects
                .warn(None, format!("{version} is unstable: {reason}"));
            self.records.withheld_rollback = Some(version);
        }
    }

    /// Completes the rollback once the restored release runs, or undoes it.
    pub(super) fn verify_rollback(&mut self) {
        let Some(mut rollback) = self.records.rollback.clone() else {
            return;
        };
        rollback.since = rollback.since.min(self.now);
        let judgement = self.judge_restored(&mut rollback);
        if let Some(failure) = judgement
            .regressions()
            .find(|failure| rollback.is_undone_by(failure))
        {
            return self.undo_rollback(&rollback, &failure.reason);
        }
        if rollback.is_complete {
            let has_ended = self.has_elapsed(rollback.since, WATCH_PERIOD);
            self.records.rollback = (!has_ended).then_some(rollback);
            return;
        }
        let is_final = self.age(rollback.failing_since, REPAIR_TIMEOUT) >= REPAIR_TIMEOUT
            || self.has_elapsed(rollback.since, MAX_ROLLBACK_DURATION);
        let problem = match judgement.overdue_failure() {
            Some(failure) if failure.concerns_root() && self.may_have_repaired_site(&rollback) => {
                return self.undo_rollback(&rollback, &failure.reason)
            }
            Some(failure) => Some(failure.reason.clone()),
            None if judgement.has_passed()
                && self.cluster_readiness(&rollback.changed) == ClusterReadiness::Settled =>
            {
                None
            }
            None if is_final => {
                let finding = judgement
                    .find(Cause::Instances)
                    .filter(|_| self.records.outage.is_none());
                finding.map(|finding| finding.failure.reason.clone())
            }
            None => return self.records.rollback = Some(rollback),
        };
        self.complete_rollback(rollback, problem);
    }

    /// Returns whether the site was down before the abandoned release, whose failure did not affect visitors. That
    /// release may be the fix, unless every service that it has changed has failed.
    fn may_have_repaired_site(&self, rollback: &AutomaticRollback) -> bool {
        let changed = self
            .records
            .changed_services(&rollback.abandoned, &rollback.restored);
        self.records.roots.working.is_empty()
            && rollback.was_serving
            && rollback.failure_percent == 0
            && !changed.is_subset(&rollback.failed)
    }

    /// `problem` describes a failure of the restored release.
    pub(super) fn complete_rollback(&mut self, rollback: AutomaticRollback, problem: Option<String>) {
        let (abandoned, restored) = (&rollback.abandoned, &rollback.restored);
        let hint = self.backup_hint(abandoned);
        if let Some(result) = self.records.results.get_mut(abandoned) {
            let reason = result.reason.get_or_insert_default();
            reason.extend(problem.map(|problem| format!("; {restored} fails too: {problem}{hint}")));
            if let Some(failure) = self
                .state
                .last_failure
                .as_mut()
                .filter(|failure| failure.version == *abandoned)
            {
                failure.reason = reason.clone();
            }
            self.effects
                .changes
                .push(format!("{abandoned} is rolled back to {restored}: {reason}"));
        }
        self.records.rolled_back_at.insert(abandoned.clone(), self.now);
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
            "{}; it keeps running, because a rollback to {restored} did not help: {problem}{}",
            result
                .and_then(|result| result.reason.as_deref())
                .unwrap_or("it has failed"),
            self.backup_hint(abandoned)
        );
        self.return_to(abandoned.clone());
        self.keep_data_stores_in_use();
        self.records.rollback = None;
        self.records.rolled_back_at.remove(abandoned);
        self.records.roots.forget_verdict();
        if *abandoned == self.state.candidate {
            self.records.early_services.clear();
        }
        self.withhold_rollback(abandoned, reason);
    }

    fn backup_hint(&self, version: &str) -> String {
        let backup = self.records.backups.before_releases.get(version);
        backup.map_or(String::new(), |id| {
            format!(
                ". If {version} has migrated the data, return to the backup from before it with `vagga restore --on {} \
                 {id} --with-release`, which discards later writes",
                self.input.name
            )
        })
    }
}
