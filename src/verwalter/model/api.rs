//! The responses of the daemon's HTTP API, which the daemon sends and our programs read.
//!
//! The web UI and users' scripts read them too, so the serialized names must not change. The node may run another
//! version, so readers accept missing and unknown fields.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use cluster::api_client::{DaemonApiClient, DaemonApiError};
use cluster::cantal::peers::{PEERS_PATH, PeerListResponse};
use cluster::monitoring::MonitoringGaps;
use serde::de::DeserializeOwned;
use serde_derive::{Deserialize, Serialize};
use serde_json::Value;
use sys::time::UnixTime;

use crate::application::summary::ApplicationSummary;
use crate::distribution::ipc::ImageOriginAndRetention;
use crate::events::ClusterEvent;
use crate::instances::{ClusterProblem, InstancesByRole, NodeHealthReport};
use crate::remote;
use crate::schedule::diff::ScheduledRoleChange;
use crate::schedule::{ScheduleEnvelope, ScheduleIdentityStamp};

/// The response to a GET request for [`Self::PATH`].
pub trait DaemonResource: DeserializeOwned {
    const PATH: &str;

    fn fetch(client: &mut DaemonApiClient, address: SocketAddr) -> Result<Self, DaemonApiError> {
        remote::decode(client.get(address, Self::PATH)?).map_err(DaemonApiError::Other)
    }
}

impl DaemonResource for NodeStatus {
    const PATH: &str = "/v1/status";
}

impl DaemonResource for Vec<ClusterNode> {
    const PATH: &str = "/v1/peers";
}

impl DaemonResource for PeerListResponse {
    const PATH: &str = PEERS_PATH;
}

impl DaemonResource for ScheduleEnvelope {
    const PATH: &str = "/v1/schedule";
}

impl DaemonResource for NodeHealthReport {
    const PATH: &str = "/v1/instances";
}

impl DaemonResource for Vec<ClusterEvent> {
    const PATH: &str = "/v1/events";
}

impl DaemonResource for DeployedImages {
    const PATH: &str = "/v1/images";
}

/// A node's view of itself and of its cluster.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeStatus {
    pub version: String,
    /// The machine ID.
    pub id: String,
    /// The name under which browsers reach the node.
    pub name: String,
    /// The node's name in schedules.
    pub hostname: String,
    pub zone: String,
    pub architecture: String,
    pub cantal_port: u16,
    pub started: UnixTime,
    /// The number of other nodes.
    pub peers: usize,
    /// The time of cantal's last list of peers. `None` while cantal is unreachable.
    pub peers_timestamp: Option<UnixTime>,
    pub leader: Option<ClusterLeader>,
    pub minority: bool,
    pub partition: Option<LeaderReachableClusterShare>,
    /// The number of roles in the schedule.
    pub roles: usize,
    pub last_stable_timestamp: Option<UnixTime>,
    /// The number of `errors` and `failed_roles`.
    pub num_errors: usize,
    pub errors: BTreeMap<String, String>,
    pub warnings: BTreeMap<String, String>,
    pub monitoring_gaps: MonitoringGaps,
    pub failed_roles: Vec<String>,
    pub own_roles: Vec<RoleStatus>,
    pub applications: BTreeMap<String, ApplicationSummary>,
    /// The problems that the scheduler reports, by `ROLE` or `ROLE/DAEMON`.
    pub problems: BTreeMap<String, String>,
    #[serde(rename = "troubles")]
    pub health_problems: Vec<ClusterProblem>,
    pub instances: InstancesByRole,
    pub debug_force_leader: bool,
    pub has_key: bool,
    pub metrics: SchedulerMetrics,
    /// The internal states of schedule replication and of the election, which only people read.
    pub fetch_state: Value,
    pub election_state: Value,
    pub schedule_id: Option<String>,
    pub schedule_status: String,
}

impl NodeStatus {
    /// Returns the address of the leader's daemon. `own` is the address from which this status came.
    pub fn leader_address(&self, own: SocketAddr) -> Option<SocketAddr> {
        Some(self.leader.as_ref()?.addr.unwrap_or(own))
    }

