//! Gives the builds of a release the files of a fresh clone on a server: the tracked and included files, and the
//! production versions of the environment files.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use vagga_base::failure::VaggaError;
use vagga_base::fetch::digest::hash_strings;
use vagga_base::selection::{CompiledFileFilter, DockerignoreFile, ProjectFileSelection};

use super::context::literal_rule;

/// Starts the marker that stands for a secret in a build argument. Layers and images record only the marker, and an
/// `ENV` with it becomes a secret of the service.
pub const SECRET_MARKER_START: &str = "__vagga_secret__";

/// The default value changes nothing, and is for development.
#[derive(Clone, Default, PartialEq)]
pub struct ReleaseContext {
    /// `None` outside a git repository.
    files: Option<Arc<ProjectFileSelection>>,
    /// The production files by project path.
    env_files: Arc<BTreeMap<PathBuf, ProductionFile>>,
    /// The production values of the other build secrets, by variable, project path or marker.
    build_secrets: Arc<BTreeMap<String, ProductionFile>>,
    /// Rules that exclude the developer's environment files, relative to the project.
    pub(super) omitted: DockerignoreFile,
    /// A digest of the settings that add files to the tracked ones, or remove some.
    checkout_identity: Option<String>,
}

/// The decrypted production version of an environment file or a build secret.
#[derive(PartialEq)]
pub struct ProductionFile {
    /// A digest of the encrypted file. Versions are printed, so they must not depend on the text itself.
    pub identity: String,
    text: String,
}

impl ProductionFile {
    pub fn new(identity: String, text: String) -> Self {
        ProductionFile { identity, text }
    }

    /// Returns the text, if the results of the build stay in private storage.
    pub fn text_for(&self, has_private_storage: bool) -> Result<&[u8], VaggaError> {
        if has_private_storage {
            return Ok(self.text.as_bytes());
        }
        Err(
            VaggaError::new("cannot give a production environment file to this step")
                .with_hint("exclude the file, or move the step out of !SubConfig"),
        )
    }
}

impl ReleaseContext {
    /// `omitted` names further files that no build gets. `substitutes` names the development files in `files` with which
    /// a refused deployment is built.
    pub fn new(
        files: Option<ProjectFileSelection>,
        env_files: BTreeMap<PathBuf, ProductionFile>,
        build_secrets: BTreeMap<String, ProductionFile>,
        omitted: &[PathBuf],
        substitutes: &[String],
    ) -> Self {
        let rules = String::from_iter(env_files.keys().chain(omitted).map(|path| literal_rule(path)));
        let checkout_identity = files.as_ref().map(|files| {
            let removed = Vec::from_iter(omitted.iter().filter(|path| files.contains(path)));
            let text = serde_json::to_string(&(&files.trees, removed, substitutes)).unwrap_or_default();
            hash_strings::<sha2::Sha256>([text.as_str()])
        });
        ReleaseContext {
            checkout_identity,
            files: files.map(Arc::new),
            env_files: Arc::new(env_files),
            build_secrets: Arc::new(build_secrets),
            omitted: DockerignoreFile::without_defaults(&rules),
        }
    }

    /// Returns whether this is a release of a git repository.
    pub fn omits_untracked_files(&self) -> bool {
        self.files.is_some()
    }

    pub fn env_files(&self) -> &BTreeMap<PathBuf, ProductionFile> {
        &self.env_files
    }

    pub fn build_secret(&self, name: &str) -> Option<&ProductionFile> {
        self.build_secrets.get(name)
    }

    /// Returns the secrets whose markers are in `text`.
    pub fn secrets_in(&self, text: &str) -> impl Iterator<Item = (&String, &ProductionFile)> {
        let secrets = self.build_secrets.iter();
        secrets.filter(move |(key, _)| key.starts_with(SECRET_MARKER_START) && text.contains(*key))
    }

    /// Replaces the markers in `text` with their secrets.
    pub fn reveal(&self, text: &str, has_private_storage: bool) -> Result<String, VaggaError> {
        let mut revealed = text.to_owned();
        for (marker, secret) in self.secrets_in(text) {
            let value = String::from_utf8_lossy(secret.text_for(has_private_storage)?);
            revealed = revealed.replace(marker, &value);
        }
        Ok(revealed)
    }

    pub fn checkout_identity(&self) -> Option<&str> {
        self.checkout_identity.as_deref()
    }

    /// Returns the filter for the project files that programs see at `/work`.
    pub fn checkout_filter(&self) -> Result<CompiledFileFilter, String> {
        let top = PathBuf::new();
        Ok(self.restrict(CompiledFileFilter::unless_ignored([(&self.omitted, &top)])?, &top))
    }

    /// Restricts `filter`, which selects files below the project path `top`, to the files of the release.
    pub fn restrict(&self, filter: CompiledFileFilter, top: &Path) -> CompiledFileFilter {
        match &self.files {
            Some(files) => filter.within(files.clone(), top),
            None => filter,
        }
    }
}

/// Omits the secrets.
impl fmt::Debug for ReleaseContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.env_files.keys()).finish()
    }
}
