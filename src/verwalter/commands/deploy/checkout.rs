//! Keeps an outdated checkout of the configuration from undoing later deployments.

use std::io;
use std::path::{Path, PathBuf};

use common::cli::output::print_stderr;
use sys::fs::replace;
use verwalter_model::distribution::revisions::{ConfigChange, ConfigListings, ConfigRevisions};

const REVISION_FILE: &str = ".revision";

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

    /// Fails if deploying `content` would undo a later change.
    pub fn check(&self, content: &ConfigListings, cluster: &ConfigRevisions) -> Result<(), String> {
        let describe = |(path, change): (String, ConfigChange)| match change {
            ConfigChange::Add if path.starts_with("keys/") => format!("restore the revoked key {path}"),
            ConfigChange::Add => format!("restore {path}"),
            ConfigChange::Change => format!("overwrite {path}"),
            ConfigChange::Remove => format!("remove {path}"),
        };
        let conflicts = cluster.conflicts(content, self.base.unwrap_or_default());
        if conflicts.is_empty() {
            return Ok(());
        }
        Err(format!(
            "nothing was deployed, because the directory \"{}\" is older than the cluster's configuration and \
             would {}; update it with `git pull`, or pass --force to deploy it anyway",
            self.directory.display(),
            Vec::from_iter(conflicts.into_iter().map(describe)).join(", ")
        ))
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
