//! Finds the failures of a release's instances, and decides when a failure is conclusive.
//!
//! `root_checks` and `request_observation` add the failures of the pages. `rollback` acts on the result.
//! The functions that collect failures change nothing, and only `conclude` runs their timers.

use std::collections::BTreeSet;
use std::time::Duration;

use common::daemon::page_request::PageState;
use verwalter_model::application::verdict::{FailureCause, ReleaseVerdict};

use super::{Rollout, RolloutStep};
use crate::releases::health::NodeFailures;
use crate::releases::input::StepInput;
use crate::releases::period_start;

/// The limit of a regression. A node retries a role five seconds after an error.
pub const MIN_FAILURE_DURATION: Duration = Duration::from_secs(10);
/// The limit of a failure that the release may not have caused.
pub const REPAIR_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Debug, Clone)]
pub struct Failure {
    pub verdict: ReleaseVerdict,
    /// `false` for a service that visitors are not known to need, such as a worker.
    pub affects_visitors: bool,
    /// Whether the predecessor did not have the failure. Only a regression can cause a rollback.
    pub is_regression: bool,
    /// The failure is conclusive when it has lasted this long without another explanation.
    pub limit: Duration,
    pub is_conclusive: bool,
    /// Whether the predecessor may be no better at the moment. Such a failure only holds the rollout.
    pub lacks_evidence: bool,
}

impl Failure {
    pub fn new(cause: FailureCause, is_regression: bool) -> Failure {
        Failure {
            verdict: cause.into(),
            affects_visitors: true,
            is_regression,
            limit: if is_regression {
                MIN_FAILURE_DURATION
            } else {
                REPAIR_TIMEOUT
            },
            is_conclusive: false,
            lacks_evidence: false,
        }
    }

    pub fn service(&self) -> Option<&String> {
        Some(&self.verdict.cause.instance()?.service)
    }

    fn timer_key(&self) -> String {
        match (&self.verdict.cause, self.verdict.cause.instance()) {
            (_, Some(instance)) => format!("{}/{}", instance.node, instance.service),
            (FailureCause::NodeErrors { node }, _) => format!("{node}/"),
            // The limit of an error must not include the time for which the page was starting.
            (FailureCause::HomePage { status, .. }, _) => match PageState::of(*status) {
                PageState::Starting => "starting-root".into(),
                PageState::Failing | PageState::Working => "failing-root".into(),
            },
            _ => "requests".into(),
        }
    }
}

impl StepInput {
    fn has_crash_loop(&self, host: &str) -> bool {
        self.node_if_up(host).is_some_and(|node| node.has_crash_loop)
    }
}

