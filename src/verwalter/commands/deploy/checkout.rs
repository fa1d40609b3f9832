//! Keeps an outdated checkout of the configuration from undoing later deployments.

use std::io;
use std::path::{Path, PathBuf};

use common::cli::output::print_stderr;
use sys::fs::replace;
use verwalter_model::distribution::revisions::{ConfigChange, ConfigListings, ConfigRevisions};

const REVISION_FILE: &str = ".revision";

/// The later changes that a deployment must not undo.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ProtectedChanges {
    All,
    /// Scripts deploy from checkouts whose revision is never updated, so other conflicts are only warnings.
    #[default]
    DeployKeys,
    None,
}

/// A local configuration directory.
pub struct ConfigCheckout {
    directory: PathBuf,
    /// The revision that the directory is based on, if it is known.
    pub base: Option<u64>,
}

impl ConfigCheckout {
    pub fn open(directory: &Path) -> Result<ConfigCheckout, String> {
        let path = directory.join(REVISION_FILE);
        let base = match std::fs::read_to_string(&path) {
            Ok(text) => Some(text.trim().parse().map_err(|_| {
                format!(
                    "{}: expected one number; after a merge conflict, keep the larger one",
                    path.display()
                )
            })?),
            Err(e) if e.kind() == io::ErrorKind::NotFound => None,
            Err(e) => return Err(format!("cannot read {}: {e}", path.display())),
        };
        Ok(ConfigCheckout {
            directory: directory.into(),
            base,
        })
    }

    /// Fails if deploying `content` would undo a `protected` change, and warns about other conflicts.
    pub fn check(
        &self,
        content: &ConfigListings,
        cluster: &ConfigRevisions,
        protected: ProtectedChanges,
    ) -> Result<(), String> {
        let (mut refused, mut allowed) = (Vec::new(), Vec::new());
        for (path, change) in cluster.conflicts(content, self.base.unwrap_or_default()) {
            let is_key = path.starts_with("keys/");
            let (verb, may_grant_access) = match change {
                ConfigChange::Add if is_key => ("restore the revoked key", true),
                ConfigChange::Add => ("restore", false),
                ConfigChange::Change => ("overwrite", is_key && self.base.is_some()),
                ConfigChange::Remove => ("remove", false),
            };
            let list = match protected {
                ProtectedChanges::All => &mut refused,
                ProtectedChanges::DeployKeys if may_grant_access => &mut refused,
                _ => &mut allowed,
            };
            list.push(format!("{verb} {path}"));
        }
        let problem = format!(
            "the directory \"{}\" is older than the cluster's configuration",
            self.directory.display()
        );
        if !refused.is_empty() {
            return Err(format!(
                "nothing was deployed, because {problem} and would {}; update it with `git pull`, or pass \
                 --force to deploy it anyway",
                refused.join(", ")
            ));
        }
        if !allowed.is_empty() && self.base.is_some() {
            print_stderr(&format!("warning: {problem} and will {}\n", allowed.join(", ")));
        }
        Ok(())
    }

    /// Records that the directory includes all of `revisions`. A read-only directory causes only a warning.
    pub fn advance(&self, revisions: &ConfigRevisions) {
        let (path, latest) = (self.directory.join(REVISION_FILE), revisions.latest());
        if latest <= self.base.unwrap_or_default() {
            return;
        }
        if let Err(e) = replace(&path, format!("{latest}\n").as_bytes(), 0o644) {
            print_stderr(&format!(
                "warning: cannot write {}: {e}; a later deployment of this directory may need --force\n",
                path.display()
            ));
        }
    }
}
