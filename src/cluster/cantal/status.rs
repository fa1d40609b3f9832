//! The status of an agent.

use std::borrow::Cow;

use serde_derive::{Deserialize, Serialize};
use serde_json::Value as Json;
use sys::time::UnixTime;

use crate::MachineId;

pub const STATUS_PATH: &str = "/v2/status";

/// The body of the `/v2/status` response, which health checks poll frequently.
///
/// The fields are in alphabetical order, to match the key order of JSON objects that are built at run time.
#[derive(Serialize, Deserialize)]
pub struct AgentStatusResponse<'a> {
    pub applications: usize,
    pub boot_time: u64,
    pub carbon: Json,
    pub cluster_name: Option<&'a str>,
    pub has_cluster_key: bool,
    pub history_bytes: usize,
    pub hostname: &'a str,
    pub id: Option<MachineId>,
    pub kernel: &'a str,
    pub name: &'a str,
    /// The subnets given with `--network`. `verwalter_ctl join` reads this field to configure a joining node
    /// with the same subnets.
    pub networks: Vec<String>,
    pub num_peers: usize,
    pub num_stale: usize,
    pub processes: usize,
    #[serde(rename = "scan_duration")]
    pub scan_duration_ms: u64,
    pub self_report: Cow<'a, Json>,
    pub series: usize,
    pub series_refused: u64,
    pub startup_time: UnixTime,
    pub storage: Option<HistorySaveStats>,
    pub threads_report: Cow<'a, Json>,
    pub time: UnixTime,
    pub version: &'a str,
}

/// Statistics of the last successful save of the metric history, as shown in the `/status` response. The
/// fields are in alphabetical order, like all other keys in that response.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct HistorySaveStats {
    #[serde(rename = "duration")]
    pub duration_ms: u64,
    /// File size in bytes.
    pub size: u64,
    /// Completion time.
    pub time: UnixTime,
    /// Start time of the save. The file contains all samples up to this time.
    pub timestamp: UnixTime,
}
