//! Interprets the reports of the nodes, and separates the faults of a release from other outages.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;
use verwalter_model::application::input::ServiceInstanceCounts;
use verwalter_model::application::variables::ScheduledProcessKind;

use super::input::ObservedNode;
use super::process::dependencies;
use super::{period_start, ReleaseMachine};

/// The time that services get to leave their crash loop after a dependency has returned.
pub const RECOVERY_PERIOD: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct DependencyOutage {
    pub service: String,
    ended_at: Option<UnixTime>,
}

/// The failures of an application on one node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeFailures {
    pub services: BTreeSet<String>,
    /// Whether the node cannot apply the role, or cannot determine the state of an instance.
    pub has_other_errors: bool,
}

impl NodeFailures {
    pub fn of(node: &ObservedNode) -> NodeFailures {
        let failing = node.services.iter().filter(|(_, counts)| counts.failing > 0);
        let services = BTreeSet::from_iter(failing.map(|(name, _)| name.clone()));
        NodeFailures {
            has_other_errors: node.errors as usize > services.len(),
            services,
        }
    }

    pub fn count(&self) -> u32 {
        self.services.len() as u32 + u32::from(self.has_other_errors)
    }
}

#[derive(Debug, Default)]
pub struct NodeReadiness {
    pub ready: u32,
    /// Includes the spare instance of a rolling update, but no instance that is stopping.
    pub total: u32,
    /// Whether a service has a failing instance, or fewer ready instances than it should.
    pub is_degraded: bool,
}

impl ReleaseMachine<'_> {
    /// Sums the instances of a service on the reachable nodes.
    pub(super) fn cluster_counts(&self, service: &str) -> ServiceInstanceCounts {
        let mut sum = ServiceInstanceCounts::default();
        for (host, _) in self
            .input
            .previous
            .roles
            .iter()
            .filter(|(_, role)| role.entries.contains_key(service))
        {
            let counts = self.input.instance_counts(host, service).unwrap_or_default();
            sum.ready += counts.ready;
            sum.starting += counts.starting;
            sum.stopping += counts.stopping;
            sum.failing += counts.failing;
            sum.unready += counts.unready;
            sum.finished += counts.finished;
            sum.starting_secs = sum.starting_secs.max(counts.starting_secs);
        }
        sum
    }

    pub(super) fn readiness(&self, host: &str, is_selected: impl Fn(&str) -> bool) -> NodeReadiness {
        let mut sum = NodeReadiness::default();
        for (name, entry) in self
            .input
            .previous
            .roles
            .get(host)
            .into_iter()
            .flat_map(|role| &role.entries)
        {
            if entry.kind == ScheduledProcessKind::Daemon && is_selected(name) {
                let counts = self.input.instance_counts(host, name).unwrap_or_default();
                sum.ready += counts.ready;
                sum.total += entry
                    .instances
                    .max(counts.ready + counts.starting + counts.failing);
                sum.total += u32::from(entry.awaits_exits);
                sum.is_degraded |= entry.awaits_exits || counts.ready < entry.instances || counts.failing > 0;
            }
        }
        sum
    }

    /// Tracks the failures that the next release inherits. The record of a service on a node stays as it is while
    /// the node has another definition of it, and while its instances start.
    pub(super) fn record_running_failures(&mut self) {
        let (input, running) = (self.input, &self.state.running);
        let mut all = std::mem::take(&mut self.records.running_failures);
        let roles = input.previous.roles.iter();
        let replaced = BTreeMap::from_iter(roles.map(|(host, role)| {
            let version = role.version.as_deref().unwrap_or_default();
            let mut services = self.records.changed_services(running, version);
            services.extend(self.records.early_services.keys().cloned());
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
        for (name, _) in self.records.services(running) {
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
            let has_never_worked = self.records.stabilization.is_some() && self.state.watch.is_none();
            let is_broken = self.is_down(name) && (has_failed || has_never_worked);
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
            services.retain(|name| self.records.service(running, name).is_some());
            failures.count() > 0 && input.members.contains_key(host)
        });
        self.records.running_failures = all;
    }

    /// Excuses the failures that follow a restore or a move, during which the services were stopped.
    pub(super) fn record_data_outage(&mut self) {
        self.record_outage("the data");
    }

    pub(super) fn record_outage(&mut self, service: &str) {
        self.records.outage = Some(DependencyOutage {
            service: service.into(),
            ended_at: None,
        });
    }

    pub(super) fn has_failed_before(&self, host: &str, service: &str) -> bool {
        let before = self.records.failures_before.get(host);
        before.is_some_and(|before| before.services.contains(service))
    }

    pub(super) fn is_failing_on(&self, host: &str, service: &str) -> bool {
        let counts = self.input.instance_counts(host, service);
        counts.is_some_and(|counts| counts.failing > 0)
    }

    pub(super) fn has_unreachable_instances(&self, service: &str) -> bool {
        let mut roles = self.input.previous.roles.iter();
        roles.any(|(host, role)| role.entries.contains_key(service) && self.input.node_if_up(host).is_none())
    }

    /// Returns whether a dependency is down or has just recovered, which explains failures of the `changed` services.
    /// A changed dependency counts only if its node is unreachable, or if it may be migrating its volume. A data store
    /// counts as a dependency even if no `after` names it.
    pub(super) fn track_outage(&mut self, version: &str, changed: &BTreeSet<String>) -> bool {
        let release = self.records.release(version);
        let down = self.records.services(version).map(|(name, _)| name).find(|name| {
            (!changed.contains(*name) || self.has_unreachable_instances(name))
                && self.is_down(name)
                && (self.is_data_store(release, name)
                    || changed
                        .iter()
                        .any(|other| dependencies(release, other).contains(name.as_str())))
        });
        let has_failures = changed.iter().any(|name| self.cluster_counts(name).failing > 0);
        let migrating = self.starting_writer(version, changed).filter(|_| has_failures);
        let disk = self.lacks_current_disk().then(|| "the data".to_string());
        let outage = match down.or(migrating).cloned().or(disk) {
            Some(service) => DependencyOutage {
                service,
                ended_at: None,
            },
            None => {
                let Some(outage) = self.records.outage.take() else {
                    return false;
                };
                let ended_at = period_start(outage.ended_at, self.now);
                if self.has_elapsed(ended_at, RECOVERY_PERIOD) {
                    return false;
                }
                DependencyOutage {
                    ended_at: Some(ended_at),
                    ..outage
                }
            }
        };
        self.waiting_for = Some(format!("the recovery from an outage of {}", outage.service));
        self.records.outage = Some(outage);
        true
    }

    /// A report that a new leader has not fetched yet is not an outage.
    pub(super) fn is_down(&self, service: &str) -> bool {
        let mut unreported = self
            .input
            .nodes
            .iter()
            .filter(|(_, node)| node.is_up && !node.has_reported);
        self.cluster_counts(service).ready == 0
            && !unreported.any(|(host, _)| self.input.previous_entry(host, service).is_some())
    }
}
