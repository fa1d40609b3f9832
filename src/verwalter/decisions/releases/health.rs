//! Sums up the reports of the nodes.

use std::collections::BTreeSet;

use common::lithos_config::ConfiguredProcessKind;
use serde_derive::{Deserialize, Serialize};

use verwalter_model::application::input::ServiceInstanceCounts;

use super::input::{ObservedNode, StepInput};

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

impl StepInput {
    /// Sums the instances of a service on the reachable nodes.
    pub(super) fn cluster_counts(&self, service: &str) -> ServiceInstanceCounts {
        let mut sum = ServiceInstanceCounts::default();
        for (host, _) in self
            .previous
            .roles
            .iter()
            .filter(|(_, role)| role.entries.contains_key(service))
        {
            let counts = self.instance_counts(host, service).unwrap_or_default();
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
            .previous
            .roles
            .get(host)
            .into_iter()
            .flat_map(|role| &role.entries)
        {
            if entry.kind == ConfiguredProcessKind::Daemon && is_selected(name) {
                let counts = self.instance_counts(host, name).unwrap_or_default();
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

    pub(super) fn is_failing_on(&self, host: &str, service: &str) -> bool {
        let counts = self.instance_counts(host, service);
        counts.is_some_and(|counts| counts.failing > 0)
    }

    pub(super) fn has_unreachable_instances(&self, service: &str) -> bool {
        let mut hosts = self.previous.roles.keys();
        hosts.any(|host| self.was_placed(host, service) && self.node_if_up(host).is_none())
    }

    /// A report that a new leader has not fetched yet is not an outage.
    pub(super) fn is_down(&self, service: &str) -> bool {
        let mut unreported = self
            .nodes
            .iter()
            .filter(|(_, node)| node.is_up && !node.has_reported);
        self.cluster_counts(service).ready == 0
            && !unreported.any(|(host, _)| self.previous_entry(host, service).is_some())
    }
}