impl RolloutStep<'_> {
    /// Judges the nodes that have been updated. The pages are judged only after the rollout.
    pub(super) fn judge_rollout(&mut self, rollout: &Rollout, changed: &BTreeSet<String>) -> Vec<Failure> {
        let mut failures = self.overdue_starts(&rollout.to, changed);
        for host in rollout.updated_nodes.keys() {
            failures.extend(self.failing_instances(&rollout.to, changed, host));
            let node = self.input.node_if_up(host);
            let before = self.rollout.failures_before.get(host);
            if node.is_some_and(|node| NodeFailures::of(node).has_other_errors)
                && !before.is_some_and(|before| before.has_other_errors)
            {
                failures.push(Failure::new(
                    FailureCause::NodeErrors { node: host.clone() },
                    true,
                ));
            }
        }
        // A service that waits for its dependencies still runs the old code.
        failures.retain(|failure| {
            failure
                .service()
                .is_none_or(|name| !rollout.waiting_services.contains(name))
        });
        let has_outage = self.track_outage(&rollout.to, changed);
        // An outage excuses the failures anyway, and must not use up the time for the home page's recovery.
        self.weigh_failures(&rollout.to, if has_outage { &mut [] } else { &mut failures });
        self.conclude(&rollout.to, changed, failures, has_outage)
    }

    /// Judges the release that has reached all nodes. It has `changed` these services of the release that it replaces.
    pub(super) fn judge_running(&mut self, changed: &BTreeSet<String>) -> Vec<Failure> {
        let version = self.state.running.clone();
        let stabilization = self.rollout.stabilization.as_ref();
        let unproven = stabilization.map(|progress| progress.changed.clone());
        let services = changed | unproven.as_ref().unwrap_or(changed);
        let has_outage = match &self.rollout.rolling_back {
            Some(_) => self.track_outage(&version, &services),
            None => self.state.watch.is_some() && self.track_outage(&version, changed),
        };
        let mut failures = self.failing_running_instances(&services, changed);
        if let Some(unproven) = &unproven {
            failures.extend(self.overdue_starts(&version, unproven));
            self.advance_root_check(unproven, &background_services(&failures));
            failures.extend(self.failing_roots(unproven));
        }
        self.advance_request_observation(&services, has_outage);
        let requests = self.failing_requests();
        if !requests.is_empty() && !has_outage {
            self.effects
                .waiting_for
                .get_or_insert("the visitors' requests to succeed".into());
        }
        failures.extend(requests);
        failures.retain(|failure| unproven.is_some() || failure.limit < REPAIR_TIMEOUT);
        self.conclude(&version, &services, failures, has_outage)
    }

    /// Advances the timers of the failures, and returns the most important failure first.
    fn conclude(
        &mut self,
        version: &str,
        services: &BTreeSet<String>,
        mut failures: Vec<Failure>,
        has_outage: bool,
    ) -> Vec<Failure> {
        let earlier = std::mem::take(&mut self.rollout.failing_since);
        let has_writer = self.starting_writer(version, services).is_some();
        let is_starting = has_writer || self.rollout.roots.is_starting();
        for failure in &mut failures {
            let is_excused = match failure.verdict.cause {
                _ if failure.lacks_evidence || self.has_successor(version) => true,
                // A starting writer may itself be the cause of the outage.
                FailureCause::SlowStart { .. } => has_outage && !has_writer,
                // A slow start explains the other failures, and has its own limit.
                _ => has_outage || is_starting && !failure.is_regression,
            };
            if !is_excused {
                let since = period_start(earlier.get(&failure.timer_key()).copied(), self.now);
                failure.is_conclusive = self.clock.has_elapsed(since, failure.limit);
                self.rollout.failing_since.insert(failure.timer_key(), since);
            }
        }
        failures.sort_by_key(|failure| (!failure.affects_visitors, !failure.is_conclusive));
        failures
    }

    fn failing_instances(&self, version: &str, services: &BTreeSet<String>, host: &str) -> Vec<Failure> {
        let failing = services
            .iter()
            .filter(|name| self.input.is_failing_on(host, name));
        let failures = failing.map(|name| {
            let instance = self.input.failing_instance(host, name);
            let is_regression =
                !self.rollout.has_failed_before(host, name) && !self.is_overloaded(host, name);
            let mut failure = match self.input.has_crash_loop(host) {
                true => Failure::new(FailureCause::CrashLoop(instance), is_regression),
                false => Failure::new(FailureCause::NotReady(instance), is_regression),
            };
            failure.affects_visitors = self.serves_visitors(version, name, services);
            let entry = self.input.previous_entry(host, name);
            let check = entry.and_then(|entry| entry.start_check.as_ref());
            let url = check
                .filter(|check| !check.accepts_any_status)
                .and_then(|check| check.urls.first());
            failure.verdict.page = url.map(|url| format!("https://{url}"));
            failure
        });
        failures.collect()
    }

    fn failing_running_instances(
        &self,
        services: &BTreeSet<String>,
        changed: &BTreeSet<String>,
    ) -> Vec<Failure> {
        let mut failures = Vec::new();
        for host in self.input.previous.roles.keys() {
            for mut failure in self.failing_instances(&self.state.running, services, host) {
                let service = failure.service().cloned().unwrap_or_default();
                // A restart can repair one unhealthy instance of a release that has been stable.
                let is_isolated = self.rollout.stabilization.is_none()
                    && !self.input.has_crash_loop(host)
                    && !self.input.is_down(&service);
                if is_isolated || !changed.contains(&service) {
                    (failure.is_regression, failure.limit) = (false, REPAIR_TIMEOUT);
                }
                failures.push(failure);
            }
        }
        failures
    }

    /// Returns whether the last instances of a service fail their health check, but still complete requests.
    fn is_overloaded(&self, host: &str, service: &str) -> bool {
        let counts = self.input.cluster_counts(service);
        let mut nodes = self.input.nodes.values().filter(|node| node.is_up);
        counts.ready == 0
            && counts.unready == 0
            && !self.input.has_crash_loop(host)
            && nodes.any(|node| node.requests.serving_services.contains(service))
    }
}

/// Returns the failing services that visitors do not need.
pub fn background_services(failures: &[Failure]) -> BTreeSet<String> {
    let background = failures.iter().filter(|failure| !failure.affects_visitors);
    background.filter_map(Failure::service).cloned().collect()
}
