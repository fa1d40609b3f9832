//! Locates the cached Git checkouts from which `!SubConfig` build steps with `source: !Git` read vagga
//! configuration files.
//!
//! Checkouts are stored in the project's or the user's cache, keyed by URL, revision and branch. Only a build
//! fetches them from the repository. Other commands use the cached checkouts without updating them.

use std::path::PathBuf;

use rustc_serialize::hex::ToHex;
use sha2::{Digest, Sha256};

use super::ProjectStorage;
use crate::config::SubConfigRepository;

impl ProjectStorage {
    /// Returns the directory that holds all cached Git checkouts, `<cache>/git-config`. It may not exist.
    pub fn checkouts(&self) -> PathBuf {
        self.cache.join("git-config")
    }

    /// Returns the checkout directory for `source`. It does not exist until the repository has been fetched.
    pub fn checkout(&self, source: &SubConfigRepository) -> PathBuf {
        let mut digest = Sha256::new();
        let fields = [
            Some(&source.url),
            source.revision.as_ref(),
            source.branch.as_ref(),
        ];
        for field in fields {
            // Hash a placeholder for each unset field, so that a revision and a branch of the same name get
            // different directories.
            digest.update(field.map_or(String::from("-"), |w| format!("+{w}")));
            digest.update([0]);
        }
        self.checkouts().join(digest.finalize().as_slice().to_hex())
    }
}
