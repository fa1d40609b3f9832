//! Interprets the reports of the nodes, and separates the faults of a release from other outages.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;
use verwalter_model::application::input::ServiceInstanceCounts;
use verwalter_model::application::variables::ScheduledProcessKind;

use super::process::dependencies;
use super::{period_start, ReleaseMachine};

/// A failure must last this long to cause a rollback. A node retries a role five seconds after an error.
pub const MIN_FAILURE_DURATION: Duration = Duration::from_secs(10);
/// The time that services get to leave their crash loop after a dependency has returned.
const RECOVERY_PERIOD: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct DependencyOutage {
    service: String,
    ended_at: Option<UnixTime>,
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
    /// Returns the numbers of ready and failing instances of a service on the reachable nodes.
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
            sum.failing += counts.failing;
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

    /// Counts the errors of a node, without those of the services that the release has left unchanged.
    pub(super) fn release_errors(&self, host: &str, changed: &BTreeSet<String>) -> u32 {
        self.input.node_if_up(host).map_or(0, |node| {
            let unrelated = node
                .services
                .iter()
                .filter(|(name, counts)| counts.failing > 0 && !changed.contains(*name));
            node.errors.saturating_sub(unrelated.count() as u32)
        })
    }

    /// Returns an unchanged dependency that is down or has just recovered, which explains failures of the
    /// `changed` services. A data store counts as a dependency even if no `after` names it.
    pub(super) fn track_outage(&mut self, version: &str, changed: &BTreeSet<String>) -> Option<String> {
        let release = self.records.release(version);
        let down = self.records.services(version).map(|(name, _)| name).find(|name| {
            !changed.contains(*name)
                && self.is_down(name)
                && (self.is_data_store(release, name)
                    || changed
                        .iter()
                        .any(|other| dependencies(release, other).contains(name.as_str())))
        });
        let outage = match down.cloned() {
            Some(service) => DependencyOutage {
                service,
                ended_at: None,
            },
            None => {
                let outage = self.records.outage.take()?;
                let ended_at = period_start(outage.ended_at, self.now);
                if self.has_elapsed(ended_at, RECOVERY_PERIOD) {
                    return None;
                }
                DependencyOutage {
                    ended_at: Some(ended_at),
                    ..outage
                }
            }
        };
        Some(self.records.outage.insert(outage).service.clone())
    }

    /// A report that a new leader has not fetched yet is not an outage.
    fn is_down(&self, service: &str) -> bool {
        let mut unreported = self
            .input
            .nodes
            .iter()
            .filter(|(_, node)| node.is_up && !node.has_reported);
        self.cluster_counts(service).ready == 0
            && !unreported.any(|(host, _)| self.input.previous_entry(host, service).is_some())
    }

    /// Describes the new errors of a node.
    pub(super) fn failure_reason(&self, host: &str, changed: &BTreeSet<String>) -> String {
        let Some(node) = self.input.node_if_up(host) else {
            return format!("{host} became unreachable after the update");
        };
        match changed
            .iter()
            .find(|name| node.services.get(*name).is_some_and(|counts| counts.failing > 0))
        {
            Some(service) if node.has_crash_loop => format!("{service} is in a crash loop on {host}"),
            Some(service) => format!("{service} does not become ready on {host}"),
            None => format!(
                "new errors appeared on {host}; see `verwalter logs --node {host} {}`",
                self.input.name
            ),
        }
    }
}
