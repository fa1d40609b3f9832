//! The state that `lithos_tree` passes to the new program when it re-executes itself for a reload or upgrade.
//! If the new program cannot parse the state, it finds the running containers through their record files
//! instead.

use std::collections::BTreeMap;
use std::path::PathBuf;

use common::daemon::handover;
use serde_derive::{Deserialize, Serialize};

use crate::tree::containers::sockets::ListenSocketKey;
use crate::tree::job_store::JobRun;
use crate::tree::lifecycle::ContainerSupervisionStateMachine;

/// Environment variable that holds the file descriptor number of a memfd. The memfd contains the state that
/// `lithos_tree` preserves when it re-executes itself.
pub const STATE_FD: &str = "LITHOS_STATE_FD";

/// The state of `lithos_tree` that is preserved across an exec.
#[derive(Debug, Serialize, Deserialize)]
pub struct SupervisorReexecSnapshot {
    /// PID of the process that wrote this state.
    pub pid: u32,
    /// Absolute path of the master configuration file.
    pub master: PathBuf,
    /// The contents of the master configuration file when it was last loaded successfully.
    pub master_text: String,
    /// Desired and actual state of all instances.
    #[serde(rename = "machine")]
    pub lifecycle: ContainerSupervisionStateMachine,
    /// Processes and file descriptors of the running containers, by instance name.
    #[serde(rename = "lives")]
    pub containers: BTreeMap<String, ContainerReexecSnapshot>,
    /// Listening sockets and their file descriptor numbers.
    pub sockets: Vec<(ListenSocketKey, i32)>,
    /// File descriptor of the locked PID file.
    pub pid_file: i32,
    /// File descriptor that becomes readable when a log file is written to.
    #[serde(default)]
    pub log_watch: Option<i32>,
    /// The latest run of each job, keyed by `SANDBOX/PROCESS`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub jobs: BTreeMap<String, JobRun>,
}

/// The PIDs and file descriptors of one container, which `lithos_tree` preserves when it re-executes itself.
/// The container may still be starting.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerReexecSnapshot {
    /// PID of the `lithos_knot` process that sets up the container.
    pub outer: Option<i32>,
    /// PID of the container's init process.
    pub inner: Option<i32>,
    /// Whether the container is a child of `lithos_tree`.
    #[serde(rename = "ours")]
    pub is_child: bool,
    /// File descriptor number of the container's pidfd.
    pub pidfd: Option<i32>,
    /// File descriptor number of the socket on which `lithos_knot` reports the progress of the container's
    /// start.
    pub channel: Option<i32>,
    /// Whether the supervisor is still waiting for the container to report in its status file that it is
    /// ready.
    #[serde(rename = "awaited")]
    pub awaiting_readiness: bool,
}

/// Reads the state that `lithos_tree` saved before re-executing itself. The environment variable [`STATE_FD`]
/// names the file descriptor to read. Returns `None` if there is no state or another process wrote it.
///
/// Returns an error message if the state cannot be read.
pub fn receive() -> Result<Option<SupervisorReexecSnapshot>, String> {
    let state = handover::receive::<SupervisorReexecSnapshot>(STATE_FD)?;
    Ok(state.filter(|state| state.pid == std::process::id()))
}
