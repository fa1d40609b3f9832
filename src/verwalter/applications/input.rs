//! The parts of the scheduler input that describe applications.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde_derive::{Deserialize, Serialize};

use crate::sys::time::UnixTime;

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
    /// The node that stores the volumes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data: Option<String>,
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
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ReportedJobRun {
    /// The `revision` of the entry in the processes file.
    pub revision: String,
    /// `running`, `done`, `failed` or `interrupted`.
    pub state: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<i32>,
    /// The time of the start or, after the run, of the exit.
    pub since: UnixTime,
}
