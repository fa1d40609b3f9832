//! Tracks revoked deploy keys until every node has confirmed the revocation.
//!
//! Suppose that a deployment revokes a key while a node is unreachable. Without this record, repeating the
//! deployment would report success although that node still accepts the key.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use verwalter_model::distribution::accept::DeployKeyGrants;

use super::{load_state, save_state};

/// The deploy key permissions that this node has revoked, but that other nodes may still accept.
#[derive(Debug)]
pub struct PendingDeployKeyRevocations {
    file: PathBuf,
    revoked: DeployKeyGrants,
}

impl PendingDeployKeyRevocations {
    pub fn open(file: &Path) -> PendingDeployKeyRevocations {
        PendingDeployKeyRevocations {
            file: file.into(),
            revoked: load_state(file),
        }
    }

    /// Records the deploy key permissions that are in `before` but not in `after`. The two arguments are this
    /// node's permissions before and after a change of its deployment rules.
    pub fn update(&mut self, before: DeployKeyGrants, after: &DeployKeyGrants) {
        let mut revoked = self.revoked.clone();
        revoked.extend(before);
        revoked.retain(|grant, _| !after.contains_key(grant));
        self.set(revoked);
    }

    /// Returns the names of the revoked deploy keys that another node still accepts. `grants` are the key
    /// permissions that the other node has reported. If they are unknown, returns all revoked keys.
    pub fn accepted_by(&self, grants: Option<&DeployKeyGrants>) -> BTreeSet<String> {
        let revoked = self.revoked.iter();
        let accepted = revoked.filter(|(grant, _)| grants.is_none_or(|grants| grants.contains_key(*grant)));
        accepted.map(|(_, name)| name.clone()).collect()
    }

    /// Discards all revocations. Call this once every node has confirmed them.
    pub fn clear(&mut self) {
        self.set(DeployKeyGrants::new());
    }

    fn set(&mut self, revoked: DeployKeyGrants) {
        if revoked != self.revoked {
            save_state(&self.file, &revoked).unwrap_or_else(|error| log::error!("{error}"));
            self.revoked = revoked;
        }
    }
}

#[cfg(test)]
mod tests {
    use sys::testing::TestTempDir;

    use super::*;

    #[test]
    fn revocation_survives_restart_until_key_is_added_again() {
        let dir = TestTempDir::new();
        let file = dir.0.join("revoked.json");
        let (with_key, without_key) = (
            DeployKeyGrants::from([("SHA256:x shop -".into(), "ci".into())]),
            DeployKeyGrants::new(),
        );
        PendingDeployKeyRevocations::open(&file).update(with_key.clone(), &without_key);
        let mut revocations = PendingDeployKeyRevocations::open(&file);
        assert!(revocations.accepted_by(Some(&with_key)).contains("ci"));
        assert!(revocations.accepted_by(None).contains("ci"));
        assert!(revocations.accepted_by(Some(&without_key)).is_empty());
        revocations.update(without_key, &with_key);
        assert!(revocations.accepted_by(None).is_empty());
    }
}
