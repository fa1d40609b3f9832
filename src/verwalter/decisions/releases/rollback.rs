//! Performs an automatic rollback only if it can help, and checks its result.
//!
//! The abandoned release may have migrated the data, so the restored one has to prove itself. If it does worse, the
//! abandoned release returns. Nothing watches that release again, so it returns at most once.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;
use verwalter_model::application::status::ApplicationReleaseOutcome::{RolledBack, Unstable};

use super::health::{MIN_FAILURE_DURATION, REPAIR_TIMEOUT};
use super::process::ScheduledProcess;
use super::root_checks::RootVerdict;
use super::stability::{ClusterReadiness, Stabilization};
use super::state::Phase;
use super::verdict::WATCH_PERIOD;
use super::{period_start, ReleaseMachine};

/// A release that fails this share of the requests serves nobody, so the restored one cannot do worse.
const OUTAGE_PERCENT: u64 = 90;
/// Ends the wait for a node that never finishes applying the restored release.
const MAX_ROLLBACK_DURATION: Duration = Duration::from_secs(1800);

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum FailureCause {
    /// An instance has failed, or a node has other errors or is lost.
    Nodes,
    SlowInstance,
    Requests {
        failure_percent: u64,
    },
    FailingRoot,
    SlowRoot,
}

#[derive(Debug, Clone)]
pub struct ReleaseFailure {
    pub reason: String,
    pub cause: FailureCause,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AutomaticRollback {
    pub abandoned: String,
    pub restored: String,
    /// The services that the rollback restarts, unless they were already failing before the release.
    pub changed: BTreeSet<String>,
    /// The services that have failed with the abandoned release.
    failed: BTreeSet<String>,
    /// Whether the abandoned release could serve visitors.
    pub was_serving: bool,
    /// Whether it has only failed a check, so that some of its pages may have worked.
    was_responding: bool,
    /// The share of the requests that failed with the abandoned release.
    failure_percent: u64,
    /// The start of the rollback, or its end once it is complete.
    since: UnixTime,
    failing_since: Option<UnixTime>,
    pub is_complete: bool,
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
        failure: ReleaseFailure,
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
        let serves_requests = |name: &String| self.gets_requests(version, name);
        let (was_serving, failure_percent) = match failure.cause {
            _ if self.records.roots.is_failing() => (false, 100),
            FailureCause::Nodes => (!failing.iter().any(serves_requests), 0),
            FailureCause::SlowInstance => {
                let mut slow = changed
                    .iter()
                    .filter(|name| self.cluster_counts(name).starting_secs > 0);
                (!slow.any(serves_requests), 0)
            }
            FailureCause::Requests { failure_percent } => (failure_percent < OUTAGE_PERCENT, failure_percent),
            FailureCause::FailingRoot | FailureCause::SlowRoot => (false, 100),
        };
        let is_running = |name: &String| {
            let counts = self.cluster_counts(name);
            counts.failing == counts.unready
        };
        let was_responding = failure.cause == FailureCause::FailingRoot
            || failure.cause == FailureCause::Nodes && failing.iter().all(is_running);
        if self.state.running != restored {
            self.return_to(restored.into());
        }
        self.fail(version, RolledBack, failure.reason);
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

    fn failing_services(&self, changed: &BTreeSet<String>) -> BTreeSet<String> {
        let hosts = self.input.previous.roles.keys();
        hosts
            .flat_map(|host| self.new_failures(host, changed).services)
            .collect()
    }

    /// Completes the sentence "It keeps running, because".
    fn rollback_obstacle(
        &mut self,
        version: &str,
        restored: &str,
        changed: &BTreeSet<String>,
        cause: FailureCause,
    ) -> Option<String> {
        let may_migrate = |name: &&String| {
            let service = self.records.service(version, name);
            // The readiness check of a data store shows the end of its upgrade, and a rollback keeps its image.
            let is_checked_store = self.is_data_store(self.records.release(version), name)
                && service.is_some_and(ScheduledProcess::has_readiness_check);
            cause == FailureCause::SlowRoot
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
        let (restored, changed) = (rollback.restored.clone(), rollback.changed.clone());
        let has_outage = self.track_outage(&restored, &changed).is_some();
        if let Some(failure) = self.judge_requests(&restored, &changed) {
            if matches!(failure.cause, FailureCause::Requests { failure_percent } if failure_percent > rollback.failure_percent)
            {
                return self.undo_rollback(&rollback, &failure.reason);
            }
        }
        if rollback.is_complete {
            let has_ended = self.has_elapsed(rollback.since, WATCH_PERIOD);
            self.records.rollback = (!has_ended).then_some(rollback);
            return;
        }
        let failure = self.instance_failure(&changed);
        rollback.failing_since =
            (failure.is_some() || has_outage).then(|| period_start(rollback.failing_since, self.now));
        let worse = changed
            .iter()
            .find_map(|name| self.restored_service_failure(&rollback, name));
        let mut has_lasted = |period| {
            rollback
                .failing_since
                .is_some_and(|since| self.has_elapsed(since, period))
        };
        let (is_lasting, is_final) = (has_lasted(MIN_FAILURE_DURATION), has_lasted(REPAIR_TIMEOUT));
        let problem = match (worse, self.check_roots(&changed)) {
            (Some((reason, is_certain)), _) if !has_outage && (is_certain || is_lasting) => {
                return self.undo_rollback(&rollback, &reason)
            }
            // If both roots fail, the abandoned release is the one that matches the data.
            (_, RootVerdict::Regressed(failure))
                if (rollback.was_serving || rollback.was_responding)
                    && failure.cause == FailureCause::FailingRoot =>
            {
                return self.undo_rollback(&rollback, &failure.reason)
            }
            (_, RootVerdict::Failed(reason)) if self.may_have_repaired_site(&rollback) => {
                return self.undo_rollback(&rollback, &reason)
            }
            (_, RootVerdict::Regressed(ReleaseFailure { reason, .. }) | RootVerdict::Failed(reason)) => {
                Some(reason)
            }
            (_, RootVerdict::Passed) if self.cluster_readiness(&changed) == ClusterReadiness::Settled => None,
            _ if is_final || self.has_elapsed(rollback.since, MAX_ROLLBACK_DURATION) => {
                failure.filter(|_| !has_outage)
            }
            _ => match self.overdue_start(&restored, &changed) {
                Some(failure) => Some(failure.reason),
                None => return self.records.rollback = Some(rollback),
            },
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

    /// Describes a service of the restored release that serves fewer visitors than it did with the abandoned one, and
    /// returns whether its instances have already had their time to recover.
    fn restored_service_failure(&self, rollback: &AutomaticRollback, name: &str) -> Option<(String, bool)> {
        let roles = self.input.previous.roles.iter();
        let nodes = Vec::from_iter(roles.filter_map(|(host, role)| {
            Some((
                host,
                role.entries.get(name)?,
                self.input.instance_counts(host, name)?,
            ))
        }));
        // lithos keeps the abandoned instance until its replacement is ready.
        let is_abandoned_serving = nodes
            .iter()
            .all(|(_, entry, counts)| counts.ready > 0 && counts.ready + counts.failing > entry.instances);
        let fails_everywhere = nodes
            .iter()
            .all(|(host, _, counts)| counts.failing > 0 && self.input.nodes[*host].is_applied);
        let is_worse = match self.gets_requests(&rollback.restored, name) {
            true => rollback.was_serving || is_abandoned_serving,
            // What looks like a worker may be a backend that declares neither its port nor its clients.
            false => rollback.was_serving && !rollback.failed.contains(name),
        };
        let (host, ..) = nodes.first().filter(|_| fails_everywhere && is_worse)?;
        let is_certain = rollback.was_serving && nodes.iter().all(|(_, _, counts)| counts.unready > 0);
        Some((self.describe_service_failure(host, name), is_certain))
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
