//! Decides whether a release has *worked*: the services that visitors need are ready with it, and it has responded to
//! their requests for the home page, with any status. From then on, the data may no longer fit its predecessor.

use std::collections::BTreeSet;

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;
use verwalter_model::application::status::STABILITY_PERIOD;

use super::RolloutStep;
use super::updates::MIN_READY_TIME;
use crate::releases::health::NodeFailures;
use crate::releases::period_start;
use crate::releases::process::dependencies;

/// Describes the release of the latest rollout.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Trial {
    pub has_worked: bool,
    /// The time since which each service that visitors need has been ready with the release on some node.
    pub serving_since: Option<UnixTime>,
    /// Whether the release has `rollback-on-errors: always`.
    pub always_rolls_back: bool,
    /// Set once the home page has failed with the predecessor too.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub waiver: Option<HomePageWaiver>,
}

/// What a new instance's home page no longer needs.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HomePageWaiver {
    Success,
    /// The predecessor does not respond either.
    Response,
}

impl Trial {
    /// Returns whether only a person may return to the release's predecessor.
    pub fn is_irreversible(&self) -> bool {
        self.has_worked && !self.always_rolls_back
    }
}

impl RolloutStep<'_> {
    pub(super) fn observe_trial(
        &mut self,
        version: &str,
        changed: &BTreeSet<String>,
        waiting: &BTreeSet<String>,
    ) {
        let mut needed = self.needed_services(version, changed);
        if needed.is_empty() {
            needed.clone_from(changed);
        }
        let is_serving =
            needed.is_disjoint(waiting) && needed.iter().all(|name| self.is_ready_with(version, name));
        let since = is_serving.then(|| period_start(self.rollout.trial.serving_since, self.now));
        self.rollout.trial.serving_since = since;
        // The readiness check of a public service includes its home page, but an old backend may have rendered that.
        let is_home_page_checked = |name: &String| {
            let mut roles = self.input.previous.roles.values();
            roles.any(|role| {
                let check = role
                    .entries
                    .get(name)
                    .and_then(|entry| entry.start_check.as_ref());
                check.is_some_and(|check| !check.urls.is_empty())
            })
        };
        let mut servers = changed
            .iter()
            .filter(|name| needed.contains(*name) || self.gets_requests(version, name));
        let period = match self.rollout.trial.waiver.is_some() || servers.all(is_home_page_checked) {
            true => Some(MIN_READY_TIME),
            false => (!self.view().has_checkable_roots()).then_some(STABILITY_PERIOD),
        };
        self.rollout.trial.has_worked |= self.rollout.roots.has_passed
            || self.rollout.roots.has_responded
            || self.is_deployed(version)
            || since
                .zip(period)
                .is_some_and(|(since, period)| self.clock.has_elapsed(since, period));
    }

    /// Returns whether all instances of a service are ready on a node that has `version`.
    pub(super) fn is_ready_with(&self, version: &str, service: &str) -> bool {
        // Later schedules, which other applications may cause, do not interrupt the period.
        let was_serving = self.rollout.trial.serving_since.is_some();
        let mut hosts = self.input.previous.roles.keys();
        hosts.any(|host| self.is_ready_on(host, version, service, was_serving))
    }

    /// With `was_applied`, the node need not have applied the latest schedule.
    pub(super) fn is_ready_on(&self, host: &str, version: &str, service: &str, was_applied: bool) -> bool {
        let readiness = self.input.readiness(host, |name| name == service);
        let role = self.input.previous.roles.get(host);
        role.is_some_and(|role| role.version.as_deref() == Some(version))
            && self.input.node_if_up(host).is_some_and(|node| {
                (node.is_applied || was_applied) && !NodeFailures::of(node).has_other_errors
            })
            && readiness.ready > 0
            && readiness.ready == readiness.total
    }

    /// Returns the `changed` services that visitors are known to need.
    pub(super) fn needed_services(&self, version: &str, changed: &BTreeSet<String>) -> BTreeSet<String> {
        let needed = changed
            .iter()
            .filter(|name| self.serves_visitors(version, name, changed));
        needed.cloned().collect()
    }

    /// Returns whether a service is public, or is a server or data store behind a public one.
    pub(super) fn serves_visitors(&self, version: &str, name: &str, changed: &BTreeSet<String>) -> bool {
        let release = self.rollout.release(version);
        let is_server = release.get(name).is_some_and(|service| {
            self.view().is_public(name, service) || service.spec.starts_first || service.spec.drains
        });
        (is_server || self.view().is_data_store(release, name))
            && self.may_serve_visitors(version, name, changed)
    }

    /// Unlike `serves_visitors`, includes what looks like a worker, but may be a backend that declares no port.
    pub(super) fn may_serve_visitors(&self, version: &str, name: &str, changed: &BTreeSet<String>) -> bool {
        let services = self.rollout.services(version);
        let mut public = services.filter(|(other, service)| self.view().is_public(other, service));
        public.any(|(other, service)| {
            // An unchanged service without dependencies is typically a proxy that does not declare its backend.
            let mut needed = service.spec.after.iter();
            let may_use_any = (!changed.contains(other) || self.has_kept_running(version, other))
                && !needed.any(|needed| self.rollout.service(version, needed).is_some());
            other == name || may_use_any || dependencies(self.rollout.release(version), other).contains(name)
        })
    }

    /// Returns whether other services are known to send requests to a service.
    fn gets_requests(&self, version: &str, name: &str) -> bool {
        let release = self.rollout.release(version);
        let is_server = release
            .get(name)
            .is_some_and(|service| service.spec.drains || service.spec.starts_first);
        is_server
            || release
                .values()
                .any(|other| other.spec.after.iter().any(|needed| needed == name))
    }
}
