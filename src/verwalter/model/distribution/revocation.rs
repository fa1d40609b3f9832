//! The record of revoked deploy keys that nodes exchange, and the request that revokes a key without a deployment.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde_derive::{Deserialize, Serialize};

/// The keys that have ever been revoked, by fingerprint.
pub type KeyRevocations = BTreeMap<String, KeyRevocation>;

/// The last revocation of a key, or its later return. Of two records for one key, the greater one wins.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeyRevocation {
    /// The signing time of the configuration at which the state changed. It does not depend on any node's clock.
    pub revision: u64,
    /// `false` once an owner has added the key again by its name.
    pub is_revoked: bool,
    pub name: String,
}

/// The body of `POST /v1/revoke`.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RevocationRequest {
    pub names: BTreeSet<String>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RevocationResponse {
    /// The reachable nodes that still accept one of the keys.
    pub accepting_nodes: BTreeSet<String>,
    pub unreachable_nodes: BTreeSet<String>,
}

/// Returns the name of the key in the file at `path`, or `None` if nodes ignore that file.
pub fn key_name(path: &Path) -> Option<&str> {
    let name = path.file_name()?.to_str()?.strip_suffix(".yaml")?;
    (!name.starts_with('.')).then_some(name)
}
