//! The audit history, which records who logged in, deployed, ran a command or requested an action.
//!
//! Each node records the requests that it receives from clients. The daemon, the distribution process and the
//! commands that sshd starts all append to one file, which is rotated like the event log.

use std::path::Path;

use serde_derive::{Deserialize, Serialize};
use sys::time::UnixTime;

use crate::events;

const FILE_NAME: &str = "audit.json";

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct AuditRecord {
    pub time: UnixTime,
    /// The name of the key, or `root@NODE` for the cluster key.
    pub user: String,
    /// The client's IP address.
    pub source: String,
    pub action: String,
    pub result: String,
}

impl AuditRecord {
    pub fn new(user: &str, source: &str, action: &str, result: &str) -> AuditRecord {
        let [user, source, action, result] = [user, source, action, result].map(events::one_line);
        AuditRecord {
            time: UnixTime::now(),
            user,
            source,
            action,
            result,
        }
    }

    /// A failure is only reported, so that an operator can still repair a node whose disk is full.
    pub fn append(&self, storage: &Path) {
        let path = storage.join(FILE_NAME);
        if let Err(e) = events::append(&path, self, true) {
            common::report!(
                "cannot write {}: {e}; check the free space on the node",
                path.display()
            );
        }
    }
}

/// Returns this node's records, oldest first.
pub fn read(storage: &Path) -> Vec<AuditRecord> {
    events::read_all(&storage.join(FILE_NAME))
}
