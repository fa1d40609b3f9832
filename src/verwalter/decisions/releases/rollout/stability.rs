//! The phase `Stabilizing`: a release that has reached all nodes counts as deployed once it has stayed ready.
//!
//! All instances must be ready, each changed service must have had a ready instance for 5 seconds, the roots must work,
//! and the requests must not have started to fail.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;
use verwalter_model::application::status::{ApplicationReleaseOutcome, STABILITY_PERIOD};
use verwalter_model::application::verdict::FailureCause;

use super::judge::{Failure, REPAIR_TIMEOUT, background_services};
use super::{Phase, RolloutStep};
use crate::releases::period_start;

/// A restored release that does not work by then is unstable.
const ROLLBACK_TIMEOUT: Duration = Duration::from_secs(120);

/// The progress of the running release. It continues while a newer release runs its jobs.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Stabilization {
    version: String,
    /// The services that the release has started or restarted, and those in `kept`.
    pub changed: BTreeSet<String>,
    /// The services that have kept running, but have not been part of a stable release.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    kept: BTreeSet<String>,
    pub ready_since: Option<UnixTime>,
}

impl Stabilization {
    pub fn new(version: &str, changed: BTreeSet<String>, ready_since: Option<UnixTime>) -> Stabilization {
        Stabilization {
            version: version.into(),
            changed,
            kept: BTreeSet::new(),
            ready_since,
        }
    }

    pub fn with_unproven(mut self, services: &BTreeSet<String>) -> Stabilization {
        self.kept = services - &self.changed;
        self.changed.extend(self.kept.clone());
        self
    }
}

#[derive(PartialEq)]
pub enum ClusterReadiness {
    /// A service lacks ready instances.
    Degraded,
    /// The instances are ready, but a node has not finished its update.
    Changing,
    Settled,
}

