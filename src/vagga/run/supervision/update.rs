//! A change to the configuration of a running `keep-running` group.
//!
//! The client sends the configuration itself, because it depends on the client's options and environment variables.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;

use serde_derive::{Deserialize, Serialize};
use sys::fd_passing::FdPassingSocket;
use sys::handover;
use vagga_base::failure::VaggaError;
use vagga_project::config::{ProjectConfig, ServiceGroupConfig};

use super::control::{self, ServiceGroupControlRequest};
use crate::planning::conflicts::ServiceGroupRecord;
use crate::setup::registry::RegisteredServiceGroup;

const MAX_UPDATE_BYTES: u64 = 64 << 20;

#[derive(Serialize, Deserialize)]
pub struct GroupUpdate {
    /// The configuration without build steps.
    pub config: ProjectConfig,
    pub group: ServiceGroupConfig,
    pub record: ServiceGroupRecord,
    pub caller_env: Vec<(OsString, OsString)>,
    /// The values of `-E` and `-e`.
    pub environ: Vec<(String, Option<String>)>,
    pub use_env: Vec<String>,
    pub work_dir: PathBuf,
    /// The services that get the new configuration. If the value is `true`, the next start request recreates the
    /// service even if its image is the same.
    pub services: BTreeMap<String, bool>,
    pub removed: Vec<String>,
    /// The names of the Compose volumes that all stacks share, by key.
    pub volume_names: BTreeMap<String, String>,
    pub movable_ports: BTreeSet<u16>,
}

impl GroupUpdate {
    pub fn send(&self, group: &RegisteredServiceGroup) -> Result<(), VaggaError> {
        let exchange = || {
            let file = handover::data(c"group-update", &serde_json::to_vec(self)?)?;
            let connection = FdPassingSocket::from(OwnedFd::from(group.connect()?));
            connection.send(
                &serde_json::to_vec(&ServiceGroupControlRequest::Update)?,
                &[file.as_fd()],
            )?;
            control::receive(OwnedFd::from(connection).into())
        };
        group.check_response(exchange()).map(drop)
    }

    pub fn read(file: OwnedFd) -> Result<GroupUpdate, VaggaError> {
        let update =
            handover::read_memfd(file, MAX_UPDATE_BYTES).and_then(|text| Ok(serde_json::from_slice(&text)?));
        update.map_err(|e| VaggaError::new(format!("cannot read the new configuration: {e}")))
    }

    pub fn apply_to_record(mut self, record: &mut ServiceGroupRecord) {
        record.children.retain(|name, _| !self.removed.contains(name));
        for name in self.services.keys() {
            record.children.extend(self.record.children.remove_entry(name));
            record
                .attachments
                .extend(self.record.attachments.remove_entry(name));
        }
    }
}
