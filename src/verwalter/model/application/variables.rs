//! The role variables of the two built-in templates.
//!
//! The schedule omits the fields that are null, false or empty.
//!
//! In an application's network `10.201.0.0/16`, the addresses are:
//!
//! | Address | Owner |
//! |---|---|
//! | `10.201.0.1` | The gateway, on every node |
//! | `10.201.0.N` | A service. Every node forwards this address to the nodes that run the service. |
//! | `10.201.M.1` | Node number M |
//! | `10.201.M.N` | A container on node M, or the address that node M forwards to its instances of one service |

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use crate::schedule::roles;
use common::lithos_config::ConfiguredProcessKind;
use common::lithos_config::processes::JobTimerConfig;
use common::lithos_config::set_aside::FileProtection;
use common::lithos_config::sites::SiteConfig;
use serde_derive::{Deserialize, Serialize};
use serde_json::{Map, Value};
use sys::time::UnixTime;

use super::data::DataAssignment;
use super::published_ports::PublishedPort;
use super::variable_sets::VariableSet;

/// The `template` of an application's role, which has the application's name.
pub const APPLICATION_TEMPLATE: &str = "builtin/application";
/// The `template` of [`NETWORK_ROLE`].
pub const NETWORK_TEMPLATE: &str = "builtin/network";
/// The role that configures bridges, WireGuard, nftables and Caddy on every node.
pub const NETWORK_ROLE: &str = "application-network";

/// Returns whether `role` is an application in the data of `schedule`.
pub fn is_application(schedule: &Map<String, Value>, role: &str) -> bool {
    roles::shared_variables(schedule, role).is_some_and(|role| role["template"] == APPLICATION_TEMPLATE)
}

/// Returns the error of `restore` for an application. Its earlier variables would run old code under the current
/// release's name, or stop all services.
pub fn restore_refusal(application: &str) -> String {
    format!(
        "cannot restore the rendered files of {application}, because it is an application; to restore a backup of \
         its data, run `vagga restore --on {application}`; to return to its previous release, run `vagga rollback \
         --on {application}`"
    )
}

/// Returns the time for which a visitor's request waits for a ready instance. For a service that stops first, it
/// covers the exit of the old instance and the start of the new one.
pub fn retry_secs(stops_first: bool) -> u32 {
    if stops_first { 60 } else { 5 }
}

/// The variables of an application's role on one node.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ApplicationRoleVariables {
    /// The entries of the node's processes file.
    pub entries: BTreeMap<String, ScheduledProcessEntry>,
    /// The address of each service, for the hosts file.
    pub hosts: BTreeMap<String, Ipv4Addr>,
    /// The service of each alias. An alias replaces a service of the same name.
    pub aliases: BTreeMap<String, String>,
    /// The [`IsolationRule::sources`] that cannot resolve a service's names, by service.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub hidden_from: BTreeMap<String, BTreeSet<u8>>,
    /// The variables of the entries, by digest.
    pub variable_sets: BTreeMap<String, VariableSet>,
    pub data: Option<DataAssignment>,
    /// Whether the entries wait for a leader's schedule after a boot.
    pub waits_at_boot: bool,
    /// The image of each stopped service. Its entry stays in the processes file, so that lithos keeps its files.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub stopped_images: BTreeMap<String, String>,
}