    pub fn leader_hostname(&self) -> Option<&str> {
        self.leader.as_ref()?.hostname.as_deref()
    }
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterLeader {
    pub id: String,
    pub name: Option<String>,
    pub hostname: Option<String>,
    /// `None` in the leader's own status.
    pub addr: Option<SocketAddr>,
    /// The hash of the leader's schedule.
    pub schedule: Option<String>,
}

/// The number of nodes that the leader can reach, and the total number of nodes. The scheduler receives these
/// counts in the `partition` field of its input.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeaderReachableClusterShare {
    /// The number of nodes that are up, including the leader.
    pub reachable: u32,
    /// The number of known nodes, including the leader.
    pub known: u32,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SchedulerMetrics {
    /// The duration of the last run in milliseconds.
    pub scheduling_time: u64,
    pub scheduler_succeeded: u64,
    pub scheduler_failed: u64,
}

/// The status of one role on this node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RoleStatus {
    /// The name of the role.
    pub role: String,
    /// The progress of applying the role (application): waiting, in progress, applied or failed.
    pub state: RoleRenderPhase,
    /// Whether the role is no longer scheduled on this node and is being removed.
    pub is_leaving: bool,
    /// The error of the last attempt to render or remove the role (application). The error stays set while a
    /// retry is running.
    pub error: Option<String>,
    /// The time at which the role entered `state`.
    pub since: UnixTime,
    /// The number of consecutive failures.
    pub failures: u32,
    /// The time of the next retry.
    pub retry_at: Option<UnixTime>,
    /// The ID of the last deployment (batch of renders) that included this role (application), as it appears
    /// in the logs.
    pub deployment: Option<String>,
    /// The files that were changed outside verwalter since the role was rendered.
    pub drift: Vec<String>,
    /// Whether the operator has restored an earlier state of the role (application), which overrides the
    /// schedule.
    pub is_held: bool,
    /// The image that has yet to arrive on this node for the role (application), with the transfer progress.
    /// The role keeps its previous variables in the meantime.
    pub awaits_image: Option<String>,
}

/// The progress of applying a role (application) on this node, as shown to the operator.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RoleRenderPhase {
    /// The role is waiting to be rendered.
    Waiting,
    /// The role is being rendered or removed.
    Working,
    /// The role (application) is applied on this node as the schedule requires.
    Applied,
    /// The last attempt failed and will be retried.
    Failed,
    /// A state that only a later version defines, or that of an unreachable node.
    #[default]
    #[serde(other)]
    Unknown,
}

impl RoleRenderPhase {
    pub fn name(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Working => "working",
            Self::Applied => "applied",
            Self::Failed => "failed",
            Self::Unknown => "unknown",
        }
    }
}

/// A node in the list of another node. Only the leader fills in `alive` and `since`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterNode {
    pub name: String,
    pub hostname: String,
    pub primary_addr: Option<SocketAddr>,
    pub alive: Option<bool>,
    pub since: Option<UnixTime>,
    /// The number of errors in the node's status.
    pub errors: usize,
    /// Marks the entry that a client adds for the leader, which has no `details`.
    #[serde(rename = "leads", skip_serializing_if = "std::ops::Not::not")]
    pub is_leader: bool,
    #[serde(flatten)]
    pub details: Option<PeerDetails>,
}

impl ClusterNode {
    /// Returns the machine ID, or an empty string if it is unknown.
    pub fn id(&self) -> &str {
        self.details.as_ref().map_or("", |details| &details.id)
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PeerDetails {
    pub id: String,
    pub zone: String,
    pub architecture: String,
    pub known_since: UnixTime,
    pub last_report_direct: Option<UnixTime>,
    /// Whether the node has applied `schedule`.
    pub applied: bool,
    pub schedule: Option<ScheduleIdentityStamp>,
}

pub type DeployedImages = BTreeMap<String, DeployedImage>;

#[derive(Debug, Serialize, Deserialize)]
pub struct DeployedImage {
    /// The fraction of the image that each node has.
    #[serde(rename = "machines")]
    pub nodes: Option<BTreeMap<String, f64>>,
    #[serde(flatten)]
    pub details: ImageOriginAndRetention,
}

/// The response of `/v1/try_action`.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ActionPreview {
    /// The changes, sorted by node and role.
    pub changes: Vec<ScheduledRoleChange>,
    /// The scheduler's own descriptions of its changes, taken from the `changes` field of the new schedule.
    pub notes: Vec<Value>,
    /// The scheduler's response to the action, if any.
    pub answer: Option<Value>,
    /// The output that the scheduler printed.
    pub log: String,
}
