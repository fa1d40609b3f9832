//! The parts of the scheduler input that describe applications.

use std::collections::BTreeMap;
use std::net::IpAddr;

use common::lithos_config::backup::BackupConfig;
use common::lithos_config::sites::SiteConfig;
use common::metrics::job::JobState;
use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;

use super::data::DataReport;
use super::published_ports::PublishedPort;
use super::requests::RequestReport;

/// An entry of `state.applications`: the settings from a sandbox file that has the key `application`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ApplicationSettings {
    /// The application's /16 network, such as `10.201.0.0/16`.
    pub network: String,
    /// The name of the network's bridge on every node.
    pub bridge: String,
    /// The service of each domain. An empty name selects the release's only web service.
    pub domains: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub sites: BTreeMap<String, SiteConfig>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<PublishedPort>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub own_proxy: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub host_ports: Vec<u16>,
    /// The text of the maintenance page, while the domains show it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub maintenance: Option<String>,
    /// The node that stores the volumes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data: Option<String>,
    /// The node of each replica, by replica number.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub replica_nodes: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backup: Option<BackupConfig>,
    /// The parent of a copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copy_of: Option<String>,
    pub max_instances: u32,
}

/// A node's `wireguard` field: how other nodes open a tunnel to the node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireguardEndpoint {
    /// The public key in base64.
    pub key: String,
    /// The node's address in the cluster. A node without peers may not know it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub address: Option<IpAddr>,
}

/// A node's `jobs` field, indexed by application and then by process.
pub type JobRunsByApplication = BTreeMap<String, BTreeMap<String, ReportedJobRun>>;

/// The latest run of a lithos job on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportedJobRun {
    /// The `revision` of the entry in the processes file.
    pub revision: String,
    pub state: JobState,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<i32>,
    /// The time of the start or, after the run, of the exit.
    pub since: UnixTime,
}

/// The states of one service's instances on one node.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceInstanceCounts {
    pub ready: u32,
    /// The instances that are in none of the other states.
    pub starting: u32,
    pub stopping: u32,
    /// The instances that are in a crash loop or have missed their readiness timeout.
    pub failing: u32,
    /// The `failing` instances that run, but have never passed their readiness check.
    #[serde(skip_serializing_if = "is_zero")]
    pub unready: u32,
    /// The `ready` instances that have exited with code 0.
    #[serde(skip_serializing_if = "is_zero")]
    pub finished: u32,
    /// The `ready` instances that have crashed, and have not yet run for the period of stability since.
    #[serde(skip_serializing_if = "is_zero")]
    pub restarted: u32,
    /// The time for which the oldest `starting` instance has run. It is rounded down, so that it rarely changes.
    #[serde(skip_serializing_if = "is_zero")]
    pub starting_secs: u32,
}

pub(super) fn is_zero(number: &u32) -> bool {
    *number == 0
}

/// The fields of a node in the scheduler input that it reports only once it has an application.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeApplicationReport {
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub jobs: JobRunsByApplication,
    /// Indexed by application and then by service. `None` if the leader has no report from the node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub services: Option<BTreeMap<String, BTreeMap<String, ServiceInstanceCounts>>>,
    /// The readiness check that each starting service fails, by application and then by service. For display only.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub pending_checks: BTreeMap<String, BTreeMap<String, String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wireguard: Option<WireguardEndpoint>,
    /// Whether the node's version starts scheduled commands by itself.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_timers: bool,
    /// Indexed by application.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub data_directories: BTreeMap<String, DataReport>,
    /// Indexed by application.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub requests: BTreeMap<String, RequestReport>,
}

impl NodeApplicationReport {
    /// Returns whether a job is running or an instance is starting or stopping.
    pub fn is_in_transition(&self) -> bool {
        let mut counts = self
            .services
            .iter()
            .flat_map(BTreeMap::values)
            .flat_map(BTreeMap::values);
        let mut runs = self.jobs.values().flat_map(BTreeMap::values);
        counts.any(|counts| counts.starting + counts.stopping > 0)
            || runs.any(|run| run.state == JobState::Running)
    }
}