/// An entry of a lithos processes file.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ScheduledProcessEntry {
    pub kind: ConfiguredProcessKind,
    pub image: String,
    /// The process of the release, which selects the container file. It differs from the entry's name for
    /// the runs of a scheduled command.
    pub process: String,
    pub has_private_config: bool,
    pub instances: u32,
    /// The addresses by instance number, including the spare one of a rolling update.
    pub addresses: Vec<Ipv4Addr>,
    /// Whether a rolling update starts the new instance before it stops the old one.
    pub surge: bool,
    /// Whether the extra instance stays in place of an old one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keeps_surge: bool,
    /// Whether an instance gets time to finish its requests before SIGTERM, which `surge` implies.
    pub drains: bool,
    /// Whether lithos restarts the instances that are reported as unhealthy. A change replaces no instance.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub restarts_unhealthy: bool,
    /// Set while a release has to prove itself. A change replaces no instance.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub start_check: Option<StartCheck>,
    /// Whether an instance that exits with code 0 is not restarted. A change replaces no instance.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub stays_exited: bool,
    /// Without a value, the node keeps the previous one. A change replaces no instance.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file_protection: Option<FileProtection>,
    /// Whether two instances must not overlap. It keeps the scheduler from setting `surge`.
    pub stops_first: bool,
    /// Whether `instances` is 0 only until the predecessors of a single writer, worker or timer have exited.
    pub awaits_exits: bool,
    pub revision: Option<String>,
    /// A new value replaces the instances without their files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recreation: Option<String>,
    /// The release that defines the entry, for metrics and logs. A change replaces no instance.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub release: Option<String>,
    /// Set for the runs of a scheduled command.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub timer: Option<JobTimerConfig>,
    /// The entries of the same node that must be ready before this one starts.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<String>,
    pub memory: Option<u64>,
    pub environ: BTreeMap<String, String>,
    pub secrets: BTreeMap<String, String>,
    pub secret_variables: BTreeMap<String, String>,
    /// The keys of the role's `variable_sets` that add to the three maps above.
    pub variable_sets: Vec<String>,
}

/// The `start-check` of an entry in a lithos processes file.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct StartCheck {
    /// Whether the readiness timeout counts only while the instance responds.
    pub awaits_response: bool,
    /// Whether the instance is starting until its own check first succeeds.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub awaits_success: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// The pages that must work on `port` before the instance is ready, each as `HOST` or `HOST/PATH`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub urls: Vec<String>,
    /// The `urls` that had a 2xx status before the release.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub served_urls: Vec<String>,
    /// Whether the `urls` only have to respond.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub accepts_any_status: bool,
}

/// The variables of [`NETWORK_ROLE`], which are the same on all nodes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkRoleVariables {
    pub members: BTreeMap<String, NetworkMember>,
    pub networks: BTreeMap<String, ApplicationNetwork>,
}

/// A node of the private network.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkMember {
    /// The third byte of the node's addresses, from 1 to 254.
    pub number: u8,
    pub address: Option<IpAddr>,
    pub wireguard_key: Option<String>,
    /// Connections to an unreachable node are reset, so that their clients connect again.
    pub is_unreachable: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ApplicationNetwork {
    /// A /16 network, such as `10.201.0.0/16`.
    pub network: String,
    pub bridge: String,
    pub services: BTreeMap<String, NetworkService>,
    /// The service of each domain and path route. It is empty while no release has such a service.
    pub domains: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub sites: BTreeMap<String, SiteConfig>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<PublishedPort>,
    /// The ports that a node has removed from its copy of `ports`, because one of its programs uses them.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub withheld_ports: Vec<PublishedPort>,
    /// Whether a service receives the requests for `domains` through `ports`, instead of Caddy.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_own_proxy: bool,
    /// Whether the domains need the login of a copy.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_copy: bool,
    /// The text of the maintenance page, while the domains show it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub maintenance: Option<String>,
    /// The ports of its own node that a container can reach.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub host_ports: Vec<u16>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub isolation: Vec<IsolationRule>,
}

/// Restricts the connections of some processes. An address is given by its last byte, which is the same on all nodes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct IsolationRule {
    pub sources: BTreeSet<u8>,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub unreachable: BTreeSet<u8>,
    /// Whether the sources can connect only to the application's containers.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_internal: bool,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NetworkService {
    pub address: Ipv4Addr,
    /// The port to which Caddy sends requests.
    #[serde(default)]
    pub port: Option<u16>,
    /// Whether the service has no instance for a while during each rollout.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stops_first: bool,
    /// The instances by node.
    #[serde(default)]
    pub nodes: BTreeMap<String, ServiceInstancesOnNode>,
    /// Set while a public service may have instances of two releases.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rollout: Option<ServiceRollout>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ServiceRollout {
    pub version: String,
    /// The instances that have started since this time belong to `version`.
    pub started_at: UnixTime,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct ServiceInstancesOnNode {
    /// The address that the node forwards to its ready instances.
    pub address: Ipv4Addr,
    /// The node's share of new connections. It is 0 while the node has no ready instance.
    pub weight: u32,
    /// The addresses by instance number, including the spare one of a rolling update.
    pub instances: Vec<Ipv4Addr>,
    /// Whether the instance has failed over, and waits for its node to return.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_replaced: bool,
}
