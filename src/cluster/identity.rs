//! The name and ID under which a member of an encrypted cluster runs, whatever its host name and machine ID are.
//!
//! The source is the node's entry in verwalter's member list. verwalter publishes that entry in a runtime file at
//! each boot, so that cantal need not read the list.

use std::io;

use serde_derive::{Deserialize, Serialize};

use crate::MachineId;

const IDENTITY_FILE: &str = "/run/orchestration-node.json";

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NodeIdentity {
    pub name: String,
    pub machine_id: MachineId,
}

impl NodeIdentity {
    /// Returns `None` on a host without an entry in a member list.
    pub fn published() -> Option<NodeIdentity> {
        serde_json::from_slice(&std::fs::read(IDENTITY_FILE).ok()?).ok()
    }

    pub fn publish(&self) -> Result<(), String> {
        if NodeIdentity::published().as_ref() == Some(self) {
            return Ok(());
        }
        serde_json::to_vec(self)
            .map_err(io::Error::from)
            .and_then(|json| sys::fs::replace(IDENTITY_FILE.as_ref(), &json, 0o644))
            .map_err(|e| format!("cannot write {IDENTITY_FILE}: {e}; check the free space in /run"))
    }
}
