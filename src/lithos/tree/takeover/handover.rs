//! The state that `lithos_tree` passes to its replacement across an exec. If the new version cannot parse the
//! state, it falls back to the container records.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde_derive::{Deserialize, Serialize};

use super::legacy::LegacyStandbyContainer;
use crate::daemon::handover;
use crate::lithos::tree::containers::sockets::ListenSocketKey;
use crate::lithos::tree::lifecycle::ContainerSupervisionStateMachine;

/// Environment variable that holds the file descriptor number of the memfd with the handover state.
pub const STATE_FD: &str = "LITHOS_STATE_FD";

/// The state of `lithos_tree` that is preserved across an exec.
#[derive(Debug, Serialize, Deserialize)]
pub struct SupervisorReexecSnapshot {
    /// PID of the process that wrote this state.
    pub pid: u32,
    /// Absolute path of the master config.
    pub master: PathBuf,
    /// The last version of the master config that was loaded successfully.
    pub master_text: String,
    /// Desired and actual state of all instances. The JSON key is `machine` for compatibility with released
    /// versions.
    #[serde(rename = "machine")]
    pub lifecycle: ContainerSupervisionStateMachine,
    /// Processes and file descriptors of the running containers, by instance name.
    #[serde(rename = "lives")]
    pub containers: BTreeMap<String, ContainerReexecSnapshot>,
    /// Listening sockets and their file descriptor numbers.
    pub sockets: Vec<(ListenSocketKey, i32)>,
    /// File descriptor of the locked PID file.
    pub pid_file: i32,
    /// File descriptor that reports writes to the log files.
    #[serde(default)]
    pub log_watch: Option<i32>,
    /// Standby containers, which waited to replace a running container of the same name. Only older
    /// `lithos_tree` versions write this field.
    #[serde(default, skip_serializing)]
    pub standbys: BTreeMap<String, LegacyStandbyContainer>,
}

/// The processes and file descriptors of one container in the handover state. The container may still be in
/// setup.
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
    /// Whether the container has yet to report its readiness in its record.
    #[serde(rename = "awaited")]
    pub awaiting_readiness: bool,
}

/// Reads the handover state from the file descriptor in [`STATE_FD`]. Returns `None` if there is no state or
/// it belongs to another process.
///
/// Returns an error message if the state cannot be read.
pub fn receive() -> Result<Option<SupervisorReexecSnapshot>, String> {
    let state = handover::receive::<SupervisorReexecSnapshot>(STATE_FD)?;
    Ok(state.filter(|state| state.pid == std::process::id()))
}
