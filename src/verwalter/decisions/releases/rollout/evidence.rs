//! Requests the home page through its route while a new instance of the public service does not become ready.
//!
//! The response comes from the old instances if they still run, and shows whether a rollback would help. An outage of a
//! provider, or a migration that the old code cannot use, fails both releases.

use common::daemon::page_request::{PageState, is_response};
use verwalter_model::application::verdict::{FailingInstance, FailureCause};

use super::RolloutStep;
use super::judge::{Failure, MIN_FAILURE_DURATION, REPAIR_TIMEOUT};
use super::trial::HomePageWaiver;

impl RolloutStep<'_> {
    /// Marks the `failures` of the rollout of `version` that must not cause a rollback yet.
    pub(super) fn weigh_failures(&mut self, version: &str, failures: &mut [Failure]) {
        let mut is_checking = false;
        for failure in failures {
            let Some(instance) = failure.verdict.cause.instance() else {
                continue;
            };
            let is_slow = matches!(failure.verdict.cause, FailureCause::SlowStart { .. });
            if failure.is_regression
                && let Some(lacks_evidence) = self.gather_evidence(version, instance, is_slow)
            {
                failure.lacks_evidence = lacks_evidence;
                // The new instance needs a moment to notice a recovery.
                failure.limit = MIN_FAILURE_DURATION;
                is_checking = true;
            }
        }
        if !is_checking {
            self.rollout.roots.forget_verdict();
        }
    }

    /// Returns `None` if the home page has no bearing on the failure.
    fn gather_evidence(&mut self, version: &str, instance: &FailingInstance, is_slow: bool) -> Option<bool> {
        let (host, name) = (&instance.node, &instance.service);
        let counts = self.input.instance_counts(host, name)?;
        let trial = &self.rollout.trial;
        // If no new instance is unready, the failing one is either an old one or in a crash loop.
        let is_in_doubt = match counts.unready {
            0 if !is_slow => counts.starting + counts.stopping > 0,
            _ => trial.waiver.is_none(),
        };
        let mut routes = self.view().served_routes(version);
        routes.retain(|route, service| service == name && self.rollout.roots.statuses.contains_key(*route));
        let mut routes = Vec::from_iter(routes.into_keys().cloned());
        if !is_in_doubt || routes.is_empty() || trial.always_rolls_back || self.has_successor(version) {
            return None;
        }
        let (results, is_overdue) = self.request_roots(false)?;
        let status = |route: &String| results.get(route).map_or(0, |result| result.status);
        let is_pending = !is_overdue && !routes.iter().all(|route| results.contains_key(route));
        if !self.input.previous_entry(host, name)?.surge && self.input.cluster_counts(name).ready == 0 {
            // The old instance had to stop, so the response is the new one's.
            self.rollout.trial.has_worked |= counts.unready > 0 && routes.iter().map(status).all(is_response);
            return Some(is_pending);
        }
        let roots = &self.rollout.roots;
        let has_failed = |route: &String| match status(route) {
            502..=504 => true,
            // These statuses look like a slow start. An instance that is slow for another reason serves nothing at all.
            _ if is_slow && roots.working.contains(route) => is_pending,
            status => roots.state(route, status) != PageState::Working,
        };
        routes.retain(|route| {
            (roots.working.contains(route) || roots.was_interrupted(route)) && has_failed(route)
        });
        if routes.is_empty() || is_pending {
            return Some(!routes.is_empty());
        }
        if counts.unready > 0 || is_slow {
            let waiver = match routes.iter().map(status).all(is_response) {
                true => HomePageWaiver::Success,
                false => HomePageWaiver::Response,
            };
            self.await_recovery(version, name, waiver);
        }
        Some(true)
    }

    /// Lets the release through if the home page recovers in neither release.
    fn await_recovery(&mut self, version: &str, name: &str, waiver: HomePageWaiver) {
        let since = self.rollout.roots.check_start().unwrap_or(self.now);
        if !self.clock.has_elapsed(since, REPAIR_TIMEOUT) {
            let text = format!(
                "the home page fails with the previous release too, so {version} continues within a minute unless only that \
                 release recovers; to return to it now, run `vagga cancel --on {}`",
                self.input.name
            );
            return self.effects.warn(None, text);
        }
        self.rollout.starts_since = self.now;
        self.rollout.trial.waiver = Some(waiver);
        // An instance keeps the readiness check with which it has started.
        let release = self.rollout.releases.get_mut(version);
        if let Some(service) = release.and_then(|release| release.get_mut(name)) {
            service.spec.restart = Some(format!("{version}.1"));
        }
        self.effects.changes.push(format!(
            "{version} continues, because the home page fails in both releases"
        ));
    }
}
