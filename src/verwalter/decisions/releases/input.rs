//! The input of one step, which the module `applications` extracts from the scheduler's input.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;
use verwalter_model::application::data::DataReport;
use verwalter_model::application::input::{ApplicationSettings, ReportedJobRun, ServiceInstanceCounts};
use verwalter_model::application::requests::RequestReport;
use verwalter_model::application::variables::{ApplicationNetwork, ScheduledProcessEntry};
use verwalter_model::application::verdict::FailingInstance;
use verwalter_model::distribution::release::Release;
use verwalter_model::distribution::rollback_secrets::SecretIdentities;

use super::output::ApplicationSchedule;
use super::process::{ScheduledRelease, VariableSets};
use super::rollout::migrate;

#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct StepInput {
    pub name: String,
    pub now: UnixTime,
    pub leader_id: String,
    /// `None` if the leader has no sandbox for the application.
    pub settings: Option<ApplicationSettings>,
    /// Whether the leader has not read its sandboxes yet.
    pub are_sandboxes_unknown: bool,
    /// Whether the application has no sandbox, and another one has the subnet or the bridge of `previous`.
    pub is_network_claimed: bool,
    pub previous: ApplicationSchedule,
    /// For a copy, the network of its parent in the previous schedule.
    pub parent_network: Option<ApplicationNetwork>,
    /// Whether a majority of the nodes has `previous`, so that every later leader continues from it.
    pub is_replicated: bool,
    pub nodes: BTreeMap<String, ObservedNode>,
    pub members: BTreeMap<String, NetworkMembership>,
    /// The fraction of each image that each node has. An image that was copied manually is not listed.
    pub images: BTreeMap<String, BTreeMap<String, f64>>,
    /// The releases whose images exist, oldest first.
    pub versions: Vec<String>,
    /// The commit of each release that has one, followed by `-dirty` if the checkout had uncommitted changes.
    pub commits: BTreeMap<String, String>,
    /// The last of `versions`, and the newest release from before a removal of the application. A step with a
    /// request for a data operation gets all of `versions`.
    pub uploaded: BTreeMap<String, UploadedRelease>,
    pub actions: Vec<NodeAction>,
}

/// A node of the cluster, with its report about the application.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct ObservedNode {
    pub id: String,
    pub is_up: bool,
    pub is_drained: bool,
    /// Whether the node has applied the application's role of the previous schedule.
    pub is_applied: bool,
    pub is_network_applied: bool,
    pub has_network_errors: bool,
    /// Whether the leader has the node's `services` and `jobs`.
    pub has_reported: bool,
    /// The number of services with unhealthy instances, plus one if the role cannot be applied.
    pub errors: u32,
    pub has_crash_loop: bool,
    pub memory_mib: Option<f64>,
    pub services: BTreeMap<String, ServiceInstanceCounts>,
    /// The readiness check that each starting service fails.
    pub pending_checks: BTreeMap<String, String>,
    pub jobs: BTreeMap<String, ReportedJobRun>,
    pub data: Option<DataReport>,
    pub requests: RequestReport,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkMembership {
    /// The third byte of the node's addresses.
    pub number: u8,
    /// The machine ID, if the node can use the network.
    pub id: Option<String>,
    /// An application network that contains the node's own address.
    pub conflict: Option<String>,
    /// The public WireGuard key.
    pub key: Option<String>,
    pub address: Option<IpAddr>,
    /// Whether the node's version starts scheduled commands by itself.
    pub has_timers: bool,
}

/// The variables of a signed release.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct UploadedRelease {
    pub processes: ScheduledRelease,
    pub variable_sets: VariableSets,
    #[serde(flatten)]
    pub request: Release,
    pub rules: Option<String>,
    /// `true` stands for `rollback-on-errors: always`, and `false` turns the checks of the pages off.
    pub rollback_on_errors: Option<bool>,
    pub replaced_secrets: SecretIdentities,
}

impl UploadedRelease {
    pub(super) fn scheduled_processes(&self, previous: &ApplicationSchedule) -> ScheduledRelease {
        let mut processes = self.processes.clone();
        for process in processes.values_mut() {
            migrate::apply_rules(self.rules.as_deref(), process);
        }
        migrate::complete_update_order(&mut processes, previous);
        processes
    }
}

/// The arguments of `verwalter action APP` or `verwalter retry APP`.
#[derive(Debug, Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
pub struct NodeAction {
    pub action: String,
    pub host: String,
    pub version: Option<String>,
    pub volumes: Option<String>,
    pub request: Option<String>,
}

impl StepInput {
    pub(super) fn node_if_up(&self, host: &str) -> Option<&ObservedNode> {
        self.nodes.get(host).filter(|node| node.is_up)
    }

    /// Returns the nodes that may get new instances.
    pub(super) fn usable_hosts(&self) -> impl Iterator<Item = &String> {
        self.nodes
            .iter()
            .filter(|(_, node)| node.is_up && !node.is_drained)
            .map(|(host, _)| host)
    }

    /// Returns `None` if the node is unreachable or has not reported.
    pub(super) fn instance_counts(&self, host: &str, service: &str) -> Option<ServiceInstanceCounts> {
        let node = self.node_if_up(host).filter(|node| node.has_reported)?;
        Some(node.services.get(service).copied().unwrap_or_default())
    }

    pub(super) fn failing_instance(&self, host: &str, service: &str) -> FailingInstance {
        let node = self.node_if_up(host);
        FailingInstance {
            service: service.into(),
            node: host.into(),
            check: node.and_then(|node| node.pending_checks.get(service).cloned()),
        }
    }

    pub(super) fn previous_entry(&self, host: &str, name: &str) -> Option<&ScheduledProcessEntry> {
        self.previous.roles.get(host)?.entries.get(name)
    }

    /// Unlike `previous_entry`, ignores an instance that has a substitute on another node.
    pub(super) fn was_placed(&self, host: &str, service: &str) -> bool {
        self.previous
            .roles
            .get(host)
            .is_some_and(|role| role.daemons.contains_key(service))
    }

    /// Lists the previous entries of a service, except for one that has a substitute on another node.
    pub(super) fn placed_entries(&self, service: &str) -> impl Iterator<Item = &ScheduledProcessEntry> {
        let roles = self.previous.roles.values();
        roles.filter_map(move |role| role.daemons.get(service).and(role.entries.get(service)))
    }

    /// An older node can neither run a timer, nor leave it to another node while it is the leader.
    pub(super) fn have_nodes_timers(&self) -> bool {
        let mut members = self
            .members
            .iter()
            .filter(|(host, _)| self.nodes.contains_key(*host));
        members.all(|(_, member)| member.has_timers || member.id.is_none())
    }

    pub(super) fn unconfirmed_node_error(&self, host: &str) -> String {
        format!(
            "{host} is unreachable and may be running it; if it is not, run: verwalter action {} off host={host}",
            self.name
        )
    }

    pub(super) fn has_action(&self, name: &str, host: &str) -> bool {
        self.actions
            .iter()
            .any(|action| action.action == name && action.host == host)
    }
}
