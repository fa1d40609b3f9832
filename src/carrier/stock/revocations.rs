//! Tracks revoked deploy keys until every node has confirmed the revocation.
//!
//! Without this state, repeating a deployment would report success although an unreachable node still accepts
//! the key.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use super::{load, store};
use crate::carrier::accept::Grants;

/// The permissions that this node has revoked and that other nodes may still grant.
#[derive(Debug)]
pub struct Revocations {
    file: PathBuf,
    revoked: Grants,
}

impl Revocations {
    pub fn open(file: &Path) -> Revocations {
        Revocations {
            file: file.into(),
            revoked: load(file),
        }
    }

    /// Records a change of this node's permissions.
    pub fn update(&mut self, before: Grants, after: &Grants) {
        let mut revoked = self.revoked.clone();
        revoked.extend(before);
        revoked.retain(|grant, _| !after.contains_key(grant));
        self.set(revoked);
    }

    /// Returns the names of the revoked keys that a node with `grants` still accepts. If its grants are
    /// unknown, returns all revoked keys.
    pub fn accepted_by(&self, grants: Option<&Grants>) -> BTreeSet<String> {
        let revoked = self.revoked.iter();
        let accepted = revoked.filter(|(grant, _)| grants.is_none_or(|grants| grants.contains_key(*grant)));
        accepted.map(|(_, name)| name.clone()).collect()
    }

    /// Discards all revocations. Call this once every node has confirmed them.
    pub fn clear(&mut self) {
        self.set(Grants::new());
    }

    fn set(&mut self, revoked: Grants) {
        if revoked != self.revoked {
            store(&self.file, &revoked).unwrap_or_else(|error| log::error!("{error}"));
            self.revoked = revoked;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sys::fs::tests::Temp;

    #[test]
    fn a_revocation_survives_a_restart_and_ends_when_the_key_is_added_again() {
        let dir = Temp::new();
        let file = dir.0.join("revoked.json");
        let (with_key, without_key) = (
            Grants::from([("SHA256:x shop -".into(), "ci".into())]),
            Grants::new(),
        );
        Revocations::open(&file).update(with_key.clone(), &without_key);
        let mut revocations = Revocations::open(&file);
        assert!(revocations.accepted_by(Some(&with_key)).contains("ci"));
        assert!(revocations.accepted_by(None).contains("ci"));
        assert!(revocations.accepted_by(Some(&without_key)).is_empty());
        revocations.update(without_key, &with_key);
        assert!(revocations.accepted_by(None).is_empty());
    }
}
