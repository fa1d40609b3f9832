//! The `!AlpineRepo` build step, which adds an Alpine package repository.

use std::path::PathBuf;

use crate::images::build::alpine::system::AlpinePackageManager;
use crate::images::build::step::{
    BuildStep, ImageBuilder, VaggaError, VersionHashError, VersionHashInputEncoder, keys,
};

keys! {
    /// Adds an Alpine package repository.
    pub struct AlpineRepoStep {
        /// Repository URL. Defaults to the configured mirror.
        url: Option<String>,
        /// Alpine branch. Defaults to the container's release.
        branch: Option<String>,
        /// Repository name, such as `community`.
        repo: String,
        /// Repository tag. Packages from a tagged repository are installed only when requested as `name@tag`.
        tag: Option<String>,
        /// Files in the project that contain the repository's public keys.
        keys: Vec<String>,
        /// Trusts the repository without a valid signature.
        trusted: bool,
    }
}

impl BuildStep for AlpineRepoStep {
    /// Adds the repository location to the container's version hash. The trust settings (`keys` and
    /// `trusted`) are hashed only if they are set.
    fn hash(&self, e: &mut VersionHashInputEncoder) -> Result<(), VersionHashError> {
        e.opt("url", &self.url);
        e.opt("branch", &self.branch);
        e.field("repo", &self.repo);
        e.opt("tag", &self.tag);
        for key in &self.keys {
            e.field("keys", key);
            e.project_file("key", key.as_ref())?;
        }
        if self.trusted {
            e.field("trusted", true);
        }
        Ok(())
    }

    fn build(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        with_alpine(b, |system, b| system.add_repository(b, self))
    }

    /// Restores the repository's trust settings (`keys` and `trusted`) for a container that is based on an
    /// existing image. That image already has the repository in its package manager configuration.
    fn replay(&self, b: &mut ImageBuilder) -> Result<(), VaggaError> {
        with_alpine(b, |system, b| system.trust(b, self))
    }

    fn never_writes_to_project(&self) -> bool {
        true
    }

    fn project_files(&self) -> Vec<PathBuf> {
        self.keys.iter().map(PathBuf::from).collect()
    }
}

fn with_alpine(
    b: &mut ImageBuilder,
    call: impl FnOnce(&mut AlpinePackageManager, &mut ImageBuilder) -> Result<(), VaggaError>,
) -> Result<(), VaggaError> {
    b.with_distribution(|distribution, b| {
        let name = distribution.name();
        match distribution.as_alpine() {
            Some(system) => call(system, b),
            None => Err(VaggaError::new(format!(
                "this step only works on Alpine, but the container is based on {name}; remove the step, or \
                 use !Alpine as the base system"
            ))),
        }
    })
}
