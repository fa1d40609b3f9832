//! The representation of a process in the HTTP API.

use serde_derive::{Deserialize, Serialize};

/// One process as listed in `/v2/processes`. Sizes are in bytes and CPU times in clock ticks.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct ProcessSnapshot {
    pub pid: u32,
    pub ppid: u32,
    pub uid: u32,
    pub gid: u32,
    pub name: String,
    pub state: char,
    pub vsize: u64,
    pub rss: u64,
    pub swap: u64,
    pub num_threads: u64,
    /// Start time in milliseconds since boot.
    pub start_time: u64,
    /// Start time in milliseconds since the Unix epoch.
    pub start_timestamp: u64,
    pub user_time: u64,
    pub system_time: u64,
    pub child_user_time: u64,
    pub child_system_time: u64,
    /// Command line, with each argument terminated by a NUL.
    pub cmdline: String,
    /// Bytes read from storage, or `null` if the agent lacks permission to inspect the process.
    pub read_bytes: Option<u64>,
    /// Bytes written to storage.
    pub write_bytes: Option<u64>,
    pub cgroup: Option<String>,
    /// Average CPU usage since the process started, in percent. Set only while the process is too new to have
    /// its own time series, from which a CPU rate could be computed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub young_percent: Option<u64>,
}
