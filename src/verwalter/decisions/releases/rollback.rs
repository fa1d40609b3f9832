//! Decides what happens to a release that is worse than its predecessor. `judge` defines "worse".
//!
//! Old code may not fit the data after a job, so the job decides:
//!
//! | The new release | No job has run | A job has run |
//! |---|---|---|
//! | has a public service that fails before it gets visitors | The old one stays | The old one stays |
//! | serves visitors worse before its verdict | Rollback | Rollback |
//! | has another service that fails | Rollback | The rollout goes on, and ends as unstable |
//! | fails within three minutes after its verdict | Rollback | It stays, and is unstable |
//!
//! A node that is lost during the rollout counts like another service.
//!
//! lithos keeps an old instance until its replacement is ready, so the first row is a rollback that restarts nothing.
//! `rollback_check` then compares the restored release with the abandoned one.

use std::collections::BTreeSet;

use verwalter_model::application::sites::{example_host, split_route};
use verwalter_model::application::status::ApplicationReleaseOutcome::{RolledBack, Unstable};

use super::judge::{Cause, Failure, Judgement};
use super::process::{volume_names, ScheduledProcess};
use super::stability::Stabilization;
use super::state::Phase;
use super::ReleaseMachine;

/// Joins a failure and its veto.
pub const STAYS_BECAUSE: &str = "; it keeps running, because ";

#[derive(PartialEq)]
pub enum RollbackDecision {
    /// Nothing calls for a rollback yet.
    Continue,
    /// The release has failed, but stays.
    Withheld,
    RolledBack,
}

impl ReleaseMachine<'_> {
    /// Acts on the judgement of `version`, which has restarted the `changed` services of `previous`.
    pub(super) fn decide_rollback(
        &mut self,
        judgement: &Judgement,
        version: &str,
        previous: &str,
        changed: &BTreeSet<String>,
    ) -> RollbackDecision {
        let Some(failure) = judgement.regression().filter(|_| !self.has_successor(version)) else {
            return RollbackDecision::Continue;
        };
        if self.records.data_change.is_some() && !failure.affects_visitors && !self.has_verdict(version) {
            return RollbackDecision::Continue;
        }
        self.roll_back(version, previous, changed, failure)
    }

    /// Replaces `version` with `restored`, unless that would endanger the data.
    pub(super) fn roll_back(
        &mut self,
        version: &str,
        restored: &str,
        changed: &BTreeSet<String>,
        failure: &Failure,
    ) -> RollbackDecision {
        let (migration, has_verdict) = (
            self.running_migration(version, changed, failure.cause),
            self.has_verdict(version),
        );
        // A migration ends, so the release is judged again afterwards.
        let is_final = migration.is_none() || has_verdict;
        let veto = migration
            .or_else(|| self.is_copy().then(|| "a copy is not rolled back".into()))
            .or_else(|| self.kept_data_store(version, restored, changed))
            .or_else(|| self.detached_volume(version, restored))
            .or_else(|| self.job_veto().filter(|_| has_verdict));
        if let Some(veto) = veto {
            if is_final {
                self.end_watch(version);
            }
            self.withhold_rollback(version, changed, self.explain_veto(&failure.reason, &veto));
            return RollbackDecision::Withheld;
        }
        let rollback = self.describe_rollback(version, restored, changed, failure);
        let reason = format!(
            "{}{}",
            failure.reason,
            self.intended_change_hint(version, failure)
        );
        if self.state.running != restored {
            self.return_to(restored.into());
        }
        self.fail(version, RolledBack, reason);
        self.start_rollback_check(rollback);
        RollbackDecision::RolledBack
    }

    // The vetoes. Each completes the sentence "It keeps running, because".

    fn running_migration(&self, version: &str, changed: &BTreeSet<String>, cause: Cause) -> Option<String> {
        // Without a readiness check, only an unresponsive root shows that a service is still starting.
        let may_migrate = |name: &&String| {
            let service = self.records.service(version, name);
            // The readiness check of a data store shows the end of its upgrade, and a rollback keeps its image.
            let is_checked_store = self.is_data_store(self.records.release(version), name)
                && service.is_some_and(ScheduledProcess::has_readiness_check);
            cause == Cause::UnresponsiveRoot
                && service.is_some_and(ScheduledProcess::may_migrate_volume)
                && self.cluster_counts(name).failing == 0
                && !is_checked_store
        };
        let writer = self
            .starting_writer(version, changed)
            .or(changed.iter().find(may_migrate))?;
        Some(format!("{writer} may be migrating the data in its volume"))
    }

    /// A rollback does not downgrade a data store, so it cannot help if the failure comes from one.
    fn kept_data_store(&self, version: &str, restored: &str, changed: &BTreeSet<String>) -> Option<String> {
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
            .or(changed.first().filter(|_| is_only_change))?;
        Some(format!(
            "a rollback would keep {store}, which counts as a data store (see `data-stores`)"
        ))
    }

    /// Finds a volume of `restored` that no scheduled service uses any more.
    fn detached_volume(&self, version: &str, restored: &str) -> Option<String> {
        let kept = volume_names(self.records.release(version).values())?;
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
        let volume = volumes.find(|volume| !kept.contains(*volume))?;
        Some(format!(
            "{restored} would return to the detached volume {volume}, whose data may be outdated"
        ))
    }

    pub(super) fn job_veto(&self) -> Option<String> {
        let command = format!("vagga rollback --on {}", self.input.name);
        let veto = format!("older code may not fit the data (to return anyway, run `{command}`)");
        self.records.data_change.as_ref().map(|_| veto)
    }

    pub(super) fn explain_veto(&self, reason: &str, veto: &str) -> String {
        format!("{reason}{STAYS_BECAUSE}{veto}{}", self.data_warning())
    }

    /// The reason of a root, and the readiness check that requests it, both name its URL.
    fn intended_change_hint(&self, version: &str, failure: &Failure) -> &'static str {
        let mut routes = self.served_routes(version).into_keys();
        let names_root = routes.any(|route| {
            let url = format!("https://{}", example_host(split_route(route).0));
            failure.reason.contains(&url)
        });
        if names_root && matches!(failure.cause, Cause::FailingRoot | Cause::Instances) {
            " (if that is intended, deploy once with `rollback-on-errors: false` in the deploy file)"
        } else {
            ""
        }
    }

    /// Ends the period in which `version` can be rolled back, so that the next reason replaces a provisional one.
    pub(super) fn end_watch(&mut self, version: &str) {
        if self
            .state
            .watch
            .take_if(|watch| watch.version == version)
            .is_some()
        {
            self.records.withheld_rollback = None;
        }
    }

    /// Marks `version` as unstable, and raises an alert. The release continues, and counts as deployed if its
    /// `changed` services recover.
    pub(super) fn withhold_rollback(&mut self, version: &str, changed: &BTreeSet<String>, reason: String) {
        if version == self.state.running {
            let stabilization = &mut self.records.stabilization;
            stabilization.get_or_insert_with(|| Stabilization::new(version, changed.clone(), None));
        }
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
}
