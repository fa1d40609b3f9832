//! Separates the faults of a release from earlier failures and from outages of its dependencies.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;

use super::{RolloutRecords, RolloutStep};
use crate::releases::health::NodeFailures;
use crate::releases::period_start;
use crate::releases::process::dependencies;

/// The time that services get to leave their crash loop after a dependency has returned.
pub const RECOVERY_PERIOD: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct DependencyOutage {
    pub service: String,
    ended_at: Option<UnixTime>,
}

impl RolloutRecords {
    pub(super) fn has_failed_before(&self, host: &str, service: &str) -> bool {
        let before = self.failures_before.get(host);
        before.is_some_and(|before| before.services.contains(service))
    }
}

impl RolloutStep<'_> {
    /// Tracks the failures that the next release inherits. The record of a service on a node stays as it is while
    /// the node has another definition of it, and while its instances start.
    pub(super) fn record_running_failures(&mut self) {
        let (input, running) = (self.input, &self.state.running);
        let mut all = std::mem::take(&mut self.rollout.running_failures);
        let roles = input.previous.roles.iter();
        let replaced = BTreeMap::from_iter(roles.map(|(host, role)| {
            let version = role.version.as_deref().unwrap_or_default();
            let mut services = self.rollout.changed_services(running, version);
            services.extend(self.rollout.early_services.keys().cloned());
            (host, services)
        }));
        for (host, role) in &input.previous.roles {
            let failures = all.entry(host.clone()).or_default();
            let Some(node) = input.node_if_up(host).filter(|node| node.has_reported) else {
                continue;
            };
            if role.version.as_ref() == Some(running) {
                failures.has_other_errors = NodeFailures::of(node).has_other_errors;
            }
            for (name, counts) in node.services.iter().filter(|_| node.is_applied) {
                match (replaced[host].contains(name), counts.failing, counts.ready) {
                    (false, 1.., _) => failures.services.insert(name.clone()),
                    (false, 0, 1..) => failures.services.remove(name),
                    _ => false,
                };
            }
        }
        for (name, _) in self.rollout.services(running) {
            let hosts = Vec::from_iter(
                replaced
                    .keys()
                    .filter(|host| input.previous_entry(host, name).is_some()),
            );
            if hosts.is_empty() || hosts.iter().any(|host| replaced[**host].contains(name)) {
                continue;
            }
            // A service without any ready instance would also fail on each node to which it moves.
            let has_failed = all.values().any(|failures| failures.services.contains(name));
            let has_never_worked = self.rollout.stabilization.is_some() && self.state.watch.is_none();
            let is_broken = self.input.is_down(name) && (has_failed || has_never_worked);
            for (host, failures) in &mut all {
                if is_broken {
                    failures.services.insert(name.clone());
                } else if input.previous_entry(host, name).is_none() {
                    failures.services.remove(name);
                }
            }
        }
        all.retain(|host, failures| {
            let services = &mut failures.services;
            services.retain(|name| self.rollout.service(running, name).is_some());
            failures.count() > 0 && input.members.contains_key(host)
        });
        self.rollout.running_failures = all;
    }

    pub(super) fn record_outage(&mut self, service: &str) {
        self.rollout.outage = Some(DependencyOutage {
            service: service.into(),
            ended_at: None,
        });
    }

    /// Returns whether a dependency is down or has just recovered, which explains failures of the `changed` services.
    /// A changed dependency counts only if its node is unreachable, or if it may be migrating its volume. A data store
    /// counts as a dependency even if no `after` names it.
    pub(super) fn track_outage(&mut self, version: &str, changed: &BTreeSet<String>) -> bool {
        let release = self.rollout.release(version);
        let down = self.rollout.services(version).map(|(name, _)| name).find(|name| {
            (!changed.contains(*name) || self.input.has_unreachable_instances(name))
                && self.input.is_down(name)
                && (self.view().is_data_store(release, name)
                    || changed
                        .iter()
                        .any(|other| dependencies(release, other).contains(name.as_str())))
        });
        let has_failures = changed
            .iter()
            .any(|name| self.input.cluster_counts(name).failing > 0);
        let migrating = self.starting_writer(version, changed).filter(|_| has_failures);
        let disk = self
            .data
            .lacks_current_disk(self.input)
            .then(|| "the data".to_string());
        let outage = match down.or(migrating).cloned().or(disk) {
            Some(service) => DependencyOutage {
                service,
                ended_at: None,
            },
            None => {
                let Some(outage) = self.rollout.outage.take() else {
                    return false;
                };
                let ended_at = period_start(outage.ended_at, self.now);
                if self.clock.has_elapsed(ended_at, RECOVERY_PERIOD) {
                    return false;
                }
                DependencyOutage {
                    ended_at: Some(ended_at),
                    ..outage
                }
            }
        };
        self.effects.waiting_for = Some(format!("{} and the services that need it", outage.service));
        self.rollout.outage = Some(outage);
        true
    }
}