impl RolloutStep<'_> {
    pub(super) fn stabilize(&mut self, changed: &BTreeSet<String>, failures: &[Failure]) {
        let version = self.state.running.clone();
        self.rollout
            .stabilization
            .take_if(|progress| progress.version != version);
        let progress = self.rollout.stabilization.as_ref();
        let services = progress.map_or(changed, |progress| &progress.changed).clone();
        let is_site_working = !failures.iter().any(|failure| failure.affects_visitors)
            && !self.view().awaits_roots()
            && self.cluster_readiness(&services, &background_services(failures)) == ClusterReadiness::Settled;
        if is_site_working {
            self.complete_rollback();
        } else if self.rollout.is_rolling_back()
            && self
                .clock
                .has_elapsed(self.rollout.starts_since, ROLLBACK_TIMEOUT)
        {
            let verdict = match failures.first() {
                Some(failure) => failure.verdict.clone(),
                None => self.describe_slow_rollback(&services).into(),
            };
            self.keep_unstable_release(&version, changed, verdict);
        }
        // The verdict on a worker waits for the services that visitors need, which may still cause a rollback.
        let mut conclusive = failures.iter().filter(|failure| failure.is_conclusive);
        if let Some(failure) = conclusive.find(|failure| failure.affects_visitors || is_site_working) {
            self.keep_unstable_release(&version, changed, failure.verdict.clone());
        }
        let readiness = self.cluster_readiness(&services, &BTreeSet::new());
        let Some(progress) = &mut self.rollout.stabilization else {
            return;
        };
        let ready_since =
            (readiness != ClusterReadiness::Degraded).then(|| period_start(progress.ready_since, self.now));
        progress.ready_since = ready_since;
        if ready_since.is_some_and(|since| self.clock.has_elapsed(since, STABILITY_PERIOD))
            && readiness == ClusterReadiness::Settled
            && self.input.is_replicated
        {
            // All scheduled instances are ready, so such a service has no reachable node.
            match services.into_iter().find(|name| self.lacks_instances(name)) {
                Some(service) if !self.has_verdict(&version) => self.keep_unstable_release(
                    &version,
                    changed,
                    FailureCause::NoInstances { service }.into(),
                ),
                None if is_site_working && failures.is_empty() => self.record_stable_release(),
                _ => {}
            }
        }
    }

    fn describe_slow_rollback(&self, services: &BTreeSet<String>) -> FailureCause {
        let timeout_secs = ROLLBACK_TIMEOUT.as_secs() as u32;
        for host in self.input.previous.roles.keys() {
            let is_starting = |name: &&String| {
                self.input
                    .instance_counts(host, name)
                    .is_some_and(|counts| counts.starting > 0)
            };
            if let Some(name) = services.iter().find(is_starting) {
                let instance = self.input.failing_instance(host, name);
                return FailureCause::SlowStart {
                    instance,
                    timeout_secs,
                };
            }
        }
        FailureCause::Stalled {
            minutes: timeout_secs / 60,
            obstacle: "the rollback has not finished".into(),
        }
    }

    /// Finds the services of a restored or unstable release that leave the visitors without a response.
    pub(super) fn find_unresponsive_services(&self) -> BTreeSet<String> {
        let is_manual = self.view().is_candidate_a_copy()
            && matches!(self.state.phase, Phase::RollingOut | Phase::Stabilizing);
        let is_overdue = is_manual && self.clock.has_elapsed(self.rollout.starts_since, REPAIR_TIMEOUT);
        let version = self.state.target();
        if !is_overdue
            && !self.rollout.is_rolling_back()
            && self.rollout.outcome(version) != Some(ApplicationReleaseOutcome::Unstable)
        {
            return BTreeSet::new();
        }
        let names = self.rollout.services(version).map(|(name, _)| name.clone());
        let down = names
            .filter(|name| self.input.is_down(name) && self.serves_visitors(version, name, &BTreeSet::new()));
        let mut services = BTreeSet::from_iter(down);
        services.extend(self.services_with_silent_root());
        services
    }

    /// Returns whether one of the services that `version` has to prove has merely kept running.
    pub(super) fn has_kept_running(&self, version: &str, service: &str) -> bool {
        let progress = self.rollout.stabilization.as_ref();
        progress.is_some_and(|progress| progress.version == version && progress.kept.contains(service))
    }

    fn lacks_instances(&self, service: &str) -> bool {
        self.rollout.service(&self.state.running, service).is_some() && self.input.is_down(service)
    }

    pub(super) fn cluster_readiness(
        &self,
        changed: &BTreeSet<String>,
        ignored: &BTreeSet<String>,
    ) -> ClusterReadiness {
        // A newer release may have replaced a broken service before its jobs.
        let mut is_settled = !changed
            .iter()
            .any(|name| self.rollout.early_services.contains_key(name));
        for (host, role) in &self.input.previous.roles {
            let Some(node) = self.input.node_if_up(host) else {
                continue;
            };
            // The failure of an unchanged service does not count against the release.
            let is_relevant = |name: &str| {
                !ignored.contains(name) && (changed.contains(name) || !self.input.is_failing_on(host, name))
            };
            let readiness = self.input.readiness(host, is_relevant);
            if readiness.is_degraded {
                return ClusterReadiness::Degraded;
            }
            // A crash and its restart can both fall between two reports.
            let mut services = node.services.iter();
            is_settled &= services.all(|(name, counts)| {
                counts.restarted == 0 || !changed.contains(name) || ignored.contains(name)
            });
            let (mut services, mut runs) = (node.services.iter(), self.jobs.runs().values());
            is_settled &= node.is_applied && readiness.ready == readiness.total;
            // Between two steps of its rolling update, a node has only ready and stopping instances.
            is_settled &= services.all(|(name, counts)| counts.stopping == 0 || !is_relevant(name));
            is_settled &= role.daemons.is_empty() || role.version.as_ref() == Some(&self.state.running);
            is_settled &= !runs.any(|run| run.node == *host && run.is_stopping());
        }
        if is_settled {
            ClusterReadiness::Settled
        } else {
            ClusterReadiness::Changing
        }
    }

    pub(super) fn is_deployed(&self, version: &str) -> bool {
        self.rollout.outcome(version) == Some(ApplicationReleaseOutcome::Deployed)
    }

    fn record_stable_release(&mut self) {
        let version = self.state.running.clone();
        self.rollout.stabilization = None;
        if !self.is_deployed(&version) && !self.is_abandoned(&version) {
            self.record_result(&version, ApplicationReleaseOutcome::Deployed, None);
        }
        self.state
            .last_failure
            .take_if(|failure| failure.version == version);
        // The phase may describe a newer release or a retry.
        if version == self.state.candidate
            && matches!(self.state.phase, Phase::Stabilizing | Phase::Failed { .. })
        {
            self.state.phase = Phase::Deployed;
        }
    }
}
