//! The `!AptTrust` build step, which adds signing keys for apt.

use std::path::PathBuf;

use super::apt::with_apt;
use crate::images::build::debian::keys::trust;
use crate::images::build::step::{
    BuildStep, ImageBuilder, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Adds trusted signing keys for apt. Each key is stored in its own file.
    pub struct AptTrustStep {
        /// Key server. Defaults to the Ubuntu key server.
        server: Option<String>,
        /// Key fingerprints, or paths of key files in the project.
        keys: Vec<String>,
    }
}

impl BuildStep for AptTrustStep {
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        e.opt("server", &self.server);
        e.list("keys", &self.keys);
        Ok(())
    }

    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        with_apt(b, "AptTrust", |system, b| {
            trust(b, system, self.server.as_deref(), &self.keys)
        })
    }

    fn never_writes_to_project(&self) -> bool {
        true
    }

    fn project_files(&self) -> Vec<PathBuf> {
        let files = self.keys.iter().filter(|key| key.contains('/'));
        files.map(PathBuf::from).collect()
    }
}
