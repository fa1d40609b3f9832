//! The phase `Stabilizing`: a release that has reached all nodes counts as deployed once it has stayed ready.
//!
//! All instances must be ready, each changed service must have had a ready instance for 5 seconds, the roots must work,
//! and the requests must not have started to fail.

use std::collections::BTreeSet;

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;
use verwalter_model::application::status::{ApplicationReleaseOutcome, STABILITY_PERIOD};

use super::judge::{Cause, Failure, Judgement, REPAIR_TIMEOUT};
use super::state::Phase;
use super::{period_start, ReleaseMachine};

/// The progress of the running release. It continues while a newer release runs its jobs.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Stabilization {
    version: String,
    /// The services that the release has started or restarted.
    pub changed: BTreeSet<String>,
    pub ready_since: Option<UnixTime>,
    failing_since: Option<UnixTime>,
}

impl Stabilization {
    pub fn new(version: &str, changed: BTreeSet<String>, ready_since: Option<UnixTime>) -> Stabilization {
        Stabilization {
            version: version.into(),
            changed,
            ready_since,
            failing_since: None,
        }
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

impl ReleaseMachine<'_> {
    pub(super) fn stabilize(&mut self, judgement: &Judgement) {
        let stabilization = self.records.stabilization.take();
        let Some(mut progress) = stabilization.filter(|progress| progress.version == self.state.running)
        else {
            return;
        };
        let is_excused = self.has_successor(&progress.version)
            || self.state.watch.is_some() && self.records.outage.is_some();
        // A slow start explains other failures, and has its own timeout.
        let is_starting = self
            .starting_writer(&progress.version, &progress.changed)
            .is_some()
            || judgement.new_failures().any(Failure::concerns_root);
        let failure = judgement.repairable_failure();
        if failure.is_some_and(|failure| failure.cause == Cause::Requests) && !is_excused {
            self.waiting_for = Some("the visitors' requests to succeed".into());
        }
        let failure = failure.filter(|_| !is_excused && !is_starting);
        progress.failing_since = failure
            .is_some()
            .then(|| period_start(progress.failing_since, self.now));
        let readiness = self.cluster_readiness(&progress.changed, &BTreeSet::new());
        progress.ready_since =
            (readiness != ClusterReadiness::Degraded).then(|| period_start(progress.ready_since, self.now));
        if let Some(failure) = judgement.overdue_failure().filter(|_| !is_excused) {
            self.keep_unstable_release(failure.reason.clone());
        } else if let Some((failure, since)) = failure.zip(progress.failing_since) {
            if self.has_elapsed(since, REPAIR_TIMEOUT) {
                self.keep_unstable_release(failure.reason.clone());
            }
        } else if progress
            .ready_since
            .is_some_and(|since| self.has_elapsed(since, STABILITY_PERIOD))
            && readiness == ClusterReadiness::Settled
            && self.input.is_replicated
        {
            // All scheduled instances are ready, so such a service has no reachable node.
            match progress.changed.iter().find(|name| self.lacks_instances(name)) {
                Some(name) => {
                    self.keep_unstable_release(format!("{name} does not run on any reachable node"))
                }
                None if judgement.has_passed() => return self.record_stable_release(),
                None => {}
            }
        }
        self.records.stabilization = Some(progress);
    }

    fn lacks_instances(&self, service: &str) -> bool {
        self.records.service(&self.state.running, service).is_some() && self.is_down(service)
    }

    pub(super) fn cluster_readiness(
        &self,
        changed: &BTreeSet<String>,
        ignored: &BTreeSet<String>,
    ) -> ClusterReadiness {
        // A newer release may have replaced a broken service before its jobs.
        let mut is_settled = !changed
            .iter()
            .any(|name| self.records.early_services.contains_key(name));
        for (host, role) in &self.input.previous.roles {
            let Some(node) = self.input.node_if_up(host) else {
                continue;
            };
            // The failure of an unchanged service does not count against the release.
            let is_relevant = |name: &str| {
                !ignored.contains(name) && (changed.contains(name) || !self.is_failing_on(host, name))
            };
            let readiness = self.readiness(host, is_relevant);
            if readiness.is_degraded {
                return ClusterReadiness::Degraded;
            }
            let (mut services, mut runs) = (node.services.iter(), self.records.runs.values());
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

    /// Returns whether the phase describes the running release, and not a newer one or a retry.
    fn is_running_release_newest(&self) -> bool {
        self.state.running == self.state.candidate
            && matches!(self.state.phase, Phase::Stabilizing | Phase::Failed { .. })
    }

    pub(super) fn is_deployed(&self, version: &str) -> bool {
        self.outcome(version) == Some(ApplicationReleaseOutcome::Deployed)
    }

    fn record_stable_release(&mut self) {
        let version = self.state.running.clone();
        self.record_result(&version, ApplicationReleaseOutcome::Deployed, None);
        // A later failure must not replace a release that has worked with one that never has.
        let watch = self.state.watch.take();
        self.state.watch = watch.filter(|watch| self.is_deployed(&watch.previous));
        self.state
            .last_failure
            .take_if(|failure| failure.version == version);
        if self.is_running_release_newest() {
            self.state.phase = Phase::Deployed;
        }
    }

    /// Ends the wait for the running release without a rollback. Its instances keep restarting, and may recover.
    pub(super) fn keep_unstable_release(&mut self, reason: String) {
        let version = self.state.running.clone();
        if self.has_verdict(&version) {
            return;
        }
        if let Some(veto) = self.job_veto() {
            self.end_watch(&version);
            let reason = self.explain_veto(&reason, &veto);
            return self.withhold_rollback(&version, &BTreeSet::new(), reason);
        }
        self.effects
            .changes
            .push(format!("{version} is not stable: {reason}"));
        self.record_result(
            &version,
            ApplicationReleaseOutcome::Unstable,
            Some(reason.clone()),
        );
        self.records
            .withheld_rollback
            .take_if(|withheld| *withheld == version);
        if self.is_running_release_newest() {
            self.state.phase = Phase::Failed { reason };
        }
    }
}
