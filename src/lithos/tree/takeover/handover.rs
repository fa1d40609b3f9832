//! What the tree hands over to the program that replaces it. One that cannot read the state of another
//! version falls back to the records.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde_derive::{Deserialize, Serialize};

use super::former::Standby;
use crate::daemon::handover;
use crate::lithos::tree::containers::sockets::Key;
use crate::lithos::tree::lifecycle::Lifecycle;

/// Variable with the number of the memory file.
pub const STATE_FD: &str = "LITHOS_STATE_FD";

/// Everything that goes through an exec.
#[derive(Debug, Serialize, Deserialize)]
pub struct State {
    /// The process it is about.
    pub pid: u32,
    /// Absolute path of the master file.
    pub master: PathBuf,
    /// The master file as it was read last without error.
    pub master_text: String,
    /// What should run and what does. The key is that of released versions.
    #[serde(rename = "machine")]
    pub lifecycle: Lifecycle,
    /// The running containers, as the supervisor sees them.
    pub lives: BTreeMap<String, Life>,
    /// Listening sockets by number.
    pub sockets: Vec<(Key, i32)>,
    /// The locked pid file.
    pub pid_file: i32,
    /// What tells of writes to logs.
    #[serde(default)]
    pub log_watch: Option<i32>,
    /// Containers that waited beside others, of older versions.
    #[serde(default, skip_serializing)]
    pub standbys: BTreeMap<String, Standby>,
}

/// A container or one that is being set up.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Life {
    /// The knot that sets it up.
    pub outer: Option<i32>,
    /// The container's init.
    pub inner: Option<i32>,
    /// It is our child.
    pub ours: bool,
    /// Its pidfd.
    pub pidfd: Option<i32>,
    /// The start channel.
    pub channel: Option<i32>,
    /// It has yet to say in its record whether it is ready.
    pub awaited: bool,
}

/// Reads the state that the environment names. `None`: there is none, or it is not about this process.
/// Errors: why it cannot be read.
pub fn receive() -> Result<Option<State>, String> {
    let state = handover::receive::<State>(STATE_FD)?;
    Ok(state.filter(|state| state.pid == std::process::id()))
}
